//! Runs the configured SASL mechanisms during the handshake.

use std::fmt;
use std::sync::Arc;

use amqp_codec::{LongStr, ShortStr};

use crate::auth::{self, AuthError, Credentials, Login, Mechanism, Secret};
use crate::config::ConnectOptions;
use crate::error::short_text;

/// Answers the server's challenges with the authentication mechanisms of the program.
///
/// Separate from [`Connection`](super::Connection), so that the code of the mechanisms runs without a lock on the
/// connection.
pub struct Authenticator {
    mechanisms: Vec<Arc<dyn Mechanism>>,
    credentials: Credentials,
    /// The login with the mechanism that was chosen.
    login: Option<Box<dyn Login>>,
}

/// A question of the server during the login, for the [`Authenticator`].
#[derive(Debug)]
pub enum Challenge {
    /// connection.start, with the mechanisms that the server offers, separated by spaces.
    Start(LongStr<'static>),
    /// connection.secure, with the challenge of the mechanism.
    Secure(LongStr<'static>),
}

/// The answer to a [`Challenge`].
#[derive(Debug)]
pub struct Answer {
    /// The chosen mechanism, in the first answer.
    pub(super) mechanism: Option<ShortStr<'static>>,
    pub(super) response: Secret,
}

impl Authenticator {
    /// Begins a login with the mechanisms and credentials of these options.
    pub fn new(options: &ConnectOptions) -> Self {
        Authenticator {
            mechanisms: options.mechanisms.clone(),
            credentials: options.credentials.clone(),
            login: None,
        }
    }

    /// Answers a challenge. The answer is for [`Connection::log_in`](super::Connection::log_in).
    ///
    /// # Errors
    /// The server offers none of the configured mechanisms, or the chosen mechanism cannot answer the challenge.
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
