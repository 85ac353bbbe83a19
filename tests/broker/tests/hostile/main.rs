//! Clients that want to harm the server: whatever they send, it does not panic, its memory stays bounded, and it does not
//! work for ever.

mod host;
mod victim;

use std::time::{Duration, Instant};

use amqp_codec::server::{Config, Delivered, Ended, Redelivered};
use amqp_codec::{
    ShortStr, Table, Value, basic, channel, confirm, connection, content, frame, queue, short,
};

use self::victim::{announced, attack, encoded, message, turn};

/// Without a limit of its own in what a client may open.
fn generous() -> Config {
    Config::default().channel_max(0)
}

#[test]
fn a_huge_frame_is_refused_when_it_is_announced() {
    let _turn = turn();
    for start in [&b"\x01\0\x01\xff\xff\xff\xff"[..], b"\x03\0\x01\0\x10\0\0"] {
        attack(64, Config::default(), |victim| {
            victim.open(1);
            victim.send(start);
            let ended = victim.ended.as_ref().expect("closed").to_string();
            assert!(ended.contains("501 FRAME_ERROR"), "{ended}");
        });
    }
}

#[test]
fn a_large_login_is_refused_when_it_is_announced() {
    let _turn = turn();
    attack(64, Config::default(), |victim| {
        victim.send(b"AMQP\x00\x00\x09\x01\x01\0\0\0\x10\0\0");
        assert!(matches!(victim.ended, Some(Ended::InvalidHandshake(_))));
    });
}

#[test]
fn announced_bodies_take_no_memory() {
    let _turn = turn();
    attack(4 << 10, generous(), |victim| {
        victim.open(1);
        for number in 2..=2000 {
            assert!(victim.method(number, &channel::Open::default()));
            assert!(victim.send(&announced(number, 16 << 20)));
        }
    });
}

#[test]
fn half_messages_on_many_channels_are_bounded() {
    let _turn = turn();
    let config = generous().assembly_max(4 << 20);
    attack(10 << 10, config, |victim| {
        victim.open(1);
        let mut body = Vec::new();
        for number in 2..=200 {
            victim.method(number, &channel::Open::default());
            victim.send(&announced(number, 1 << 20));
            body.clear();
            frame::encode_body(number, &[0; 100_000], &mut body).expect("a vector has room");
            victim.send(&body);
        }
        victim.method(0, &connection::CloseOk {});
        let ended = victim.ended.as_ref().expect("closed").to_string();
        assert!(ended.contains("506 RESOURCE_ERROR"), "{ended}");
    });
}

/// Sends one request again and again without reading a single answer: the server stops reading before it owes too much.
fn flood(kib: usize, request: &[u8]) {
    attack(kib, Config::default(), |victim| {
        victim.open(1);
        victim.method(1, &confirm::Select::default());
        victim.reads = false;
        let piece = request.repeat(1 + (16 << 10) / request.len());
        let sent = (0..10_000).take_while(|_| victim.send(&piece)).count();
        assert!(sent < 10_000, "the server goes on reading");
    });
}

#[test]
fn requests_without_reading_the_answers() {
    let _turn = turn();
    let open_and_close = [
        encoded(2, &channel::Open::default()),
        encoded(2, &channel::Close::default()),
    ];
    flood(6 << 10, &open_and_close.concat());
    let queue = ShortStr::cut(&"q".repeat(255)).into_owned();
    let declare = queue::Declare {
        queue: queue.clone(),
        ..Default::default()
    };
    flood(6 << 10, &encoded(1, &declare));
    let get = basic::Get {
        queue,
        no_ack: true,
        ..Default::default()
    };
    flood(6 << 10, &encoded(1, &get));
    let cancel = basic::Cancel::default();
    flood(6 << 10, &encoded(1, &cancel));
}

#[test]
fn publishes_without_reading_the_returns() {
    let _turn = turn();
    for len in [0, 10, 5000, 100_000] {
        let mut publish = Vec::new();
        let (method, none) = (basic::Publish::default(), basic::Properties::EMPTY);
        content::encode(1, &method, &none, &vec![0; len], 131_072, &mut publish)
            .expect("a vector has room");
        flood(8 << 10, &publish);
    }
}

