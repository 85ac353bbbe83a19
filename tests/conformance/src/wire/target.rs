//! Where the broker is, and who asks it.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::{env, io};

use amqp_codec::ShortStr;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use url::{Host, Position, Url};

use crate::wire::addresses::Addresses;
use crate::wire::alarm::Alarm;
use crate::wire::stream::Stream;
pub use crate::wire::tls::TlsError;
use crate::wire::tls::{self, Tls};

/// Where the broker is, and who asks it.
#[derive(Clone)]
pub struct Target {
    pub(crate) addresses: Arc<Addresses>,
    tls: Option<Arc<Tls>>,
    /// As it was given: host and port.
    pub(crate) shown: String,
    pub(crate) user: String,
    pub(crate) password: String,
    /// The environment variable that was asked for the password, because the URL has none.
    password_variable: Option<&'static str>,
    pub(crate) vhost: ShortStr<'static>,
    /// All clones share it.
    pub(crate) alarm: Arc<Alarm>,
}

/// Why an address cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TargetError {
    /// No URL.
    #[error("not a URL: {0}")]
    Url(#[from] url::ParseError),
    /// The parameters of an `amqps` URL are wrong, or the files that they name; or an `amqp` URL has
    /// such parameters.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// Some other scheme.
    #[error("the scheme is {0}, not amqp or amqps")]
    Scheme(String),
    /// Not UTF-8 when percent-decoded.
    #[error("the {0} is not UTF-8")]
    NotUtf8(&'static str),
    /// A path of more than one segment, a name above 255 bytes, or one that may hold a password.
    #[error(
        "the virtual host {0:?} is not one segment of at most 255 bytes; write a slash in it as %2f, = as %3d, and @ as %40"
    )]
    Vhost(String),
    /// The host has no address.
    #[error("the host {host} has no address: {error}")]
    Host {
        /// The host.
        host: String,
        /// What the system says.
        error: String,
    },
}

impl Target {
    /// Takes `amqp://user:password@host:port/vhost` apart, with RabbitMQ's defaults for what is missing: guest, guest,
    /// localhost, 5672, `/`.
    ///
    /// `amqps` has the port 5671, and the parameters `cacertfile`, `certfile`, `keyfile`, `verify`
    /// and `server_name_indication`. Their files are in PEM, and are read by this call.
    ///
    /// # Errors
    /// It is no such URL, or its host has no address.
    pub fn parse(url: &str) -> Result<Self, TargetError> {
        Self::parse_with(url, None)
    }

    /// As [`parse`](Self::parse), with the environment variable that has the password if the URL has none.
    pub(crate) fn parse_with(
        url: &str,
        variable: Option<&'static str>,
    ) -> Result<Self, TargetError> {
        let url = Url::parse(url)?;
        let mut target: Self = Self::without_tls(&url, variable)?;
        let query: &str = url.query().unwrap_or_default();
        if url.scheme() == "amqps" {
            let (host, _) = target.shown.rsplit_once(':').unwrap_or_default();
            target.tls = Some(Arc::new(Tls::new(host, query)?));
        } else if tls::is_asked_for(query) {
            // Otherwise the password would go out in the clear, against the user's wish.
            return Err(TlsError::NeedsAmqps.into());
        }
        Ok(target)
    }

    fn without_tls(url: &Url, variable: Option<&'static str>) -> Result<Self, TargetError> {
        let default_port: u16 = match url.scheme() {
            "amqp" => 5672,
            "amqps" => 5671,
            other => return Err(TargetError::Scheme(other.to_owned())),
        };
        // An unescaped character or a wrong separator puts a password into the host or the path.
        let may_be_secret: bool = url[Position::BeforeHost..].contains('@')
            || url[Position::BeforeHost..Position::AfterPath].contains(['=', '&', ';']);
        let quote = |part: &str| if may_be_secret { "***" } else { part }.to_owned();
        // A slash too few or too many has turned the login into a path, which reports would show.
        if url.username().is_empty() && url.path().contains('@') {
            return Err(TargetError::Vhost(quote(url.path())));
        }
        let decode = |text: &str, what| {
            percent_decode_str(text)
                .decode_utf8()
                .map(String::from)
                .map_err(|_| TargetError::NotUtf8(what))
        };
        let user = match url.username() {
            "" => "guest".to_owned(),
            user => decode(user, "user")?,
        };
        let password = match url.password() {
            None => variable
                .and_then(|name| env::var(name).ok())
                .unwrap_or_else(|| "guest".to_owned()),
            Some(password) => decode(password, "password")?,
        };
        let vhost = match url.path().strip_prefix('/') {
            None | Some("") => "/".to_owned(),
            Some(path) if path.contains('/') => return Err(TargetError::Vhost(quote(path))),
            // Reports show the virtual host, and the broker repeats it.
            Some(path) if path.to_ascii_lowercase().contains("password=") => {
                return Err(TargetError::Vhost(quote(path)));
            }
            Some(path) => decode(path, "virtual host")?,
        };
        let vhost =
            ShortStr::try_from(vhost.clone()).map_err(|_| TargetError::Vhost(quote(&vhost)))?;
        let port = url.port().unwrap_or(default_port);
        let host = match url.host() {
            None => "localhost".to_owned(),
            Some(Host::Ipv6(address)) => address.to_string(),
            Some(host) => host.to_string(),
        };
        let no_address = |error: String| TargetError::Host {
            host: quote(&host),
            error,
        };
        let found = (host.as_str(), port)
            .to_socket_addrs()
            .map_err(|error| no_address(error.to_string()))?;
        let addresses = Addresses::new(found).ok_or_else(|| no_address("none".to_owned()))?;
        Ok(Self {
            addresses: Arc::new(addresses),
            tls: None,
            shown: format!("{host}:{port}"),
            user,
            password,
            password_variable: variable.filter(|_| url.password().is_none()),
            vhost,
            alarm: Arc::default(),
        })
    }

