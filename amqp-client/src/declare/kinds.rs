//! Values for the arguments of queues, exchanges, bindings and consumers.

use std::time::SystemTime;

use amqp_codec::{ShortStr, Table, Value, short};

/// The type of an exchange, which determines how it routes messages. [`ExchangeDeclare`](super::ExchangeDeclare) also
/// accepts the name of a type, such as `"topic"`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ExchangeKind {
    /// Routes to the bindings whose key equals the message's routing key.
    Direct,
    /// Routes to all bindings.
    Fanout,
    /// Routes to the bindings whose pattern matches the routing key. Words in keys are separated by dots. In a pattern,
    /// `*` matches one word and `#` matches any number of words.
    Topic,
    /// Routes to the bindings whose arguments match the message's headers. See [`HeadersMatch`].
    Headers,
    /// An exchange type that a plugin adds. If the type is unknown, the broker closes the channel. RabbitMQ before
    /// 3.13.3 closes the connection instead.
    Other(ShortStr<'static>),
}

impl From<ExchangeKind> for ShortStr<'static> {
    fn from(kind: ExchangeKind) -> Self {
        match kind {
            ExchangeKind::Direct => short!("direct"),
            ExchangeKind::Fanout => short!("fanout"),
            ExchangeKind::Topic => short!("topic"),
            ExchangeKind::Headers => short!("headers"),
            ExchangeKind::Other(name) => name,
        }
    }
}

macro_rules! string_enums {
    ($(
        $(#[$doc:meta])*
        $name:ident { $($(#[$word_doc:meta])* $variant:ident = $word:literal,)+ }
    )+) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum $name {
            $($(#[$word_doc])* $variant,)+
        }

        impl $name {
            /// The value on the wire.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $($name::$variant => $word,)+
                }
            }
        }
    )+};
}

string_enums! {
    /// The type of a queue (`x-queue-type`).
    QueueType {
        /// A queue on one node.
        Classic = "classic",
        /// A replicated queue.
        Quorum = "quorum",
        /// A replicated log. Messages stay after they are consumed, and can be read from any position.
        Stream = "stream",
    }

    /// What happens when a queue is full (`x-overflow`).
    QueueOverflow {
        /// Drops or dead-letters the oldest message. This is the broker's default.
        DropHead = "drop-head",
        /// Refuses the new message. A publisher in confirm mode gets a nack. In a transaction, the commit fails.
        RejectPublish = "reject-publish",
        /// Refuses the new message, and dead-letters it. Classic queues only. A quorum queue accepts the value but acts
        /// as with `DropHead`, so the client logs a warning.
        RejectPublishDlx = "reject-publish-dlx",
    }

    /// Whether a quorum queue may lose messages while it dead-letters them (`x-dead-letter-strategy`).
    DeadLetterStrategy {
        /// Messages may be lost. This is the broker's default.
        AtMostOnce = "at-most-once",
        /// Messages stay in the queue until the dead-letter queues have them. Needs [`QueueOverflow::RejectPublish`].
        /// Without that, the broker accepts the value but acts as with `AtMostOnce`.
        AtLeastOnce = "at-least-once",
    }

    /// The cluster node on which a queue's leader is first placed (`x-queue-leader-locator`).
    LeaderLocator {
        /// The node that this client is connected to.
        ClientLocal = "client-local",
        /// A node that hosts few queue leaders.
        Balanced = "balanced",
    }

    /// How a `headers` exchange compares a message's headers with a binding's headers (`x-match`).
    HeadersMatch {
        /// All headers of the binding must match. Headers that begin with `x-` are ignored.
        All = "all",
        /// At least one header of the binding must match. Headers that begin with `x-` are ignored.
        Any = "any",
        /// Like `All`, but also compares headers that begin with `x-` (RabbitMQ 3.10 and later).
        AllWithX = "all-with-x",
        /// Like `Any`, but also compares headers that begin with `x-` (RabbitMQ 3.10 and later).
        AnyWithX = "any-with-x",
    }
}

impl HeadersMatch {
    /// Returns the arguments for a binding that matches messages with the given headers. The value [`Value::Void`]
    /// matches any value of a header.
    ///
    /// ```no_run
    /// use amqp_client::{Binding, Channel, HeadersMatch, codec::table};
    ///
    /// # async fn example(channel: Channel) -> Result<(), amqp_client::Error> {
    /// let red_and_large = HeadersMatch::All.of(table! { "colour" => "red", "size" => 3 });
    /// let binding = Binding::queue("large").to("paint").arguments(red_and_large);
    /// channel.bind(binding).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn of(self, headers: Table<'_>) -> Table<'static> {
        let match_argument = (short!("x-match"), Value::from(self.as_str()));
        std::iter::once(match_argument).chain(&headers).collect()
    }
}

/// Where a consumer begins to read a stream (`x-stream-offset`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum StreamOffset {
    /// Starts at the oldest message.
    First,
    /// Starts at the last chunk of messages.
    Last,
    /// Starts at the next message that is published. This is the broker's default.
    Next,
    /// Starts at this offset, counted from 0, or from 1 on LavinMQ. The offset must
    /// not exceed `i64::MAX`.
    Offset(u64),
    /// Starts at the first message published after this time, or slightly earlier, because RabbitMQ reads whole chunks
    /// of a stream. The time is rounded down to whole seconds. A time before 1970 (UTC) is invalid.
    Timestamp(SystemTime),
}

impl StreamOffset {
    #[cfg(feature = "tokio")]
    pub(crate) fn value(self) -> Option<Value<'static>> {
        Some(match self {
            StreamOffset::First => "first".into(),
            StreamOffset::Last => "last".into(),
            StreamOffset::Next => "next".into(),
            StreamOffset::Offset(offset) => super::builder::length(offset)?.into(),
            StreamOffset::Timestamp(time) => {
                let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).ok()?;
                Value::Timestamp(since_epoch.as_secs())
            }
        })
    }
}
