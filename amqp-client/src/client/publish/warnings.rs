//! Warnings about troubles that many publishes meet at once.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::client::event::ClientEvent;
use crate::client::options::ClientOptions;
use crate::error::OneLine;
use crate::message::Publication;
use crate::mutex::Mutex;

/// The rate of logging: the least time between two reports of one trouble.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// A timeout is reported only if it follows another within this time. Nothing waits for it.
const REPEATED_TIMEOUT_WINDOW: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(in crate::client) struct Warnings {
    copies: Throttle,
    timeouts: Throttle,
    last_timeout: Mutex<Option<Instant>>,
    /// This one is about the program, so once is enough.
    has_warned_of_stream: AtomicBool,
}

/// When a trouble was last reported.
#[derive(Default)]
struct Throttle(Mutex<Option<Instant>>);

impl Warnings {
    /// The broker has nacked a message again that may have several queues.
    pub(super) fn nacked_again(&self, publication: &Publication) {
        if self.copies.allows() {
            tracing::warn!(
                exchange = %OneLine(&publication.exchange),
                routing_key = %OneLine(&publication.routing_key),
                "the broker keeps nacking a message: a bound queue is full or its node is down, \
                 and each attempt leaves a copy in the other queues"
            );
        }
    }

    #[cold]
    pub(super) fn mixed_with_stream(&self, publication: &Publication) {
        if !self.has_warned_of_stream.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                exchange = %OneLine(&publication.exchange),
                routing_key = %OneLine(&publication.routing_key),
                "a stream shares a route, a batch or an ordered publisher with other queues: in a \
                 cluster, RabbitMQ before 4.0 can lose confirmed messages when its leader changes"
            );
        }
    }

    pub(super) fn timed_out(&self, options: &ClientOptions, publication: &Publication) {
        let previous: Option<Instant> = self.last_timeout.lock().replace(Instant::now());
        if previous.is_some_and(|at| at.elapsed() < REPEATED_TIMEOUT_WINDOW)
            && self.timeouts.allows()
        {
            options.report(ClientEvent::ConfirmsTimedOut {
                exchange: publication.exchange.clone(),
                routing_key: publication.routing_key.clone(),
            });
        }
    }
}

impl Throttle {
    fn allows(&self) -> bool {
        let mut last = self.0.lock();
        let is_due: bool = last.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}
