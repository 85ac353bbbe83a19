//! The hosts and ports of a URI.

use std::fmt;
use std::net::Ipv6Addr;
use std::num::NonZeroU16;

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
        if text.contains(|char: char| char.is_ascii_whitespace()) {
            return Err(UriError::Host);
        }
        // The colons of an IPv6 address are in brackets.
        let host_len: Option<usize> = match text.strip_prefix('[') {
            Some(rest) => rest.find("]:").map(|at| at.saturating_add(2)),
            None => text.find(':'),
        };
        let (host, port) = text.split_at(host_len.unwrap_or(text.len()));
        let port: &str = port.strip_prefix(':').unwrap_or_default();
        let host = (!host.is_empty()).then(|| parse_host(host)).transpose()?;
        let port = (!port.is_empty()).then(|| parse_port(port)).transpose()?;
        Ok(Address { host, port })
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

fn parse_port(text: &str) -> Result<u16, UriError> {
    match text.parse::<NonZeroU16>() {
        Ok(port) if !text.starts_with('+') => Ok(port.get()),
        _ => Err(UriError::Port),
    }
}

/// Parses an IPv6 address in brackets, or a percent-encoded name.
fn parse_host(host: &str) -> Result<String, UriError> {
    if let Some(address) = host.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
        let address: Ipv6Addr = address.parse().map_err(|_| UriError::Host)?;
        return Ok(match address.segments() {
            // As in other URLs, an IPv4 address inside is written in hexadecimal too.
            [0, 0, 0, 0, 0, 0xffff, high, low] => format!("::ffff:{high:x}:{low:x}"),
            _ => address.to_string(),
        });
    }
    let name = decode(host, Part::Host)?;
    let name = match name.is_ascii() {
        true => name,
        false => to_ascii(&name)?,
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

#[cfg(feature = "idna")]
fn to_ascii(name: &str) -> Result<String, UriError> {
    let host = url::Host::parse(name).map_err(|_| UriError::Host)?;
    Ok(host.to_string())
}

#[cfg(not(feature = "idna"))]
fn to_ascii(_name: &str) -> Result<String, UriError> {
    Err(UriError::InternationalHost)
}
