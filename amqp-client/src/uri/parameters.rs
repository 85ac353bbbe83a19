//! The query parameters of a URI.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::{Part, Scheme, UriError, decode, secrets, unknown};
use crate::auth::{Sasl, Secret};
use crate::config::{Pem, ServerName, Verify};

/// How many intermediate certificates rustls allows in the chain of a server.
const DEPTH: u32 = 6;

/// The query parameters. A parameter that the URI does not have is `None`, or an empty list.
///
/// RabbitMQ's own parser knows three more parameters for `amqps`. They have no field here:
///
/// | parameter | what the client does |
/// |---|---|
/// | `fail_if_no_peer_cert` | Accepts `true` and `false`. It is a setting for servers, and has no effect on a client. |
/// | `customize_hostname_check` | Accepts `https`. The client always allows wildcard certificates. |
/// | `depth` | Accepts 6 or more. The client allows up to 6 intermediate certificates, and refuses a lower limit because it cannot enforce one. |
///
/// The client also honours aio-pika's `cadata`, which has the authorities to trust in base64.
///
/// aio-pika's other settings for TLS, such as `cafile`, are refused. An unknown parameter is also
/// an error if its value asks for TLS that the connection would lack, as in `roots=ca.pem`. So is a
/// password after a wrong separator, as in `?certfile=c.p12?password=secret`.
#[derive(Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Parameters {
    /// `heartbeat`, in seconds; 0 turns heartbeats off.
    pub heartbeat: Option<u16>,
    /// `connection_timeout`, given in milliseconds, at least 1.
    pub connection_timeout: Option<Duration>,
    /// `channel_max`. A value of 0 accepts the server's limit.
    pub channel_max: Option<u16>,
    /// `frame_max`, in bytes: at least 4096, or 0 for the server's limit.
    pub frame_max: Option<u32>,
    /// The values of `auth_mechanism`, in the order given. This parameter may be repeated.
    pub auth_mechanisms: Vec<Sasl>,
    /// `cacertfile`: a PEM file with the certificate authorities to trust. This parameter and the following ones
    /// require the scheme `amqps`.
    pub cacertfile: Option<String>,
    /// `certfile`: a PEM file with the client's certificate chain, or a PKCS #12 file.
    pub certfile: Option<String>,
    /// `keyfile`: a PEM file with the client's private key.
    pub keyfile: Option<String>,
    /// `password`: the passphrase of an encrypted key or a PKCS #12 file. It needs the feature
    /// `encrypted-keys`.
    pub password: Option<Secret>,
    /// `verify`: `verify_peer` or `verify_none`.
    pub verify: Option<Verify>,
    /// `server_name_indication`: a name, or `disable`.
    pub server_name_indication: Option<ServerName>,
    pub(super) cadata: Option<Secret>,
}

/// Hides the passphrase, and a key or certificate that stands in place of its path.
impl fmt::Debug for Parameters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields: fmt::DebugStruct<'_, '_> = f.debug_struct("Parameters");
        for (name, value) in self.pairs() {
            match value {
                Value::Shown(text) => fields.field(name, &text),
                Value::Hidden(secret) => fields.field(name, &secret),
            };
        }
        fields.finish()
    }
}

/// The value of a parameter, for output.
pub(super) enum Value {
    Shown(String),
    Hidden(Secret),
}

