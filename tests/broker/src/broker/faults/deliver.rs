use std::time::Duration;

use super::rule::{Filter, Often, Rules};

/// The fault of a delivery.
#[derive(Debug, Clone)]
pub(crate) enum DeliverFault {
    Lose,
    Repeat,
    Delay(Duration),
    Cut,
}

/// Chooses a fault for deliveries to consumers. Made by [`Broker::on_deliver`](crate::Broker::on_deliver).
#[must_use = "nothing happens until a fault is chosen"]
#[derive(Debug)]
pub struct OnDeliver<'b> {
    pub(crate) rules: &'b Rules<DeliverFault>,
    pub(crate) filter: Filter,
}

impl<'b> OnDeliver<'b> {
    /// Only deliveries to connections with this name, which clients send as `connection_name`.
    pub fn connection(mut self, name: &str) -> Self {
        self.filter.connection = Some(name.to_owned());
        self
    }

    /// The message leaves the queue, but no consumer gets it.
    pub fn lose(self) -> Often<'b> {
        self.with(DeliverFault::Lose)
    }

    /// The consumer gets the message twice, with a delivery tag for each. The second waits for room in the prefetch.
    pub fn repeat(self) -> Often<'b> {
        self.with(DeliverFault::Repeat)
    }

    /// The consumer gets the message after this time. Later messages may overtake it. While 4,096
    /// messages of a connection are delayed, its other deliveries wait.
    pub fn delay(self, time: Duration) -> Often<'b> {
        self.with(DeliverFault::Delay(time))
    }

    /// The broker cuts the connection after the delivery. The message goes back to its queue.
    pub fn cut(self) -> Often<'b> {
        self.with(DeliverFault::Cut)
    }

    fn with(self, fault: DeliverFault) -> Often<'b> {
        Often::new(self.rules, self.filter, fault)
    }
}
