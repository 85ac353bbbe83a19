//! Parses `amqp://` and `amqps://` URIs and their query parameters, following RabbitMQ's URI specification.
//!
//! ```text
//! amqp[s]://[user[:password]@][host][:port][,host[:port]...][/vhost][?parameter=value&...]
//! ```
//!
//! An absent part differs from an empty part. `amqp://host` names no virtual host, so the client uses `/`.
//! `amqp://host/` names the virtual host "", and `amqp://host/%2f` names the virtual host `/`.
//! So does `amqp://host//`, as in other clients.
//!
//! An unknown parameter is ignored, with a warning that shows its name. It is an error if it looks
//! like a setting of TLS or of the login, such as `cacertfle`, `ssl` or `username`, or if it
//! follows `password=`. `transport=tls`, `protocol=ssl` and the like mean the same as `amqps://`.
//!
//! A text may also be a list of URIs that differ only in their hosts and ports, separated by commas, semicolons or white
//! space. A byte order mark, white space and quotation marks around the text are ignored.
//!
//! Copying can add a character that cannot be seen, such as a no-break space. If the URI is faulty, the error names that
//! character. If it is valid, for example because the character ends the virtual host, a warning is logged.
//!
//! A host name that is not ASCII needs the feature `idna`. Without it, write the name in its `xn--` form.

// The `url` crate only converts international host names, because it follows the rules of web browsers. It does not
// distinguish an empty user name or password from an absent one, and it removes a virtual host called `.` or `..`.

use std::ops::Range;
use std::str::FromStr;
use std::{fmt, iter};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::auth::Secret;

mod address;
mod error;
mod invisible;
mod list;
mod options;
mod parameters;
mod secrets;
mod spelling;
mod unknown;

use address::Address;
pub use error::{Part, UriError};
use list::Piece;
pub use parameters::Parameters;
use parameters::Value;

/// A parsed `amqp://` or `amqps://` URI. A part that the URI does not have is `None`.
///
/// `Display` and `Debug` never show a password, key or certificate. Use
/// [`Uri::to_string_with_password`] to get a string that includes them.
///
/// A URI can name several nodes of a cluster. [`ConnectOptions`](crate::ConnectOptions) made from it have all their
/// addresses.
#[derive(Clone, PartialEq, Eq)]
pub struct Uri {
    scheme: Scheme,
    username: Option<String>,
    password: Option<Secret>,
    /// Never empty.
    addresses: Vec<Address>,
    vhost: Option<String>,
    parameters: Parameters,
}

/// The scheme of a URI, which selects plain TCP or TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scheme {
    /// `amqp`: plain TCP. Default port: 5672.
    Amqp,
    /// `amqps`: TLS from the first byte. Default port: 5671.
    Amqps,
}

impl Uri {
    /// The scheme.
    pub fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// The user name, if the URI has one (it may be empty).
    pub fn username(&self) -> Option<&str> {
        self.username.as_deref()
    }

    /// The password, if the URI has one (it may be empty).
    pub fn password(&self) -> Option<&Secret> {
        self.password.as_ref()
    }

    /// The first host name or IP address, if the URI has one. An internationalized name is returned in its ASCII form,
    /// and an IPv6 address is returned without brackets.
    pub fn host(&self) -> Option<&str> {
        self.addresses.first()?.host.as_deref()
    }

    /// The port of the first host, if the URI has one.
    pub fn port(&self) -> Option<u16> {
        self.addresses.first()?.port
    }

    /// The virtual host, if the URI has one: `None` for `amqp://host`, "" for `amqp://host/`.
    pub fn vhost(&self) -> Option<&str> {
        self.vhost.as_deref()
    }

    /// The query parameters.
    pub fn parameters(&self) -> &Parameters {
        &self.parameters
    }

    /// Returns the whole URI as a string, including the password. Parsing the string gives an equal `Uri`.
    pub fn to_string_with_password(&self) -> String {
        self.text(|secret| encode_bytes(secret.reveal()))
    }

    /// Makes one URI with the addresses of all `uris`, which must be equal in everything else.
    fn join(mut uris: impl Iterator<Item = Result<Uri, UriError>>) -> Result<Uri, UriError> {
        let mut first: Uri = uris.next().ok_or(UriError::EmptyList)??;
        let mut addresses: Vec<Address> = std::mem::take(&mut first.addresses);
        for (uri, number) in uris.zip(2..) {
            let mut uri: Uri = uri?;
            addresses.append(&mut uri.addresses);
            if uri != first {
                return Err(UriError::Differs { number });
            }
        }
        // A list of addresses cannot be written with an empty entry.
        for address in &mut addresses {
            address.host = Some(address.host_or_default().to_owned());
        }
        Ok(Uri { addresses, ..first })
    }

