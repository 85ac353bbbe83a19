//! The user's publishes in each mode, and how the broker reads, confirms and returns them.

use amqp_client::error::NotSent;
use amqp_client::proto::PublishSeq;
use amqp_client::{FollowedBy, Message, Publication};
use amqp_codec::basic::{self, Properties};
use amqp_codec::{ReplyCode, ShortStr, short, table};

use super::channel::{Channel, Life};
use super::link::{Link, Written};
use super::seen::{Seen, SeenReturn};
use super::steps::pick;
use crate::bit;
use crate::connection::accounts::Kept;
use crate::connection::wire::Received;
use crate::model::Mode;

/// In confirm mode, the publish with the index 0 has the number 1.
#[derive(Default)]
pub(super) struct Publishes {
    made: Vec<Made>,
    /// The first of them, as the broker has read them.
    pub(super) read: Vec<Read>,
    returns_sent: usize,
    /// The mandatory publishes of the transaction that have not been returned, and the returns.
    returnable: Vec<usize>,
    returned: Vec<SeenReturn>,
}

struct Made {
    publication: Publication,
    /// How many requests the user had made before.
    calls_before: usize,
}

pub(super) struct Read {
    /// The offset of its first byte in the client's stream.
    pub(super) start: u64,
    message: Received,
    is_confirmed: bool,
}

impl Publishes {
    /// Checks that the broker has read the publishes that came before the call with this index.
    pub(super) fn check_read_before(&self, call: usize) {
        let unread: Option<&Made> = self.made.get(self.read.len());
        let missing: Option<&Made> = unread.filter(|made| made.calls_before <= call);
        assert_eq!(
            missing.map(|made| &made.publication),
            None,
            "not sent in its turn"
        );
    }

    pub(super) fn may_be_returned(&self) -> bool {
        !self.returnable.is_empty()
    }

    /// Returns what the broker has returned in the transaction.
    pub(super) fn end_transaction(&mut self) -> Vec<SeenReturn> {
        self.returnable.clear();
        std::mem::take(&mut self.returned)
    }

    fn mandatory(&self) -> impl Iterator<Item = usize> {
        (0..self.read.len()).filter(|index| self.read[*index].message.publish.mandatory)
    }
}

/// Many publications are alike, so that only their numbers tell them apart.
fn publication(index: usize, which: u8, flags: u8) -> Publication {
    let mut message = Message::new(match which % 8 {
        0..4 => index.to_string().into_bytes(),
        4 | 5 => b"the same body".to_vec(),
        6 => Vec::new(),
        _ => vec![b'p'; which.into()],
    });
    if bit(flags, 0) {
        message = message.mandatory();
    }
    if bit(flags, 1) {
        message = message.headers(table! { "a" => "text" });
    }
    // In a reply text, the second begins like the first with its closing quote.
    match flags >> 5 {
        6 => message = message.user_id("me"),
        7 => message = message.user_id("me' 2"),
        _ => {}
    }
    Publication {
        exchange: if which >> 3 & 3 == 3 {
            short!("y")
        } else {
            short!("x")
        },
        routing_key: if which >> 5 == 7 {
            short!("other")
        } else {
            short!("key")
        },
        message,
    }
}

impl Channel {
    pub(super) fn publish(&mut self, link: &mut Link, which: u8, flags: u8) {
        let index: usize = self.publishes.made.len();
        let publication: Publication = publication(index, which, flags);
        let quiet: bool = flags >> 2 & 3 == 3;
        let expected: Result<Option<PublishSeq>, NotSent> = match self.mode {
            Mode::Confirms => self.confirms.publish(link, &publication, !quiet).map(Some),
            Mode::Transactions if self.settlements.transactions_ending() > 0 => Err(NotSent::Full),
            Mode::Plain | Mode::Transactions => Ok(None),
        };
        let kept = Kept {
            index: index + 1,
            quiet,
        };
        let published = link.view(self.id).publish(publication.clone(), kept);
        assert_eq!(published.map_err(|error| error.reason), expected);
        if expected.is_err() {
            return;
        }
        if self.mode == Mode::Transactions && publication.message.is_mandatory() {
            self.publishes.returnable.push(index);
        }
        self.publishes.made.push(Made {
            publication,
            calls_before: self.calls_made,
        });
    }

    /// A publish comes unchanged, and between the same requests as its call. That also puts it into
    /// the right transaction.
    pub(super) fn read_publish(&mut self, written: Written) {
        let message: Received = written.message.expect("a publish has a message");
        let made: Option<&Made> = self.publishes.made.get(self.publishes.read.len());
        let Made {
            publication,
            calls_before,
        } = made.expect("the user has published it");
        message.assert_is(publication);
        // A close does not wait for the requests.
        let is_in_turn: bool = *calls_before == self.calls_read || self.life != Life::Open;
        assert!(is_in_turn, "{publication:?} has overtaken a request");
        self.publishes.read.push(Read {
            start: written.start,
            message,
            is_confirmed: false,
        });
    }

