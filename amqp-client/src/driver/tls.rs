//! TLS with rustls, through tokio-rustls.
//!
//! If the program has installed a default rustls cryptography provider, the client uses that provider. Otherwise the
//! client uses the provider of the Cargo feature `aws-lc` or `ring`.
//!
//! rustls itself verifies the server's chain, even when the root certificates come from the
//! platform. The errors are therefore the same on every platform. To use the operating system's
//! verifier instead, a program passes its own rustls configuration.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{
    AlertDescription, CertificateError, ClientConfig, Error, InvalidMessage, PeerIncompatible,
    SignatureScheme,
};

use crate::config::{Tls, TlsConfigError};
use crate::error::{CloseCause, NO_COMMON_ALGORITHM, TlsError, TlsReason};

mod base64;
mod certificate;
#[cfg(feature = "encrypted-keys")]
mod encrypted;
mod file;
mod identity;
mod pem;
mod roots;
mod setup;
#[cfg(feature = "encrypted-keys")]
mod traditional;
mod verifier;

/// The name that a server's certificate must be valid for.
pub(super) type Name = ServerName<'static>;

/// Performs TLS handshakes with one set of options.
#[derive(Clone)]
pub(super) struct Connector {
    config: Arc<ClientConfig>,
    /// The name to verify the certificate against. `None` means the host name.
    name: Option<String>,
    request: Arc<CertificateRequest>,
}

/// A TLS stream, with the hints that [`post_handshake_error`] needs if the connection fails right after the TLS
/// handshake.
pub(super) struct Secured<S> {
    pub(super) stream: TlsStream<FirstBytes<S>>,
    pub(super) hints: Hints,
}

/// Whether the server asked for a client certificate, and whether the client has one. Used to classify TLS errors.
#[derive(Debug, Clone, Copy)]
pub(super) struct Hints {
    certificate_asked: bool,
    has_certificate: bool,
}

impl Connector {
    /// Reads the PEM files and builds the rustls configuration for these hosts.
    pub(super) async fn new(tls: Tls, hosts: Vec<String>) -> Result<Self, TlsConfigError> {
        match tokio::task::spawn_blocking(move || setup::connector(&tls, &hosts)).await {
            Ok(result) => result,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down, and will drop this future.
            Err(_) => std::future::pending().await,
        }
    }

    /// Returns the name that the server's certificate must be valid for.
    ///
    /// # Errors
    /// Fails if the name is neither a valid DNS name nor an IP address.
    pub(super) fn server_name(&self, host: &str) -> Result<Name, TlsConfigError> {
        let name = self.name.as_deref().unwrap_or(host);
        ServerName::try_from(name.to_owned()).map_err(|_| TlsConfigError::ServerName {
            name: name.to_owned(),
        })
    }

    /// Performs the handshake over a connected stream.
    pub(super) async fn connect<S>(&self, stream: S, name: Name) -> Result<Secured<S>, TlsError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        self.request.asked.store(false, Ordering::Relaxed);
        let connect = TlsConnector::from(self.config.clone())
            .connect(name, FirstBytes::new(stream))
            .into_fallible();
        match connect.await {
            Ok(stream) => Ok(Secured {
                stream,
                hints: self.hints(),
            }),
            Err((error, stream)) => {
                let reason = match stream.is_amqp() {
                    true => TlsReason::Plaintext,
                    false => classify_error(&error, self.hints()),
                };
                Err(tls_error(reason, error))
            }
        }
    }

    fn hints(&self) -> Hints {
        Hints {
            certificate_asked: self.request.asked.load(Ordering::Relaxed),
            has_certificate: self.config.client_auth_cert_resolver.has_certs(),
        }
    }
}

/// Returns the TLS error, if any, that ended the connection between the TLS handshake and the server's first frame.
/// Such an error is possible because a TLS 1.3 server checks the client's certificate only after the client has
/// completed the handshake.
pub(super) fn post_handshake_error(cause: &CloseCause, hints: Hints) -> Option<TlsError> {
    let error = match cause {
        CloseCause::Io(error) => clone_io_error(error.inner()),
        CloseCause::EndOfStream => io::Error::from(io::ErrorKind::UnexpectedEof),
        _ => return None,
    };
    match classify_error(&error, hints) {
        TlsReason::Transport => None,
        reason => Some(tls_error(reason, error)),
    }
}

fn tls_error(reason: TlsReason, error: io::Error) -> TlsError {
    let advice: Option<&str> = match rustls_error(&error) {
        Some(Error::InvalidCertificate(error)) => advice_for(error),
        Some(Error::AlertReceived(
            AlertDescription::HandshakeFailure | AlertDescription::InsufficientSecurity,
        )) if reason == TlsReason::Alert => Some(NO_COMMON_ALGORITHM),
        Some(Error::PeerIncompatible(_)) if reason == TlsReason::Other => Some(NO_COMMON_ALGORITHM),
        _ => None,
    };
    TlsError::new(reason, error, advice)
}

