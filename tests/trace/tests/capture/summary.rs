//! `amqp-decode --summary`. The rules themselves are tested with the observer.

use amqp_codec::{MethodFields, ProtocolHeader, confirm};
use serde_json::json;

use super::*;

/// The packets of a connection, on whose channel 1 everything happens.
struct Talk {
    packets: Vec<Vec<u8>>,
    sent: [usize; 2],
}

impl Talk {
    fn new() -> Self {
        let mut talk = Self {
            packets: vec![syn(), packet(BROKER, -1, None, &[])],
            sent: [0; 2],
        };
        talk.send(CLIENT, &ProtocolHeader::AMQP_0_9_1.to_bytes());
        talk
    }

    fn send(&mut self, from: [u16; 2], bytes: &[u8]) {
        let side = usize::from(from == BROKER);
        let (offset, ack) = (self.sent[side] as isize, self.sent[1 - side]);
        self.packets.push(packet(from, offset, Some(ack), bytes));
        self.sent[side] += bytes.len();
    }

    fn method(&mut self, from: [u16; 2], method: impl MethodFields) {
        let mut wire = Vec::new();
        frame::encode_method(1, &method, &mut wire).unwrap();
        self.send(from, &wire);
    }

    fn open(&mut self) {
        self.method(CLIENT, channel::Open::default());
        self.method(BROKER, channel::OpenOk::default());
        self.method(
            CLIENT,
            confirm::Select {
                no_wait: true,
                ..Default::default()
            },
        );
        self.method(
            CLIENT,
            basic::Consume {
                queue: short!("q"),
                consumer_tag: short!("c"),
                no_wait: true,
                ..Default::default()
            },
        );
    }

    fn ack(&mut self, from: [u16; 2], delivery_tag: u64, multiple: bool) {
        self.method(
            from,
            basic::Ack {
                delivery_tag,
                multiple,
                ..Default::default()
            },
        );
    }

    fn close(&mut self) {
        let close = channel::Close {
            reply_code: ReplyCode::NOT_FOUND,
            reply_text: short!("gone"),
            class_id: 60,
            method_id: 40,
        };
        self.method(BROKER, close);
        self.method(CLIENT, channel::CloseOk {});
    }

    fn reset(&mut self) {
        const FLAGS: usize = 33;
        self.send(BROKER, &[]);
        self.packets.last_mut().unwrap()[FLAGS] |= 4;
    }
}

fn message(method: impl MethodFields, id: &str) -> Vec<u8> {
    let properties = Properties {
        message_id: Some(id.try_into().unwrap()),
        ..Properties::EMPTY
    };
    let mut wire = Vec::new();
    content::encode(1, &method, &properties, b"", 4096, &mut wire).unwrap();
    wire
}

fn published(id: &str) -> Vec<u8> {
    message(
        basic::Publish {
            mandatory: true,
            ..Default::default()
        },
        id,
    )
}

fn delivered(delivery_tag: u64, id: &str) -> Vec<u8> {
    message(
        basic::Deliver {
            consumer_tag: short!("c"),
            delivery_tag,
            ..Default::default()
        },
        id,
    )
}

/// What is said of each message that is named, and the totals.
fn summary(capture: &[u8]) -> (Vec<String>, Value) {
    let (output, error) = decode(capture, &["--summary", "--json"]);
    assert_eq!(error, None);
    let mut lines: Vec<Value> = output.lines().map(|line| line.parse().unwrap()).collect();
    lines.retain(|line| line["frame"] != "slowest-confirm");
    let totals = lines.pop().unwrap()["fields"].take();
    let named = lines.iter().filter_map(|line| {
        let id = line["fields"]["message_id"].as_str()?;
        Some(format!("{} {id}", line["frame"].as_str()?))
    });
    (named.collect(), totals)
}

