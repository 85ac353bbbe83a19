//! The steps that publish.

use alloc::vec::{IntoIter, Vec};

use super::Client;
use super::channel::Mode;
use super::queues::Stage;
use super::routes::{Name, Route};
use crate::conversation::feature::Feature;
use crate::conversation::message::{Message, PERSISTENT};
use crate::conversation::network::{ChannelId, Network};
use crate::conversation::wire::{Wire, name};
use crate::{Frame, ShortStr, basic};

/// This fits into the smallest frame.
const SMALL_BODY_MAX: usize = 4000;

impl Client {
    /// Publishes on this channel, and sometimes on a second one, with the frames of the two messages interleaved.
    pub(super) fn publish(
        &mut self,
        on: ChannelId,
        queue: &ShortStr<'static>,
        network: &mut Network,
    ) {
        let second = self.choices.pick(self.channel_ids(|_| true));
        let second = second.filter(|it| *it != on && self.choices.one_in(2));
        let mut messages = Vec::new();
        for on in [Some(on), second].into_iter().flatten() {
            let publish = self.address(queue);
            messages.extend(self.message(on, publish, network).map(|it| (on, it)));
        }
        let mut left: Vec<(usize, IntoIter<Frame<'_>>)> = Vec::new();
        for (on, message) in &messages {
            let frames = message.frames(on.number, network.wire(on.connection), &mut self.choices);
            left.push((on.connection, frames.into_iter()));
        }
        while !left.is_empty() {
            left.retain_mut(|(connection, frames)| {
                let wire: &mut Wire = network.wire(*connection);
                frames.next().map(|frame| wire.frame(&frame)).is_some()
            });
        }
    }

    /// Publishes one message straight to the queue.
    pub(super) fn publish_to(&mut self, on: ChannelId, queue: &Name, network: &mut Network) {
        let publish = basic::Publish {
            routing_key: queue.clone(),
            ..Default::default()
        };
        if let Some(message) = self.message(on, publish, network) {
            message.send(on.number, network.wire(on.connection), &mut self.choices);
        }
    }

    /// Builds a backlog. A long one uses up the step's choices, and so ends with plain messages.
    pub(super) fn publish_many(&mut self, on: ChannelId, queue: &Name, network: &mut Network) {
        let count: usize = match self.choices.one_in(32) {
            true => 300,
            false => self.choices.of([3, 6, 12, 40]),
        };
        for _ in 0..count {
            self.publish(on, queue, network);
        }
        if self.mode(on) == Mode::Transaction {
            self.commit_transaction(on, network);
        }
    }

    /// A message for the channel, unless the broker has paused it.
    pub(super) fn message(
        &mut self,
        on: ChannelId,
        publish: basic::Publish<'static>,
        network: &mut Network,
    ) -> Option<Message> {
        let channel = self.channels.get_mut(&on).filter(|it| !it.is_paused)?;
        if channel.mode == Mode::Plain {
            channel.unanswered.insert(publish.exchange.clone());
        }
        self.published += 1;
        let mut message = self.content(&publish, network.wire(on.connection));
        if self.choices.one_in(16) {
            message.properties = basic::Properties::EMPTY;
            self.queues.bodies_without_id.insert(message.body.clone());
            return Some(message);
        }
        let id: Name = name(format_args!("m{}", self.published));
        message.properties.message_id = Some(id.clone());
        let stage: Stage = match self.mode(on) {
            Mode::Plain | Mode::Confirms => Stage::Sent,
            Mode::Transaction => Stage::Uncommitted,
        };
        let route: Route = self.topology.route(&publish);
        self.queues.publish(id, on, publish, &message, stage, route);
        Some(message)
    }

    fn content(&mut self, publish: &basic::Publish<'static>, wire: &Wire) -> Message {
        let mut message = Message::new(publish.clone().into(), wire, &mut self.choices);
        if message.body.is_empty() && !self.has(Feature::EmptyBodies) {
            message.body.push(0);
        }
        if self.has(Feature::WholeMessages) {
            message.vary(self.published as u64, &mut self.choices);
        }
        if !self.has(Feature::LargeBodies) {
            message.body.truncate(SMALL_BODY_MAX);
        }
        if !self.has(Feature::Headers) {
            message.properties.headers = None;
        }
        if !self.has(Feature::Expiration) {
            message.properties.expiration = None;
        }
        if self.sometimes(Feature::UserId, 8) {
            message.properties.user_id = self.user.clone();
        }
        if self.has(Feature::Restarts) && !self.choices.one_in(4) {
            message.properties.delivery_mode = Some(PERSISTENT);
        }
        message
    }
}
