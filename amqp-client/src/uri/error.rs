//! Errors from parsing a URI.

use std::fmt;

use super::invisible::REMEDY;
use crate::error::Invisible;

/// The reason why a string is not a usable URI. The error never contains text that could be part of a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UriError {
    /// The URI starts with neither `amqp://` nor `amqps://`.
    #[error("the URI does not begin with amqp:// or amqps://")]
    Scheme,
    /// The URI contains a space or control character that is not percent-encoded.
    #[error(
        "space or control character at byte {offset} of the URI: remove it, or percent-encode it \
         (a space is written %20)"
    )]
    Character {
        /// The offset of the character in bytes.
        offset: usize,
    },
    /// The host is neither a name, an IPv4 address nor an IPv6 address in brackets.
    #[error(
        "the host of the URI is neither a name nor an address (an IPv6 address needs brackets)"
    )]
    Host,
    /// The host is not ASCII, and the crate was built without the feature `idna`.
    #[error(
        "the host of the URI is not ASCII: remove a character that came from copying, write an \
         international name in its `xn--` form, or enable the feature `idna` of amqp-client"
    )]
    InternationalHost,
    /// The port is not a number from 1 to 65535.
    #[error("the port of the URI is not a number from 1 to 65535")]
    Port,
    /// A `%` is not followed by two hexadecimal digits.
    #[error("malformed percent-encoding in the {part} of the URI")]
    PercentEncoding {
        /// The part of the URI that contains the `%`.
        part: Part,
    },
    /// The percent-decoded bytes are not UTF-8.
    #[error("the {part} of the URI is not UTF-8 after percent-decoding")]
    Utf8 {
        /// The part of the URI that contains the bytes.
        part: Part,
    },
    /// The path has more than one segment.
    #[error(
        "the path of the URI has more than one segment: a `/` in a virtual host is written %2F"
    )]
    PathSegments,
    /// The virtual host does not fit into a short string.
    #[error("the virtual host of the URI has {len} bytes, at most 255 are possible")]
    VirtualHostTooLong {
        /// The length of the virtual host in bytes.
        len: usize,
    },
    /// The URI has a fragment (`#...`), which is not allowed in an AMQP URI.
    #[error("the URI has a fragment: a `#` is written %23")]
    Fragment,
    /// The URI has an `@` after the host, probably because a password has an unescaped `/`, `?` or `#`. Any part of the
    /// URI may belong to that password, so the error does not quote the URI. Write an `@` in a virtual host as `%40`.
    #[error(
        "faulty URI: `/`, `?` and `#` in a user name or password are written %2F, %3F and %23, and `@` in a virtual host is written %40"
    )]
    UnescapedUserInfo,
    /// The URI has an unknown query parameter that may be meant for TLS or for the login. Other
    /// unknown parameters only cause a warning.
    #[error(
        "unknown URI parameter `{}`: it may hold a setting for TLS or the login, so it is not safe \
         to ignore",
        name.escape_debug()
    )]
    UnknownParameter {
        /// The name of the parameter. It ends with `...` where the rest may be a value.
        name: String,
    },
    /// A query parameter is given more than once.
    #[error("URI parameter `{name}` is given more than once")]
    RepeatedParameter {
        /// The name of the parameter.
        name: &'static str,
    },
    /// A query parameter has an invalid value.
    #[error("URI parameter `{name}` must be {expected}")]
    ParameterValue {
        /// The name of the parameter.
        name: &'static str,
        /// A description of the valid values.
        expected: &'static str,
    },
    /// A URI in a list differs from the first URI in something other than the host and port.
    #[error("URI {number} of the list differs from the first one in more than host and port")]
    Differs {
        /// The position of the differing URI in the list, counted from 1.
        number: usize,
    },
    /// A list of URIs is empty.
    #[error("there is no URI in the list")]
    EmptyList,
    /// The URI has a TLS parameter, but its scheme is `amqp`, which does not use TLS.
    #[error("URI parameter `{name}` needs the scheme amqps")]
    TlsParameter {
        /// The name of the parameter.
        name: &'static str,
    },
    /// A list of hosts has an empty entry.
    #[error("the list of hosts in the URI has an empty entry: remove the comma, or add the host")]
    EmptyAddress,
    /// The URI has the parameter `password`, which is the passphrase of an encrypted file. But it
    /// names no file, or the crate was built without the feature `encrypted-keys`.
    #[error(
        "URI parameter `password` is the passphrase of an encrypted key or a PKCS #12 file, {}",
        match cfg!(feature = "encrypted-keys") {
            true => "not the password of the login: it needs amqps and `certfile`",
            false => "but amqp-client was built without its feature `encrypted-keys`",
        }
    )]
    KeyPassword,
    /// The URI is faulty, and has a character that cannot be seen or looks like a space.
    #[error("{} at byte {offset} of the URI: {REMEDY}", Invisible(*character))]
    #[non_exhaustive]
    Invisible {
        /// The character.
        character: char,
        /// The offset of the character in bytes.
        offset: usize,
    },
    /// A password has become a piece of another part, as in `?certfile=c.p12?password=secret`.
    #[error(
        "a password is misplaced in the {part} of the URI: parameters are written \
         `?name=value&name=value`"
    )]
    #[non_exhaustive]
    MisplacedSecret {
        /// The part of the URI that contains the password.
        part: Part,
    },
}

/// The part of a URI that an error refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Part {
    /// The user name.
    Username,
    /// The password.
    Password,
    /// The host.
    Host,
    /// The virtual host.
    VirtualHost,
    /// The name or value of a query parameter.
    Query,
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Part::Username => "user name",
            Part::Password => "password",
            Part::Host => "host",
            Part::VirtualHost => "virtual host",
            Part::Query => "query",
        })
    }
}
