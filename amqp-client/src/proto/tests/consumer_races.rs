//! The beginnings and ends of consumers: frames that come early, late or twice.

use amqp_codec::queue;

use super::*;

impl Wire {
    pub(super) fn streamed(self, consumer_tag: &str, delivery_tag: u64) -> Self {
        let deliver = basic::Deliver {
            consumer_tag: text(consumer_tag),
            delivery_tag,
            ..Default::default()
        };
        let headers = table! { "x-stream-offset" => 7 };
        let properties = Properties {
            headers: Some(RawTable::from_bytes(headers.as_bytes())),
            ..Properties::EMPTY
        };
        self.content(1, deliver, &properties, b"body")
    }
}

impl Session {
    fn end_consumer(&mut self, id: ChannelId, tag: &str) {
        self.view(id).cancel(RequestId(90), text(tag)).unwrap();
        self.feed(wire().method(
            1,
            basic::CancelOk {
                consumer_tag: text(tag),
            },
        ));
        self.expect(&[&format!("1 basic.cancel {tag}")], &["ok"]);
    }

    fn recover(&mut self, id: ChannelId) -> Result<(), UsageError> {
        self.view(id)
            .call(RequestId(91), &basic::Recover::default())
    }

    pub(super) fn delivery(&mut self, wire: Wire) -> Delivery {
        self.feed(wire);
        match self.only_event() {
            Event::Delivered(_, delivery) => delivery,
            other => panic!("{other:?}"),
        }
    }
}

fn consume_ok(tag: &str) -> Wire {
    wire().method(
        1,
        basic::ConsumeOk {
            consumer_tag: text(tag),
        },
    )
}

#[test]
fn a_direct_reply_cannot_settle_the_delivery_with_the_same_tag() {
    let (mut session, id) = Session::on(RABBITMQ);
    session.consumer(id, "replies", true);
    session.consumer(id, "jobs", false);
    let reply = session.delivery(wire().deliver(1, "replies", 1));
    let job = session.delivery(wire().deliver(1, "jobs", 1));
    for multiple in [false, true] {
        let settled = session.settle(reply.tag(), multiple, Settle::Ack);
        assert_eq!(settled, Err(UsageError::UnknownDeliveryTag(1)));
    }
    session.view(id).requeue_dropped(&reply);
    session.expect(&[], &[]);
    session.settle(job.tag(), false, Settle::Ack).unwrap();
    session.expect(&["1 basic.ack 1"], &[]);
}

#[test]
fn deliveries_before_consume_ok_reach_their_consumer() {
    for (asked, given) in [("", "new"), ("new", "new"), ("old", "old")] {
        let (mut session, id) = Session::on(RABBITMQ);
        session.consumer(id, "old", false);
        session.end_consumer(id, "old");
        session.consume(id, asked).unwrap();
        session.feed(wire().streamed(given, 1).deliver(1, "old", 2));
        for byte in wire().streamed(given, 3).0 {
            session.feed_bytes(&[byte]);
        }
        session.feed(consume_ok(given).streamed(given, 4));
        session.expect(
            &["1 basic.consume", "1 basic.nack 2 requeue"],
            &["delivery 1", "delivery 3", "delivery 4", "ok"],
        );
    }
}

#[test]
fn only_the_programs_own_multiple_ack_covers_an_early_delivery() {
    for (multiple, sent) in [(false, "1 basic.ack 3"), (true, "1 basic.ack 3 multiple")] {
        let (mut session, id) = Session::on(RABBITMQ);
        session.consumer(id, "other", false);
        session.consume(id, "").unwrap();
        let second = session.delivery(wire().streamed("new", 1).deliver(1, "other", 2));
        let third = session.delivery(wire().deliver(1, "other", 3));
        session.settle(second.tag(), false, Settle::Ack).unwrap();
        session.settle(third.tag(), multiple, Settle::Ack).unwrap();
        session.expect(&["1 basic.consume", "1 basic.ack 2", sent], &[]);
        session.feed(consume_ok("new"));
        let events = session.events();
        let [Event::Delivered(_, first), Event::Reply(_, Ok(_))] = &events[..] else {
            panic!("{events:?}");
        };
        assert_eq!(
            session.settle(first.tag(), false, Settle::Ack).is_err(),
            multiple
        );
    }
}

