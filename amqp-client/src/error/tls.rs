use std::fmt;
use std::io;

use super::Chain;

pub(crate) const NO_COMMON_ALGORITHM: &str = "probably no algorithm is in common; a server key on the curve P-521 needs `aws-lc` in place of ring";

/// TLS failed before the connection was open.
///
/// The source is an I/O error. If rustls detected the problem, that I/O error wraps a `rustls::Error`.
#[derive(Debug)]
pub struct TlsError {
    reason: TlsReason,
    source: io::Error,
    /// The exact cause and the remedy, if they are known.
    advice: Option<&'static str>,
}

/// Why TLS failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TlsReason {
    /// The server's certificate has expired.
    CertificateExpired,
    /// The server's certificate is not valid yet, or a clock is wrong.
    CertificateNotYetValid,
    /// The server's certificate is not valid for the expected server name.
    WrongName,
    /// The server's certificate was not issued by a trusted certificate authority.
    UnknownAuthority,
    /// A signature is invalid. The certificate's issuer may have the same name as a trusted certificate authority but a
    /// different key, for example because the authority was recreated. Another possible cause is that the server does
    /// not have the private key of its certificate.
    WrongSignature,
    /// The server's certificate was revoked.
    CertificateRevoked,
    /// The server's certificate cannot be accepted for another reason.
    CertificateInvalid,
    /// The server asked for a client certificate, got none, and ended the connection.
    ClientCertificateRequired,
    /// The server ended the connection after it received the client certificate.
    ClientCertificateRefused,
    /// The client and the server have no TLS version in common.
    NoCommonVersion,
    /// The server speaks AMQP without TLS. Probably the port is wrong.
    Plaintext,
    /// The server speaks something that is not TLS.
    NotTls,
    /// The server sent a TLS alert that no other variant covers.
    Alert,
    /// The transport failed or ended.
    Transport,
    /// The peer violated the TLS protocol, or has no algorithm in common with the client.
    Other,
    /// The server's certificate is none of the [pinned](crate::config::Tls::pin_file) ones.
    NotPinned,
}

impl TlsError {
    #[cfg(feature = "rustls")]
    pub(crate) fn new(reason: TlsReason, source: io::Error, advice: Option<&'static str>) -> Self {
        TlsError {
            reason,
            source,
            advice,
        }
    }

    /// Whether the source adds nothing but the internal names of rustls.
    pub(super) fn is_self_explanatory(&self) -> bool {
        self.reason == TlsReason::NotPinned
            || self.reason == TlsReason::CertificateInvalid && self.advice.is_some()
    }

    /// For an alert or another error of the protocol: whether it says that the two ends have no algorithm in common.
    pub(crate) fn lacks_common_algorithm(&self) -> bool {
        self.advice == Some(NO_COMMON_ALGORITHM)
    }

    /// Whether the transport has failed or ended. A reason that names the client's certificate is then a guess.
    pub(crate) fn is_from_transport(&self) -> bool {
        // tokio-rustls gives this kind to all errors of rustls.
        self.source.kind() != io::ErrorKind::InvalidData
    }

    /// Why TLS failed.
    pub fn reason(&self) -> TlsReason {
        self.reason
    }
}

/// Shows the [`TlsReason`], and the remedy if it is known. `{:#}` also shows the causes.
impl fmt::Display for TlsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.advice {
            _ if f.alternate() => Chain(self).fmt(f),
            Some(advice) => write!(f, "{} ({advice})", self.reason),
            None => self.reason.fmt(f),
        }
    }
}

impl std::error::Error for TlsError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.source)
    }
}

impl fmt::Display for TlsReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            TlsReason::CertificateExpired => "the server's certificate has expired",
            TlsReason::CertificateNotYetValid => "the server's certificate is not valid yet",
            TlsReason::WrongName => "the server's certificate is for another name",
            TlsReason::UnknownAuthority => {
                "the server's certificate is from an authority that is not trusted, or the server omits an intermediate one"
            }
            TlsReason::WrongSignature => {
                "the server's certificate names a trusted issuer, but has an invalid signature, or the server lacks its key, or an RSA key has fewer than 2048 bits"
            }
            TlsReason::CertificateRevoked => "the server's certificate was revoked",
            TlsReason::CertificateInvalid => "the server's certificate cannot be accepted",
            TlsReason::ClientCertificateRequired => {
                "the server asked for a client certificate, got none and ended the connection"
            }
            TlsReason::ClientCertificateRefused => {
                "the server ended the connection after it received the client certificate"
            }
            TlsReason::NoCommonVersion => "client and server have no version of TLS in common",
            TlsReason::Plaintext => "the server speaks AMQP without TLS on this port",
            TlsReason::NotTls => "the server does not speak TLS on this port",
            TlsReason::Alert => "the server ended TLS",
            TlsReason::Transport => "the connection ended during the TLS handshake",
            TlsReason::Other => "TLS failed",
            TlsReason::NotPinned => {
                "the server's certificate is not a pinned one: if its operator has renewed it, pin the new one"
            }
        })
    }
}
