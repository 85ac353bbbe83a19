//! Passwords that come and go while the broker runs, like the tokens of OAuth 2.

use std::collections::HashMap;

/// A user and the secret that a connection has shown last.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Secret {
    pub(crate) user: String,
    pub(crate) password: String,
}

impl Secret {
    pub(crate) fn new(user: &str, password: &str) -> Self {
        let (user, password) = (user.to_owned(), password.to_owned());
        Self { user, password }
    }
}

/// Does not show the password.
impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Secret")
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

/// What a test has said last about a password. That counts before the settings of the builder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Validity {
    Valid,
    Expired,
}

pub(crate) type Passwords = HashMap<Secret, Validity>;
