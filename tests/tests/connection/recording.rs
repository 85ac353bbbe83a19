//! Reads publishes and the broker's answers from recorded bytes, and applies different rules to them.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;

use amqp_client::RETURN_NUMBER;
use amqp_client::codec::basic::Properties;
use amqp_client::codec::{Frame, Limits, Method, RawFrame, ShortStr, basic, frame};
use bytes::Bytes;

/// The outcome of a publish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Said {
    Acked,
    Nacked,
    /// Returned with this body, and acked.
    Returned(Bytes),
    /// Neither, for this reason.
    Nothing(Arc<str>),
}

impl Said {
    pub(crate) fn word(&self) -> &str {
        match self {
            Said::Acked => "acked",
            Said::Nacked => "nacked",
            Said::Returned(_) => "returned",
            Said::Nothing(why) => why,
        }
    }
}

impl fmt::Display for Said {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Said::Returned(body) => {
                let body = String::from_utf8_lossy(&body[..body.len().min(12)]);
                write!(f, "returned with the body {body}")
            }
            other => f.write_str(other.word()),
        }
    }
}

/// How a return is matched to its publish.
pub(crate) enum Rule<'a> {
    /// To the publish of the next ack, like in clients that do not compare the content.
    NextAck,
    /// To the publish with this body. Bodies are unique.
    Content(&'a HashMap<Bytes, u64>),
    /// To the publish whose number is in the header.
    Number,
}

enum Event {
    Return { body: Bytes, number: Option<u64> },
    Confirm { tag: u64, multiple: bool, ack: bool },
}

/// A publish in the bytes that the broker received.
pub(crate) struct Published {
    pub(crate) routing_key: ShortStr<'static>,
    /// The number in its header.
    pub(crate) number: Option<u64>,
}

/// Reads the publishes of a channel in confirm mode from the client's bytes. The first one has the delivery tag 1.
pub(crate) fn publishes(bytes: &[u8], channel: u16) -> Vec<Published> {
    let limits = Limits::default();
    let mut publishes = Vec::new();
    // After the protocol header.
    let mut rest = &bytes[8..];
    while let Some((raw, len)) = RawFrame::parse(rest, &limits).unwrap() {
        rest = &rest[len..];
        if raw.channel != channel || raw.kind == frame::BODY {
            continue;
        }
        match raw.decode(&limits).unwrap() {
            Frame::Method { method, .. } => match method {
                // An earlier channel may have had the same number.
                Method::ConfirmSelect(_) => publishes.clear(),
                Method::BasicPublish(publish) => publishes.push(Published {
                    routing_key: publish.routing_key.into_owned(),
                    number: None,
                }),
                _ => {}
            },
            Frame::Header { header, .. } => {
                let publish = publishes.last_mut().expect("a publish before its header");
                publish.number = number(&header.properties);
            }
            Frame::Body { .. } | Frame::Heartbeat => {}
        }
    }
    publishes
}

fn number(properties: &Properties<'_>) -> Option<u64> {
    let headers = properties.headers.as_ref()?;
    let headers = headers.decode(&Limits::default()).unwrap();
    headers.get_i64(RETURN_NUMBER)?.try_into().ok()
}

/// The returns and confirms of one channel, in their order.
pub(crate) struct Recording(Vec<Event>);

/// Reads them from the server's bytes.
pub(crate) fn confirms(bytes: &[u8], channel: u16) -> Recording {
    let limits = Limits::default();
    let mut events = Vec::new();
    // For the return that is being read: its body, the number of missing bytes, and its number.
    let mut returning: Option<(Vec<u8>, u64, Option<u64>)> = None;
    let mut rest = bytes;
    while let Some((raw, len)) = RawFrame::parse(rest, &limits).unwrap() {
        rest = &rest[len..];
        if raw.channel != channel {
            continue;
        }
        match raw.decode(&limits).unwrap() {
            Frame::Method { method, .. } => match method {
                // An earlier channel may have had the same number, with its own confirms.
                Method::ConfirmSelectOk(_) => events.clear(),
                Method::BasicReturn(_) => returning = Some((Vec::new(), 0, None)),
                Method::BasicAck(basic::Ack {
                    delivery_tag: tag,
                    multiple,
                    ..
                }) => events.push(Event::Confirm {
                    tag,
                    multiple,
                    ack: true,
                }),
                Method::BasicNack(basic::Nack {
                    delivery_tag: tag,
                    multiple,
                    ..
                }) => events.push(Event::Confirm {
                    tag,
                    multiple,
                    ack: false,
                }),
                _ => {}
            },
            Frame::Header { header, .. } => {
                let returning = returning.as_mut().expect("only returns have content here");
                (returning.1, returning.2) = (header.body_size, number(&header.properties));
            }
            Frame::Body { payload, .. } => {
                let (body, missing, _) = returning.as_mut().expect("a return");
                body.extend_from_slice(payload);
                *missing -= payload.len() as u64;
            }
            Frame::Heartbeat => {}
        }
        if let Some((body, 0, number)) = &mut returning
            && raw.kind != frame::METHOD
        {
            events.push(Event::Return {
                body: std::mem::take(body).into(),
                number: *number,
            });
            returning = None;
        }
    }
    Recording(events)
}