impl Parameters {
    /// Also returns the scheme that applies, because a parameter can ask for TLS.
    pub(super) fn parse(query: &str, scheme: Scheme) -> Result<(Self, Scheme), UriError> {
        let (for_tls, pairs): (Vec<_>, Vec<_>) = decode_pairs(query)?
            .into_iter()
            .partition(|(name, value)| unknown::selects_tls(name, value));
        let scheme: Scheme = match for_tls.is_empty() {
            true => scheme,
            false => Scheme::Amqps,
        };
        let mut parameters = Parameters::default();
        // Before an `@`, the query may be the rest of a password with an unescaped `?`.
        let may_be_password: bool = query.contains('@');
        for (name, value) in pairs {
            let may_ignore: bool = !may_be_password && unknown::is_harmless(&name, &value, scheme);
            // An ignored value is never shown, and it may well be the URL of a proxy with its login.
            let is_other_url: bool = may_ignore && value.contains("://");
            if name != "password" && !is_other_url && secrets::is_in(&value) {
                return Err(UriError::MisplacedSecret { part: Part::Query });
            }
            match parameters.set(&name, value, scheme) {
                Err(UriError::UnknownParameter { .. }) if may_ignore => unknown::warn(&name),
                result => result?,
            }
        }
        // Without a file to decrypt, it was probably meant for the login.
        let files: [&Option<String>; 3] = [
            &parameters.cacertfile,
            &parameters.certfile,
            &parameters.keyfile,
        ];
        if parameters.password.is_some() && files.into_iter().all(Option::is_none) {
            return Err(UriError::KeyPassword);
        }
        Ok((parameters, scheme))
    }

    fn set(&mut self, name: &str, value: String, scheme: Scheme) -> Result<(), UriError> {
        let tls = |name| match scheme {
            Scheme::Amqp => Err(UriError::TlsParameter { name }),
            Scheme::Amqps => Ok(name),
        };
        match name {
            "heartbeat" => set_once("heartbeat", &mut self.heartbeat, || {
                number(&value).ok_or("a number of seconds from 0 to 65535")
            }),
            "connection_timeout" => {
                set_once("connection_timeout", &mut self.connection_timeout, || {
                    let milliseconds =
                        number::<u32>(&value).filter(|milliseconds| *milliseconds > 0);
                    milliseconds
                        .map(|milliseconds| Duration::from_millis(milliseconds.into()))
                        .ok_or("a number of milliseconds from 1 to 4294967295")
                })
            }
            "channel_max" => set_once("channel_max", &mut self.channel_max, || {
                number(&value).ok_or("a number from 0 to 65535")
            }),
            "frame_max" => set_once("frame_max", &mut self.frame_max, || {
                number::<u32>(&value)
                    .filter(|bytes| *bytes == 0 || *bytes >= amqp_codec::frame::FRAME_MIN_SIZE)
                    .ok_or("0 or a number of bytes from 4096 to 4294967295")
            }),
            "auth_mechanism" => {
                let mechanism = Sasl::from_uri_name(&value).ok_or(UriError::ParameterValue {
                    name: "auth_mechanism",
                    expected: "plain, amqplain, external or anonymous",
                })?;
                if self.auth_mechanisms.contains(&mechanism) {
                    return Err(UriError::RepeatedParameter {
                        name: "auth_mechanism",
                    });
                }
                self.auth_mechanisms.push(mechanism);
                Ok(())
            }
            "cacertfile" => set_once(tls("cacertfile")?, &mut self.cacertfile, || path(value)),
            "cadata" => set_once(tls("cadata")?, &mut self.cadata, || {
                match value.is_empty() {
                    true => Err("certificates in base64"),
                    false => Ok(value.into()),
                }
            }),
            "certfile" => set_once(tls("certfile")?, &mut self.certfile, || path(value)),
            "keyfile" => set_once(tls("keyfile")?, &mut self.keyfile, || path(value)),
            "verify" => set_once(tls("verify")?, &mut self.verify, || match value.as_str() {
                "verify_peer" => Ok(Verify::Peer),
                "verify_none" => Ok(Verify::None),
                _ => Err("verify_peer or verify_none"),
            }),
            "server_name_indication" => set_once(
                tls("server_name_indication")?,
                &mut self.server_name_indication,
                || match value.as_str() {
                    "" => Err("a host name or `disable`"),
                    "disable" => Ok(ServerName::Disabled),
                    _ => Ok(ServerName::Name(value)),
                },
            ),
            "fail_if_no_peer_cert" => check(
                tls("fail_if_no_peer_cert")?,
                matches!(value.as_str(), "true" | "false").then_some(()),
                "true or false",
            ),
            "customize_hostname_check" => check(
                tls("customize_hostname_check")?,
                (value == "https").then_some(()),
                "https",
            ),
            "depth" => check(
                tls("depth")?,
                number::<u32>(&value).filter(|depth| *depth >= DEPTH),
                "6 or more: the client allows 6 intermediate certificates, and cannot enforce a lower limit",
            ),
            "password" if cfg!(feature = "encrypted-keys") && scheme == Scheme::Amqps => {
                set_once("password", &mut self.password, || Ok(value.into()))
            }
            "password" => Err(UriError::KeyPassword),
            // This may be the rest of a passphrase, so the name must not be shown.
            _ if self.password.is_some() => Err(UriError::ParameterValue {
                name: "password",
                expected: "followed only by known parameters: an `&` in it is written %26",
            }),
            _ => Err(unknown::error(name)),
        }
    }

