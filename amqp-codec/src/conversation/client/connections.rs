//! The steps that open, close and cut connections, and that restart the broker.
//!
//! The broker may notice a cut at any later time. So only the main connection, which is never cut,
//! has exclusive queues and consumers without acks.

use alloc::vec::Vec;
use core::mem;

use super::channel::Mode;
use super::mistake::Occasion;
use super::{Client, Phase, close};
use crate::basic;
use crate::conversation::feature::Feature;
use crate::conversation::network::{Action, ChannelId, Network};
use crate::conversation::wire::Wire;
use crate::observer::DeliveryState;

const CONNECTIONS_MAX: usize = 3;
const RESTARTS_MAX: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Interruption {
    Close,
    Cut,
    Restart,
}

impl Client {
    /// Takes a step with connections if the choices say so, and returns whether it did.
    pub(super) fn change_connections(&mut self, is_done: bool, network: &mut Network) -> bool {
        if self.has(Feature::Restarts) && self.has(Feature::DurableQueues) {
            let is_due: bool = self.choices.one_in(96) || (is_done && self.restarts == 0);
            if is_due
                && self.restarts < RESTARTS_MAX
                && let Some(on) = self.choices.pick(self.channel_ids(|_| true))
            {
                self.begin(Interruption::Restart, on, network);
                return true;
            }
        }
        if is_done || !self.has(Feature::Connections) || !self.choices.one_in(14) {
            return false;
        }
        let others: Vec<ChannelId> = self.channel_ids(|channel| channel.id.connection != self.main);
        let has_room: bool = self.connections.len() < CONNECTIONS_MAX;
        match self.choices.pick(others) {
            Some(on) if !has_room || self.choices.one_in(2) => {
                match self.has(Feature::Cuts) && !self.choices.one_in(4) {
                    true => self.begin(Interruption::Cut, on, network),
                    false => self.begin(Interruption::Close, on, network),
                }
            }
            _ if has_room => self.phase = Phase::Handshake(network.connect()),
            _ => return false,
        }
        true
    }

    /// Gives the broker something to lose: a delivery, or publishes that it has only just answered.
    fn begin(&mut self, interruption: Interruption, on: ChannelId, network: &mut Network) {
        match (self.any_queue(on), self.choices.below(3)) {
            (Some(queue), 1) => self.fetch(on, queue, false, network),
            (Some(queue), 2) => self.publish_many(on, &queue, network),
            _ => {}
        }
        self.phase = Phase::Interrupting(interruption, on);
    }

    /// Sends a publish, an ack and a commit, or some of them, and waits for no answer.
    pub(super) fn send_last_frames(&mut self, on: ChannelId, network: &mut Network) {
        if let Some(queue) = self.any_queue(on) {
            for _ in 0..self.choices.of([0, 1, 1, 4]) {
                self.publish(on, &queue, network);
            }
        }
        let unsettled = network
            .deliveries(on)
            .filter(|delivery| delivery.state == DeliveryState::Unsettled);
        if let Some(delivery) = self.choices.pick(unsettled)
            && self.choices.one_in(3)
        {
            let ack = basic::Ack {
                delivery_tag: delivery.tag,
                ..Default::default()
            };
            network.wire(on.connection).method(on.number, ack);
        }
        if self.mode(on) == Mode::Transaction && self.choices.one_in(3) {
            self.commit_transaction(on, network);
        }
        for (on, method) in self.plan.drain(..) {
            network.wire(on.connection).method(on.number, method);
        }
    }

    pub(super) fn interrupt(
        &mut self,
        how: Interruption,
        connection: usize,
        network: &mut Network,
    ) {
        self.phase = Phase::Working;
        match how {
            Interruption::Close => self.close_connection(connection),
            Interruption::Cut => self.cut(connection, network),
            Interruption::Restart => {
                for on in self.channel_ids(|_| true) {
                    self.queues.abandon(on, Occasion::Restart);
                    self.leave(on);
                }
                network
                    .wire(self.main)
                    .note("client", "has the broker restarted");
                network.act(Action::Restart);
                self.restarts += 1;
                self.phase = Phase::Restarting;
            }
        }
    }

    pub(super) fn close_connection(&mut self, connection: usize) {
        self.abandon(connection, Occasion::Close);
        self.send(ChannelId::new(connection, 0), close());
    }

    fn cut(&mut self, connection: usize, network: &mut Network) {
        self.abandon(connection, Occasion::Cut);
        let wire: &mut Wire = network.wire(connection);
        let len: usize = wire.output.len();
        // Most bytes are in bodies, so the last frames get a chance of their own.
        let most: usize = self.choices.of([0, len.min(40), len, len]);
        let unsent: usize = self.choices.up_to(most);
        wire.output.truncate(len - unsent);
        wire.note(
            "client",
            format_args!("cuts the connection, with its last {unsent} bytes unsent"),
        );
        self.disconnect(connection, network);
    }

    fn abandon(&mut self, connection: usize, occasion: Occasion) {
        for on in self.channel_ids(|channel| channel.id.connection == connection) {
            let consumed = self.channels.get(&on).into_iter();
            for queue in consumed.flat_map(|channel| channel.queues()) {
                self.queues.order.give_up(queue);
            }
            self.queues.abandon(on, occasion);
            self.leave(on);
        }
    }

    /// Whether the client has asked for the end of this connection, and will go on without it.
    pub(in crate::conversation) fn outlives(&self, connection: usize) -> bool {
        let closed = ChannelId::new(connection, 0);
        self.is_restarting() || self.awaited.as_ref().is_some_and(|(on, _)| *on == closed)
    }

    pub(in crate::conversation) fn is_restarting(&self) -> bool {
        self.phase == Phase::Restarting
    }

    pub(in crate::conversation) fn disconnect(&mut self, connection: usize, network: &mut Network) {
        network.disconnect(connection);
        self.awaited = None;
        self.connections.remove(&connection);
        self.queues.disconnected(connection);
    }

    /// All connections have ended with the old broker.
    pub(super) fn reconnect(&mut self, network: &mut Network) {
        for queue in &mem::take(&mut self.topology.exclusive) {
            self.topology.remove(queue);
        }
        self.queues.restarted();
        self.main = network.connect();
        self.phase = Phase::Handshake(self.main);
    }
}
