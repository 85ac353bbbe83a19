//! What ends with the working channel. The codec's observer follows its messages.

use std::collections::BTreeMap;
use std::time::Duration;

use amqp_codec::observer::{DeliveryState, Event, Observer, Side};
use amqp_codec::{ContentHeader, Frame, Method, basic, channel, confirm, tx};

use super::names::Made;
use super::sequence::{Message, Mode, Name};

pub(super) const WORK: u16 = 1;

/// A delivery that is not settled.
#[derive(Debug, Clone)]
pub(super) struct Held {
    /// The step in which it came. The tags of one step have no fixed order between lanes.
    pub(super) step: usize,
    pub(super) lane: String,
    pub(super) tag: u64,
    pub(super) message: Message,
}

impl Held {
    /// Sorts deliveries in the same way on both brokers.
    pub(super) fn place(&self) -> (usize, &str, u64) {
        (self.step, &self.lane, self.tag)
    }
}

#[derive(Debug, Default)]
pub(super) struct Channel {
    /// The queue of each consumer, by its tag.
    pub(super) consumers: BTreeMap<String, String>,
    /// Whether all consumers share a prefetch limit.
    pub(super) shares_limit: bool,
    /// The consumer tag that the broker has made.
    pub(super) made_tag: Option<String>,
    /// All deliveries so far, by their tags.
    pub(super) received: BTreeMap<u64, Held>,
    awaits_queue_name: bool,
    observer: Observer,
    last_tag: u64,
}

impl Channel {
    pub(super) fn new(mode: Mode) -> Self {
        let mut new = Self::default();
        new.called(
            channel::Open::default().into(),
            channel::OpenOk::default().into(),
        );
        match mode {
            Mode::Plain => {}
            Mode::Confirms => new.called(
                confirm::Select::default().into(),
                confirm::SelectOk {}.into(),
            ),
            Mode::Transactions => new.called(tx::Select {}.into(), tx::SelectOk {}.into()),
        }
        new
    }

    pub(super) fn sends(&mut self, method: &Method<'_>) {
        self.observe(Side::Client, method.clone());
        self.awaits_queue_name = matches!(method, Method::QueueDeclare(declare) if declare.queue.is_empty() && !declare.passive);
        // A step waits for all its deliveries, so none crosses a settlement of tag 0. The observer
        // knows that only after a round trip.
        if matches!(method, Method::BasicAck(_) | Method::BasicNack(_)) {
            self.called(
                channel::Flow::default().into(),
                channel::FlowOk::default().into(),
            );
        }
    }

    fn called(&mut self, request: Method<'_>, reply: Method<'_>) {
        self.observe(Side::Client, request);
        self.observe(Side::Server, reply);
    }

    /// Bodies are compared elsewhere, so the observer gets each message without one.
    pub(super) fn observe(&mut self, side: Side, method: Method<'_>) -> Vec<Event> {
        let header = method.id().carries_content().then(|| Frame::Header {
            channel: WORK,
            header: ContentHeader::default(),
        });
        let frames = [Frame::Method {
            channel: WORK,
            method,
        }]
        .into_iter()
        .chain(header);
        frames
            .flat_map(|frame| self.observer.observe(side, &frame, Duration::ZERO))
            .collect()
    }

    /// The unsettled deliveries, by their places.
    pub(super) fn held(&self) -> Vec<&Held> {
        let mut held: Vec<&Held> = self
            .observer
            .deliveries(WORK)
            .filter(|delivery| delivery.state != DeliveryState::Uncommitted)
            .filter_map(|delivery| self.received.get(&delivery.tag))
            .collect();
        held.sort_by_key(|held| held.place());
        held
    }

    /// Whether it has neither consumers nor deliveries.
    pub(super) fn is_idle(&self) -> bool {
        self.consumers.is_empty() && !self.has_deliveries()
    }

    pub(super) fn has_deliveries(&self) -> bool {
        self.observer.deliveries(WORK).next().is_some()
    }

    pub(super) fn lane(&self, client: &str, method: &Method<'static>) -> String {
        let Some(tag) = consumer_tag(method).map(String::from) else {
            return client.to_owned();
        };
        let queue = self.consumers.get(&tag).map_or("no queue", String::as_str);
        format!("{client}'s consumer {} of {queue}", self.label(&tag))
    }

    /// The tag as both brokers have it.
    pub(super) fn label<'t>(&self, tag: &'t str) -> &'t str {
        match self.made_tag.as_deref() == Some(tag) {
            true => "amq.ctag",
            false => tag,
        }
    }

    /// The name that the broker has made, if the method answers a request without one.
    pub(super) fn made_name<'m>(
        &mut self,
        method: &'m Method<'static>,
    ) -> Option<(Made, &'m Name)> {
        if let Method::QueueDeclareOk(ok) = method {
            return self.awaits_queue_name.then_some((Made::Queue, &ok.queue));
        }

        let is_new = |tag: &&Name| !self.consumers.contains_key(&String::from(*tag));
        let tag = consumer_tag(method).filter(is_new)?;
        let queue = self.consumers.remove("")?;
        self.consumers.insert(tag.into(), queue);
        self.made_tag = Some(tag.into());
        Some((Made::Tag, tag))
    }

    /// Delivery tags are not compared, but each must follow the one before.
    pub(super) fn count(&mut self, tag: u64) -> String {
        let last = std::mem::replace(&mut self.last_tag, tag);
        format!("the last one plus {}", i128::from(tag) - i128::from(last))
    }
}

fn consumer_tag<'m>(method: &'m Method<'static>) -> Option<&'m Name> {
    match method {
        Method::BasicDeliver(basic::Deliver { consumer_tag, .. })
        | Method::BasicConsumeOk(basic::ConsumeOk { consumer_tag })
        | Method::BasicCancel(basic::Cancel { consumer_tag, .. })
        | Method::BasicCancelOk(basic::CancelOk { consumer_tag }) => Some(consumer_tag),
        _ => None,
    }
}
