//! A few words for each cause, with which `{}` tells errors apart.
//!
//! The text of the cause itself cannot serve: it is the source, and a report of the whole chain would show it twice.

use std::borrow::Cow;
use std::io;

use amqp_codec::ReplyCode;

use super::CommitError;
use crate::config::{ConfigError, TlsConfigError};
use crate::error::handshake::{empty_name_hint, invisible_hint};
use crate::error::{
    Attempt, AttemptError, CloseCause, Closed, HandshakeError, Initiator, NotSent, Phase, Step,
    TlsReason, UsageError,
};
use crate::outcome::{BareOutcome, UnknownReason};
use crate::uri::UriError;

type Label = Cow<'static, str>;

pub(super) fn uri(error: &UriError) -> &'static str {
    match error {
        UriError::Scheme => "wrong scheme",
        UriError::Character { .. } => "stray character",
        UriError::Invisible { .. } => "invisible character",
        UriError::Host | UriError::InternationalHost => "bad host",
        UriError::Port => "bad port",
        UriError::PercentEncoding { .. }
        | UriError::Utf8 { .. }
        | UriError::Fragment
        | UriError::UnescapedUserInfo => "bad escaping",
        UriError::PathSegments | UriError::VirtualHostTooLong { .. } => "bad virtual host",
        UriError::UnknownParameter { .. }
        | UriError::RepeatedParameter { .. }
        | UriError::ParameterValue { .. }
        | UriError::KeyPassword
        | UriError::MisplacedSecret { .. }
        | UriError::TlsParameter { .. } => "bad parameter",
        UriError::Differs { .. } | UriError::EmptyList | UriError::EmptyAddress => "bad list",
    }
}

pub(super) fn config(error: &ConfigError) -> &'static str {
    match error {
        ConfigError::VirtualHostTooLong { .. } => "virtual host too long",
        ConfigError::LocaleTooLong { .. } => "locale too long",
        ConfigError::FrameMaxTooSmall { .. } => "frame_max too small",
        ConfigError::LimitTooSmall { .. } | ConfigError::EventsOutOfRange(_) => "bad limit",
        ConfigError::NoMechanism => "login mechanism missing",
        ConfigError::NonFiniteProperty => "bad client property",
        ConfigError::Tls(error) => match error {
            TlsConfigError::FeatureMissing => "TLS not built in",
            TlsConfigError::File { .. } => "TLS file unreadable",
            TlsConfigError::Malformed { .. } => "certificate or key damaged",
            TlsConfigError::Format { .. } => "certificate or key needs converting",
            TlsConfigError::NoCertificate { .. } | TlsConfigError::KeyWithoutCertificate => {
                "certificate missing"
            }
            TlsConfigError::NoKey { .. } => "key missing or encrypted",
            TlsConfigError::NoPassphrase { .. } => "passphrase missing",
            TlsConfigError::WrongPassphrase { .. } => "wrong passphrase",
            TlsConfigError::ClientCertificate { .. } => "bad client certificate or key",
            TlsConfigError::PlatformRoots { .. } => "nothing to trust",
            TlsConfigError::NoProvider | TlsConfigError::Provider { .. } => "no cryptography",
            TlsConfigError::ServerName { .. } => "bad server name",
            TlsConfigError::RustlsConfigConflict => "TLS options conflict",
        },
    }
}

/// Describes the last attempt that has reached a server, or else the last one.
pub(super) fn attempts(attempts: &[Attempt]) -> Label {
    let has_reached =
        |it: &&Attempt| matches!(it.error, AttemptError::Tls(_) | AttemptError::Handshake(_));
    let Some(attempt) = attempts.iter().rfind(has_reached).or(attempts.last()) else {
        return "no address tried".into();
    };
    Cow::Borrowed(match &attempt.error {
        AttemptError::Handshake(error) => return handshake(error),
        AttemptError::Tls(error) => tls(error.reason()),
        AttemptError::Resolve(_) | AttemptError::NoAddress => "unknown host",
        AttemptError::Connect(error) => match error.kind() {
            io::ErrorKind::ConnectionRefused => "nobody listens",
            _ => "address unreachable",
        },
        AttemptError::Timeout { phase, .. } => match phase {
            Phase::Resolve => "no answer from DNS",
            Phase::Connect => "no answer from the host",
            Phase::Tls | Phase::Handshake => "no answer from the server",
        },
    })
}

fn tls(reason: TlsReason) -> &'static str {
    match reason {
        TlsReason::CertificateExpired => "expired server certificate",
        TlsReason::CertificateNotYetValid => "server certificate from the future",
        TlsReason::WrongName => "wrong server name",
        TlsReason::UnknownAuthority => "untrusted server certificate",
        TlsReason::NotPinned => "server certificate not pinned",
        TlsReason::WrongSignature => "wrongly signed server certificate",
        TlsReason::CertificateRevoked => "revoked server certificate",
        TlsReason::CertificateInvalid => "unusable server certificate",
        TlsReason::ClientCertificateRequired => "client certificate missing",
        TlsReason::ClientCertificateRefused => "client certificate refused",
        TlsReason::NoCommonVersion => "wrong TLS version",
        TlsReason::Plaintext => "the port needs amqp, not amqps",
        TlsReason::NotTls => "not a TLS port",
        TlsReason::Alert => "TLS refused",
        TlsReason::Transport => "TLS interrupted",
        TlsReason::Other => "TLS error",
    }
}

