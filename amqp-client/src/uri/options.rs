//! Converts URIs into [`ConnectOptions`]. An option that the URI does not specify keeps its default. If the URI has a
//! user name but no password, the default password is used, as in RabbitMQ's own clients.

use super::{Address, Parameters, Scheme, Uri, UriError};
use crate::auth::Mechanism;
use crate::config::{ConnectOptions, Pem, Tls};
use std::str::FromStr;
use std::sync::Arc;

impl From<Uri> for ConnectOptions {
    fn from(uri: Uri) -> Self {
        ConnectOptions::from(&uri)
    }
}

impl From<&Uri> for ConnectOptions {
    fn from(uri: &Uri) -> Self {
        let mut options = ConnectOptions::default();
        if uri.addresses != [Address::default()] {
            for address in &uri.addresses {
                let port: u16 = address.port.unwrap_or(uri.scheme().default_port());
                options = options.address(address.host_or_default(), port);
            }
        }
        if let Some(username) = uri.username() {
            options.credentials.username = username.to_owned();
        }
        if let Some(password) = uri.password() {
            options.credentials.password = password.clone();
        }
        if let Some(vhost) = uri.vhost() {
            options = options.virtual_host(vhost);
        }
        let parameters = uri.parameters();
        if let Some(seconds) = parameters.heartbeat {
            options = options.heartbeat(seconds);
        }
        if let Some(timeout) = parameters.connection_timeout {
            options = options.connect_deadline(timeout);
            options.has_deadline_from_uri = true;
        }
        if !parameters.auth_mechanisms.is_empty() {
            let mechanisms = parameters.auth_mechanisms.iter();
            options =
                options.mechanisms(mechanisms.map(|sasl| Arc::new(*sasl) as Arc<dyn Mechanism>));
        }
        options.tls = match uri.scheme() {
            Scheme::Amqp => None,
            Scheme::Amqps => Some(tls(parameters)),
        };
        options
            .channel_max(parameters.channel_max.unwrap_or_default())
            .frame_max(parameters.frame_max.unwrap_or_default())
    }
}

impl ConnectOptions {
    /// Creates options from several URIs, whose addresses are tried in order. The URIs may differ only in host and
    /// port.
    ///
    /// [`Connection::open`](crate::Connection::open) also accepts an array of URIs directly.
    ///
    /// # Errors
    /// The list is empty, a URI is malformed, or a URI differs from the first in more than host and port.
    ///
    /// ```
    /// use amqp_client::ConnectOptions;
    ///
    /// let nodes = ["rabbit-1", "rabbit-2", "rabbit-3"];
    /// let uris = nodes.map(|node| format!("amqps://app:secret@{node}/orders"));
    /// let options = ConnectOptions::from_uris(&uris)?;
    /// assert_eq!(options.addresses_or_default().len(), 3);
    /// # Ok::<(), amqp_client::UriError>(())
    /// ```
    pub fn from_uris<U: AsRef<str>>(uris: impl IntoIterator<Item = U>) -> Result<Self, UriError> {
        Uri::join(uris.into_iter().map(|uri| uri.as_ref().parse())).map(ConnectOptions::from)
    }
}

fn tls(parameters: &Parameters) -> Tls {
    // Without `keyfile`, the key is read from `certfile`, because one file may hold both the certificate and the key.
    let certificate = parameters.certfile.as_ref();
    let cadata: Option<Pem> = parameters
        .cadata
        .clone()
        .map(|data| Pem::Memory(Arc::new(data), "value of `cadata`"));
    Tls {
        roots: parameters
            .cacertfile
            .iter()
            .map(Pem::file)
            .chain(cadata)
            .collect(),
        certificate: certificate.map(Pem::file),
        key: parameters.keyfile.as_ref().or(certificate).map(Pem::file),
        passphrase: parameters.password.clone(),
        verify: parameters.verify.unwrap_or_default(),
        server_name: parameters.server_name_indication.clone(),
        ..Tls::new()
    }
}

impl FromStr for ConnectOptions {
    type Err = UriError;

    fn from_str(uri: &str) -> Result<Self, UriError> {
        ConnectOptions::try_from(uri)
    }
}

impl TryFrom<&str> for ConnectOptions {
    type Error = UriError;

    fn try_from(uri: &str) -> Result<Self, UriError> {
        uri.parse().map(|uri: Uri| uri.into())
    }
}

impl TryFrom<&String> for ConnectOptions {
    type Error = UriError;

    fn try_from(uri: &String) -> Result<Self, UriError> {
        ConnectOptions::try_from(uri.as_str())
    }
}

impl TryFrom<String> for ConnectOptions {
    type Error = UriError;

    fn try_from(uri: String) -> Result<Self, UriError> {
        ConnectOptions::try_from(uri.as_str())
    }
}

/// See [`ConnectOptions::from_uris`].
impl<const N: usize> TryFrom<[&str; N]> for ConnectOptions {
    type Error = UriError;

    fn try_from(uris: [&str; N]) -> Result<Self, UriError> {
        ConnectOptions::from_uris(uris)
    }
}

/// See [`ConnectOptions::from_uris`].
impl TryFrom<&[String]> for ConnectOptions {
    type Error = UriError;

    fn try_from(uris: &[String]) -> Result<Self, UriError> {
        ConnectOptions::from_uris(uris)
    }
}