/// Says what is wrong with a server's certificate, and how to mend it.
fn advice_for(error: &CertificateError) -> Option<&'static str> {
    // rustls does not export the type of these errors.
    let is = |name: &str| matches!(error, CertificateError::Other(it) if it.to_string() == name);
    Some(match error {
        CertificateError::UnknownIssuer => {
            "give the authority's certificate to `Tls::ca_file` or `cacertfile`; one that is not \
             marked as an authority vouches only for itself"
        }
        CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => {
            "it has no subjectAltName: get the server's own certificate from its operator, and give it \
             to `Tls::pin_file` or `cacertfile`"
        }
        CertificateError::NotValidForName => {
            "give its common name to `Tls::server_name` or `server_name_indication`, or the \
             certificate to `Tls::pin_file`"
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "its signature algorithm is not supported: an authority on the curve P-521 needs `aws-lc` in place of ring, and \
             a certificate with SHA-1 can be given to `Tls::pin_file` or `cacertfile`"
        }
        _ if is("CaUsedAsEndEntity") => {
            "it is marked as a certificate authority, and is not itself trusted for this name: get \
             it from the server's operator, and give it to `Tls::pin_file`; or give it to \
             `Tls::ca_file` or `cacertfile`, and its name to \
             `Tls::server_name` or `server_name_indication`"
        }
        _ if is("UnsupportedCertVersion") => {
            "it or an intermediate certificate is of X.509 version 1: get the server's own \
             certificate from its operator, and give it to `Tls::pin_file`, or to `cacertfile` if it \
             has the name of the host or of `Tls::server_name`"
        }
        _ => return None,
    })
}

/// Clones an I/O error, including the rustls error that it wraps, if any.
fn clone_io_error(error: &io::Error) -> io::Error {
    match rustls_error(error) {
        Some(inner) => io::Error::new(error.kind(), inner.clone()),
        None => io::Error::new(error.kind(), error.to_string()),
    }
}

fn rustls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

fn classify_error(error: &io::Error, hints: Hints) -> TlsReason {
    let certificate_reason = match (hints.certificate_asked, hints.has_certificate) {
        (true, false) => Some(TlsReason::ClientCertificateRequired),
        (true, true) => Some(TlsReason::ClientCertificateRefused),
        (false, _) => None,
    };
    match rustls_error(error) {
        // The transport failed without a TLS alert. If the server asked for a client certificate, it probably rejected
        // the client, and the connection was reset before the alert arrived.
        None => certificate_reason.unwrap_or(TlsReason::Transport),
        Some(Error::InvalidCertificate(error)) => classify_certificate_error(error),
        Some(Error::AlertReceived(alert)) => match alert {
            AlertDescription::CertificateRequired => TlsReason::ClientCertificateRequired,
            AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA
            | AlertDescription::AccessDenied
            // TLS 1.2 has no alert for a missing certificate, so servers send `HandshakeFailure` instead.
            | AlertDescription::HandshakeFailure => certificate_reason.unwrap_or(TlsReason::Alert),
            AlertDescription::ProtocolVersion => TlsReason::NoCommonVersion,
            _ => TlsReason::Alert,
        },
        Some(Error::PeerIncompatible(
            PeerIncompatible::ServerDoesNotSupportTls12Or13
            | PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig,
        )) => TlsReason::NoCommonVersion,
        Some(Error::InvalidMessage(
            InvalidMessage::InvalidContentType
            | InvalidMessage::UnknownProtocolVersion
            | InvalidMessage::MessageTooLarge
            | InvalidMessage::InvalidEmptyPayload,
        )) => TlsReason::NotTls,
        Some(_) => TlsReason::Other,
    }
}

fn classify_certificate_error(error: &CertificateError) -> TlsReason {
    match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            TlsReason::CertificateExpired
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            TlsReason::CertificateNotYetValid
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            TlsReason::WrongName
        }
        CertificateError::UnknownIssuer => TlsReason::UnknownAuthority,
        CertificateError::BadSignature => TlsReason::WrongSignature,
        CertificateError::Revoked => TlsReason::CertificateRevoked,
        CertificateError::Other(other) if other.0.is::<verifier::NotPinned>() => {
            TlsReason::NotPinned
        }
        _ => TlsReason::CertificateInvalid,
    }
}

/// Gives the server the client's certificate, and records that the server asked for it. `asked` is needed to explain a
/// failed handshake, because TLS 1.2 has no alert "certificate required".
#[derive(Debug)]
struct CertificateRequest {
    certificate: Option<Arc<CertifiedKey>>,
    asked: AtomicBool,
}

impl ResolvesClientCert for CertificateRequest {
    fn resolve(
        &self,
        _root_hint_subjects: &[&[u8]],
        _schemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        self.asked.store(true, Ordering::Relaxed);
        self.certificate.clone()
    }

    fn has_certs(&self) -> bool {
        self.certificate.is_some()
    }
}

/// Records the first bytes received, to recognise a server that speaks AMQP without TLS.
pub(super) struct FirstBytes<S> {
    stream: S,
    first: [u8; 4],
    len: usize,
}

impl<S> FirstBytes<S> {
    fn new(stream: S) -> Self {
        FirstBytes {
            stream,
            first: [0; 4],
            len: 0,
        }
    }

    fn is_amqp(&self) -> bool {
        self.first == *b"AMQP"
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for FirstBytes<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled_before = buf.filled().len();
        let result = Pin::new(&mut self.stream).poll_read(cx, buf);
        if self.len < self.first.len() {
            for byte in &buf.filled()[filled_before..] {
                let len = self.len;
                if let Some(slot) = self.first.get_mut(len) {
                    *slot = *byte;
                    self.len += 1;
                }
            }
        }
        result
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for FirstBytes<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
