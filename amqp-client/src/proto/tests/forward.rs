//! Tests of what a proxy passes between a client's connection and the broker. Both sides use
//! channel 1, so a frame must leave with the bytes that it came with.

use std::convert::identity;

use amqp_codec::server::{self, Decision, Feature};
use amqp_codec::{Method, access, exchange, queue, tx};

use super::*;

/// The proxy's connection to its client. The test acts as that client.
struct Downstream {
    conn: server::Connection<DeliveryTag>,
    input: server::Input,
    now: Instant,
}

const MESSAGE_MAX: usize = 20_000;

impl Downstream {
    fn open() -> Self {
        let config = server::Config::new(&[Feature::Transactions, Feature::ExchangeBindings])
            .decisions(Decision::ALL.to_vec())
            .transaction_max(None)
            .message_max(MESSAGE_MAX as u64);
        let now = Instant::now();
        let (conn, input) = server::Connection::accept(Arc::new(config), now);
        let mut client = Downstream { conn, input, now };
        let start_ok = connection::StartOk {
            mechanism: text("PLAIN"),
            ..Default::default()
        };
        let tune_ok = connection::TuneOk {
            frame_max: FRAME_MIN_SIZE,
            channel_max: 1,
            heartbeat: 0,
        };
        let header = Wire(ProtocolHeader::AMQP_0_9_1.to_bytes().to_vec());
        client.feed(header.method(0, start_ok));
        client.conn.accept_login();
        client.feed(
            wire()
                .method(0, tune_ok)
                .method(0, connection::Open::default()),
        );
        client.conn.accept_open();
        client.output();
        client
    }

    /// Passes bytes from the client to the proxy, and returns the first event.
    fn feed(&mut self, wire: Wire) -> server::Event<DeliveryTag> {
        self.input.buffer().extend_from_slice(&wire.0);
        self.conn.poll(&mut self.input, self.now).expect("an event")
    }

    fn output(&mut self) -> Vec<u8> {
        let (mut bytes, mut batch) = (Vec::new(), server::Batch::new());
        loop {
            self.conn.take_output(&mut batch, self.now);
            if batch.is_empty() {
                return bytes;
            }
            bytes.extend(batch.copy_to_bytes(batch.remaining()));
        }
    }

    #[track_caller]
    fn expect_bytes(&mut self, expected: Wire) {
        let bytes = self.output();
        assert!(bytes == expected.0, "{:?}", describe(&bytes));
    }
}

struct Proxy {
    client: Downstream,
    channel: server::ChannelId,
    broker: Session,
    id: ChannelId,
}

impl Proxy {
    /// Both sides have opened their channel.
    fn open() -> Self {
        let mut client = Downstream::open();
        let open = wire().method(1, channel::Open::default());
        let server::Event::Request { channel, .. } = client.feed(open) else {
            panic!("no request");
        };
        let mut broker = Session::open();
        let id = broker.channel();
        Reply::Channel(id).forward(&mut client.conn, channel, identity);
        client.expect_bytes(wire().method(1, channel::OpenOk::default()));
        Proxy {
            client,
            channel,
            broker,
            id,
        }
    }

    fn confirming(options: ConfirmOptions) -> Self {
        let mut proxy = Proxy::open();
        proxy.client.feed(frame_of(confirm::Select::default()));
        let request = proxy.broker.conn.next_request();
        let selected = proxy
            .broker
            .view(proxy.id)
            .select_confirms(request, options);
        selected.expect("a plain channel");
        proxy.broker.sent();
        proxy.answer(frame_of(confirm::SelectOk {}));
        proxy.client.output();
        proxy
    }

    /// The client makes a request, and the proxy passes it on.
    fn request(&mut self, method: impl Into<Method<'static>>) {
        let method = match self.client.feed(frame_of(method)) {
            server::Event::Request { method, .. } => method,
            server::Event::Consume { consume, .. } => consume.into(),
            other => panic!("{other:?}"),
        };
        let request = self.broker.conn.next_request();
        let forwarded = self.broker.view(self.id).forward(request, method);
        forwarded.expect("a request");
    }

    /// The broker answers, and the proxy passes the reply or the refusal on.
    fn answer(&mut self, wire: Wire) {
        self.broker.feed(wire);
        for event in self.broker.events() {
            match event {
                Event::Reply(_, Ok(reply)) => {
                    reply.forward(&mut self.client.conn, self.channel, identity);
                }
                Event::Reply(_, Err(RequestError::ChannelClosed { closed, .. }))
                | Event::Closed(closed) => {
                    self.client.conn.fail_with(self.channel, &*closed);
                }
                _ => {}
            }
        }
    }

