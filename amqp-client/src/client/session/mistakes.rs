//! Tells a mistake in the setup from an outage, by the error of an attempt to connect.

use amqp_codec::{MethodId, ReplyCode};

use crate::client::broker_errors::ErrorClass;
use crate::error::handshake::USUAL_LOGIN_MAX;
use crate::error::{
    Attempt, AttemptError, Closed, Error, ErrorKind, HandshakeError, TlsError, TlsReason,
};

/// Whether waiting cannot change the result of this attempt.
pub(in crate::client) fn is_mistake(error: &Error) -> bool {
    let attempts: &[Attempt] = error.attempts();
    let is_unanimous: bool = attempts.iter().all(|attempt| match &attempt.error {
        AttemptError::Handshake(error) => is_wrong_server(error),
        AttemptError::Tls(error) => is_wrong_tls(error),
        // A name may get its address later, as that of a container does.
        AttemptError::Resolve(_)
        | AttemptError::NoAddress
        | AttemptError::Connect(_)
        | AttemptError::Timeout { .. } => false,
    });
    match error.handshake() {
        Some(error) => is_wrong_login(error) || is_wrong_server(error) && is_unanimous,
        None => error.kind() == ErrorKind::Config || error.kind() == ErrorKind::Tls && is_unanimous,
    }
}

/// Whether the broker has refused a connection as such, although it has completed the handshake.
pub(super) fn is_late_refusal(closed: &Closed) -> bool {
    let names_no_call: bool = matches!(
        closed.method,
        None | Some(MethodId::CONNECTION_OPEN | MethodId::CHANNEL_OPEN)
    );
    is_refusal(closed) && names_no_call && ErrorClass::of_close(closed) == ErrorClass::Refused
}

fn is_refusal(closed: &Closed) -> bool {
    [ReplyCode::ACCESS_REFUSED, ReplyCode::NOT_ALLOWED].contains(&closed.code)
}

/// One node gives these answers for its whole cluster.
fn is_wrong_login(error: &HandshakeError) -> bool {
    match error {
        HandshakeError::CredentialsRefused(_)
        | HandshakeError::VirtualHostRefused(_)
        | HandshakeError::Authentication(_)
        | HandshakeError::Tune(_)
        | HandshakeError::TuneRefused(_)
        | HandshakeError::LoginTooLarge { .. } => true,
        HandshakeError::LoginProbablyTooLarge { size, .. } => *size > USUAL_LOGIN_MAX,
        _ => false,
    }
}

/// These answers count for one address only. The end of a stream is no answer: a broker that stops gives the same.
fn is_wrong_server(error: &HandshakeError) -> bool {
    match error {
        HandshakeError::Protocol(_)
        | HandshakeError::TlsExpected
        | HandshakeError::NotAmqp(_)
        | HandshakeError::Version { .. } => true,
        HandshakeError::Closed { closed, .. } => is_refusal(closed),
        _ => false,
    }
}

fn is_wrong_tls(error: &TlsError) -> bool {
    match error.reason() {
        TlsReason::CertificateExpired
        | TlsReason::WrongName
        | TlsReason::UnknownAuthority
        | TlsReason::NotPinned
        | TlsReason::WrongSignature
        | TlsReason::CertificateRevoked
        | TlsReason::CertificateInvalid
        | TlsReason::NoCommonVersion
        | TlsReason::Plaintext
        | TlsReason::NotTls => true,
        // A proxy whose broker is down also ends the connection after it has asked for a certificate.
        TlsReason::ClientCertificateRequired | TlsReason::ClientCertificateRefused => {
            !error.is_from_transport()
        }
        TlsReason::Alert | TlsReason::Other => error.lacks_common_algorithm(),
        TlsReason::CertificateNotYetValid | TlsReason::Transport => false,
    }
}
