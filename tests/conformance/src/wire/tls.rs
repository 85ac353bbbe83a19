//! The TLS settings in the query of an `amqps` URL.

use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use percent_encoding::percent_decode_str;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::{WebPkiSupportedAlgorithms, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::{
    self, AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore,
    SignatureScheme,
};

use crate::output::input;

/// A system's whole bundle of authorities has less than a tenth of this.
const FILE_MAX_MIB: u64 = 4;

/// Why the TLS settings of a URL cannot be used. No value is shown, because a wrong separator can
/// put a password into any of them.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// An `amqp` URL has a parameter for TLS.
    #[error("the URL has a parameter for TLS, but amqp:// has no TLS: begin the URL with amqps://")]
    NeedsAmqps,
    /// An `amqps` URL has an unknown parameter.
    #[error(
        "the URL has a parameter that is not known here; amqps takes cacertfile, certfile, keyfile, \
         verify and server_name_indication"
    )]
    Unknown,
    /// The URL has this parameter twice.
    #[error("the URL has the parameter {0} twice")]
    Twice(String),
    /// A parameter has a wrong value.
    #[error("the parameter {name} must be {expected}")]
    Value {
        /// The parameter.
        name: &'static str,
        /// What it takes.
        expected: &'static str,
    },
    /// A file cannot be read, or lacks what it should have.
    #[error("the file in {name} cannot be used: {error}")]
    File {
        /// The parameter that names the file.
        name: &'static str,
        /// What is wrong with the file.
        error: String,
    },
    /// Neither the system nor the URL names a certificate authority.
    #[error("the system trusts no certificate authority; name one with cacertfile")]
    NoAuthority,
    /// The client's certificate or its key is refused.
    #[error(
        "certfile must have a certificate of X.509 version 3, and the key must belong to it: {0}"
    )]
    Identity(rustls::Error),
    /// rustls refuses the settings.
    #[error("TLS cannot be set up: {0}")]
    Rustls(#[from] rustls::Error),
}

/// How connections to one broker are secured.
pub(crate) struct Tls {
    /// Nothing changes it, and `Target` is unwind safe.
    config: AssertUnwindSafe<Arc<ClientConfig>>,
    name: ServerName<'static>,
    /// As it was given, for the commands that reports print. It has no secret.
    pub(crate) query: String,
}

impl Tls {
    /// Reads the files that the query names.
    pub(crate) fn new(host: &str, query: &str) -> Result<Self, TlsError> {
        let parameters: Parameters = Parameters::parse(query)?;
        let name: &str = match parameters.server_name_indication.as_deref() {
            None | Some("disable") => host,
            Some(name) => name,
        };
        let name = ServerName::try_from(name.to_owned()).map_err(|_| TlsError::Value {
            name: "server_name_indication",
            expected: "a host name or `disable`",
        })?;
        Ok(Self {
            config: AssertUnwindSafe(Arc::new(parameters.config()?)),
            name,
            query: query.to_owned(),
        })
    }

    pub(crate) async fn connect(&self, socket: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        TlsConnector::from(Arc::clone(&self.config))
            .connect(self.name.clone(), socket)
            .await
            .map_err(|error| io::Error::new(error.kind(), format!("TLS: {error}{}", hint(&error))))
    }
}

/// Whether a query has a setting of TLS, in our spelling or in that of another client.
pub(crate) fn is_asked_for(query: &str) -> bool {
    #[rustfmt::skip]
    const STEMS: [&str; 11] = [
        "tls", "ssl", "cert", "verify", "keyfile", "cafile", "ca_file", "capath", "cadata",
        "server_name", "hostname_check",
    ];
    let query: String = percent_decode_str(query).decode_utf8_lossy().to_lowercase();
    query.split(['&', ';', '?']).any(
        |pair| match pair.split_once('=').unwrap_or((pair, "true")) {
            ("cacertfile" | "certfile" | "keyfile" | "verify" | "server_name_indication", _) => {
                true
            }
            (_, "" | "false" | "0" | "no" | "off" | "none" | "disable") => false,
            ("protocol" | "scheme" | "transport", value) => ["amqps", "ssl", "tls"]
                .iter()
                .any(|name| value.contains(name)),
            (name, _) => STEMS.iter().any(|stem| name.contains(stem)),
        },
    )
}