#[test]
fn early_deliveries_are_bounded_by_the_prefetch_or_the_budget() {
    let limits = crate::Limits::default().undelivered_bytes(1);
    let mut session = Session::open_with(options().limits(limits), tune());
    let id = session.channel();
    session
        .view(id)
        .consume(RequestId(9), &Default::default(), Some(2))
        .unwrap();
    session.feed(wire().streamed("c", 1).streamed("c", 2));
    session.expect(&["1 basic.qos", "1 basic.consume"], &[]);
    session.feed(wire().streamed("c", 3));
    session.expect(&["1 channel.close 506"], &["failed 506", "ended 506"]);
}

#[test]
fn a_cancel_before_consume_ok_ends_the_consumer() {
    let (mut session, id) = Session::on(RABBITMQ);
    session.consume(id, "").unwrap();
    let cancel = basic::Cancel {
        consumer_tag: text("c"),
        no_wait: true,
        ..Default::default()
    };
    session.feed(wire().method(1, cancel));
    session.feed(consume_ok("c"));
    session.expect(
        &["1 basic.consume", "1 basic.cancel c"],
        &["ok", "cancelled c"],
    );
}

#[test]
fn a_second_consume_ok_is_ignored() {
    let (mut session, id) = Session::on(RABBITMQ);
    session.consumer(id, "c", false);
    session.feed(consume_ok("c").deliver(1, "c", 1));
    session.expect(&[], &["delivery 1"]);
    // It does not answer the next consume either.
    session.consume(id, "").unwrap();
    session.feed(consume_ok("c"));
    session.expect(&["1 basic.consume"], &[]);
    session.feed(consume_ok("d"));
    session.expect(&[], &["ok"]);
}

#[test]
fn a_second_cancel_ok_is_ignored() {
    let (mut session, id) = Session::on(RABBITMQ);
    session.consumer(id, "c", false);
    session.consumer(id, "d", false);
    session.end_consumer(id, "c");
    session.feed_cancel_ok("c");
    // It answers neither the cancel of another consumer, nor a consume with its own tag.
    session.cancel(id, "d");
    session.consume(id, "c").unwrap();
    session.feed_cancel_ok("c");
    session.expect(&["1 basic.cancel d"], &[]);
    session.feed_cancel_ok("d");
    session.feed_cancel_ok("c");
    session.expect(&["1 basic.consume"], &["ok"]);
}

#[test]
fn late_deliveries_without_acks_are_not_requeued() {
    let (mut session, id) = Session::on(RABBITMQ);
    session.consumer(id, "c", true);
    session.end_consumer(id, "c");
    session.feed(wire().deliver(1, "c", 1));
    session.consume(id, "c").unwrap();
    session.feed(wire().deliver(1, "c", 2));
    session.feed(consume_ok("c").deliver(1, "c", 3));
    session.expect(&["1 basic.consume"], &["delivery 3", "ok"]);
}

#[test]
fn a_declared_type_outranks_the_header_of_a_stream() {
    for queue_type in ["classic", "quorum"] {
        let (mut session, id) = Session::on(RABBITMQ);
        let declare = queue::Declare {
            arguments: table! { "x-queue-type" => queue_type },
            ..Default::default()
        };
        session.call(id, declare);
        session.feed(wire().method(1, queue::DeclareOk::default()));
        session.consume(id, "c").unwrap();
        session.feed(consume_ok("c"));
        session.expect(&["1 queue.declare", "1 basic.consume"], &["ok", "ok"]);
        let delivery = session.delivery(wire().streamed("c", 1));
        session.view(id).requeue_dropped(&delivery);
        session.expect(&["1 basic.nack 1 requeue"], &[]);
        assert_eq!(session.recover(id), Ok(()));
    }
}

