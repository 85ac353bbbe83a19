use std::collections::HashMap;
use std::fmt::{self, Display};
use std::sync::Arc;

use amqp_codec::ReplyCode;

use super::hashes::Password;
use super::pattern::{Pattern, PatternError, Source, Verdict};
use super::refusal::Refusal;

/// The users of a broker.
#[derive(Debug, Clone, Default)]
pub(crate) struct Users(HashMap<String, User>);

#[derive(Clone)]
struct User {
    password: Password,
    /// By virtual host. The entry `*` applies to all others.
    permissions: HashMap<String, Permissions>,
}

/// Does not show the password.
impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User")
            .field("permissions", &self.permissions)
            .finish_non_exhaustive()
    }
}

/// The permissions of a user in a virtual host: regular expressions for the names of exchanges and queues, as in
/// `rabbitmqctl set_permissions`.
#[derive(Debug, Clone, Default)]
pub struct Permissions {
    configure: Permission,
    write: Permission,
    read: Permission,
}

/// The names that a user may use. `None` stands for all names.
///
/// Definitions can have a user for each of many devices, and a compiled pattern is far larger than
/// its text. So a pattern is compiled only while its user is logged in.
type Permission = Option<Source>;

/// The permission that an operation needs.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Right {
    /// To declare and delete.
    Configure,
    /// To publish to an exchange; to bind a queue, or an exchange as destination.
    Write,
    /// To consume, get and purge; to bind to an exchange.
    Read,
}

impl Permissions {
    /// All permissions.
    #[must_use]
    pub fn all() -> Self {
        Self::default()
    }

    /// Permissions by regular expressions: `^billing-` allows all names that start with `billing-`, `^$` no name.
    ///
    /// # Errors
    /// One of them is not a regular expression in the syntax of PCRE, or is too large.
    pub fn new(configure: &str, write: &str, read: &str) -> Result<Self, PatternError> {
        Ok(Self {
            configure: Some(Source::new(configure)?),
            write: Some(Source::new(write)?),
            read: Some(Source::new(read)?),
        })
    }
}

impl Users {
    pub(crate) fn add(&mut self, name: &str, password: &str) {
        let user = User {
            password: Password::Plain(password.to_owned()),
            permissions: HashMap::new(),
        };
        self.0.insert(name.to_owned(), user);
    }

    /// Adds or changes a user of a definitions file. Only permissions that name their virtual host stay.
    pub(crate) fn define(&mut self, name: &str, password: Password) {
        let mut permissions = self
            .0
            .remove(name)
            .map(|user| user.permissions)
            .unwrap_or_default();
        permissions.remove("*");
        self.0.insert(
            name.to_owned(),
            User {
                password,
                permissions,
            },
        );
    }

    /// Takes away the permissions that name this virtual host.
    pub(crate) fn revoke(&mut self, name: &str, host: &str) {
        if let Some(user) = self.0.get_mut(name) {
            user.permissions.remove(host);
        }
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Sets a user's permissions in a virtual host, `*` for all of them. Does nothing if there is no such user.
    pub(crate) fn permit(&mut self, name: &str, host: &str, permissions: Permissions) {
        if let Some(user) = self.0.get_mut(name) {
            user.permissions.insert(host.to_owned(), permissions);
        }
    }

    /// Whether there is a user with this name and password.
    pub(crate) fn accepts(&self, name: &str, password: &str) -> bool {
        self.0
            .get(name)
            .is_some_and(|user| !password.is_empty() && user.password.is(password))
    }

    /// The user's rights in the virtual host; none if the user may not enter it.
    pub(crate) fn enter(&self, name: &str, host: &str) -> Option<Access> {
        let permissions = &self.0.get(name)?.permissions;
        let permissions = permissions.get(host).or_else(|| permissions.get("*"))?;
        Some(Access::new(name, permissions))
    }
}

/// A user in a virtual host.
#[derive(Debug, Clone)]
pub(crate) struct Access(Arc<Rights>);

/// A user's [`Permissions`], compiled.
#[derive(Debug)]
struct Rights {
    user: String,
    configure: Option<Pattern>,
    write: Option<Pattern>,
    read: Option<Pattern>,
}

impl Access {
    fn new(user: &str, permissions: &Permissions) -> Self {
        let compile = |permission: &Permission| permission.as_ref().map(Pattern::new);
        Self(Arc::new(Rights {
            user: user.to_owned(),
            configure: compile(&permissions.configure),
            write: compile(&permissions.write),
            read: compile(&permissions.read),
        }))
    }

    /// All rights, for the test itself.
    pub(crate) fn everything() -> Self {
        Self::new("guest", &Permissions::all())
    }

    pub(crate) fn user(&self) -> &str {
        &self.0.user
    }

    /// Checks a permission on a queue or exchange. An empty name stands for `default_exchange`.
    pub(crate) fn check(
        &self,
        right: Right,
        kind: &str,
        name: &(impl Display + ?Sized),
        default_exchange: &str,
        host: &str,
    ) -> Result<(), Refusal> {
        let (pattern, right) = match right {
            Right::Configure => (&self.0.configure, "configure"),
            Right::Write => (&self.0.write, "write"),
            Right::Read => (&self.0.read, "read"),
        };
        let Some(pattern) = pattern else {
            return Ok(());
        };
        let mut name = name.to_string();
        if name.is_empty() {
            name.push_str(default_exchange);
        }
        let user = &self.0.user;
        match pattern.test(name.as_bytes()) {
            Verdict::Match => return Ok(()),
            Verdict::NoMatch => {}
            Verdict::Undecided | Verdict::TooSlow => {
                tracing::warn!(
                    ?user,
                    ?name,
                    "it takes too long to match the {right} permission, so access is refused"
                );
            }
        }
        let text = format!(
            "{right} access to {kind} '{name}' in vhost '{host}' refused for user '{user}'"
        );
        Err(Refusal::new(ReplyCode::ACCESS_REFUSED, text))
    }
}
