//! Turns the frames of messages into publishes, returns and deliveries.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem;

use super::{Channel, Mode, Past};
use crate::observer::consumers::Source;
use crate::observer::content::{Content, Purpose};
use crate::observer::event::{DeliveryState, Event, Message, PublishState};
use crate::observer::rule::{Rule, Side};
use crate::{ContentHeader, Limits};

impl Channel {
    fn content(&mut self, side: Side) -> &mut Option<Box<Content>> {
        match side {
            Side::Client => &mut self.from_client,
            Side::Server => &mut self.from_server,
        }
    }

    /// A method has come, with the message that it begins.
    pub(in crate::observer) fn begin(
        &mut self,
        side: Side,
        content: Option<Content>,
        events: &mut Vec<Event>,
    ) -> Result<(), Rule> {
        let is_inside_message: bool = self.content(side).is_some();
        self.cut_short(side, events);
        *self.content(side) = content.map(Box::new);
        match is_inside_message {
            true => Err(Rule::ContentOrder),
            false => Ok(()),
        }
    }

    pub(in crate::observer) fn header(
        &mut self,
        side: Side,
        header: &ContentHeader<'_>,
        events: &mut Vec<Event>,
    ) -> Result<(), Rule> {
        self.content(side)
            .as_mut()
            .ok_or(Rule::ContentOrder)?
            .header(header)?;
        let delivered: Result<(), Rule> = match side {
            Side::Client => Ok(()),
            Side::Server => match self.deliver(events) {
                Err(Rule::PrefetchExceeded(_)) if is_from_stream(header) => Ok(()),
                other => other,
            },
        };
        delivered.and(self.complete(side, events))
    }

    pub(in crate::observer) fn body(
        &mut self,
        side: Side,
        bytes: &[u8],
        events: &mut Vec<Event>,
    ) -> Result<(), Rule> {
        match self.content(side) {
            Some(content) => content.body(bytes)?,
            // Some peers give an empty body an empty frame, which puts no message in doubt.
            None if bytes.is_empty() => {}
            None => return Err(Rule::ContentOrder),
        }
        self.complete(side, events)
    }

    fn complete(&mut self, side: Side, events: &mut Vec<Event>) -> Result<(), Rule> {
        match self.content(side).take_if(|content| content.is_complete()) {
            Some(content) => self.record(*content, events),
            None => Ok(()),
        }
    }

    /// Records the message that has begun, if any. A part of a message is not judged.
    pub(super) fn cut_short(&mut self, side: Side, events: &mut Vec<Event>) {
        if side == Side::Server {
            let _ = self.deliver(events);
        }
        if let Some(content) = self.content(side).take() {
            let _ = self.record(*content, events);
        }
    }

    fn record(&mut self, content: Content, events: &mut Vec<Event>) -> Result<(), Rule> {
        match content.purpose {
            Purpose::Publish { .. } => self.publish(content, events),
            Purpose::Return(code) => return self.publishes.returned(content, code, events),
            Purpose::Delivery(_) | Purpose::Skip => {}
        }
        Ok(())
    }

    fn publish(&mut self, content: Content, events: &mut Vec<Event>) {
        let state: PublishState = match self.mode {
            _ if self.past == Past::Unknown => PublishState::Unknown,
            Mode::Confirms => return self.publishes.add(content, PublishState::Unconfirmed),
            Mode::Transactions => return self.publishes.add(content, PublishState::Uncommitted),
            Mode::Plain if content.is_complete() && self.closed_by.is_none() => {
                self.progress.publish();
                PublishState::Sent
            }
            Mode::Plain => PublishState::Unconfirmed,
        };
        self.publishes.pass(content, state, events);
    }

    /// Records the delivery that has begun, if any. A client may settle it before its body ends.
    pub(super) fn deliver(&mut self, events: &mut Vec<Event>) -> Result<(), Rule> {
        let Some(content) = &mut self.from_server else {
            return Ok(());
        };
        let Purpose::Delivery(envelope) = content.purpose.clone() else {
            return Ok(());
        };
        content.purpose = Purpose::Skip;
        let message: Message = mem::take(&mut content.message);

        // RabbitMQ can still deliver for a channel that it has closed, with that channel's tags.
        let may_be_late: bool = self.past == Past::Overlapping && envelope.consumer.is_some();
        let found: Result<Source, Rule> =
            match may_be_late && !self.deliveries.is_next(envelope.tag) {
                true => Ok(Source::UNKNOWN),
                false => self.deliveries.source(&envelope),
            };
        let mut source: Source = found.clone().unwrap_or(Source::UNKNOWN);
        if source.state == DeliveryState::Unsettled && self.progress.may_cross() {
            source.state = DeliveryState::Unknown;
        }
        let held: Result<(), Rule> = match (&envelope.consumer, source.state) {
            (Some(consumer), DeliveryState::Unsettled) => self.deliveries.consumers.hold(consumer),
            _ => Ok(()),
        };
        self.deliveries.add(envelope, message, source, events)?;
        match found {
            Err(rule) if !may_be_late => Err(rule),
            _ => held,
        }
    }
}

fn is_from_stream(header: &ContentHeader<'_>) -> bool {
    header.properties.headers.as_ref().is_some_and(|headers| {
        // Headers that cannot be read may have the offset too.
        headers
            .decode(&Limits::default())
            .ok()
            .is_none_or(|table| table.get("x-stream-offset").is_some())
    })
}