#[test]
fn a_queue_that_was_gone_may_be_a_stream() {
    type Step = fn(&mut Session, ChannelId);
    fn delete(queue: &str, no_wait: bool) -> queue::Delete<'static> {
        queue::Delete {
            queue: text(queue),
            no_wait,
            ..Default::default()
        }
    }
    fn consume(session: &mut Session, id: ChannelId) {
        let consume = basic::Consume {
            queue: text("q"),
            ..Default::default()
        };
        session.call(id, consume);
    }
    fn refuse_bind(session: &mut Session, id: ChannelId, why: &'static str) {
        let bind = queue::Bind {
            queue: text("q"),
            ..Default::default()
        };
        session.call(id, bind);
        refuse(session, MethodId::QUEUE_BIND, why);
    }
    fn refuse(session: &mut Session, method: MethodId, why: &'static str) {
        let close = channel::Close {
            reply_code: ReplyCode::NOT_FOUND,
            reply_text: text(why),
            class_id: method.class,
            method_id: method.method,
        };
        session.feed(wire().method(1, close));
    }
    const NO_QUEUE: &str = "NOT_FOUND - no queue 'q' in vhost '/'";
    let gone: [Step; 5] = [
        |session, id| {
            session.call(id, delete("q", false));
            session.feed(wire().method(1, queue::DeleteOk::default()));
        },
        |session, id| session.view(id).send(&delete("q", true)).unwrap(),
        |session, id| refuse_bind(session, id, NO_QUEUE),
        |session, id| {
            consume(session, id);
            refuse(session, MethodId::BASIC_CONSUME, NO_QUEUE);
        },
        |session, id| {
            consume(session, id);
            let cancel = basic::Cancel {
                consumer_tag: text("old"),
                no_wait: true,
                ..Default::default()
            };
            session.feed(consume_ok("old").method(1, cancel));
            session.feed_cancel_ok("old");
        },
    ];
    let still_there: [Step; 3] = [
        |session, id| session.view(id).send(&delete("other", true)).unwrap(),
        |session, id| refuse_bind(session, id, "NOT_FOUND - no exchange 'x' in vhost '/'"),
        |session, id| {
            refuse_bind(
                session,
                id,
                "NOT_FOUND - home node 'n' of queue 'q' is down",
            )
        },
    ];
    let may_be_a_stream_after = |kind: &'static str, step: Step| {
        let (mut session, mut id) = Session::on(RABBITMQ);
        let declare = queue::Declare {
            queue: text("q"),
            arguments: table! { "x-queue-type" => kind },
            ..Default::default()
        };
        let ok = queue::DeclareOk {
            queue: text("q"),
            ..Default::default()
        };
        session.call(id, declare);
        session.feed(wire().method(1, ok));
        step(&mut session, id);
        session.sent();
        session.events();
        if session.conn.channel(id).is_err() {
            id = session.channel();
        }
        consume(&mut session, id);
        session.feed(consume_ok("c").streamed("c", 1));
        session.recover(id).is_err()
    };
    for kind in ["classic", "quorum"] {
        let after = |step| may_be_a_stream_after(kind, step);
        assert_eq!(gone.map(after), [true; 5], "{kind}");
        assert_eq!(still_there.map(after), [false; 3], "{kind}");
    }
}

