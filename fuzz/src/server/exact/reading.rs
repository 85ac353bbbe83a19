//! The model of which frame is handled next, and of when the connection stops reading.

use amqp_codec::{Method, connection, short};

use super::model::{Channel, Model};
use super::seen::Published;

/// A method of the client, and the size of its body if it is a publish.
pub(super) struct Sent {
    pub(super) number: u16,
    pub(super) method: Method<'static>,
    pub(super) size: usize,
}

/// What a publish with an empty body counts for: its routing key, its property flags, and 256.
pub(super) const EMPTY_COST: usize = 1 + 2 + 256;

pub(super) fn cost<'a>(publishes: impl IntoIterator<Item = &'a Published>) -> usize {
    publishes
        .into_iter()
        .map(|publish| publish.size + EMPTY_COST)
        .sum()
}

impl Model {
    pub(super) fn send(&mut self, number: u16, method: impl Into<Method<'static>>, size: usize) {
        let method: Method<'static> = method.into();
        match &method {
            Method::BasicPublish(publish) => self.wire.publish(number, publish, size),
            _ => self.wire.send(number, method.clone()),
        }
        self.input.push_back(Sent {
            number,
            method,
            size,
        });
    }

    /// Handles frames. Returns false if one has to wait, and the connection with it.
    pub(super) fn read(&mut self) -> bool {
        while !self.has_ended {
            let resumed = self
                .set_aside
                .iter()
                .enumerate()
                .filter(|(_, sent)| !self.is_busy(sent.number));
            if let Some((index, _)) = resumed.min_by_key(|(_, sent)| sent.number) {
                let sent: Sent = self.set_aside.remove(index);
                if self.holds_back(&sent) {
                    self.set_aside.insert(index, sent);
                    return false;
                }
                self.handle(sent);
                continue;
            }
            let Some(sent) = self.input.pop_front() else {
                break;
            };
            let is_busy: bool = self.is_busy(sent.number);
            if is_busy && self.setup.config.read_ahead_max > 0 {
                self.set_aside.push(sent);
            } else if is_busy || self.holds_back(&sent) {
                self.input.push_front(sent);
                return false;
            } else {
                self.handle(sent);
            }
        }
        true
    }

    fn is_busy(&self, number: u16) -> bool {
        self.channels
            .get(&number)
            .is_some_and(|channel| channel.request.is_some())
    }

    pub(super) fn sum(&self, count: impl Fn(&Channel) -> usize) -> usize {
        self.channels.values().map(count).sum()
    }

    fn holds_back(&mut self, sent: &Sent) -> bool {
        match sent.method {
            Method::BasicPublish(_) => self.blocks_a_publish() || self.has_too_many_publishes(),
            Method::BasicGet(_) => {
                let gets: usize =
                    self.sum(|channel| matches!(channel.request, Some(Method::BasicGet(_))).into());
                self.setup
                    .config
                    .get_max
                    .is_some_and(|max| gets >= max.max(1))
            }
            Method::ConnectionClose(_) => !self.set_aside.is_empty(),
            _ => false,
        }
    }

    fn blocks_a_publish(&mut self) -> bool {
        if self.blocked == Some(false) && self.setup.takes_notices {
            self.blocked = Some(true);
            self.expect(
                0,
                connection::Blocked {
                    reason: short!("full"),
                },
            );
        }
        self.blocked.is_some()
    }

    fn has_too_many_publishes(&self) -> bool {
        let unanswered = self.publishes.iter().filter(|publish| !publish.is_answered);
        let bytes: usize = cost(unanswered.map(|publish| &publish.published))
            + self.sum(|channel| channel.committing);
        self.sum(|channel| channel.unconfirmed.len()) >= self.setup.config.unconfirmed_max
            || self
                .setup
                .config
                .unanswered_max
                .is_some_and(|max| bytes >= max.max(1))
    }
}