    /// Both the request and its reply must pass unchanged.
    #[track_caller]
    fn call(&mut self, request: impl Into<Method<'static>>, reply: impl Into<Method<'static>>) {
        let (request, reply) = (request.into(), reply.into());
        self.request(request.clone());
        self.broker.expect_bytes(frame_of(request));
        self.answer(frame_of(reply.clone()));
        self.client.expect_bytes(frame_of(reply));
    }

    /// The client publishes, and the proxy passes the message on.
    fn publish(&mut self, wire: Wire) -> server::PublishId {
        let server::Event::Publish(publish) = self.client.feed(wire) else {
            panic!("no publish");
        };
        let publication = Publication::try_from(&publish).expect("not too large");
        assert_eq!(
            publication.message.body().as_ptr(),
            publish.message.body().as_ptr()
        );
        self.broker.publish(self.id, publication);
        publish.id
    }
}

fn frame_of(method: impl Into<Method<'static>>) -> Wire {
    let mut bytes = Vec::new();
    method
        .into()
        .encode_frame(1, &mut bytes)
        .expect("encodable");
    Wire(bytes)
}

/// Properties whose headers have narrow types, a repeated name, and the number of another client.
fn properties(number: i64) -> Properties<'static> {
    let headers = [
        table! { "x-return-number" => number },
        table! { "z" => 1_u8, "a" => 1.5_f32 },
        table! { "z" => -1_i16 },
    ];
    let headers = headers.each_ref().map(Table::as_bytes).concat();
    Properties {
        headers: Some(RawTable::from_bytes(headers.leak())),
        content_type: Some(text("")),
        delivery_mode: Some(2),
        priority: Some(0),
        message_id: Some(text("id")),
        timestamp: Some(1),
        ..Properties::EMPTY
    }
}

fn publish(properties: &Properties<'_>, body: &[u8]) -> Wire {
    let publish = basic::Publish {
        exchange: text("ex"),
        routing_key: text("key"),
        mandatory: true,
        ..Default::default()
    };
    wire().content(1, publish, properties, body)
}

fn give_back(properties: &Properties<'_>, body: &'static str) -> Wire {
    wire().returned_with(1, &mandatory(body), properties)
}

#[test]
fn each_request_and_its_reply_pass_unchanged() {
    macro_rules! named {
        ($method:ident :: $name:ident, $field:ident) => {
            $method::$name {
                $field: text("name"),
                ..Default::default()
            }
        };
    }
    let mut proxy = Proxy::open();
    proxy.call(named!(exchange::Declare, exchange), exchange::DeclareOk {});
    proxy.call(named!(exchange::Bind, source), exchange::BindOk {});
    proxy.call(named!(exchange::Unbind, source), exchange::UnbindOk {});
    proxy.call(named!(exchange::Delete, exchange), exchange::DeleteOk {});
    proxy.call(queue::Declare::default(), named!(queue::DeclareOk, queue));
    proxy.call(named!(queue::Bind, queue), queue::BindOk {});
    proxy.call(named!(queue::Unbind, queue), queue::UnbindOk {});
    proxy.call(
        named!(queue::Purge, queue),
        queue::PurgeOk { message_count: 3 },
    );
    proxy.call(
        named!(queue::Delete, queue),
        queue::DeleteOk { message_count: 4 },
    );
    proxy.call(basic::Qos::default(), basic::QosOk {});
    proxy.call(named!(basic::Get, queue), basic::GetEmpty::default());
    let consumer_tag = text("name");
    let consume = basic::Consume {
        consumer_tag: consumer_tag.clone(),
        ..named!(basic::Consume, queue)
    };
    proxy.call(
        consume,
        basic::ConsumeOk {
            consumer_tag: consumer_tag.clone(),
        },
    );
    proxy.call(
        named!(basic::Cancel, consumer_tag),
        basic::CancelOk { consumer_tag },
    );

    let mut proxy = Proxy::open();
    proxy.call(tx::Select {}, tx::SelectOk {});
    proxy.call(tx::Select {}, tx::SelectOk {});
    proxy.call(tx::Commit {}, tx::CommitOk {});
    proxy.call(tx::Rollback {}, tx::RollbackOk {});

    let mut proxy = Proxy::open();
    proxy.call(confirm::Select::default(), confirm::SelectOk {});
    proxy.call(confirm::Select::default(), confirm::SelectOk {});
    proxy.call(
        channel::Close::new(ReplyCode::REPLY_SUCCESS, "bye"),
        channel::CloseOk {},
    );
}

