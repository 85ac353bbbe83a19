use super::*;

impl Session {
    /// Starts a consumer with this tag.
    pub(super) fn consume(&mut self, id: ChannelId, tag: &str) -> Result<ConsumerId, UsageError> {
        let request = self.conn.next_request();
        self.view(id).consume(request, &tagged(tag), None)?;
        Ok(ConsumerId(request))
    }

    pub(super) fn consume_no_wait(
        &mut self,
        id: ChannelId,
        tag: &str,
    ) -> Result<ConsumerId, UsageError> {
        let consumer = ConsumerId(self.conn.next_request());
        self.view(id)
            .consume_no_wait(consumer, &tagged(tag), None)?;
        Ok(consumer)
    }

    pub(super) fn cancel(&mut self, id: ChannelId, tag: &str) {
        let request = self.conn.next_request();
        self.view(id).cancel(request, text(tag)).expect("open");
    }

    /// Feeds a basic.consume-ok with this tag.
    pub(super) fn feed_consume_ok(&mut self, tag: &str) {
        let consumer_tag = text(tag);
        self.feed(wire().method(1, basic::ConsumeOk { consumer_tag }));
    }

    pub(super) fn feed_cancel_ok(&mut self, tag: &str) {
        let consumer_tag = text(tag);
        self.feed(wire().method(1, basic::CancelOk { consumer_tag }));
    }
}

fn tagged(tag: &str) -> basic::Consume<'static> {
    basic::Consume {
        consumer_tag: text(tag),
        ..Default::default()
    }
}

fn in_use<T>(tag: &str) -> Result<T, UsageError> {
    Err(UsageError::ConsumerTagInUse(text(tag)))
}

#[test]
fn a_no_wait_consumer_gets_its_messages() {
    let mut session = Session::open();
    let id = session.channel();
    // A no-wait consume follows the earlier methods, but does not wait for the reply to the last.
    session.consume(id, "first").expect("open");
    session.consume(id, "second").expect("open");
    let consumer = session.consume_no_wait(id, "c").expect("a tag of its own");
    session.expect(&["1 basic.consume"], &[]);
    session.feed_consume_ok("first");
    session.expect(&["1 basic.consume", "1 basic.consume no-wait"], &["ok"]);
    session.feed(wire().deliver(1, "c", 1));
    match &session.events()[..] {
        [Event::Delivered(recipient, delivery)] if *recipient == consumer => {
            assert_eq!(delivery.tag().number(), 1)
        }
        other => panic!("{other:?}"),
    }

    session.cancel(id, "c");
    session.feed_consume_ok("second");
    assert_eq!(session.sent(), ["1 basic.cancel c"]);
    session.feed_cancel_ok("c");
    session.feed(wire().deliver(1, "c", 2));
    assert_eq!(session.sent(), ["1 basic.nack 2 requeue"]);
}

#[test]
fn a_no_wait_consumer_needs_a_tag() {
    let mut session = Session::open();
    let id = session.channel();
    let none = session.consume_no_wait(id, "");
    assert_eq!(none, Err(UsageError::NoConsumerTag));
    assert!(session.sent().is_empty());
}

