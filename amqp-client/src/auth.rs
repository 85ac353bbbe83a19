//! Credentials, and the SASL mechanisms that log in with them.

use std::fmt;
use std::sync::Arc;

use amqp_codec::{LongStr, Table, short};
use zeroize::Zeroize;

/// Bytes that `Debug` does not show, and that are overwritten with zeros when dropped.
///
/// Copies of the bytes are not overwritten: the text of a URI still contains its password, and the outgoing buffer
/// contains the SASL response until the buffer is reused. [`Sasl::AmqPlain`] encodes the password in a temporary table,
/// whose memory is freed without being overwritten.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(Vec<u8>);

impl Secret {
    /// Returns the secret bytes.
    pub fn reveal(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(***)")
    }
}

impl Drop for Secret {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl From<Vec<u8>> for Secret {
    fn from(bytes: Vec<u8>) -> Self {
        Secret(bytes)
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Secret(text.into_bytes())
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Secret(text.as_bytes().to_vec())
    }
}

/// A user name and a password. `Debug` shows only the user name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The user name.
    pub username: String,
    /// The password.
    pub password: Secret,
}

/// User `guest` with the password `guest`. By default RabbitMQ accepts this user only from the loopback interface.
impl Default for Credentials {
    fn default() -> Self {
        Credentials {
            username: "guest".to_owned(),
            password: Secret::from("guest"),
        }
    }
}

/// A SASL mechanism. It creates one [`Login`] for each connection.
///
/// [`Sasl`] provides the common mechanisms. Implement this trait to add another mechanism. The methods are called on a
/// runtime thread, so they should not block for long.
///
/// ```
/// use amqp_client::{AuthError, Credentials, Login, Mechanism, Secret};
///
/// /// RabbitMQ's demonstration of a mechanism with a challenge.
/// #[derive(Debug)]
/// struct CrDemo;
///
/// impl Mechanism for CrDemo {
///     fn name(&self) -> &str {
///         "RABBIT-CR-DEMO"
///     }
///
///     fn login(&self, credentials: &Credentials) -> Result<Box<dyn Login>, AuthError> {
///         Ok(Box::new(CrDemoLogin(credentials.clone())))
///     }
/// }
///
/// struct CrDemoLogin(Credentials);
///
/// impl Login for CrDemoLogin {
///     fn initial_response(&mut self) -> Result<Secret, AuthError> {
///         Ok(Secret::from(self.0.username.as_str()))
///     }
///
///     fn respond(&mut self, _challenge: &[u8]) -> Result<Secret, AuthError> {
///         Ok(Secret::from([b"My password is ", self.0.password.reveal()].concat()))
///     }
/// }
/// ```
pub trait Mechanism: fmt::Debug + Send + Sync {
    /// Returns the name under which servers announce the mechanism, for example `PLAIN`. A name consists of 1 to 20
    /// characters from `A-Z 0-9 - _` (RFC 4422).
    fn name(&self) -> &str;

    /// Begins the login for one connection.
    ///
    /// # Errors
    /// Fails if the mechanism cannot encode these credentials. Nothing is sent.
    fn login(&self, credentials: &Credentials) -> Result<Box<dyn Login>, AuthError>;
}

/// The state of a login in progress. It answers challenges until the server accepts the login or ends the connection.
pub trait Login: Send {
    /// Returns the response for start-ok.
    ///
    /// # Errors
    /// The mechanism cannot produce a response. The connection is not opened.
    fn initial_response(&mut self) -> Result<Secret, AuthError>;

    /// Returns the answer (secure-ok) to one challenge (secure).
    ///
    /// # Errors
    /// Fails if the mechanism cannot answer the challenge, in which case the connection is not opened. The default
    /// implementation always fails.
    fn respond(&mut self, challenge: &[u8]) -> Result<Secret, AuthError> {
        let _ = challenge;
        Err(AuthError::UnexpectedChallenge)
    }
}

/// The built-in mechanisms. None of them answers challenges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Sasl {
    /// `PLAIN`: sends the user name and password as plain text.
    Plain,
    /// `AMQPLAIN`: sends the user name and password in a field table.
    AmqPlain,
    /// `EXTERNAL`: the TLS client certificate identifies the user.
    External,
    /// `ANONYMOUS`: logs in without a user name. RabbitMQ supports this mechanism since 4.0.
    Anonymous,
}