#[test]
fn recover_is_refused_while_it_would_hit_a_stream() {
    let refused = Err(UsageError::NotForStreams(MethodId::BASIC_RECOVER));
    let (mut session, id) = Session::on(RABBITMQ);
    let consume = basic::Consume {
        arguments: table! { "x-stream-offset" => "first" },
        ..Default::default()
    };
    session
        .view(id)
        .consume(RequestId(9), &consume, None)
        .unwrap();
    assert_eq!(session.recover(id), refused);
    session.feed(consume_ok("first"));
    assert_eq!(
        session.view(id).send(&basic::RecoverAsync::default()),
        refused
    );
    session.expect(&["1 basic.consume"], &["ok"]);
    session.end_consumer(id, "first");

    // Without an offset, the first delivery tells.
    session.consumer(id, "next", false);
    let delivery = session.delivery(wire().streamed("next", 1));
    assert_eq!(session.recover(id), refused);
    session.end_consumer(id, "next");
    assert_eq!(session.recover(id), refused);
    session.settle(delivery.tag(), false, Settle::Ack).unwrap();
    assert_eq!(session.recover(id), Ok(()));
}

#[test]
fn a_stream_that_shows_itself_during_a_recover_ends_the_channel() {
    let (mut session, id) = Session::on(RABBITMQ);
    session.consumer(id, "c", false);
    session.recover(id).unwrap();
    session.events();
    session.feed(wire().streamed("c", 1));
    session.expect(
        &["1 basic.recover", "1 channel.close 406"],
        &["failed 406", "ended 406"],
    );
}

#[test]
fn a_delivery_that_is_half_read_at_a_recover_is_not_handed_out() {
    let (mut session, id) = Session::on(RABBITMQ);
    session.consumer(id, "c", false);
    let delivery = wire().deliver(1, "c", 1).0;
    let (begun, rest) = delivery.split_at(delivery.len() - 1);
    session.feed_bytes(begun);
    session.recover(id).unwrap();
    session.events();
    session.feed_bytes(rest);
    session.expect(&["1 basic.recover"], &[]);
}

#[test]
fn a_no_wait_consumer_gets_nothing_from_an_earlier_one_with_its_tag() {
    for is_dropped in [false, true] {
        let (mut session, id) = Session::on(RABBITMQ);
        session.consumer(id, "c", true);
        session.end_consumer(id, "c");
        let new = session.consume_no_wait(id, "c").unwrap();
        assert!(session.consume(id, "c").is_err());
        if is_dropped {
            session.view(id).forget_consumer(new);
        }
        session.feed(wire().deliver(1, "c", 1));
        session.expect(&["1 basic.consume"], &[]);
        session.feed(consume_ok("c").deliver(1, "c", 2));
        match is_dropped {
            true => session.expect(&["1 basic.cancel c", "1 basic.nack 2 requeue"], &[]),
            false => session.expect(&[], &["delivery 2"]),
        }
    }
}

#[test]
fn a_stream_consumer_that_starts_behind_a_recover_does_no_harm() {
    let (mut session, id) = Session::on(RABBITMQ);
    session.consumer(id, "queue", false);
    session.recover(id).unwrap();
    session.events();
    let consume = basic::Consume {
        consumer_tag: text("stream"),
        arguments: table! { "x-stream-offset" => "first" },
        ..Default::default()
    };
    session
        .view(id)
        .consume_no_wait(ConsumerId(RequestId(9)), &consume, None)
        .unwrap();
    session.feed(
        wire()
            .deliver(1, "queue", 1)
            .method(1, basic::RecoverOk {})
            .streamed("stream", 2),
    );
    session.expect(
        &["1 basic.recover", "1 basic.consume no-wait"],
        &["delivery 2", "ok"],
    );
}

#[test]
fn a_graceful_close_waits_to_requeue_what_a_dropped_consume_brings() {
    let (mut session, id) = Session::on(RABBITMQ);
    session
        .view(id)
        .consume(RequestId(9), &Default::default(), None)
        .unwrap();
    session.view(id).abandon(RequestId(9));
    session.view(id).close_when_settled(None);
    session.expect(&["1 basic.consume"], &[]);
    let consumer_tag = text("c");
    session.feed(
        wire()
            .method(1, basic::ConsumeOk { consumer_tag })
            .deliver(1, "c", 1),
    );
    session.expect(&["1 basic.cancel c", "1 basic.nack 1 requeue"], &[]);
}