    fn parse_all(whole: Piece<'_>) -> Result<Uri, UriError> {
        let (first, Some(rest)) = whole.split_first() else {
            return Uri::parse_one(whole);
        };
        let pieces = iter::successors(Some((first, Some(rest))), |(_, rest)| {
            rest.map(Piece::split_first)
        });
        Uri::join(pieces.map(|(piece, _)| Uri::parse_one(piece))).or_else(|error| {
            // The value of a parameter may contain `,amqp://`. But it must not hold a password, as
            // values are shown.
            match rest.text.contains('@') || rest.text.contains("?password=") {
                true => Err(error),
                false => Uri::parse_one(whole).or(Err(error)),
            }
        })
    }

    fn parse_one(piece: Piece<'_>) -> Result<Uri, UriError> {
        let split: Result<(Scheme, Components<'_>), UriError> =
            split_scheme(piece.text).map(|(scheme, rest)| (scheme, Components::split(rest)));
        // White space is allowed only in a list of addresses. Elsewhere it is more likely a mistake than a part of a
        // name or password.
        let list: Range<usize> = match &split {
            Ok((_, components)) => components.address_list(piece.text),
            Err(_) => 0..0,
        };
        let is_forbidden = |(at, byte): &(usize, u8)| {
            (*byte == b' ' || byte.is_ascii_control())
                && !(byte.is_ascii_whitespace() && list.contains(at))
        };
        if let Some((at, _)) = piece.text.bytes().enumerate().find(is_forbidden) {
            let offset: usize = piece.offset.saturating_add(at);
            return Err(UriError::Character { offset });
        }
        let (scheme, components) = split?;
        if components.looks_like_split_password() {
            return Err(UriError::UnescapedUserInfo);
        }
        components.parse(scheme).map_err(|error| {
            if components.may_have_split_password() {
                UriError::UnescapedUserInfo
            } else {
                error
            }
        })
    }

    fn text(&self, show: fn(&Secret) -> String) -> String {
        let mut text = format!("{}://", self.scheme.name());
        if let Some(username) = &self.username {
            text.push_str(&encode(username));
        }
        if let Some(password) = &self.password {
            text.push(':');
            text.push_str(&show(password));
        }
        if self.username.is_some() || self.password.is_some() {
            text.push('@');
        }
        let addresses: Vec<String> = self.addresses.iter().map(Address::to_string).collect();
        text.push_str(&addresses.join(","));
        if let Some(vhost) = &self.vhost {
            text.push('/');
            text.push_str(&encode(vhost));
        }
        let mut separator = '?';
        for (name, value) in self.parameters.pairs() {
            let value: String = match value {
                Value::Shown(value) => encode(&value),
                Value::Hidden(secret) => show(&secret),
            };
            text.push_str(&format!("{separator}{name}={value}"));
            separator = '&';
        }
        text
    }
}

impl fmt::Display for Uri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text(|_| "***".to_owned()))
    }
}

impl fmt::Debug for Uri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Uri({self})")
    }
}

impl Scheme {
    /// Returns the name of the scheme: `amqp` or `amqps`.
    pub fn name(self) -> &'static str {
        match self {
            Scheme::Amqp => "amqp",
            Scheme::Amqps => "amqps",
        }
    }

    /// Returns the default port: 5672 for `amqp` and 5671 for `amqps`.
    pub fn default_port(self) -> u16 {
        match self {
            Scheme::Amqp => 5672,
            Scheme::Amqps => 5671,
        }
    }
}

impl FromStr for Uri {
    type Err = UriError;

    fn from_str(text: &str) -> Result<Self, UriError> {
        let whole: Piece<'_> = Piece::trimmed(text);
        match Uri::parse_all(whole) {
            Ok(uri) => {
                invisible::warn(whole);
                Ok(uri)
            }
            Err(error @ UriError::Character { .. }) => Err(error),
            Err(error) => Err(invisible::find(whole).unwrap_or(error)),
        }
    }
}

impl TryFrom<&str> for Uri {
    type Error = UriError;

    fn try_from(text: &str) -> Result<Self, UriError> {
        text.parse()
    }
}

/// Reads a string, as [`FromStr`] does. `Uri` does not implement `Serialize`, which would have to reveal the password or
/// lose it.
#[cfg(feature = "serde")]
impl<'de> serde::Deserialize<'de> for Uri {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = zeroize::Zeroizing::new(String::deserialize(deserializer)?);
        text.parse().map_err(serde::de::Error::custom)
    }
}

fn split_scheme(text: &str) -> Result<(Scheme, &str), UriError> {
    let (name, rest) = text.split_once("://").ok_or(UriError::Scheme)?;
    if name.eq_ignore_ascii_case("amqp") {
        Ok((Scheme::Amqp, rest))
    } else if name.eq_ignore_ascii_case("amqps") {
        Ok((Scheme::Amqps, rest))
    } else {
        Err(UriError::Scheme)
    }
}

