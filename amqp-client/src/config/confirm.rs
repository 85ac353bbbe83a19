use std::time::Duration;

#[cfg(doc)]
use crate::outcome::Outcome;

/// The options of a channel in confirm mode. They limit the publishes in flight (published but not yet confirmed), and
/// control how returned messages are matched to their publishes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfirmOptions {
    pub(crate) max_in_flight: usize,
    pub(crate) max_bytes: usize,
    pub(crate) timeout: Option<Duration>,
    /// Whether the setter has chosen `timeout`.
    pub(crate) has_own_timeout: bool,
    pub(crate) wait: Duration,
    pub(crate) adds_return_number: bool,
    /// Without return numbers: whether mandatory messages that differ may be in flight together.
    pub(crate) compares_contents: bool,
    pub(crate) return_wait: Option<Duration>,
}

/// The default for [`ConfirmOptions::wait`].
pub(crate) const DEFAULT_WAIT: Duration = Duration::from_secs(30);

impl Default for ConfirmOptions {
    fn default() -> Self {
        ConfirmOptions {
            max_in_flight: 1024,
            max_bytes: 64 << 20,
            timeout: Some(Duration::from_secs(30)),
            has_own_timeout: false,
            wait: DEFAULT_WAIT,
            adds_return_number: true,
            compares_contents: true,
            return_wait: None,
        }
    }
}

impl ConfirmOptions {
    /// Sets the maximum number of publishes in flight. 0 is treated as 1. Default: 1,024.
    #[must_use]
    pub fn max_in_flight(mut self, messages: usize) -> Self {
        self.max_in_flight = messages.max(1);
        self
    }

    /// Sets the maximum total size of the message bodies in flight. A message that is larger than this limit is sent
    /// when no other bytes are in flight. Default: 64 MiB.
    #[must_use]
    pub fn max_bytes(mut self, bytes: usize) -> Self {
        self.max_bytes = bytes;
        self
    }

    /// How long a publish waits for its confirm before its outcome is [`Unknown`](Outcome::Unknown). With `None`, the
    /// publish waits until the channel closes. Default: 30 seconds, and in [`proto`](crate::proto) the connection's
    /// [`confirm_deadline`](crate::ConnectOptions::confirm_deadline).
    #[must_use]
    pub fn timeout(mut self, timeout: impl Into<Option<Duration>>) -> Self {
        self.timeout = timeout.into();
        self.has_own_timeout = true;
        self
    }

    /// How long a publish may wait to be sent while an in-flight limit is reached, the outgoing buffer is full, or the
    /// broker blocks the connection. After this time the publish fails, and the error contains the unsent message.
    /// Default: 30 seconds. In [`proto`](crate::proto), where no call waits, the publish fails at once.
    #[must_use]
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// Sends mandatory messages without the header [`RETURN_NUMBER`](crate::RETURN_NUMBER).
    ///
    /// A basic.return is hard to match to its publish, because it carries no delivery tag and brokers may change the
    /// returned message. By default, the client therefore puts the publish sequence number into that header of each
    /// mandatory message. Without the header, the client matches a return by its content, and never has
    /// two mandatory messages in flight on a channel that look alike. The second waits until the
    /// first is confirmed.
    ///
    /// - On RabbitMQ and LavinMQ, messages look alike if they have the same exchange, routing key,
    ///   message id and body size, and agree in the first and the last 512 bytes of the body.
    /// - On other brokers, and with [`wait_for_returns`](Self::wait_for_returns), all messages look
    ///   alike.
    /// - With tokio, a mandatory publish that has had to wait goes on when no other is in flight.
    /// - If a plugin changes one of those parts, each message to which its return may belong gets
    ///   the outcome [`Unknown`](Outcome::Unknown).
    #[must_use]
    pub fn without_return_numbers(mut self) -> Self {
        self.adds_return_number = false;
        self
    }

    /// How much longer to wait for a basic.return after the ack of a mandatory message. The outcome is
    /// [`Returned`](Outcome::Returned) if the return arrives in time, and [`Acked`](Outcome::Acked) otherwise. The
    /// publish counts as in flight during the wait.
    ///
    /// Few brokers need this. RabbitMQ and LavinMQ send the return before the ack. With any other broker, the client
    /// sends a channel.flow after the ack, and holds the outcome until the reply. This wait begins after that reply.
    ///
    /// Default: no wait. A return that arrives too late is reported
    /// by [`Event::Returned`](crate::Event::Returned) and counted in
    /// [`Counts::late_returns`](crate::Counts::late_returns).
    #[must_use]
    pub fn wait_for_returns(mut self, wait: Duration) -> Self {
        self.return_wait = Some(wait);
        self
    }
}