#[test]
fn a_refused_consumer_closes_its_channel() {
    let mut session = Session::open();
    let id = session.channel();
    session.consume_no_wait(id, "c").expect("open");
    session.feed(wire().channel_close(1, ReplyCode::NOT_FOUND, "no queue"));
    match &session.events()[..] {
        [Event::ChannelClosed(closed, why, _)] => {
            assert_eq!((*closed, why.code), (id, ReplyCode::NOT_FOUND));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_consumer_tag_in_use_is_refused() {
    let mut session = Session::open();
    let (id, other) = (session.channel(), session.channel());
    session.consume(id, "c").expect("open");
    // The tag is in use while the first consumer waits for consume-ok.
    assert_eq!(session.consume(id, "c"), in_use("c"));
    assert_eq!(session.consume_no_wait(id, "c"), in_use("c"));
    session.feed_consume_ok("c");
    // The tag stays in use after the first consumer has started.
    assert_eq!(session.consume(id, "c"), in_use("c"));
    assert_eq!(session.consume_no_wait(id, "c"), in_use("c"));
    session.consume_no_wait(id, "d").expect("another tag");
    assert_eq!(session.consume(id, "d"), in_use("d"));
    assert_eq!(session.sent().len(), 2, "refused consumes are not sent");
    // Tags chosen by the server are not checked.
    session.consume(id, "").expect("an empty tag is allowed");
    session.consume(id, "").expect("an empty tag is allowed");
    session
        .consume(other, "c")
        .expect("a tag of another channel");

    // While a cancel is pending, a consume may reuse the tag, because it is queued behind the cancel.
    session.feed_consume_ok("made-1");
    session.feed_consume_ok("made-2");
    session.cancel(id, "c");
    session.sent();
    session.consume_no_wait(id, "c").expect("behind the cancel");
    assert_eq!(session.consume(id, "c"), in_use("c"));
    assert!(session.sent().is_empty(), "the cancel is unanswered");
    session.feed_cancel_ok("c");
    assert_eq!(session.sent(), ["1 basic.consume"]);
}

/// The program drops a consumer while its cancel is unanswered and a new consumer with the same tag is queued. A second
/// cancel would stop the new consumer.
#[test]
fn a_cancelled_consumer_is_not_cancelled_again() {
    let mut session = Session::open();
    let id = session.channel();
    let first = session.consume(id, "c").expect("open");
    session.feed_consume_ok("c");
    session.cancel(id, "c");
    let second = session.consume(id, "c").expect("behind the cancel");
    session.view(id).forget_consumer(first);
    session.sent();
    session.feed_cancel_ok("c");
    session.feed_consume_ok("c");
    assert_eq!(session.sent(), ["1 basic.consume"]);
    session.events();
    session.feed(wire().deliver(1, "c", 1));
    assert!(
        matches!(session.events()[..], [Event::Delivered(recipient, _)] if recipient == second)
    );
}

/// RabbitMQ before 4.0 ends the connection if a stream's message is nacked. A stream keeps its messages anyway.
#[test]
fn a_message_of_a_stream_is_not_requeued() {
    let mut session = Session::open();
    let id = session.channel();
    let consumer = session.consume_no_wait(id, "c").expect("a tag of its own");
    session.view(id).forget_consumer(consumer);
    session.sent();
    let deliver = |delivery_tag| basic::Deliver {
        consumer_tag: text("c"),
        delivery_tag,
        ..Default::default()
    };
    let of_stream = Properties {
        headers: Some(table! { "x-stream-offset" => 7 }.into()),
        ..Properties::EMPTY
    };
    session.feed(wire().content(1, deliver(1), &of_stream, b"s"));
    assert!(session.sent().is_empty());
    session.feed(wire().content(1, deliver(2), &Properties::EMPTY, b"q"));
    assert_eq!(session.sent(), ["1 basic.nack 2 requeue"]);
}

#[test]
fn a_queued_cancel_is_sent_although_it_is_abandoned() {
    let mut session = Session::open();
    let id = session.channel();
    let consumer = session.consume_no_wait(id, "c").expect("open");
    session.consume(id, "other").expect("open");
    let request = session.conn.next_request();
    session.view(id).cancel(request, text("c")).expect("open");
    // Because a cancel is queued, `forget_consumer` sends no second cancel, and `consume` accepts the tag.
    session.view(id).forget_consumer(consumer);
    session.consume(id, "c").expect("behind the cancel");
    session.view(id).abandon(request);
    session.sent();
    session.feed_consume_ok("other");
    assert_eq!(session.sent(), ["1 basic.cancel c"]);
    session.events();
    session.feed_cancel_ok("c");
    assert!(session.events().is_empty());
    assert_eq!(session.sent(), ["1 basic.consume"]);
}
