use amqp_codec::{ReplyCode, ShortStr, TooLong};

use super::*;
use crate::error::{CloseCause, PublishError, Step};
use crate::message::Message;
use crate::outcome::UnknownReason;

fn closed() -> Arc<Closed> {
    let text = ShortStr::from_static("NOT_FOUND - no exchange 'x'");
    let method = MethodId::BASIC_PUBLISH;
    Arc::new(Closed::by_server(ReplyCode::NOT_FOUND, &text, method))
}

fn closed_by_reset() -> Arc<Closed> {
    let reset = std::io::Error::from(std::io::ErrorKind::ConnectionReset);
    let cause = CloseCause::Io(reset.into());
    Arc::new(Closed::by_transport(cause))
}

fn publication() -> Box<Publication> {
    Box::new(Publication {
        exchange: ShortStr::default(),
        routing_key: ShortStr::default(),
        message: Message::new(""),
    })
}

#[test]
fn an_error_does_not_repeat_its_source() {
    let unsent = PublishError {
        reason: UsageError::ChannelClosed(closed()).into(),
        publication: publication(),
    };
    let unknown = Outcome::Unknown {
        publication: publication(),
        reason: UnknownReason::ChannelClosed(closed_by_reset()),
    };
    let step = Step::Open;
    let no_reply = Error::timeout(
        Operation::Reply(MethodId::TX_COMMIT),
        Duration::from_secs(30),
    );
    let errors: [(Error, &str); 9] = [
        (Error::other("no token"), "no token"),
        (
            CommitError::unknown(no_reply).into(),
            "the commit failed (no answer): it is unknown whether the transaction was committed: the reply to tx.commit took \
             longer than 30s",
        ),
        (
            unsent.into(),
            "the message was not sent (code 404): the channel is closed by the server: 404 NOT_FOUND - no exchange 'x' \
             (at basic.publish)",
        ),
        (
            unknown.into_result().unwrap_err(),
            "the message was not acked (no answer): it is unknown whether the broker has the message: the channel \
             ended before the confirm came: closed by the transport: the transport failed: connection reset",
        ),
        (
            CommitError::refused(closed_by_reset()).into(),
            "the commit failed (partial effect possible): the broker refused the commit: closed by the transport: the \
             transport failed: connection reset",
        ),
        (
            HandshakeError::Closed {
                step,
                closed: closed(),
            }
            .into(),
            "the connection was not opened (code 404): the connection ended after connection.open: closed by the \
             server: 404 NOT_FOUND - no exchange 'x' (at basic.publish)",
        ),
        (
            UsageError::ChannelClosed(closed()).into(),
            "the channel is not open (code 404): closed by the server: 404 NOT_FOUND - no exchange 'x' (at basic.publish)",
        ),
        (
            TooLong { len: 300 }.into(),
            "the call cannot be made (text too long): the string has 300 bytes, and at most 255 can be sent",
        ),
        (
            Error::timeout(Operation::Confirms, Duration::from_secs(1)),
            "the confirms took longer than 1s",
        ),
    ];
    for (error, expected) in errors {
        assert_eq!(format!("{error:#}"), expected);
        let mut next: Option<&dyn std::error::Error> = Some(&error);
        while let Some(error) = next {
            next = error.source();
            if let Some(source) = next {
                let (text, source) = (error.to_string(), source.to_string());
                assert!(!text.contains(&source), "{text:?} repeats {source:?}");
            }
        }
    }
}

#[test]
fn an_error_without_its_sources_has_the_text_of_the_broker() {
    let usage = || UsageError::ChannelClosed(closed());
    let unsent = PublishError {
        reason: usage().into(),
        publication: publication(),
    };
    let says = "; the broker says: NOT_FOUND - no exchange 'x'";
    for (shown, start) in [
        (
            Error::from(usage()).to_string(),
            "the channel is not open (code 404)",
        ),
        (unsent.to_string(), "the message was not sent"),
        (
            CommitError::refused(closed()).to_string(),
            "the broker refused the commit",
        ),
    ] {
        assert_eq!(shown, format!("{start}{says}"));
    }
    let lost = Error::from(closed_by_reset()).to_string();
    assert_eq!(lost, "the channel is not open (connection lost)");
}

#[test]
fn a_failed_commit_tells_how_its_channel_ended() {
    for usage in [
        UsageError::ChannelClosed(closed()),
        UsageError::ConnectionClosed(closed()),
    ] {
        let errors: [Error; 3] = [
            usage.clone().into(),
            CommitError::unknown(usage.clone()).into(),
            CommitError::NotCommitted(usage).into(),
        ];
        for error in errors {
            assert_eq!(error.closed(), Some(&*closed()), "{error:#}");
        }
    }
}

#[test]
fn a_failed_commit_tells_what_took_too_long() {
    let operation = Operation::Reply(MethodId::TX_COMMIT);
    let late = CommitError::unknown(Error::timeout(operation, Duration::from_secs(1)));
    assert_eq!(Error::from(late).operation(), Some(operation));
}
