//! The methods that the connection answers itself, unless its owner takes that decision.

use std::time::Duration;

use amqp_codec::server::{
    ChannelEnded, ChannelId, Config, Decision, Delivered, Ended, Event, Redelivered,
};
use amqp_codec::{Method, ReplyCode, basic, channel, confirm, connection, tx};

use crate::session::{
    Session, assert_closed, capabilities, consume, deliver, late, message, name, on, shown,
};

/// A connection with channel 1, whose owner takes one decision.
fn deciding(decision: Decision) -> Session {
    open_deciding(late(), &[decision])
}

fn open_deciding(config: Config, decisions: &[Decision]) -> Session {
    let mut session = Session::opened_as(config.decisions(decisions.to_vec()), capabilities());
    session.send(1, channel::Open::default());
    if decisions.contains(&Decision::ChannelOpen) {
        let (channel, _) = session.requested();
        session
            .connection
            .reply(channel, channel::OpenOk::default());
    }
    session.quiet();
    assert_eq!(session.sent(), [on(1, channel::OpenOk::default())]);
    session
}

fn cancel(no_wait: bool) -> basic::Cancel<'static> {
    basic::Cancel {
        consumer_tag: name("c"),
        no_wait,
        ..Default::default()
    }
}

fn cancel_ok() -> basic::CancelOk<'static> {
    let consumer_tag = name("c");
    basic::CancelOk { consumer_tag }
}

fn prefetch_one() -> basic::Qos {
    basic::Qos {
        prefetch_count: 1,
        ..Default::default()
    }
}

/// A decision, the channel and the method that need it, and the answer.
type Case = (Decision, u16, Method<'static>, Method<'static>);

fn case(
    decision: Decision,
    number: u16,
    request: impl Into<Method<'static>>,
    answer: impl Into<Method<'static>>,
) -> Case {
    (decision, number, request.into(), answer.into())
}

/// The decisions after which the channel goes on.
fn lasting() -> [Case; 5] {
    use Decision::*;
    [
        case(
            ChannelOpen,
            2,
            channel::Open::default(),
            channel::OpenOk::default(),
        ),
        case(
            ConfirmSelect,
            1,
            confirm::Select::default(),
            confirm::SelectOk {},
        ),
        case(TxSelect, 1, tx::Select {}, tx::SelectOk {}),
        case(Qos, 1, prefetch_one(), basic::QosOk {}),
        case(Cancel, 1, cancel(false), cancel_ok()),
    ]
}

fn closes() -> [Case; 2] {
    use Decision::*;
    [
        case(
            ChannelClose,
            1,
            channel::Close::default(),
            channel::CloseOk {},
        ),
        case(
            ConnectionClose,
            0,
            connection::Close::default(),
            connection::CloseOk {},
        ),
    ]
}

/// Sends a method, which must come as the last event, and get no answer yet.
#[track_caller]
fn ask(session: &mut Session, number: u16, request: &Method<'static>) -> ChannelId {
    session.send_any(number, request);
    let Some(Event::Request { channel, method }) = session.events().pop() else {
        panic!("{request:?} is no request");
    };
    assert_eq!((channel.number(), &method), (number, request));
    assert_eq!(session.sent(), []);
    channel
}

#[test]
fn the_connection_answers_unless_the_owner_takes_that_very_decision() {
    for (decision, number, request, answer) in lasting().into_iter().chain(closes()) {
        let mut others = Decision::ALL.to_vec();
        others.retain(|other| *other != decision);
        for decisions in [others, Vec::new()] {
            let mut session = open_deciding(late(), &decisions);
            session.send_any(number, &request);
            let events = session.events();
            let is_request = |event| matches!(event, &Event::Request { .. });
            assert!(!events.iter().any(is_request), "{events:?}");
            assert_eq!(session.sent(), [on(number, answer.clone())]);
        }
    }
}

#[test]
fn later_frames_of_the_channel_wait_for_a_late_answer() {
    for (decision, number, request, answer) in lasting() {
        let mut session = deciding(decision);
        let channel = ask(&mut session, number, &request);
        session.send(
            number,
            basic::Get {
                queue: name("q"),
                ..Default::default()
            },
        );
        session.after(Duration::from_secs(10));
        session.quiet();

        session.connection.reply(channel, answer.clone());
        assert!(matches!(session.requested(), (of, Method::BasicGet(_)) if of == channel));
        assert_eq!(session.sent(), [on(number, answer)]);
    }
}

