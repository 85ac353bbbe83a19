//! The broker's answers to publishes.

use super::sending::send_owed;
use super::{Connection, by_id};
use crate::server::channel::Mode;
use crate::server::fault::Fault;
use crate::server::{ChannelId, Message, PublishId, Quirk};
use crate::{MethodId, ReplyCode, ShortStr, basic};

/// How many confirms a channel gathers at most. Otherwise they would pile up without end for a
/// client that publishes and never reads.
const GATHERED_MAX: usize = 16_384;

/// Answers to publishes, at any time and in any order. If the channel has ended, they send nothing,
/// but still make room under `unanswered_max`.
impl<D> Connection<D> {
    /// Confirms a publish: the broker has taken responsibility for the message. Confirms are collected until the next
    /// [`take_output`](Self::take_output), and sent in as few acks as possible. Sends nothing if the channel is not in
    /// confirm mode, but call it all the same.
    pub fn confirm(&mut self, publish: PublishId) {
        self.settle_publish(publish, true);
    }

    /// Rejects a publish with basic.nack: the broker has not taken the message. Otherwise like [`confirm`](Self::confirm).
    ///
    /// A channel without confirms, where the publish has the [number](PublishId::number) 0, learns
    /// nothing of this, and its commit succeeds. Call [`fail_publish`](Self::fail_publish) there.
    pub fn reject(&mut self, publish: PublishId) {
        self.settle_publish(publish, false);
    }

    /// Refuses a publish as [`fail`](Self::fail) does, for example because its exchange does not
    /// exist. The close names basic.publish, whatever the client has sent since.
    ///
    /// Like `fail`, it answers the other publishes of the channel and its commit too. Drop the
    /// publishes and requests that came behind the refused one, as RabbitMQ does.
    pub fn fail_publish(&mut self, publish: PublishId, code: ReplyCode, text: &str) {
        let close = Fault::new(code, text).to_close(MethodId::BASIC_PUBLISH);
        self.fail_with(publish.channel, close);
    }

    fn settle_publish(&mut self, publish: PublishId, is_ack: bool) {
        self.answered(publish);
        if let Some(channel) = by_id(&mut self.channels, publish.channel)
            && let Mode::Confirm(confirms) = &mut channel.mode
            && confirms.settle(publish.number, is_ack)
        {
            if confirms.gathered() >= GATHERED_MAX {
                channel.flush_confirms(&mut self.outgoing);
            }
            self.confirming.insert(publish.channel.number());
            self.one_confirmed();
        }
    }

    fn answered(&mut self, publish: PublishId) {
        self.to_poll |= self.has_too_much_unanswered();
        self.unanswered.remove(publish.channel, publish.serial);
    }

    /// A broker that refuses something may drop the rest of the channel's work without a word.
    pub(super) fn all_answered(&mut self, channel: ChannelId) {
        self.to_poll = true;
        self.unanswered.remove_all(channel);
    }

    pub(super) fn has_too_much_unanswered(&self) -> bool {
        self.config
            .unanswered_max
            .is_some_and(|max| self.unanswered.reaches(max))
    }

    fn one_confirmed(&mut self) {
        let unconfirmed = &mut self.counts.unconfirmed;
        self.to_poll |= *unconfirmed >= self.config.unconfirmed_max;
        *unconfirmed = unconfirmed.saturating_sub(1);
    }

    /// Returns a message whose publish is not known, for example because another broker has
    /// returned it on a channel without confirms. The confirms that were given so far go before it.
    pub fn return_on(&mut self, channel: ChannelId, code: ReplyCode, message: &Message) {
        let unknown = PublishId {
            channel,
            number: 0,
            serial: 0,
        };
        self.return_message(unknown, code, message);
    }

    /// Returns a message with basic.return and a code such as [`ReplyCode::NO_ROUTE`]. Confirm the publish afterwards.
    ///
    /// If it was confirmed before, the return still goes first, unless the confirm is in the output
    /// already: [`take_output`](Self::take_output) and the return of a later publish put it there.
    /// `Config::default()` keeps the order of the calls, see [`Quirk::ConfirmsBeforeReturn`].
    pub fn return_message(&mut self, publish: PublishId, code: ReplyCode, message: &Message) {
        // From here on, the message counts as output.
        self.answered(publish);
        let Some(channel) = by_id(&mut self.channels, publish.channel) else {
            return;
        };
        // Clients may attach a return to the next ack, so that ack must not be for an earlier publish.
        match self.config.imitates(Quirk::ConfirmsBeforeReturn) {
            true => channel.flush_confirms(&mut self.outgoing),
            false => channel.flush_confirms_before(publish.number, &mut self.outgoing),
        }
        let returned = basic::Return {
            reply_code: code,
            reply_text: ShortStr::cut(code.name().unwrap_or("returned")),
            exchange: message.exchange(),
            routing_key: message.routing_key(),
        };
        send_owed(
            &mut self.outgoing,
            &self.config,
            channel,
            &returned,
            message,
        );
    }
}