#[test]
fn only_the_broker_answers_a_request_with_no_wait() {
    let declare = |no_wait| exchange::Declare {
        no_wait,
        ..Default::default()
    };
    let mut proxy = Proxy::open();
    proxy.request(declare(true));
    proxy.broker.expect_bytes(frame_of(declare(false)));
    proxy.answer(frame_of(exchange::DeclareOk {}));
    proxy.call(basic::Qos::default(), basic::QosOk {});
}

#[test]
fn a_method_that_is_no_request_on_an_open_channel_is_refused() {
    let mut proxy = Proxy::open();
    for method in [
        Method::from(channel::Open::default()),
        connection::Close::default().into(),
        basic::Publish::default().into(),
        access::RequestOk::default().into(),
    ] {
        let request = proxy.broker.conn.next_request();
        let forwarded = proxy.broker.view(proxy.id).forward(request, method);
        assert!(
            matches!(forwarded, Err(UsageError::WrongFunction { .. })),
            "{forwarded:?}"
        );
    }
    proxy.broker.expect(&[], &[]);
}

#[test]
fn a_refusal_keeps_its_code_text_and_method() {
    let refusals: [fn() -> Wire; 2] = [
        || wire().channel_close(1, ReplyCode::NOT_FOUND, "as it is"),
        || wire().connection_close(ReplyCode::NOT_ALLOWED, "as it is"),
    ];
    for refusal in refusals {
        let mut proxy = Proxy::open();
        proxy.request(basic::Qos::default());
        proxy.broker.transmit();
        proxy.answer(refusal());
        proxy.broker.transmit();
        proxy.broker.cut();
        proxy.answer(wire());
        proxy.client.expect_bytes(refusal());
    }
}

#[test]
fn any_other_end_closes_the_connection_with_320() {
    for last in [
        wire(),
        wire().connection_close(ReplyCode::REPLY_SUCCESS, "bye"),
    ] {
        let mut proxy = Proxy::open();
        proxy.broker.feed(last);
        proxy.broker.cut();
        proxy.answer(wire());
        assert_eq!(describe(&proxy.client.output()), ["0 connection.close 320"]);
    }
}