#[test]
fn a_refusal_names_the_request_and_drops_the_frames_behind_it() {
    for (decision, number, request, _) in lasting() {
        let mut session = deciding(decision);
        let channel = ask(&mut session, number, &request);
        session.publish(number, "q", "dropped");
        session.quiet();

        let code = ReplyCode::ACCESS_REFUSED;
        session.connection.fail(channel, code, "no");
        session.channels_end(1);
        let close = channel::Close {
            class_id: request.id().class,
            method_id: request.id().method,
            ..channel::Close::new(code, "ACCESS_REFUSED - no")
        };
        assert_eq!(session.sent(), [on(number, close)]);
    }
}

#[test]
fn a_wrong_answer_closes_the_connection() {
    for (decision, number, request, _) in lasting().into_iter().chain(closes()) {
        let mut session = deciding(decision);
        let channel = ask(&mut session, number, &request);
        session.connection.reply(channel, tx::CommitOk {});
        let text = format!(
            "INTERNAL_ERROR - {} was answered with tx.commit-ok",
            request.id()
        );
        assert_closed(&session.sent()[..1], 541, &text);
    }
}

#[test]
fn a_method_with_no_wait_waits_for_an_answer_that_is_not_sent() {
    let select = confirm::Select {
        no_wait: true,
        ..Default::default()
    };
    for (decision, number, request, answer) in [
        case(Decision::ConfirmSelect, 1, select, confirm::SelectOk {}),
        case(Decision::Cancel, 1, cancel(true), cancel_ok()),
    ] {
        let mut session = deciding(decision);
        let channel = ask(&mut session, number, &request);
        session.publish(number, "q", "next");
        session.quiet();

        session.connection.reply(channel, answer);
        let is_numbered = decision == Decision::ConfirmSelect;
        assert_eq!(session.published().id.number(), u64::from(is_numbered));
        assert_eq!(session.sent(), []);
    }
}

#[test]
fn a_breach_of_the_protocol_is_not_left_to_the_owner() {
    let sized = basic::Qos {
        prefetch_size: 1,
        ..Default::default()
    };
    for (method, close) in [
        (Method::from(tx::Select {}), "channel.close"),
        (sized.into(), "connection.close"),
        (channel::Open::default().into(), "connection.close"),
    ] {
        let mut session = open_deciding(
            late(),
            &[Decision::TxSelect, Decision::Qos, Decision::ChannelOpen],
        );
        session.call(1, confirm::Select::default(), confirm::SelectOk {});
        session.send_any(1, &method);
        session.channels_end(1);
        assert_eq!(session.names(), [close]);
    }
}

#[test]
fn the_owner_of_qos_applies_the_prefetch() {
    let mut session = deciding(Decision::Qos);
    let channel = ask(&mut session, 1, &prefetch_one().into());
    session.connection.reply(channel, basic::QosOk {});
    assert_eq!(session.sent(), [on(1, basic::QosOk {})]);
    session.consume_messages(3);
}

#[test]
fn a_consumer_takes_deliveries_until_its_cancel_is_answered() {
    let mut session = deciding(Decision::Cancel);
    let consumer = session.consumer(1, consume("c"));
    let channel = ask(&mut session, 1, &cancel(false).into());
    let connection = &mut session.connection;
    let before = connection.deliver(consumer, &message("m"), Redelivered(false), 1);
    connection.reply(channel, cancel_ok());
    let after = connection.deliver(consumer, &message("m"), Redelivered(false), 2);

    assert_eq!([before, after], [Delivered::Unsettled, Delivered::Gone(2)]);
    assert_eq!(
        shown(session.events()),
        shown([Event::<u32>::Cancelled { consumer }])
    );
    assert_eq!(
        session.sent(),
        [on(1, deliver("c", 1)).with("m"), on(1, cancel_ok())]
    );
}

#[test]
fn a_consumer_that_the_owner_cancels_meanwhile_ends_once() {
    let mut session = deciding(Decision::Cancel);
    let consumer = session.consumer(1, consume("c"));
    let channel = ask(&mut session, 1, &cancel(false).into());
    session.connection.cancel(consumer);
    session.connection.reply(channel, cancel_ok());
    session.quiet();
    assert_eq!(session.sent(), [on(1, cancel(true)), on(1, cancel_ok())]);
}

