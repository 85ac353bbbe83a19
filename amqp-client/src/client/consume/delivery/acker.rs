//! Settling a delivery without holding its body.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::progress::{Settled, Verdict};
use super::{Delivery, Keeper, Origin};

/// A handle that settles one [`Delivery`] from any task, and does not keep its body in memory. Returned by
/// [`Delivery::acker`].
///
/// The delivery, its ackers and their clones are equals. The first of them to settle decides, and the delivery counts
/// as dropped when the last of them is dropped. [`Client::close`](crate::Client::close) waits for either.
///
/// A [`Worker`](crate::client::Worker) or [`Server`](crate::client::Server) does not wait for an acker. It settles the
/// delivery when the handler returns.
#[derive(Clone)]
#[must_use = "a delivery stays with this consumer until it is settled"]
pub struct Acker(pub(super) Arc<Delivery>);

impl Delivery {
    /// Returns a handle that can settle the delivery, even after the delivery is dropped.
    pub fn acker(&self) -> Acker {
        let mut keeper = self.keeper.lock();
        let progress = match &*keeper {
            Keeper::Itself(progress) => *progress,
            Keeper::Acker(acker) => return acker.clone(),
        };
        let origin = match &self.origin {
            Origin::Broker(received) => Origin::Broker(received.detach()),
            Origin::Builder(message) => Origin::Builder(message.without_body()),
        };
        let acker = Acker(Arc::new(Delivery::from_parts(origin, progress)));
        *keeper = Keeper::Acker(acker.clone());
        acker
    }

    /// Returns the body, and a handle that can settle the delivery.
    pub fn into_parts(self) -> (Bytes, Acker) {
        let acker = self.acker();
        (self.into_body(), acker)
    }
}

impl Acker {
    /// See [`Delivery::ack`].
    pub fn ack(&self) -> Settled {
        self.0.ack()
    }

    /// See [`Delivery::ack_duplicate`].
    pub fn ack_duplicate(&self) -> Settled {
        self.0.ack_duplicate()
    }

    /// See [`Delivery::requeue`].
    pub fn requeue(&self) -> Settled {
        self.0.requeue()
    }

    /// See [`Delivery::requeue_as_failed`].
    pub fn requeue_as_failed(&self) -> Settled {
        self.0.requeue_as_failed()
    }

    /// See [`Delivery::reject`].
    pub fn reject(&self) -> Settled {
        self.0.reject()
    }

    /// See [`Delivery::verdict`].
    pub fn verdict(&self) -> Option<Verdict> {
        self.0.verdict()
    }
}

impl fmt::Debug for Acker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Acker")
            .field(&self.0.tag().number())
            .finish()
    }
}