pub(super) fn handshake(error: &HandshakeError) -> Label {
    Cow::Borrowed(match error {
        HandshakeError::Protocol(_) | HandshakeError::Version { .. } => "wrong AMQP version",
        HandshakeError::TlsExpected => "the port needs amqps",
        HandshakeError::NotAmqp(_) => "not an AMQP port",
        HandshakeError::Authentication(_) => "login mechanism failed",
        HandshakeError::CredentialsRefused(_) => "login refused",
        HandshakeError::CredentialsProbablyRefused(_) => "login probably refused",
        HandshakeError::VirtualHostRefused(end) if !empty_name_hint(end).is_empty() => {
            "empty virtual host refused: a trailing slash in place of /%2f"
        }
        HandshakeError::VirtualHostRefused(end) if !invisible_hint(end).is_empty() => {
            "virtual host refused: its name has an invisible character"
        }
        HandshakeError::VirtualHostRefused(_) => "virtual host refused",
        HandshakeError::TooManyConnections(_) => "too many connections",
        HandshakeError::Config(error) => config(error),
        HandshakeError::Tune(_) => "limits not agreed",
        HandshakeError::TuneRefused(_) => "frame_max or another limit refused",
        HandshakeError::LoginTooLarge { .. } => "login too large",
        HandshakeError::LoginProbablyTooLarge { .. } => "login probably too large",
        HandshakeError::FrameMaxProbablyRefused { .. } => "frame_max probably too small",
        HandshakeError::Closed { step, closed: end } => match step {
            Step::Start => "no AMQP greeting",
            Step::Credentials | Step::Open => return closed(end),
        },
    })
}

pub(super) fn closed(end: &Closed) -> Label {
    Cow::Borrowed(match (&end.cause, end.initiator) {
        (Some(CloseCause::Connection(connection)), _) => return closed(connection),
        (Some(CloseCause::HeartbeatTimeout(_)), _) => "heartbeats missed",
        (Some(CloseCause::HandshakeTimeout(_) | CloseCause::CloseTimeout), _) => "no answer",
        (Some(CloseCause::EndOfStream | CloseCause::Io(_)), _) => "connection lost",
        (Some(CloseCause::Violation(_)), _) => "protocol violation",
        (Some(CloseCause::ConsumerOverflow { .. }), _) => "consumer too slow",
        (Some(CloseCause::WrongPermit), _) => "wrong permit",
        (Some(CloseCause::RecoverOnStream), _) => "recover on a stream",
        (Some(CloseCause::Abandoned), _) => "runtime stopped",
        (None, Initiator::Client) if end.code == ReplyCode::REPLY_SUCCESS => "ended on request",
        (None, _) => return format!("code {}", end.code.0).into(),
    })
}

impl UsageError {
    /// Names the cause in a few words.
    pub(crate) fn label(&self) -> Label {
        Cow::Borrowed(match self {
            UsageError::ConnectionClosed(end) | UsageError::ChannelClosed(end) => {
                return closed(end);
            }
            UsageError::NotConnected => "still connecting",
            UsageError::NoChannel => "channel closed",
            UsageError::WrongMode => "wrong channel mode",
            UsageError::TooManyChannels { .. } => "too many channels",
            UsageError::InvalidProperty(_) => "bad property",
            UsageError::InvalidHeaders(_) => "bad headers",
            UsageError::StringTooLong { .. } | UsageError::NameWasTooLong => "text too long",
            UsageError::Encode(_) => "too large for a frame",
            UsageError::InvalidArgument(_) => "bad argument",
            UsageError::ReservedName(_) => "reserved name",
            UsageError::DefaultExchange => "not for the default exchange",
            UsageError::NeedsAnswer(_) => "no-wait impossible",
            UsageError::ConsumerTagInUse(_) => "consumer tag in use",
            UsageError::WrongFunction { .. } => "wrong function",
            UsageError::NoConsumerTag => "consumer tag missing",
            UsageError::ReplyToWithAcks => "no_ack missing",
            UsageError::ForeignDeliveryTag => "foreign delivery tag",
            UsageError::UnknownDeliveryTag(_) => "nothing to settle",
            UsageError::NotForStreams(_) => "not for streams",
        })
    }
}

pub(super) fn not_sent(reason: &NotSent) -> Label {
    match reason {
        NotSent::Full => "limit reached".into(),
        NotSent::Unconfirmed { .. } => "confirms overdue".into(),
        NotSent::Blocked => "publishers blocked".into(),
        NotSent::Usage(error) => error.label(),
    }
}

pub(super) fn commit(error: &CommitError) -> &'static str {
    match error {
        CommitError::NotCommitted(_) | CommitError::NotSent(_) => "no effect",
        CommitError::Refused(_) => "partial effect possible",
        CommitError::Unknown(_) => "no answer",
    }
}

pub(super) fn outcome(outcome: &BareOutcome) -> &'static str {
    match outcome {
        BareOutcome::Returned(..) => "unroutable",
        BareOutcome::Nacked => "nacked",
        BareOutcome::Unknown(UnknownReason::ConnectionStalled) => "consumer too slow",
        BareOutcome::Acked | BareOutcome::Unknown(_) => "no answer",
    }
}

#[cfg(feature = "serde")]
pub(super) fn json(error: &serde_json::Error) -> &'static str {
    match error.is_data() {
        true => "wrong shape",
        false => "bad syntax",
    }
}