/// Why the client could not log in.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AuthError {
    /// The server offers none of the configured mechanisms.
    #[error(
        "the server offers the authentication mechanisms {offered:?}, but the client is configured for {wanted:?}"
    )]
    NoCommonMechanism {
        /// The configured mechanisms, in order of preference.
        wanted: Vec<String>,
        /// The mechanisms that the server offers, separated by spaces.
        offered: String,
    },
    /// The user name or password contains a NUL byte, which PLAIN uses as its separator.
    #[error("the {0} contains a NUL byte, which PLAIN cannot express")]
    Nul(&'static str),
    /// The mechanism has no answer to the server's challenge.
    #[error("the server sent a challenge that the authentication mechanism cannot answer")]
    UnexpectedChallenge,
    /// A custom [`Mechanism`] failed, for this reason.
    #[error("authentication mechanism failed: {0}")]
    Mechanism(String),
}

/// Returns the first mechanism in `wanted` that the server offers. `offered` is a space-separated list of names.
pub(crate) fn choose<'a>(
    wanted: &'a [Arc<dyn Mechanism>],
    offered: &[u8],
) -> Result<&'a Arc<dyn Mechanism>, AuthError> {
    let is_offered = |name: &str| {
        offered
            .split(|byte| *byte == b' ')
            .any(|o| o == name.as_bytes())
    };
    wanted
        .iter()
        .find(|mechanism| is_offered(mechanism.name()))
        .ok_or_else(|| AuthError::NoCommonMechanism {
            wanted: wanted
                .iter()
                .map(|mechanism| mechanism.name().to_owned())
                .collect(),
            offered: String::from_utf8_lossy(offered).into_owned(),
        })
}

impl Sasl {
    const ALL: [Sasl; 4] = [Sasl::Plain, Sasl::AmqPlain, Sasl::External, Sasl::Anonymous];

    fn wire_name(self) -> &'static str {
        match self {
            Sasl::Plain => "PLAIN",
            Sasl::AmqPlain => "AMQPLAIN",
            Sasl::External => "EXTERNAL",
            Sasl::Anonymous => "ANONYMOUS",
        }
    }

    /// Returns the lower-case name of the mechanism for the URI parameter `auth_mechanism`.
    pub fn uri_name(self) -> &'static str {
        match self {
            Sasl::Plain => "plain",
            Sasl::AmqPlain => "amqplain",
            Sasl::External => "external",
            Sasl::Anonymous => "anonymous",
        }
    }

    /// Returns the mechanism with this [URI name](Sasl::uri_name), ignoring case.
    pub fn from_uri_name(name: &str) -> Option<Sasl> {
        Sasl::ALL
            .into_iter()
            .find(|sasl| sasl.uri_name().eq_ignore_ascii_case(name))
    }
}

impl Mechanism for Sasl {
    fn name(&self) -> &str {
        self.wire_name()
    }

    fn login(&self, credentials: &Credentials) -> Result<Box<dyn Login>, AuthError> {
        let response = match self {
            Sasl::Plain => plain(credentials)?,
            Sasl::AmqPlain => amqplain(credentials),
            // RabbitMQ ignores the response for these two mechanisms.
            Sasl::External | Sasl::Anonymous => Secret::default(),
        };
        Ok(Box::new(OneResponse(response)))
    }
}

/// Encodes the PLAIN response (RFC 4616): an empty authorization identity, NUL, the user name, NUL, the password.
fn plain(credentials: &Credentials) -> Result<Secret, AuthError> {
    let (username, password) = (
        credentials.username.as_bytes(),
        credentials.password.reveal(),
    );
    if username.contains(&0) {
        return Err(AuthError::Nul("user name"));
    }
    if password.contains(&0) {
        return Err(AuthError::Nul("password"));
    }
    Ok(Secret([&[0], username, &[0], password].concat()))
}

/// Encodes the AMQPLAIN response, which is a field table without its length prefix.
fn amqplain(credentials: &Credentials) -> Secret {
    let table = Table::from([
        (
            short!("LOGIN"),
            LongStr::from(credentials.username.as_str()),
        ),
        (
            short!("PASSWORD"),
            LongStr::from(credentials.password.reveal()),
        ),
    ]);
    Secret(table.as_bytes().to_vec())
}

struct OneResponse(Secret);

impl Login for OneResponse {
    fn initial_response(&mut self) -> Result<Secret, AuthError> {
        Ok(std::mem::take(&mut self.0))
    }
}

#[cfg(test)]
mod tests;