impl Recording {
    pub(crate) fn returns(&self) -> usize {
        let returns = self.0.iter();
        returns
            .filter(|event| matches!(event, Event::Return { .. }))
            .count()
    }

    /// The number of returns after which another confirm comes before that of their own publish.
    pub(crate) fn overtaken(&self, numbers: &HashMap<Bytes, u64>) -> usize {
        let overtaken = |at: usize, body: &Bytes| {
            let own = numbers[body];
            self.0[at + 1..].iter().find_map(|event| match event {
                Event::Confirm { tag, multiple, .. } => {
                    Some(*tag != own && !(*multiple && *tag > own))
                }
                Event::Return { .. } => None,
            })
        };
        let events = self.0.iter().enumerate();
        events
            .filter(|(at, event)| match event {
                Event::Return { body, .. } => overtaken(*at, body) == Some(true),
                Event::Confirm { .. } => false,
            })
            .count()
    }

    /// The outcomes in a client that matches returns to publishes by this rule.
    pub(crate) fn attribute(&self, rule: Rule<'_>) -> HashMap<u64, Said> {
        let mut said = HashMap::new();
        let mut returned: BTreeMap<u64, Bytes> = BTreeMap::new();
        let mut waiting = Vec::new();
        let mut settled_through = 0;
        for event in &self.0 {
            match (event, &rule) {
                (Event::Return { body, .. }, Rule::NextAck) => waiting.push(body.clone()),
                (Event::Return { body, .. }, Rule::Content(numbers)) => {
                    returned.insert(numbers[body], body.clone());
                }
                (Event::Return { body, number }, Rule::Number) => {
                    let number = number.expect("what comes back has its number");
                    returned.insert(number, body.clone());
                }
                (Event::Confirm { tag, multiple, ack }, _) => {
                    if let Some(body) = waiting.pop() {
                        returned.insert(*tag, body);
                    }
                    let from = if *multiple { settled_through + 1 } else { *tag };
                    for tag in from..=*tag {
                        // The first ack or nack for each publish is final.
                        said.entry(tag)
                            .or_insert_with(|| match (returned.remove(&tag), ack) {
                                (Some(body), _) => Said::Returned(body),
                                (None, true) => Said::Acked,
                                (None, false) => Said::Nacked,
                            });
                    }
                    if *multiple {
                        settled_through = settled_through.max(*tag);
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
        tag,
        multiple: false,
        ack: true,
    };
    let recording = Recording(vec![
        single(1),
        returned("four", 4),
        single(2),
        Event::Confirm {
            tag: 3,
            multiple: false,
            ack: false,
        },
        single(4),
        returned("six", 6),
        Event::Confirm {
            tag: 6,
            multiple: true,
            ack: true,
        },
    ]);
    let numbers = HashMap::from([(body("four"), 4), (body("six"), 6)]);
    let right = HashMap::from([
        (1, Said::Acked),
        (2, Said::Acked),
        (3, Said::Nacked),
        (4, Said::Returned(body("four"))),
        (5, Said::Acked),
        (6, Said::Returned(body("six"))),
    ]);
    assert_eq!(recording.returns(), 2);
    assert_eq!(recording.overtaken(&numbers), 1);
    assert_eq!(recording.attribute(Rule::Content(&numbers)), right);
    assert_eq!(recording.attribute(Rule::Number), right);
    let wrong = recording.attribute(Rule::NextAck);
    assert_eq!(wrong[&2], Said::Returned(body("four")));
    assert_eq!(wrong[&4], Said::Acked);
    assert_eq!(wrong[&6], right[&6]);
}