    /// The address. If the host has several, this is the first of them until one has accepted a
    /// connection. From then on it is that one, for all clones of this target.
    pub fn address(&self) -> SocketAddr {
        self.addresses.candidates()[0]
    }

    /// A clone that knows of no alarm, because a user of the library may use a target many times.
    pub(crate) fn afresh(&self) -> Self {
        Self {
            alarm: Arc::default(),
            ..self.clone()
        }
    }

    pub(crate) fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// A connection on which nothing of AMQP has been said. The caller bounds the time.
    pub(crate) async fn connect(&self) -> io::Result<Stream> {
        Stream::over(self.addresses.connect().await?, self.tls.as_deref()).await
    }

    /// The URL without the password.
    pub(crate) fn url(&self) -> String {
        const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
        let (host, port) = self.shown.rsplit_once(':').unwrap_or_default();
        let host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host.to_owned()
        };
        let user = percent_encode(self.user.as_bytes(), RESERVED);
        let vhost = percent_encode(self.vhost.as_bytes(), RESERVED);
        let rest: String = format!("{user}@{host}:{port}/{vhost}");
        match &self.tls {
            None => format!("amqp://{rest}"),
            Some(tls) if tls.query.is_empty() => format!("amqps://{rest}"),
            Some(tls) => format!("amqps://{rest}?{}", tls.query),
        }
    }

    pub(crate) fn has_default_password(&self) -> bool {
        self.password == "guest"
    }

    /// Where the password is from, if not from the URL.
    pub(crate) fn password_origin(&self) -> Option<String> {
        let name: &str = self.password_variable?;
        let state: &str = match env::var(name).as_deref() {
            Ok("") => "is empty",
            Ok(_) => return Some(format!("the password is that in the variable {name}")),
            Err(env::VarError::NotPresent) => "is not set, so the password `guest` was tried",
            Err(env::VarError::NotUnicode(_)) => "is not UTF-8, so the password `guest` was tried",
        };
        Some(format!(
            "the URL has no password, and the variable {name} {state}"
        ))
    }
}

/// Without the password.
impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}@{} {}", self.user, self.shown, self.vhost)
    }
}

impl std::fmt::Debug for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Target({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(url: &str) -> (String, String, String, String) {
        let target = Target::parse(url).expect("a URL");
        (
            target.address().to_string(),
            target.user,
            target.password,
            target.vhost.to_string(),
        )
    }

    #[test]
    fn parts_and_their_defaults() {
        for (url, address, user, password, vhost) in [
            ("amqp://127.0.0.1", "127.0.0.1:5672", "guest", "guest", "/"),
            ("amqp://127.0.0.1/", "127.0.0.1:5672", "guest", "guest", "/"),
            (
                "amqp://127.0.0.1:1234/v",
                "127.0.0.1:1234",
                "guest",
                "guest",
                "v",
            ),
            (
                "amqp://a%40b:c%3Ad@127.0.0.1/%2fx%2F",
                "127.0.0.1:5672",
                "a@b",
                "c:d",
                "/x/",
            ),
            ("amqp://a@[::1]:1/%2f", "[::1]:1", "a", "guest", "/"),
            (
                "amqps://[::1]?verify=verify_none",
                "[::1]:5671",
                "guest",
                "guest",
                "/",
            ),
        ] {
            let expected = [address, user, password, vhost].map(str::to_owned);
            assert_eq!(<[String; 4]>::from(parsed(url)), expected, "{url}");
            let again = Target::parse(url).expect("a URL").url();
            let expected = [address, user, "guest", vhost].map(str::to_owned);
            assert_eq!(<[String; 4]>::from(parsed(&again)), expected, "{again}");
        }
    }

    #[test]
    fn what_is_no_target() {
        let error = |url: &str| Target::parse(url).expect_err(url);
        assert!(matches!(error("127.0.0.1:5672"), TargetError::Url(_)));
        for start in ["user:", "/user:", "///user:", "//127.0.0.1:1/"] {
            let error = error(&format!("amqp:{start}secret@127.0.0.1"));
            assert!(matches!(error, TargetError::Vhost(shown) if shown == "***"));
        }
        assert!(matches!(
            error("amqps://127.0.0.1?verify=no"),
            TargetError::Tls(TlsError::Value { name: "verify", .. })
        ));
        assert!(matches!(
            error("amqp+ssl://127.0.0.1"),
            TargetError::Scheme(_)
        ));
        assert!(matches!(
            error("amqp://127.0.0.1/a/b"),
            TargetError::Vhost(_)
        ));
        assert!(matches!(
            error("amqp://127.0.0.1/%ff"),
            TargetError::NotUtf8("virtual host")
        ));
        let long = format!("amqp://127.0.0.1/{}", "v".repeat(256));
        assert!(matches!(error(&long), TargetError::Vhost(_)));
    }

    #[test]
    fn a_target_keeps_its_auto_traits() {
        fn has<T: Send + Sync + Unpin + std::panic::UnwindSafe + std::panic::RefUnwindSafe>() {}
        has::<Target>();
    }

    #[test]
    fn the_password_is_not_shown() {
        let target = Target::parse("amqp://user:secret@127.0.0.1/v").expect("a URL");
        assert_eq!(target.to_string(), "user@127.0.0.1:5672 v");
        assert!(!format!("{target:?}").contains("secret"));
    }
}