/// What helps against a failed handshake.
fn hint(error: &io::Error) -> String {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(error)) => format!(
            "{}; verify=verify_none does not check the certificate, but then whoever answers gets the password",
            certificate_hint(error)
        ),
        Some(rustls::Error::InvalidMessage(_)) => "; the port with TLS is usually 5671".to_owned(),
        Some(rustls::Error::AlertReceived(AlertDescription::InsufficientSecurity)) => {
            format!("; no algorithm is in common{UNSUPPORTED_KEYS}")
        }
        // In TLS 1.2, RabbitMQ sends this alert for both reasons.
        Some(rustls::Error::AlertReceived(AlertDescription::HandshakeFailure)) => {
            format!("{MAY_WANT_CERTIFICATE}, or no algorithm is in common{UNSUPPORTED_KEYS}")
        }
        Some(rustls::Error::AlertReceived(_)) => MAY_WANT_CERTIFICATE.to_owned(),
        _ => String::new(),
    }
}

/// What helps without giving up the verification.
fn certificate_hint(error: &CertificateError) -> &'static str {
    // rustls does not export the type of these errors.
    let is =
        |name: &str| matches!(error, CertificateError::Other(other) if other.to_string() == name);
    match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "; cacertfile names a private authority, or the certificate itself if it is self-signed"
        }
        CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => {
            "; the broker needs a certificate with its name in subjectAltName, because the common \
             name does not count"
        }
        CertificateError::NotValidForNameContext { .. } => {
            "; server_name_indication gives the name to expect"
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            UNSUPPORTED_KEYS
        }
        _ if is("CaUsedAsEndEntity") => {
            "; the certificate is marked as an authority, as `openssl req -x509` does by default: \
             the broker needs one with basicConstraints=CA:FALSE and its name in subjectAltName"
        }
        _ if is("UnsupportedCertVersion") => {
            "; the broker needs a certificate of X.509 version 3, with its name in subjectAltName"
        }
        _ => "",
    }
}

/// ring has no signatures for these, so the handshake does not offer any, even with `verify_none`.
/// With that parameter, RabbitMQ 4.0 and 4.3 finish a handshake only with P-521 in TLS 1.2, and
/// with Ed448 in TLS 1.3.
const UNSUPPORTED_KEYS: &str = "; keys of P-521, Ed448 and RSA-PSS are not supported, unlike those \
     of RSA, P-256, P-384 and Ed25519";

pub(crate) const MAY_WANT_CERTIFICATE: &str =
    "; the broker may want a client certificate that it trusts, in certfile and keyfile";

#[derive(Default)]
struct Parameters {
    cacertfile: Option<String>,
    certfile: Option<String>,
    keyfile: Option<String>,
    verify: Option<String>,
    server_name_indication: Option<String>,
}

