//! Runs the configured SASL mechanisms during the handshake.

use std::fmt;
use std::sync::Arc;

use amqp_codec::{LongStr, ShortStr};

use crate::auth::{self, AuthError, Credentials, Login, Mechanism, Secret};
use crate::config::ConnectOptions;
use crate::error::short_text;

/// Answers the server's challenges using the configured authentication mechanisms.
///
/// This type is separate from [`Connection`](super::Connection), so that the mechanisms can run without a lock on the
/// connection.
pub struct Authenticator {
    mechanisms: Vec<Arc<dyn Mechanism>>,
    credentials: Credentials,
    /// The state of the login in progress. `None` until a mechanism has been chosen.
    login: Option<Box<dyn Login>>,
}

/// A challenge that the server sends during the login. The [`Authenticator`] answers it.
pub enum Challenge {
    /// The server sent connection.start. Contains the mechanisms that the server offers, separated by spaces.
    Start(LongStr<'static>),
    /// The server sent connection.secure. Contains the challenge data for the chosen mechanism.
    Secure(LongStr<'static>),
}

/// Shows the length of the challenge data instead of the data.
impl fmt::Debug for Challenge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start(mechanisms) => f.debug_tuple("Start").field(mechanisms).finish(),
            Self::Secure(data) => write!(f, "Secure(<{} bytes>)", data.len()),
        }
    }
}

/// The answer to a [`Challenge`].
#[derive(Debug)]
pub struct Answer {
    /// The name of the chosen mechanism. Set only in the answer to connection.start.
    pub(super) mechanism: Option<ShortStr<'static>>,
    pub(super) response: Secret,
}

impl Authenticator {
    /// Creates an authenticator that uses the mechanisms and credentials in `options`.
    pub fn new(options: &ConnectOptions) -> Self {
        Authenticator {
            mechanisms: options.mechanisms.clone(),
            credentials: options.credentials.clone(),
            login: None,
        }
    }

    /// Answers a challenge. Pass the answer to [`Connection::log_in`](super::Connection::log_in).
    ///
    /// # Errors
    /// Fails if the server offers none of the configured mechanisms, or if the chosen mechanism cannot answer the
    /// challenge.
    pub fn answer(&mut self, challenge: &Challenge) -> Result<Answer, AuthError> {
        match (challenge, &mut self.login) {
            (Challenge::Start(offered), login) => {
                let mechanism = auth::choose(&self.mechanisms, offered.as_bytes())?;
                let login = login.insert(mechanism.login(&self.credentials)?);
                Ok(Answer {
                    mechanism: Some(short_text(mechanism.name())),
                    response: login.initial_response()?,
                })
            }
            (Challenge::Secure(challenge), Some(login)) => Ok(Answer {
                mechanism: None,
                response: login.respond(challenge.as_bytes())?,
            }),
            (Challenge::Secure(_), None) => Err(AuthError::UnexpectedChallenge),
        }
    }
}

impl fmt::Debug for Authenticator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authenticator")
            .field("mechanisms", &self.mechanisms)
            .finish_non_exhaustive()
    }
}