#[test]
fn a_publish_and_its_outcome_pass_unchanged() {
    let sent = properties(99);
    let answers: [fn(&Properties<'_>) -> Wire; 2] = [
        |_| wire().ack(1, 1, false),
        |sent| give_back(sent, "body").ack(1, 1, false),
    ];
    for answer in answers {
        let mut proxy = Proxy::confirming(ConfirmOptions::default().without_return_numbers());
        let id = proxy.publish(publish(&sent, b"body"));
        proxy.broker.expect_bytes(publish(&sent, b"body"));
        proxy.broker.feed(answer(&sent));
        let [(_, outcome)] = proxy.broker.settled().try_into().expect("one outcome");
        outcome.forward(&mut proxy.client.conn, id, identity);
        proxy.client.expect_bytes(answer(&sent));
    }
}

#[test]
fn a_nack_and_an_unknown_outcome_become_nacks() {
    for answer in [wire().nack(1, 1, false), wire()] {
        let mut proxy = Proxy::confirming(ConfirmOptions::default());
        let id = proxy.publish(publish(&Properties::EMPTY, b"body"));
        proxy.broker.transmit();
        proxy.broker.feed(answer);
        proxy.broker.advance(seconds(30));
        let [(_, outcome)] = proxy.broker.settled().try_into().expect("one outcome");
        outcome.forward(&mut proxy.client.conn, id, identity);
        assert_eq!(describe(&proxy.client.output()), ["1 basic.nack 1 requeue"]);
    }
}

#[test]
fn the_numbers_of_a_client_tell_its_equal_messages_apart() {
    let mut proxy = Proxy::confirming(ConfirmOptions::default().without_return_numbers());
    for number in [2, 1] {
        proxy.publish(publish(&properties(number), b"body"));
    }
    proxy.broker.transmit();
    proxy
        .broker
        .feed(give_back(&properties(1), "body").ack(1, 2, true));
    assert_eq!(proxy.broker.outcomes(), [(1, "acked"), (2, "returned")]);
}

#[test]
fn a_channel_with_return_numbers_replaces_that_of_the_client() {
    let mut proxy = Proxy::confirming(ConfirmOptions::default());
    proxy.publish(publish(&properties(99), b"body"));
    proxy.broker.expect_bytes(publish(&properties(1), b"body"));
}

#[test]
fn a_return_without_confirms_passes_unchanged() {
    let sent = properties(99);
    let mut proxy = Proxy::open();
    proxy.publish(publish(&sent, b"body"));
    proxy.broker.expect_bytes(publish(&sent, b"body"));
    proxy.broker.feed(give_back(&sent, "body"));
    let Event::Returned(_, returned) = proxy.broker.only_event() else {
        panic!("no return");
    };
    let message = server::Message::from(&returned.publication);
    proxy
        .client
        .conn
        .return_on(proxy.channel, returned.code, &message);
    proxy.client.expect_bytes(give_back(&sent, "body"));

    proxy.call(tx::Select {}, tx::SelectOk {});
    proxy.publish(publish(&sent, b"body"));
    proxy.request(tx::Commit {});
    proxy.broker.transmit();
    let committed = || give_back(&sent, "body").method(1, tx::CommitOk {});
    proxy.answer(committed());
    proxy.client.expect_bytes(committed());
}

#[test]
fn a_skipped_body_is_not_published() {
    let too_large = publish(&properties(1), &[0; MESSAGE_MAX + 1]);
    let server::Event::Publish(publish) = Proxy::open().client.feed(too_large) else {
        panic!("no publish");
    };
    let error = Publication::try_from(&publish).expect_err("it has no body");
    assert_eq!((error.size, error.message_id), (20_001, Some(text("id"))));
}

#[test]
fn a_get_passes_unchanged_and_its_settlement_keeps_its_method() {
    let get = basic::Get {
        queue: text("q"),
        ..Default::default()
    };
    let get_ok = basic::GetOk {
        delivery_tag: 1,
        redelivered: true,
        exchange: text("ex"),
        routing_key: text("key"),
        message_count: 5,
        ..Default::default()
    };
    let got = || wire().content(1, get_ok.clone(), &properties(99), b"body");
    let nack = |requeue| basic::Nack {
        delivery_tag: 1,
        requeue,
        ..Default::default()
    };
    let reject = |requeue| basic::Reject {
        delivery_tag: 1,
        requeue,
        ..Default::default()
    };
    for settlement in [
        wire().ack(1, 1, false),
        frame_of(nack(true)),
        frame_of(nack(false)),
        frame_of(reject(true)),
        frame_of(reject(false)),
    ] {
        let mut proxy = Proxy::open();
        proxy.request(get.clone());
        proxy.broker.sent();
        proxy.answer(got());
        proxy.client.expect_bytes(got());

        let settled = proxy.client.feed(Wire(settlement.0.clone()));
        let server::Event::Settled {
            outcome,
            method,
            deliveries,
            ..
        } = settled
        else {
            panic!("{settled:?}");
        };
        let how = Settle::from_client(outcome, method);
        proxy
            .broker
            .view(proxy.id)
            .settle(deliveries[0], how)
            .expect("unsettled");
        proxy.broker.expect_bytes(settlement);
    }
}

#[test]
fn no_conversion_copies_a_body() {
    let consume = basic::Consume {
        queue: text("q"),
        consumer_tag: text("c"),
        ..Default::default()
    };
    let deliver = basic::Deliver {
        consumer_tag: text("c"),
        delivery_tag: 1,
        exchange: text("ex"),
        routing_key: text("key"),
        ..Default::default()
    };
    for body in [vec![7; 4], vec![7; MESSAGE_MAX]] {
        let mut proxy = Proxy::open();
        proxy.publish(publish(&properties(99), &body));
        proxy.broker.sent();
        proxy.call(
            consume.clone(),
            basic::ConsumeOk {
                consumer_tag: text("c"),
            },
        );
        proxy
            .broker
            .feed(wire().content(1, deliver.clone(), &properties(99), &body));
        let Event::Delivered(_, delivery) = proxy.broker.only_event() else {
            panic!("no delivery");
        };
        let address = delivery.body().as_ptr();

        let message = server::Message::from(delivery);
        assert_eq!(
            (message.exchange(), message.routing_key()),
            (text("ex"), text("key"))
        );
        let moved = message.with_route(&text("a"), &text("b"));
        assert_eq!(
            (moved.exchange(), moved.routing_key()),
            (text("a"), text("b"))
        );
        assert_eq!(moved.properties(), properties(99));
        let returned = server::Message::from(&plain(message.to_body()));
        for message in [message, moved, returned] {
            assert_eq!(message.body().as_ptr(), address);
        }
    }
}
