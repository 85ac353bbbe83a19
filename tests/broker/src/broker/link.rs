use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use amqp_codec::server::{
    ChannelId, Connection, ConsumerId, Delivered, Message, PublishId, Redelivered, Reservation,
};
use amqp_codec::{ReplyCode, ShortStr};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::faults::{DeliverFault, Faults};
use super::host::{ConnectionId, Held, Subscriber};
use super::passwords::Secret;
use super::shared_host::SharedHost;
use super::sync::lock;
use super::wire::Wire;

/// A virtual host with the consumers of connections.
pub(crate) type Host = SharedHost<Remote>;

/// A connection, for the tasks of other connections and for the test.
pub(crate) struct Link {
    pub(crate) id: ConnectionId,
    faults: Arc<Faults>,
    protocol: Mutex<Connection<Held>>,
    wire: Mutex<Wire>,
    /// The second copies of repeated deliveries that wait for room. Locked after `protocol`.
    copies: Mutex<HashMap<ConsumerId, (Message, bool, Held)>>,
    /// Wakes the connection's task.
    pub(crate) wake: Notify,
    /// Set by the login.
    pub(crate) name: OnceLock<String>,
    /// Set by the login, and replaced by connection.update-secret.
    pub(crate) secret: Mutex<Option<Secret>>,
    /// That secret has expired.
    pub(crate) has_expired: AtomicBool,
    /// Set when the connection is open. Weak, because the host's consumers refer to their connections.
    pub(crate) host: OnceLock<Weak<Host>>,
    /// The runtime of the broker.
    runtime: Handle,
}

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Link")
            .field("id", &self.id)
            .field("name", &self.name())
            .finish_non_exhaustive()
    }
}

impl Link {
    /// Call it from a task of the broker.
    pub(crate) fn new(
        id: ConnectionId,
        faults: &Arc<Faults>,
        protocol: Connection<Held>,
    ) -> Arc<Self> {
        Arc::new(Self {
            id,
            faults: Arc::clone(faults),
            protocol: Mutex::new(protocol),
            wire: Mutex::default(),
            copies: Mutex::default(),
            wake: Notify::new(),
            name: OnceLock::new(),
            secret: Mutex::default(),
            has_expired: AtomicBool::new(false),
            host: OnceLock::new(),
            runtime: Handle::current(),
        })
    }

    pub(crate) fn name(&self) -> &str {
        self.name.get().map_or("", String::as_str)
    }

    /// The connection's state. Do not lock a virtual host at the same time.
    pub(crate) fn protocol(&self) -> MutexGuard<'_, Connection<Held>> {
        lock(&self.protocol)
    }

    /// Sends the connection a command, and wakes its task if necessary.
    pub(crate) fn tell<R>(&self, command: impl FnOnce(&mut Connection<Held>) -> R) -> R {
        let mut protocol = self.protocol();
        let result = command(&mut protocol);
        if protocol.take_wake() {
            self.wake.notify_one();
        }
        result
    }

    /// The faults of the transport. Locked after `protocol`.
    pub(crate) fn wire(&self) -> MutexGuard<'_, Wire> {
        lock(&self.wire)
    }

    /// Changes the faults of the connection's transport.
    pub(crate) fn spoil(&self, change: impl FnOnce(&mut Wire)) {
        change(&mut self.wire());
        self.wake.notify_one();
    }

    /// Cuts the connection after the output that it has now.
    pub(crate) fn cut_here(&self) {
        self.spoil(|wire| wire.is_ending = true);
    }

    pub(crate) fn fail(&self, channel: ChannelId, code: ReplyCode, text: &str) {
        self.tell(|protocol| protocol.fail(channel, code, text));
    }

    pub(crate) fn confirm(&self, publish: PublishId) {
        self.tell(|protocol| protocol.confirm(publish));
    }

    /// Does something after this time, on the runtime of the broker. The caller need not be on any.
    pub(crate) fn later(&self, time: Duration, action: impl FnOnce() + Send + 'static) {
        self.runtime.spawn(async move {
            tokio::time::sleep(time).await;
            action();
        });
    }
}

/// A consumer of a connection.
#[derive(Debug, Clone)]
pub(crate) struct Remote {
    pub(crate) link: Arc<Link>,
    pub(crate) id: ConsumerId,
}

impl PartialEq for Remote {
    fn eq(&self, other: &Self) -> bool {
        self.link.id == other.link.id && self.id == other.id
    }
}