#[test]
fn frames_without_an_effect() {
    let _turn = turn();
    let mut heartbeat = Vec::new();
    frame::encode_heartbeat(&mut heartbeat).expect("a vector has room");
    let empty_body = b"\x03\0\x01\0\0\0\0\xce".to_vec();
    for (frame, first) in [(heartbeat, Vec::new()), (empty_body, announced(1, 1))] {
        attack(128, Config::default(), |victim| {
            victim.open(1);
            victim.send(&first);
            let events = victim.events;
            let piece = frame.repeat(2000);
            for _ in 0..100 {
                assert!(victim.send(&piece));
            }
            assert_eq!(victim.events, events);
        });
    }
}

#[test]
fn many_consumers_with_long_names() {
    let _turn = turn();
    let config = Config::default().consumer_max(1000);
    attack(2 << 10, config, |victim| {
        victim.open(1);
        for number in 0..2000 {
            let tag = format!("{number:0255}");
            let consume = basic::Consume {
                queue: short!("q"),
                consumer_tag: ShortStr::cut(&tag),
                ..Default::default()
            };
            victim.method(1, &consume);
        }
        assert_eq!(victim.consumers.len(), 1000);
    });
}

#[test]
fn deep_and_long_tables() {
    let _turn = turn();
    let mut deep = Table::EMPTY;
    for _ in 0..1000 {
        deep = Table::try_from_iter([("t", Value::from(deep))]).expect("a short key");
    }
    let long = (0..60_000).map(|_| ("", Value::Void));
    let long = Table::try_from_iter(long).expect("a short key");
    for (table, code) in [(deep, Some("506 RESOURCE_ERROR")), (long, None)] {
        attack(2 << 10, Config::default(), |victim| {
            victim.open(1);
            let properties = basic::Properties {
                headers: Some(table.clone().into()),
                ..Default::default()
            };
            let mut publish = Vec::new();
            let method = basic::Publish::default();
            content::encode(1, &method, &properties, b"", 131_072, &mut publish)
                .expect("a vector has room");
            victim.send(&publish);
            victim.method(0, &connection::CloseOk {});
            let ended = victim.ended.as_ref().map(ToString::to_string);
            match code {
                Some(code) => assert!(ended.expect("closed").contains(code)),
                None => assert!(ended.is_none()),
            }
        });
    }
}

#[test]
/// Settling in the worst order takes no longer than in the best, within an order of magnitude.
fn acknowledgements_in_the_worst_order() {
    let _turn = turn();
    const COUNT: u64 = 100_000;
    let time = |tags: Vec<u64>| {
        let mut time = Duration::ZERO;
        attack(32 << 10, Config::default(), |victim| {
            victim.open(1);
            let consume = basic::Consume {
                queue: short!("q"),
                ..Default::default()
            };
            victim.method(1, &consume);
            let (consumer, message) = (victim.consumers[0], message(1));
            for keep in 0..COUNT {
                while let Delivered::NoRoom(_) =
                    victim
                        .connection
                        .deliver(consumer, &message, Redelivered(false), keep)
                {
                    victim.run();
                }
            }
            victim.run();
            let acks = tags.iter().map(|tag| basic::Ack {
                delivery_tag: *tag,
                ..Default::default()
            });
            let acks: Vec<_> = acks.flat_map(|ack| encoded(1, &ack)).collect();
            let start = Instant::now();
            assert!(victim.send(&acks));
            time = start.elapsed();
            assert!(victim.ended.is_none());
        });
        time
    };
    let best = time((1..=COUNT).collect());
    // From the middle outwards.
    let outwards = (0..COUNT).map(|step| match step % 2 {
        0 => COUNT / 2 - step / 2,
        _ => COUNT / 2 + step / 2 + 1,
    });
    let worst = time(outwards.collect());
    assert!(
        worst < best * 10 + Duration::from_secs(1),
        "{worst:?}, not {best:?}"
    );
}
