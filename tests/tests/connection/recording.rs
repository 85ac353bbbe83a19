//! Reads publishes and the broker's answers from recorded bytes, and applies different rules to them.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use amqp_client::RETURN_NUMBER;
use amqp_client::codec::basic::Properties;
use amqp_client::codec::observer::{self, Observer, Side};
use amqp_client::codec::{Frame, Limits, Method, MethodId, RawFrame, ShortStr};
use bytes::Bytes;

/// The outcome of a publish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Said {
    Acked,
    Nacked,
    /// Returned with this body, and acked.
    Returned(Bytes),
    /// No answer came in time.
    TimedOut,
}

impl Said {
    pub(crate) fn word(&self) -> &str {
        match self {
            Said::Acked => "acked",
            Said::Nacked => "nacked",
            Said::Returned(_) => "returned",
            Said::TimedOut => "timed out",
        }
    }
}

/// How a return is matched to its publish.
pub(crate) enum Rule {
    /// To the publish of the next ack, like in clients that do not compare the content.
    NextAck,
    /// To the publish whose number is in the header.
    Number,
}

enum Event {
    Return {
        body: Bytes,
        number: Option<u64>,
    },
    /// An ack or nack, and the publishes that it is the first to answer.
    Confirm {
        numbers: Vec<u64>,
        ack: bool,
    },
}

/// A publish in the bytes that the broker received.
pub(crate) struct Published {
    pub(crate) routing_key: ShortStr<'static>,
    /// The number in its header.
    pub(crate) number: Option<u64>,
}

/// Reads the publishes of a channel in confirm mode from the client's bytes. The first one has the delivery tag 1.
pub(crate) fn publishes(bytes: &[u8], channel: u16) -> Vec<Published> {
    let mut publishes = Vec::new();
    for frame in frames(Side::Client, bytes, channel) {
        match frame {
            Frame::Method {
                method: Method::BasicPublish(publish),
                ..
            } => publishes.push(Published {
                routing_key: publish.routing_key.into_owned(),
                number: None,
            }),
            Frame::Header { header, .. } => {
                let publish = publishes.last_mut().expect("a publish before its header");
                publish.number = number(&header.properties);
            }
            Frame::Method { .. } | Frame::Body { .. } | Frame::Heartbeat => {}
        }
    }
    publishes
}

/// The frames that one side has sent on the last channel with this number.
fn frames(side: Side, bytes: &[u8], channel: u16) -> impl Iterator<Item = Frame<'_>> {
    let (mut rest, opening) = match side {
        // After the protocol header.
        Side::Client => (&bytes[8..], MethodId::CHANNEL_OPEN),
        Side::Server => (bytes, MethodId::CHANNEL_OPEN_OK),
    };
    let (limits, mut frames) = (Limits::default(), Vec::new());
    while let Some((raw, len)) = RawFrame::parse(rest, &limits).unwrap() {
        rest = &rest[len..];
        if raw.channel == channel {
            if raw.method_id() == Some(opening) {
                frames.clear();
            }
            frames.push(raw);
        }
    }
    frames
        .into_iter()
        .map(move |raw| raw.decode(&limits).unwrap())
}

fn number(properties: &Properties<'_>) -> Option<u64> {
    let headers = properties.headers.as_ref()?;
    let headers = headers.decode(&Limits::default()).unwrap();
    headers.get_i64(RETURN_NUMBER)?.try_into().ok()
}

/// The returns and confirms of one channel, in their order.
pub(crate) struct Recording(Vec<Event>);

/// Reads them from the bytes of both sides. The codec's observer says what each confirm covers.
pub(crate) fn confirms(to_server: &[u8], to_client: &[u8], channel: u16) -> Recording {
    let mut observer = Observer::new();
    for frame in frames(Side::Client, to_server, channel) {
        let _ = observer.observe(Side::Client, &frame, Duration::ZERO);
    }
    let mut events = Vec::new();
    // Only returns have content here.
    let (mut body, mut in_header) = (Vec::new(), None);
    for frame in frames(Side::Server, to_client, channel) {
        match &frame {
            Frame::Header { header, .. } => in_header = number(&header.properties),
            Frame::Body { payload, .. } => body.extend_from_slice(payload),
            Frame::Method { .. } | Frame::Heartbeat => {}
        }
        let mut numbers = Vec::new();
        for event in observer.observe(Side::Server, &frame, Duration::ZERO) {
            match event {
                observer::Event::PublishEnded(publish) => numbers.extend(publish.number),
                observer::Event::Returned(_) => events.push(Event::Return {
                    body: std::mem::take(&mut body).into(),
                    number: in_header,
                }),
                _ => {}
            }
        }
        if let Frame::Method { method, .. } = frame
            && matches!(method, Method::BasicAck(_) | Method::BasicNack(_))
        {
            let ack = method.id() == MethodId::BASIC_ACK;
            events.push(Event::Confirm { numbers, ack });
        }
    }
    Recording(events)
}

impl Recording {
    /// The outcomes in a client that matches returns to publishes by this rule.
    pub(crate) fn attribute(&self, rule: Rule) -> HashMap<u64, Said> {
        let mut said = HashMap::new();
        let mut returned: BTreeMap<u64, Bytes> = BTreeMap::new();
        let mut waiting = Vec::new();
        for event in &self.0 {
            match (event, &rule) {
                (Event::Return { body, .. }, Rule::NextAck) => waiting.push(body.clone()),
                (Event::Return { body, number }, Rule::Number) => {
                    let number = number.expect("what comes back has its number");
                    returned.insert(number, body.clone());
                }
                (Event::Confirm { numbers, ack }, _) => {
                    returned.extend(numbers.last().copied().zip(waiting.pop()));
                    for number in numbers {
                        let outcome = match (returned.remove(number), ack) {
                            (Some(body), _) => Said::Returned(body),
                            (None, true) => Said::Acked,
                            (None, false) => Said::Nacked,
                        };
                        said.insert(*number, outcome);
                    }
                }
            }
        }
        said
    }
}

/// The check must find errors in a known order of frames: acks of other publishes between a return and its ack. The
/// brokers may not send this order in every run.
#[test]
fn the_next_ack_is_the_wrong_one_when_others_come_between() {
    let body = |text: &'static str| Bytes::from_static(text.as_bytes());
    let returned = |text, number| Event::Return {
        body: body(text),
        number: Some(number),
    };
    let single = |tag| Event::Confirm {
        numbers: vec![tag],
        ack: true,
    };
    let recording = Recording(vec![
        single(1),
        returned("four", 4),
        single(2),
        Event::Confirm {
            numbers: vec![3],
            ack: false,
        },
        single(4),
        returned("six", 6),
        Event::Confirm {
            numbers: vec![5, 6],
            ack: true,
        },
    ]);
    let right = HashMap::from([
        (1, Said::Acked),
        (2, Said::Acked),
        (3, Said::Nacked),
        (4, Said::Returned(body("four"))),
        (5, Said::Acked),
        (6, Said::Returned(body("six"))),
    ]);
    assert_eq!(recording.attribute(Rule::Number), right);
    let wrong = recording.attribute(Rule::NextAck);
    assert_eq!(wrong[&2], Said::Returned(body("four")));
    assert_eq!(wrong[&4], Said::Acked);
    assert_eq!(wrong[&6], right[&6]);
}
