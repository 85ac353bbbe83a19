//! Published messages, from their frames to the event.

use bytes::Bytes;

use super::{Connection, open};
use crate::content::{Announced, SmallContent};
use crate::server::channel::{Channel, Mode};
use crate::server::fault::Fault;
use crate::server::ledger::cost;
use crate::server::{Decision, Event, Message, Publish, PublishId, Quirk};
use crate::{Content, MethodId, ReplyCode, basic};

impl<D> Connection<D> {
    /// Starts a message whose other frames follow.
    pub(super) fn publish(
        channel: &mut Channel<D>,
        publish: &basic::Publish<'_>,
    ) -> Result<(), Fault> {
        refuse_immediate(publish)?;
        let address = [publish.exchange.as_bytes(), publish.routing_key.as_bytes()];
        Ok(channel.assembler.start(publish.mandatory, &address)?)
    }

    /// Handles a small message whose frames have all arrived.
    pub(super) fn whole_publish(
        &mut self,
        number: u16,
        publish: &basic::Publish<'_>,
        rest: &SmallContent<'_>,
    ) -> Result<(), Fault> {
        refuse_immediate(publish)?;
        let address = [publish.exchange.as_bytes(), publish.routing_key.as_bytes()];
        let content = Content::from_small(publish.mandatory, &address, rest);
        self.published(number, content, None)
    }

    /// Handles the header of a message. `offset` is the position of `payload` in the stream.
    pub(super) fn header(&mut self, number: u16, payload: &[u8], offset: u64) -> Result<(), Fault> {
        let limits = self.config.limits(self.frame_max());
        let Some(channel) = open(&mut self.channels, number) else {
            return Ok(());
        };
        let announced = Announced::decode(payload).map_err(|error| error.shifted(offset))?;
        let size = announced.body_size;
        if size > limits.body_max && self.config.leaves(Decision::TooLarge) {
            let content = channel.assembler.skip(announced, payload)?;
            return self.published(number, content, Some(size));
        }
        let content = channel.assembler.header(announced, payload, &limits)?;
        self.assembled(number, payload.len(), content)
    }

    /// Handles a part of a message body.
    pub(super) fn body(
        &mut self,
        number: u16,
        payload: &[u8],
        source: Option<&Bytes>,
    ) -> Result<(), Fault> {
        let Some(channel) = open(&mut self.channels, number) else {
            return Ok(());
        };
        let is_skipped = channel.assembler.is_skipping();
        let content = channel.assembler.body(payload, source)?;
        if payload.is_empty() && self.config.imitates(Quirk::RefusesEmptyBodyFrames) {
            let text = "empty content body frame while content body is incomplete";
            self.close(
                MethodId::BASIC_PUBLISH,
                &Fault::new(ReplyCode::FRAME_ERROR, text),
            );
            return Ok(());
        }
        match is_skipped {
            true => Ok(()),
            false => self.assembled(number, payload.len(), content),
        }
    }

    /// Counts the bytes of an incomplete message, and publishes a complete one.
    fn assembled(
        &mut self,
        number: u16,
        len: usize,
        content: Option<Content<bool>>,
    ) -> Result<(), Fault> {
        let Some(channel) = open(&mut self.channels, number) else {
            return Ok(());
        };
        let total = &mut self.counts.assembling;
        if let Some(content) = content {
            *total = total.saturating_sub(std::mem::take(&mut channel.assembling));
            return self.published(number, content, None);
        }
        channel.assembling = channel.assembling.saturating_add(len);
        *total = total.saturating_add(len);
        match *total > self.config.assembly_max {
            true => Err(Fault::new(
                ReplyCode::RESOURCE_ERROR,
                "too many incomplete messages",
            )),
            false => Ok(()),
        }
    }

    /// Handles a complete message, or the header of one that is too large.
    fn published(
        &mut self,
        number: u16,
        content: Content<bool>,
        too_large: Option<u64>,
    ) -> Result<(), Fault> {
        let limits = self.config.limits(self.frame_max());
        let Some(channel) = open(&mut self.channels, number) else {
            return Ok(());
        };
        let mandatory = content.method;
        let message = Message::received(content.map(|_| ()), &limits)?;
        let (number, in_transaction) = match &mut channel.mode {
            Mode::Plain => (0, false),
            Mode::Transaction(_) => (0, true),
            Mode::Confirm(confirms) => {
                self.counts.unconfirmed = self.counts.unconfirmed.saturating_add(1);
                (confirms.publish(), false)
            }
        };
        let id = PublishId {
            channel: channel.id,
            number,
            serial: 0,
        };
        let publish = Publish {
            id,
            message,
            mandatory,
            in_transaction,
            too_large,
        };
        match self.config.transaction_max {
            Some(max) if in_transaction => self.keep_uncommitted(publish, max),
            _ => self.pass_on(publish),
        }
        Ok(())
    }

    fn pass_on(&mut self, mut publish: Publish) {
        if self.config.unanswered_max.is_some() {
            publish.id.serial = self.next_serial();
            let bytes: usize = cost(publish.message.size());
            self.unanswered
                .add(publish.id.channel, publish.id.serial, bytes);
        }
        self.events.push_back(Event::Publish(publish));
    }
}

fn refuse_immediate(publish: &basic::Publish<'_>) -> Result<(), Fault> {
    match publish.immediate {
        true => Err(Fault::new(ReplyCode::NOT_IMPLEMENTED, "immediate=true")),
        false => Ok(()),
    }
}