    pub(super) fn pairs(&self) -> Vec<(&'static str, Value)> {
        let verify = self.verify.map(|verify| match verify {
            Verify::Peer => "verify_peer".to_owned(),
            Verify::None => "verify_none".to_owned(),
        });
        let server_name = self.server_name_indication.as_ref().map(|name| match name {
            ServerName::Disabled => "disable".to_owned(),
            ServerName::Name(name) => name.clone(),
        });
        let timeout = self
            .connection_timeout
            .map(|timeout| timeout.as_millis().to_string());
        let mut pairs = vec![
            (
                "heartbeat",
                self.heartbeat.map(|seconds| seconds.to_string()),
            ),
            ("connection_timeout", timeout),
            (
                "channel_max",
                self.channel_max.map(|channels| channels.to_string()),
            ),
            ("frame_max", self.frame_max.map(|bytes| bytes.to_string())),
            ("cacertfile", self.cacertfile.clone()),
            ("certfile", self.certfile.clone()),
            ("keyfile", self.keyfile.clone()),
            ("verify", verify),
            ("server_name_indication", server_name),
        ];
        let mechanisms = self.auth_mechanisms.iter();
        pairs.extend(mechanisms.map(|sasl| ("auth_mechanism", Some(sasl.uri_name().to_owned()))));
        let secrets = [("cadata", &self.cadata), ("password", &self.password)]
            .into_iter()
            .filter_map(|(name, secret)| Some((name, Value::Hidden(secret.clone()?))));
        pairs
            .into_iter()
            .filter_map(|(name, text)| Some((name, hide_data(text?))))
            .chain(secrets)
            .collect()
    }
}

/// Hides a key or certificate that stands in place of its path.
fn hide_data(text: String) -> Value {
    match Pem::file(&text) {
        Pem::File(_) => Value::Shown(text),
        Pem::Memory(..) => Value::Hidden(text.into()),
    }
}

fn decode_pairs(query: &str) -> Result<Vec<(String, String)>, UriError> {
    query
        .split('&')
        .filter(|pair| !pair.is_empty())
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .map(|(name, value)| Ok((decode(name, Part::Query)?, decode(value, Part::Query)?)))
        .collect()
}

fn set_once<T>(
    name: &'static str,
    slot: &mut Option<T>,
    parse: impl FnOnce() -> Result<T, &'static str>,
) -> Result<(), UriError> {
    if slot.is_some() {
        return Err(UriError::RepeatedParameter { name });
    }
    *slot = Some(parse().map_err(|expected| UriError::ParameterValue { name, expected })?);
    Ok(())
}

/// Checks a parameter whose valid values ask for nothing that the client does not do anyway.
fn check<T>(name: &'static str, valid: Option<T>, expected: &'static str) -> Result<(), UriError> {
    valid
        .map(drop)
        .ok_or(UriError::ParameterValue { name, expected })
}

/// Parses a number that consists only of digits. `str::parse` alone would also accept a sign.
fn number<T: FromStr>(value: &str) -> Option<T> {
    if value.bytes().all(|byte| byte.is_ascii_digit()) {
        value.parse().ok()
    } else {
        None
    }
}

fn path(value: String) -> Result<String, &'static str> {
    if value.is_empty() {
        Err("the path of a PEM file")
    } else {
        Ok(value)
    }
}