/// The text after `://`, split at the delimiters of RFC 3986.
struct Components<'a> {
    userinfo: Option<&'a str>,
    addresses: &'a str,
    path: &'a str,
    query_and_fragment: &'a str,
}

impl<'a> Components<'a> {
    fn split(rest: &'a str) -> Self {
        let (authority, rest) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let (path, query_and_fragment) = rest.split_at(rest.find(['?', '#']).unwrap_or(rest.len()));
        let (userinfo, addresses) = match authority.rsplit_once('@') {
            Some((userinfo, addresses)) => (Some(userinfo), addresses),
            None => (None, authority),
        };
        Components {
            userinfo,
            addresses,
            path,
            query_and_fragment,
        }
    }

    /// Where the addresses are in `uri`, if there are several.
    fn address_list(&self, uri: &str) -> Range<usize> {
        let after: usize = self
            .path
            .len()
            .saturating_add(self.query_and_fragment.len());
        let end: usize = uri.len().saturating_sub(after);
        match self.addresses.contains(',') {
            true => end.saturating_sub(self.addresses.len())..end,
            false => 0..0,
        }
    }

    /// Whether an unescaped `/`, `?` or `#` may have split a password. If so, any component may hold a part of the
    /// password, and errors must not quote the URI.
    fn may_have_split_password(&self) -> bool {
        self.path.contains('@') || self.query_and_fragment.contains('@')
    }

    /// Whether the URI looks like `user:12/secret@host`. This could mean host `user`, port 12 and virtual host
    /// `secret@host`, but a password with an unescaped `/` is more likely. The same holds for `user:p@ss/word@host`.
    fn looks_like_split_password(&self) -> bool {
        let has_port = self.addresses.split(',').any(|address| {
            let after_address = address.rsplit(']').next();
            after_address.is_some_and(|text| text.contains(':'))
        });
        let has_password = self.userinfo.is_some_and(|text| text.contains(':'));
        (has_port || has_password) && self.path.contains('@')
    }

    fn parse(&self, scheme: Scheme) -> Result<Uri, UriError> {
        // Commas and colons alone are in order: `a,token:5672` names two hosts.
        if self.addresses.contains(['=', '&', ';']) && secrets::is_in(self.addresses) {
            return Err(UriError::MisplacedSecret { part: Part::Host });
        }
        let addresses: Vec<Address> = Address::parse_list(self.addresses)?;
        if self.query_and_fragment.contains('#') {
            return Err(UriError::Fragment);
        }
        let (username, password) = match self.userinfo.and_then(|it| it.split_once(':')) {
            Some((username, password)) => (Some(username), Some(password)),
            None => (self.userinfo, None),
        };
        let username = username.map(|it| decode(it, Part::Username)).transpose()?;
        let password = password.map(|it| decode(it, Part::Password)).transpose()?;
        let query: &str = self
            .query_and_fragment
            .strip_prefix('?')
            .unwrap_or_default();
        let vhost: Option<String> = self.vhost()?;
        let (parameters, scheme) = Parameters::parse(query, scheme)?;
        Ok(Uri {
            scheme,
            username,
            password: password.map(Secret::from),
            addresses,
            vhost,
            parameters,
        })
    }

    fn vhost(&self) -> Result<Option<String>, UriError> {
        let Some(segment) = self.path.strip_prefix('/') else {
            return Ok(None);
        };
        if segment.contains('/') && segment != "/" {
            return Err(UriError::PathSegments);
        }
        if secrets::is_in(segment) {
            return Err(UriError::MisplacedSecret {
                part: Part::VirtualHost,
            });
        }
        let vhost = decode(segment, Part::VirtualHost)?;
        if vhost.len() > 255 {
            return Err(UriError::VirtualHostTooLong { len: vhost.len() });
        }
        Ok(Some(vhost))
    }
}

/// The characters to percent-encode: all except the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

fn encode(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

fn encode_bytes(bytes: &[u8]) -> String {
    percent_encoding::percent_encode(bytes, ESCAPED).to_string()
}

/// Percent-decodes `text`. A `+` is left unchanged, because it stands for a space only in HTML forms.
fn decode(text: &str, part: Part) -> Result<String, UriError> {
    let mut after_percent = text.split('%').skip(1).map(str::as_bytes);
    let is_hex = |digits: &[u8]| digits.iter().all(u8::is_ascii_hexdigit);
    if !after_percent.all(|rest| rest.get(..2).is_some_and(is_hex)) {
        return Err(UriError::PercentEncoding { part });
    }
    match percent_decode_str(text).decode_utf8() {
        Ok(text) => Ok(text.into_owned()),
        Err(_) => Err(UriError::Utf8 { part }),
    }
}

#[cfg(feature = "tokio")]
#[cfg(test)]
mod tests;
