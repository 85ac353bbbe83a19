//! The hosts and ports of a URI.

use std::fmt;

use url::Url;

use super::{Part, UriError, decode, encode};

/// A host and a port, as the URI has them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Address {
    pub(super) host: Option<String>,
    pub(super) port: Option<u16>,
}

impl Address {
    /// Parses addresses that are separated by commas. The result is never empty.
    pub(super) fn parse_list(text: &str) -> Result<Vec<Address>, UriError> {
        let entries = text.split(',').map(str::trim_ascii);
        let addresses: Vec<Address> = entries.map(Address::parse).collect::<Result<_, _>>()?;
        // An empty entry is probably a variable that is not set. It must not become localhost.
        if addresses.len() > 1 && addresses.contains(&Address::default()) {
            return Err(UriError::EmptyAddress);
        }
        Ok(addresses)
    }

    fn parse(text: &str) -> Result<Address, UriError> {
        // The `url` crate would silently remove tabs and line breaks.
        if text.contains(|char: char| char.is_ascii_whitespace()) {
            return Err(UriError::Host);
        }
        // It accepts a port only together with a host.
        let has_host: bool = !text.is_empty() && !text.starts_with(':');
        let placeholder: &str = if has_host { "" } else { "placeholder" };
        let url: Url =
            Url::parse(&format!("amqp://{placeholder}{text}")).map_err(|error| match error {
                url::ParseError::InvalidPort => UriError::Port,
                _ => UriError::Host,
            })?;
        let host: Option<&str> = url.host_str().filter(|_| has_host);
        let host: Option<String> = host.map(parse_host).transpose()?;
        // It does not reject a backslash after the port, but treats it as the start of the path.
        if url.port() == Some(0) || text.contains('\\') {
            return Err(UriError::Port);
        }
        Ok(Address {
            host,
            port: url.port(),
        })
    }

    pub(super) fn host_or_default(&self) -> &str {
        self.host.as_deref().unwrap_or("localhost")
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Some(address) if address.contains(':') => write!(f, "[{address}]")?,
            Some(name) => f.write_str(&encode(name))?,
            None => {}
        }
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

/// Decodes a host from the `url` crate, which is either an IPv6 address in brackets or a percent-encoded name.
fn parse_host(host: &str) -> Result<String, UriError> {
    if let Some(address) = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
    {
        return Ok(address.to_owned());
    }
    let name = decode(host, Part::Host)?;
    let name = if name.is_ascii() {
        name
    } else {
        url::Host::parse(&name)
            .map_err(|_| UriError::Host)?
            .to_string()
    };
    // Allows only the characters of `reg-name` in RFC 3986: unreserved characters and sub-delims. With other
    // characters, such as `:`, a part of the name could later be mistaken for a port or an address.
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=".contains(&byte);
    if name.bytes().all(allowed) {
        Ok(name)
    } else {
        Err(UriError::Host)
    }
}