#[test]
fn tells_each_outcome_and_the_side_at_fault() {
    let mut talk = Talk::new();
    talk.open();
    // This is packet 7, and each packet takes a microsecond.
    talk.send(CLIENT, &["a", "b", "c", "\x1b"].map(published).concat());
    let returned = basic::Return {
        reply_code: ReplyCode::NO_ROUTE,
        ..Default::default()
    };
    talk.send(BROKER, &message(returned, "b"));
    talk.ack(BROKER, 2, true);
    talk.method(
        BROKER,
        basic::Nack {
            delivery_tag: 3,
            ..Default::default()
        },
    );
    talk.ack(BROKER, 1, false);
    talk.send(BROKER, &delivered(1, "d"));
    talk.ack(CLIENT, 9, false);
    talk.send(BROKER, &delivered(2, "ignored"));
    talk.ack(CLIENT, 2, false);
    talk.close();
    talk.open();
    talk.send(CLIENT, &published("e"));
    talk.send(BROKER, &delivered(1, "f"));

    let (output, _) = decode(&pcap(101, &talk.packets), &["--summary"]);
    let output = output.replace("00:00:00.000 1 ", "");
    let expected = r#"client channel 0  addresses client="127.0.0.1:2000" broker="127.0.0.1:40000"
broker channel 1  returned number=2 reply_code=312 message_id="b"
client channel 1  nacked number=3 after_ms=0.003 message_id="c"
broker channel 1  broken-rule text="the broker confirmed publish 1 twice"
client channel 1  broken-rule text="the client settled delivery 9, which is not outstanding"
broker channel 1  channel-closed reply_code=404 reply_text="gone" method="basic.publish"
client channel 1  in-doubt publishes=0 settlements=1
client channel 1  unconfirmed number=4 after_ms=0.01 message_id="\u{1b}"
broker channel 1  unsettled delivery_tag=1 after_ms=0.005 queue="q" consumer_tag="c" message_id="d"
client channel 1  pending-publish number=1 after_ms=0.001 message_id="e"
broker channel 1  pending-delivery delivery_tag=1 after_ms=0.0 queue="q" consumer_tag="c" message_id="f"
client channel 1  slowest-confirm number=3 after_ms=0.003 message_id="c"

connections total=1 with_gaps=0
publishes total=5 acked=2 nacked=1 unconfirmed=1 committed=0 rolled_back=0 uncommitted=0 without_confirms=0 pending=1 unknown=0
returns total=1
confirms total=3 min_ms=0.002 median_ms=0.002 p99_ms=0.003 max_ms=0.003 unmatched_nacks=0
deliveries total=3 acked=1 requeued=0 discarded=0 unsettled=1 no_ack=0 pending=1 unknown=0
broken_rules total=2 client=1 broker=1
"#;
    assert_eq!(
        output.replace(r#" exchange="" routing_key="""#, ""),
        expected
    );
}

#[test]
fn names_exactly_the_open_ones_of_100_000_messages() {
    let mut talk = Talk::new();
    for round in 0..100 {
        talk.open();
        for (from, to, odd_rounds) in [(CLIENT, BROKER, [3, 70]), (BROKER, CLIENT, [41, 99])] {
            let messages = (1..=500).map(|number| match from {
                CLIENT => published(&format!("{round}-{number}")),
                _ => delivered(number, &format!("{round}-{number}")),
            });
            talk.send(from, &messages.collect::<Vec<_>>().concat());
            talk.ack(to, 250, true);
            talk.ack(to, 500, false);
            talk.ack(to, 499 - u64::from(odd_rounds.contains(&round)), true);
        }
        talk.close();
    }
    let (named, totals) = summary(&pcap(101, &talk.packets));
    assert_eq!(
        named,
        [
            "unconfirmed 3-499",
            "unsettled 41-499",
            "unconfirmed 70-499",
            "unsettled 99-499"
        ]
    );
    assert_eq!(totals["publishes"]["acked"], 49_998);
    assert_eq!(totals["deliveries"]["acked"], 49_998);
    assert_eq!(totals["broken_rules"]["total"], 0);
}

#[test]
fn names_what_the_client_refuses_without_requeue() {
    let mut talk = Talk::new();
    talk.open();
    for (tag, id) in (1..).zip(["a", "b", "c", "d"]) {
        talk.send(BROKER, &delivered(tag, id));
    }
    talk.method(
        CLIENT,
        basic::Nack {
            delivery_tag: 2,
            multiple: true,
            ..Default::default()
        },
    );
    for (delivery_tag, requeue) in [(3, true), (4, false)] {
        talk.method(
            CLIENT,
            basic::Reject {
                delivery_tag,
                requeue,
                ..Default::default()
            },
        );
    }
    let (named, _) = summary(&pcap(101, &talk.packets));
    assert_eq!(named, ["discarded a", "discarded b", "discarded d"]);
}

#[test]
fn warns_once_of_a_connection_that_is_captured_before_and_after_nat() {
    let mut talk = Talk::new();
    talk.open();
    for number in 1..=5 {
        talk.send(CLIENT, &published("p"));
        talk.ack(BROKER, number, false);
    }
    // With a `shift` of the sequence numbers, the second connection is a real one.
    let both = |shift: u8| -> Vec<Vec<u8>> {
        let pairs = talk.packets.iter().map(|packet| {
            let from_client = packet[20..22] == CLIENT[0].to_be_bytes();
            let (address, sequence) = if from_client { (19, 24) } else { (15, 28) };
            let mut copy = packet.clone();
            copy[address] = 2;
            copy[sequence] = copy[sequence].wrapping_add(shift);
            match from_client {
                true => [packet.clone(), copy],
                false => [copy, packet.clone()],
            }
        });
        pairs.flatten().collect()
    };
    for start in [0, 14, 15, 16] {
        for (shift, duplicates) in [(0, json!(1)), (1, Value::Null)] {
            let (_, totals) = summary(&pcap(101, &both(shift)[start..]));
            assert_eq!(totals["connections"]["duplicates"], duplicates, "{start}");
        }
    }
    let (output, _) = decode(&pcap(101, &both(0)), &["--summary"]);
    let warning = r#"2 client channel 0  duplicate of="127.0.0.1:2000 and 127.0.0.1:40000" "#;
    assert!(output.contains(warning), "{output}");
}

#[test]
fn a_reset_ends_what_is_open_and_what_crosses_it() {
    let mut talk = Talk::new();
    talk.open();
    talk.send(CLIENT, &published("a"));
    talk.reset();
    talk.send(CLIENT, &published("b"));
    let (named, _) = summary(&pcap(101, &talk.packets));
    assert_eq!(named, ["unconfirmed a", "unconfirmed b"]);
}

/// Every message is answered, so any finding but "unknown" is false.
#[test]
fn claims_nothing_about_what_the_capture_lacks() {
    let mut talk = Talk::new();
    talk.open();
    for number in 1..=2 {
        talk.send(CLIENT, &published("p"));
        talk.ack(BROKER, number, false);
        talk.send(BROKER, &delivered(number, "d"));
        talk.ack(CLIENT, number, false);
    }
    // Only this shows that the last ack was sent.
    talk.send(BROKER, &[]);
    let all = talk.packets;

    let mut captures = Vec::new();
    for lost in 3..all.len() - 1 {
        captures.push(pcap(101, &[&all[..lost], &all[lost + 1..]].concat()));
        captures.push(pcap(101, &all[lost..]));
    }
    captures.extend([50, 60, 65, 80].map(|snapshot| pcap_with(101, 0, snapshot, &all)));
    for [port, _] in [CLIENT, BROKER] {
        let mut one_way = all.clone();
        one_way.retain(|packet| packet[20..22] == port.to_be_bytes());
        captures.push(pcap(101, &one_way));
    }
    for (case, capture) in captures.iter().enumerate() {
        let (named, totals) = summary(capture);
        assert!(
            named.iter().all(|line| line.starts_with("unknown-")),
            "{case}: {named:?}"
        );
        assert_eq!(totals["broken_rules"]["total"], 0, "{case}");
        assert_eq!(totals["connections"]["with_gaps"], 1, "{case}");
    }
}

#[test]
fn finds_no_fault_in_the_recorded_captures() {
    for name in ["lo-ipv4.pcap", "any-ipv6.pcap", "any-ipv4.pcapng"] {
        let (_, totals) = summary(&recorded(name));
        assert_eq!(totals["connections"], json!({"total": 1, "with_gaps": 0}));
        assert_eq!(totals["publishes"]["acked"], 1);
        assert_eq!(totals["deliveries"]["acked"], 1);
        assert_eq!(totals["broken_rules"]["total"], 0);
    }
}

#[test]
fn refuses_a_stream_of_one_direction() {
    let (_, error) = decode(&publish(b"hi"), &["--summary"]);
    assert!(error.unwrap().contains("both directions"));
}
