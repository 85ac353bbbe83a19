//! The decisions that the broker takes over, and what must hold for them.

use std::time::Instant;

use amqp_codec::observer::Rule;
use amqp_codec::server::{ChannelId, Config, Decision, Publish};
use amqp_codec::{Method, ReplyCode, basic, channel, confirm, connection, tx};

use super::Session;
use crate::bit;

/// An input that begins with this text goes on with a byte that has a bit for each decision.
const PREFIX: &[u8] = b"<decide>";

/// Returns the decisions of an input, and its rest.
pub(super) fn split(data: &[u8]) -> (Vec<Decision>, &[u8]) {
    let Some([bits, rest @ ..]) = data.strip_prefix(PREFIX) else {
        return (Vec::new(), data);
    };
    let all = Decision::ALL.iter().zip(0..);
    let taken = all.filter_map(|(decision, index)| bit(*bits, index).then_some(*decision));
    (taken.collect(), rest)
}

/// The decision that makes this method a request, and its answer.
pub(super) fn of_method(method: &Method<'static>) -> Option<(Decision, Method<'static>)> {
    Some(match method {
        Method::ChannelOpen(_) => (Decision::ChannelOpen, channel::OpenOk::default().into()),
        Method::ChannelClose(_) => (Decision::ChannelClose, channel::CloseOk {}.into()),
        Method::ConnectionClose(_) => (Decision::ConnectionClose, connection::CloseOk {}.into()),
        Method::ConfirmSelect(_) => (Decision::ConfirmSelect, confirm::SelectOk {}.into()),
        Method::TxSelect(_) => (Decision::TxSelect, tx::SelectOk {}.into()),
        Method::BasicQos(_) => (Decision::Qos, basic::QosOk {}.into()),
        Method::BasicCancel(cancel) => {
            let consumer_tag = cancel.consumer_tag.clone();
            (Decision::Cancel, basic::CancelOk { consumer_tag }.into())
        }
        _ => return None,
    })
}

/// What the connection has left to the broker.
pub(super) struct Decisions {
    config: Config,
    /// When the connection must have ended, if the client has closed it.
    close_deadline: Option<Instant>,
    has_skipped: bool,
}

impl Decisions {
    pub(super) fn new(config: Config) -> Self {
        Decisions {
            config,
            close_deadline: None,
            has_skipped: false,
        }
    }

    fn takes(&self, decision: Decision) -> bool {
        self.config.decisions.contains(&decision)
    }

    pub(super) fn published(&mut self, publish: &Publish) {
        let len = publish.message.body().len() as u64;
        let max = self.config.message_max;
        match publish.too_large {
            Some(size) => assert!(self.takes(Decision::TooLarge) && size > max && len == 0),
            None => assert!(len <= max),
        }
        self.has_skipped |= publish.too_large.is_some();
    }

    /// Whether a decision lets the server break this rule of the observer.
    pub(super) fn excuses(&self, rule: &Rule) -> bool {
        match rule {
            // This broker applies no prefetch.
            Rule::PrefetchExceeded(_) => self.takes(Decision::Qos),
            // The observer counts a publish when its body has ended.
            Rule::UnknownPublish(_) => self.has_skipped,
            _ => false,
        }
    }

    pub(super) fn is_close_overdue(&self, now: Instant) -> bool {
        self.close_deadline.is_some_and(|deadline| now >= deadline)
    }
}

impl Session {
    pub(super) fn requested(&mut self, channel: ChannelId, method: &Method<'static>) {
        let Some((decision, _)) = of_method(method) else {
            return;
        };
        assert!(self.decisions.takes(decision), "{method:?} is no request");
        assert!(!self.ended.contains(&channel));
        if decision == Decision::ConnectionClose {
            assert!(self.channels.is_subset(&self.ended), "channels end first");
            self.decisions.close_deadline = Some(self.now + self.decisions.config.close_timeout);
        } else {
            self.channels.insert(channel);
        }
    }

    /// The highest choices refuse the request as another broker did, or answer it wrongly.
    pub(super) fn decide(&mut self, channel: ChannelId, answer: Method<'static>, choice: u8) {
        let code = match choice {
            0..208 => return self.connection.reply(channel, answer),
            208..240 => ReplyCode::NOT_FOUND,
            240..248 => ReplyCode::NOT_ALLOWED,
            248.. => return self.connection.reply(channel, basic::RecoverOk {}),
        };
        self.owed.failed(channel);
        self.connection
            .fail_with(channel, channel::Close::new(code, "as it is"));
    }
}