impl Subscriber for Remote {
    fn deliver(
        &self,
        queue: &ShortStr<'_>,
        message: &Message,
        redelivered: bool,
        held: Held,
    ) -> Delivered<Held> {
        let deliver = |protocol: &mut Connection<Held>, held| {
            protocol.deliver(self.id, message, Redelivered(redelivered), held)
        };
        let connection = self.link.name();
        self.link.tell(|protocol| {
            if !self.deliver_copy(protocol) {
                return Delivered::NoRoom(held);
            }
            if held.was_delayed || !protocol.has_room(self.id, message.body().len()) {
                return deliver(protocol, held);
            }
            let fault = self.link.faults.deliver.pick(|filter| {
                filter
                    .name
                    .as_ref()
                    .is_none_or(|name| *queue == name.as_str())
                    && filter
                        .connection
                        .as_ref()
                        .is_none_or(|name| name == connection)
            });
            if let Some((fault, _)) = &fault {
                let (fault, link, queue) = (fault.clone(), Arc::clone(&self.link), queue.to_string());
                // A subscriber is the user's code, and the virtual host is locked now.
                self.link.runtime.spawn(async move {
                    tracing::info!(connection = ?link.name(), news = ?format!("a fault strikes a delivery from '{queue}': {fault:?}"));
                });
            }
            match fault.map(|(fault, _)| fault) {
                None => deliver(protocol, held),
                Some(DeliverFault::Lose) => Delivered::Settled(held),
                Some(DeliverFault::Repeat) => {
                    let copy = (message.clone(), redelivered, Held::OF_NO_QUEUE);
                    let delivered = deliver(protocol, held);
                    lock(&self.link.copies).insert(self.id, copy);
                    self.deliver_copy(protocol);
                    delivered
                }
                Some(DeliverFault::Cut) => {
                    self.link.cut_here();
                    deliver(protocol, held)
                }
                Some(DeliverFault::Delay(time)) => {
                    // With its size, one large message would hold up all others of the connection.
                    let Some(room) = protocol.try_reserve(self.id, 0) else {
                        return deliver(protocol, held);
                    };
                    let (remote, message) = (self.clone(), message.clone());
                    let deliver = move || remote.deliver_late(room, &message, redelivered, held);
                    self.link.later(time, deliver);
                    Delivered::Unsettled
                }
            }
        })
    }

    fn cancel(&self) {
        self.link.tell(|protocol| protocol.cancel(self.id));
        self.forget_copy();
    }
}

impl Remote {
    /// Delivers the second copy of a repeated delivery, if one waits. Returns whether other messages may follow.
    pub(crate) fn deliver_copy(&self, protocol: &mut Connection<Held>) -> bool {
        if self.link.wire().is_ending {
            return false;
        }
        let mut copies = lock(&self.link.copies);
        if let Some((message, again, held)) = copies.remove(&self.id)
            && let Delivered::NoRoom(held) =
                protocol.deliver(self.id, &message, Redelivered(again), held)
        {
            copies.insert(self.id, (message, again, held));
            return false;
        }
        true
    }

    /// Sends basic.cancel. With a timeout, does that only once, and ends the consumer unless the
    /// client answers in time. Returns false if the client would not understand.
    pub(crate) fn announce_cancel(self, answer_timeout: Option<Duration>) -> bool {
        let Some(timeout) = answer_timeout else {
            return self.link.tell(|protocol| protocol.announce_cancel(self.id));
        };
        if self.link.protocol().is_cancel_announced(self.id) {
            return true;
        }

        let understands = self.link.tell(|protocol| protocol.announce_cancel(self.id));
        let link = Arc::clone(&self.link);
        self.link.later(timeout, move || {
            link.tell(|protocol| protocol.finish_announced_cancel(self.id));
        });
        understands
    }

    /// Drops the copy that waits for a consumer that has ended.
    pub(crate) fn forget_copy(&self) {
        lock(&self.link.copies).remove(&self.id);
    }

    /// Delivers a message that the virtual host already counts as delivered.
    fn deliver_late(
        &self,
        room: Reservation,
        message: &Message,
        redelivered: bool,
        mut held: Held,
    ) {
        held.was_delayed = true;
        let delivered = self.link.tell(|protocol| {
            if self.link.wire().is_ending {
                protocol.cancel_reservation(room);
                return Delivered::Gone(held);
            }
            protocol.deliver_reserved(room, message, Redelivered(redelivered), held)
        });
        let host = self.link.host.get().and_then(Weak::upgrade);
        if let Some(host) = host {
            host.with(|host, now| host.sent(delivered, now));
            // The task of the timer also checks the memory.
            host.timer.notify_one();
        }
    }
}
