use std::time::Duration;

#[cfg(doc)]
use crate::outcome::Outcome;

/// The options of a channel in confirm mode: the limits of publishes in flight, and how returned messages are
/// recognised.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfirmOptions {
    pub(crate) max_in_flight: usize,
    pub(crate) max_bytes: usize,
    pub(crate) timeout: Option<Duration>,
    pub(crate) wait: Duration,
    pub(crate) adds_return_number: bool,
    pub(crate) return_wait: Option<Duration>,
}

/// How long a publish waits for room by default.
pub(crate) const DEFAULT_WAIT: Duration = Duration::from_secs(30);

impl Default for ConfirmOptions {
    fn default() -> Self {
        ConfirmOptions {
            max_in_flight: 1024,
            max_bytes: 64 << 20,
            timeout: Some(Duration::from_secs(30)),
            wait: DEFAULT_WAIT,
            adds_return_number: true,
            return_wait: None,
        }
    }
}

impl ConfirmOptions {
    /// At most this many publishes wait for their confirm; at least 1. Default: 1,024.
    #[must_use]
    pub fn max_in_flight(mut self, messages: usize) -> Self {
        self.max_in_flight = messages.max(1);
        self
    }

    /// At most this many bytes of bodies wait for their confirm. A larger message is sent when no other bytes are in
    /// flight. Default: 64 MiB.
    #[must_use]
    pub fn max_bytes(mut self, bytes: usize) -> Self {
        self.max_bytes = bytes;
        self
    }

    /// How long a publish waits for its confirm before its outcome is [`Unknown`](Outcome::Unknown). `None` waits as long
    /// as the channel lives. Default: 30 seconds.
    #[must_use]
    pub fn timeout(mut self, timeout: impl Into<Option<Duration>>) -> Self {
        self.timeout = timeout.into();
        self
    }

    /// How long a publish waits while the limits are reached or the broker has blocked the connection. After that the
    /// publish fails, and the error contains the unsent message. Default: 30 seconds.
    #[must_use]
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// Sends mandatory messages without the header [`RETURN_NUMBER`](crate::RETURN_NUMBER).
    ///
    /// A basic.return carries no delivery tag, and brokers may change the message that they return. By default each
    /// mandatory message therefore has the number of its publish in that header. Without the header, only one mandatory
    /// publish is in flight on the channel at a time, and others wait for its confirm.
    ///
    /// Do not use this with a broker that acks a message before it returns it. A late return would be matched to the
    /// next mandatory message.
    #[must_use]
    pub fn without_return_numbers(mut self) -> Self {
        self.adds_return_number = false;
        self
    }

    /// How long to wait for a basic.return after the ack of a mandatory message. Use it with brokers that send the ack
    /// first. The outcome is [`Returned`](Outcome::Returned) if the message comes back meanwhile, else
    /// [`Acked`](Outcome::Acked). Until then the publish counts as in flight.
    ///
    /// Default: no wait, as RabbitMQ returns a message before it acks it. A message that comes back later is reported by
    /// [`Event::Returned`](crate::Event::Returned) and counted in [`Counts::late_returns`](crate::Counts::late_returns).
    #[must_use]
    pub fn wait_for_returns(mut self, wait: Duration) -> Self {
        self.return_wait = Some(wait);
        self
    }
}