    /// The broker acks or nacks a publish. Now and then, it has done that before.
    pub(super) fn confirm(&mut self, link: &mut Link, which: u8, flags: u8) {
        let (multiple, is_ack, may_repeat) = (flags % 3 == 1, !bit(flags, 2), flags >> 3 & 3 == 3);
        let read: &[Read] = &self.publishes.read;
        let candidates = (0..read.len()).filter(|index| may_repeat || !read[*index].is_confirmed);
        let (Mode::Confirms, Some(index)) = (self.mode, pick(candidates, which)) else {
            return;
        };
        // With `multiple`, 0 stands for all publishes.
        let is_zero: bool = multiple && index + 1 == self.publishes.made.len() && bit(which, 3);
        let delivery_tag: u64 = if is_zero { 0 } else { index as u64 + 1 };
        if is_ack {
            link.send(
                self.id.number,
                &basic::Ack {
                    delivery_tag,
                    multiple,
                    ..Default::default()
                },
            );
        } else {
            let requeue: bool = bit(which, 4);
            link.send(
                self.id.number,
                &basic::Nack {
                    delivery_tag,
                    multiple,
                    requeue,
                    ..Default::default()
                },
            );
        }
        for covered in if multiple { 0 } else { index }..=index {
            self.publishes.read[covered].is_confirmed = true;
            self.confirms.confirm(link, covered as u64 + 1, is_ack);
        }
    }

    /// Whether the broker has read a publish that it has not confirmed.
    pub(super) fn owes_confirm(&self) -> bool {
        self.mode == Mode::Confirms && self.publishes.read.iter().any(|read| !read.is_confirmed)
    }

    /// The broker returns a mandatory message. The flags say how late it may be, and how the broker
    /// has changed it.
    pub(super) fn give_back(&mut self, link: &mut Link, which: u8, flags: u8) {
        let Some(index) = pick(self.returnable(link, flags >> 3 & 3 == 3), which) else {
            return;
        };
        let seq: u64 = index as u64 + 1;
        let message: &Received = &self.publishes.read[index].message;
        let (mut properties, mut body): (Properties<'_>, &[u8]) =
            (message.properties.clone(), &message.body);
        let is_numbered: bool = self.mode == Mode::Confirms && link.setup.has_return_numbers;
        let loses_number: bool = is_numbered && flags % 8 >= 6;
        let is_by_content = self.mode == Mode::Confirms && link.setup.compares_contents();
        let is_changed = (is_numbered || is_by_content) && flags % 8 == 7 && bit(which, 3);
        if is_changed {
            body = b"changed";
        }
        let is_unknown =
            loses_number || is_by_content && (is_changed || !self.confirms.is_in_flight(seq));
        if loses_number {
            properties.headers = None;
        } else if is_numbered && flags % 8 == 5 {
            properties.headers = Some(table! { "x-return-number" => seq.to_string() }.into());
        }
        self.publishes.returns_sent += 1;
        let method = basic::Return {
            reply_code: if bit(which, 4) {
                ReplyCode::NO_CONSUMERS
            } else {
                ReplyCode::NO_ROUTE
            },
            reply_text: ShortStr::cut(&format!("return {}", self.publishes.returns_sent))
                .into_owned(),
            exchange: message.publish.exchange.clone(),
            routing_key: message.publish.routing_key.clone(),
        };
        link.send_message(self.id.number, &method, &properties, body);
        let returned: SeenReturn = as_sent(method, &properties, body);
        match self.mode {
            Mode::Confirms if is_unknown => self.confirms.return_without_number(link, returned),
            Mode::Confirms => self.confirms.return_of(link, seq, returned),
            Mode::Transactions if self.publishes.may_be_returned() => {
                self.publishes.returnable.retain(|other| *other != index);
                self.publishes.returned.push(returned);
            }
            Mode::Plain | Mode::Transactions => link.expect(Seen::Returned(self.id, returned)),
        }
    }

    /// The publishes whose return the client can tell from that of another.
    fn returnable(&self, link: &Link, may_be_late: bool) -> Vec<usize> {
        let can_tell = |index: &usize| match self.mode {
            Mode::Plain => true,
            Mode::Transactions if self.publishes.may_be_returned() => {
                self.publishes.returnable.contains(index)
            }
            Mode::Transactions => may_be_late,
            Mode::Confirms => {
                let seq: u64 = *index as u64 + 1;
                let publication = &self.publishes.made[*index].publication;
                (may_be_late || self.confirms.may_be_returned(seq))
                    && (link.setup.has_return_numbers
                        || self.confirms.last_like(&link.setup, publication) == Some(seq))
            }
        };
        self.publishes.mandatory().filter(can_tell).collect()
    }
}

/// A return as the user gets it if it belongs to no open publish.
fn as_sent(method: basic::Return<'static>, properties: &Properties<'_>, body: &[u8]) -> SeenReturn {
    SeenReturn {
        code: method.reply_code,
        text: method.reply_text,
        publication: Publication {
            exchange: method.exchange,
            routing_key: method.routing_key,
            message: Message::with_properties(body.to_vec(), properties).mandatory(),
        },
        number: None,
        followed_by: FollowedBy::Nothing,
    }
}