#[test]
fn a_closing_channel_sends_returns_and_confirms_until_the_answer() {
    let mut session = deciding(Decision::ChannelClose);
    session.call(1, confirm::Select::default(), confirm::SelectOk {});
    session.publish(1, "q", "m");
    let publish = session.published();
    let close = channel::Close::new(ReplyCode::REPLY_SUCCESS, "bye");
    let channel = ask(&mut session, 1, &close.into());
    // The number is free only after the answer.
    session.send(1, channel::Open::default());
    session.quiet();

    let connection = &mut session.connection;
    connection.return_on(channel, ReplyCode::NO_ROUTE, &publish.message);
    connection.confirm(publish.id);
    connection.reply(channel, channel::CloseOk {});
    assert!(matches!(
        &session.events()[..],
        [Event::ChannelClosed { ended: ChannelEnded::ByClient { text, .. }, .. }] if text == "bye"
    ));
    let expected = [
        "basic.return",
        "basic.ack",
        "channel.close-ok",
        "channel.open-ok",
    ];
    assert_eq!(session.names(), expected);
}

#[test]
fn a_refusal_that_crosses_a_channel_close_answers_it_too() {
    let mut session = deciding(Decision::ChannelClose);
    let channel = ask(&mut session, 1, &channel::Close::default().into());
    let refusal = channel::Close {
        class_id: 60,
        method_id: 40,
        ..channel::Close::new(ReplyCode::NOT_FOUND, "as it is")
    };
    session.connection.fail_with(channel, refusal.clone());
    assert!(matches!(
        &session.events()[..],
        [Event::ChannelClosed { ended: ChannelEnded::ByServer { text, .. }, .. }] if text == "as it is"
    ));
    assert_eq!(
        session.sent(),
        [on(1, refusal.clone()), on(1, channel::CloseOk {})]
    );

    // Late answers reach neither the ended channel nor its successor.
    session.send(1, channel::CloseOk {});
    session.call(1, channel::Open::default(), channel::OpenOk::default());
    session.connection.reply(channel, channel::CloseOk {});
    session.connection.fail_with(channel, refusal);
    session.quiet();
    assert_eq!(session.sent(), []);
}

#[test]
fn a_hard_refusal_of_another_broker_closes_the_connection_as_it_is() {
    let mut session = Session::open_with_id(7);
    let channel = session.connection.channel(1).expect("open");
    let refusal = channel::Close::new(ReplyCode::NOT_ALLOWED, "as it is");
    session.connection.fail_with(channel, refusal);
    assert_closed(&session.sent(), 530, "as it is");
}

#[test]
fn a_connection_close_ends_with_its_answer_a_refusal_or_its_timeout() {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let answer: fn(&mut Session) = |session| {
        let close_ok = connection::CloseOk {};
        session.connection.reply(ChannelId::CONNECTION, close_ok);
    };
    let refuse: fn(&mut Session) = |session| {
        let code = ReplyCode::CONNECTION_FORCED;
        session.connection.fail(ChannelId::CONNECTION, code, "no");
        // A second close must not get a second answer.
        session.send(0, connection::Close::default());
    };
    let wait: fn(&mut Session) = |session| session.after(Duration::from_millis(1));
    for (end, expected) in [
        (answer, &["connection.close-ok"][..]),
        (refuse, &["connection.close", "connection.close-ok"]),
        (wait, &[]),
    ] {
        let config = late().close_timeout(TIMEOUT);
        let mut session = open_deciding(config, &[Decision::ConnectionClose]);
        session.send(0, connection::Close::default());
        assert!(matches!(session.event(), Event::ChannelClosed { .. }));
        assert_eq!(session.requested().0, ChannelId::CONNECTION);
        session.connection.excuse_silence(session.now);
        assert_eq!(session.connection.deadline(), Some(session.now + TIMEOUT));
        session.after(TIMEOUT - Duration::from_millis(1));
        session.quiet();
        assert!(!session.connection.wants_input());

        end(&mut session);
        let events = session.events();
        assert!(
            matches!(events[..], [Event::Closed(Ended::ByClient { .. })]),
            "{events:?}"
        );
        assert_eq!(session.names(), expected);
        assert!(session.connection.has_ended());
    }
}

#[test]
fn a_close_during_the_handshake_is_answered_at_once() {
    let config = late().decisions(Decision::ALL.to_vec());
    let mut session = Session::logged_in(config, capabilities());
    session.send(0, connection::Close::default());
    assert!(matches!(session.event(), Event::Closed(_)));
    assert_eq!(session.names()[2..], ["connection.close-ok"]);
}