impl Parameters {
    fn parse(query: &str) -> Result<Self, TlsError> {
        let mut parameters = Self::default();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value): (&str, &str) = pair
                .split_once('=')
                // A second `=` follows a wrong separator.
                .filter(|(_, value)| !value.contains('='))
                .ok_or(TlsError::Unknown)?;
            let field: &mut Option<String> = match name {
                "cacertfile" => &mut parameters.cacertfile,
                "certfile" => &mut parameters.certfile,
                "keyfile" => &mut parameters.keyfile,
                "verify" => &mut parameters.verify,
                "server_name_indication" => &mut parameters.server_name_indication,
                // Each check chooses these for itself.
                "heartbeat" | "connection_timeout" | "channel_max" | "frame_max" => continue,
                "auth_mechanism" if value.eq_ignore_ascii_case("plain") => continue,
                "auth_mechanism" => {
                    return Err(TlsError::Value {
                        name: "auth_mechanism",
                        expected: "plain: the checks log in with a user and a password",
                    });
                }
                "password" => {
                    return Err(TlsError::Value {
                        name: "password",
                        expected: "left out: keyfile takes a key in PEM that is not encrypted",
                    });
                }
                _ => return Err(TlsError::Unknown),
            };
            let value: String = percent_decode_str(value).decode_utf8_lossy().into_owned();
            if field.replace(value).is_some() {
                return Err(TlsError::Twice(name.to_owned()));
            }
        }
        Ok(parameters)
    }

    fn config(&self) -> Result<ClientConfig, TlsError> {
        #[expect(
            deprecated,
            reason = "rustls advises against ring, which is not post-quantum"
        )]
        let provider = Arc::new(ring::default_provider());
        let algorithms: WebPkiSupportedAlgorithms = provider.signature_verification_algorithms;
        let builder =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let builder = match self.verify.as_deref() {
            None | Some("verify_peer") => builder.with_root_certificates(self.authorities()?),
            Some("verify_none") => builder
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(AnyCertificate(algorithms))),
            Some(_) => {
                return Err(TlsError::Value {
                    name: "verify",
                    expected: "verify_peer or verify_none",
                });
            }
        };
        let mut config: ClientConfig = match (&self.certfile, &self.keyfile) {
            (None, None) => builder.with_no_client_auth(),
            (None, Some(_)) => {
                return Err(TlsError::Value {
                    name: "keyfile",
                    expected: "given together with certfile",
                });
            }
            (Some(certfile), keyfile) => {
                let chain: Vec<CertificateDer<'_>> = read("certfile", certfile, "certificate")?;
                let mut keys: Vec<PrivateKeyDer<'_>> = match keyfile {
                    Some(keyfile) => read("keyfile", keyfile, "unencrypted key")?,
                    None => read("certfile", certfile, "unencrypted key")?,
                };
                builder
                    .with_client_auth_cert(chain, keys.swap_remove(0))
                    .map_err(TlsError::Identity)?
            }
        };
        config.enable_sni = self.server_name_indication.as_deref() != Some("disable");
        Ok(config)
    }

    fn authorities(&self) -> Result<RootCertStore, TlsError> {
        let certificates: Vec<CertificateDer<'_>> = match &self.cacertfile {
            Some(path) => read("cacertfile", path, "certificate")?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        let mut authorities = RootCertStore::empty();
        authorities.add_parsable_certificates(certificates);
        match (authorities.is_empty(), &self.cacertfile) {
            (false, _) => Ok(authorities),
            (true, None) => Err(TlsError::NoAuthority),
            (true, Some(_)) => Err(unusable("cacertfile", "its certificates are not valid")),
        }
    }
}

/// All items of one kind in a PEM file. There is at least one.
fn read<T: PemObject>(name: &'static str, path: &str, kind: &str) -> Result<Vec<T>, TlsError> {
    let lacking = || unusable(name, format_args!("it has no {kind} in PEM"));
    let text: String =
        input::read(Path::new(path), FILE_MAX_MIB).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => lacking(),
            _ => unusable(name, error),
        })?;
    let items: Result<Vec<T>, _> = T::pem_slice_iter(text.as_bytes()).collect();
    items
        .ok()
        .filter(|items| !items.is_empty())
        .ok_or_else(lacking)
}

fn unusable(name: &'static str, error: impl fmt::Display) -> TlsError {
    TlsError::File {
        name,
        error: error.to_string(),
    }
}

/// For `verify=verify_none`. The signatures of the handshake are not checked either: anybody can
/// make a certificate and sign with it, and rustls cannot read the key in one of X.509 version 1.
#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
