//! Values for the arguments of queues, exchanges, bindings and consumers.

use std::time::SystemTime;

use amqp_codec::{ShortStr, Table, Value, short};

/// The type of an exchange, which determines how it routes messages. [`ExchangeDeclare`](super::ExchangeDeclare) also
/// accepts the name of a type, such as `"topic"`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ExchangeKind {
    /// Routes to the bindings with the message's routing key.
    Direct,
    /// Routes to all bindings.
    Fanout,
    /// Routes to the bindings whose pattern matches the routing key. Words in keys are separated by dots. In a pattern,
    /// `*` matches one word and `#` any number of words.
    Topic,
    /// Routes to the bindings whose arguments match the headers: see [`HeadersMatch`].
    Headers,
    /// An exchange type that a plugin adds. If the type is unknown, the broker closes the channel. RabbitMQ before 4.0
    /// closes the connection instead.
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

macro_rules! words {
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

words! {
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
        /// Drops or dead-letters the oldest message. The broker's default.
        DropHead = "drop-head",
        /// Refuses the new message. A publisher in confirm mode gets a nack; a transaction fails.
        RejectPublish = "reject-publish",
        /// Refuses the new message, and dead-letters it. Classic queues only.
        RejectPublishDlx = "reject-publish-dlx",
    }

    /// Whether a quorum queue may lose messages while it dead-letters them (`x-dead-letter-strategy`).
    DeadLetterStrategy {
        /// Messages may be lost. The broker's default.
        AtMostOnce = "at-most-once",
        /// Messages stay in the queue until the dead-letter queues have them. Needs [`QueueOverflow::RejectPublish`].
        AtLeastOnce = "at-least-once",
    }

    /// The node of a cluster on which the leader of a queue starts (`x-queue-leader-locator`).
    LeaderLocator {
        /// The node that this client is connected to.
        ClientLocal = "client-local",
        /// A node with few leaders.
        Balanced = "balanced",
    }

    /// How a `headers` exchange compares the headers of a message with those of a binding (`x-match`). Each variant
    /// says which headers must match.
    HeadersMatch {
        /// All headers of the binding, except those that begin with `x-`.
        All = "all",
        /// At least one header of the binding. Those that begin with `x-` are ignored.
        Any = "any",
        /// All headers of the binding (RabbitMQ since 3.10).
        AllWithX = "all-with-x",
        /// At least one header of the binding (RabbitMQ since 3.10).
        AnyWithX = "any-with-x",
    }
}

impl HeadersMatch {
    /// The arguments of a binding for messages with these headers. The value [`Value::Void`] matches any value of a
    /// header.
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
        let how = (short!("x-match"), Value::from(self.as_str()));
        std::iter::once(how).chain(&headers).collect()
    }
}

/// Where a consumer begins to read a stream (`x-stream-offset`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum StreamOffset {
    /// At the oldest message.
    First,
    /// At the last chunk of messages.
    Last,
    /// At the next message that is published. The broker's default.
    Next,
    /// At this offset, counted from 0. At most `i64::MAX`.
    Offset(u64),
    /// At the first message published after this time, in whole seconds. A time before 1970 (UTC) is invalid.
    Timestamp(SystemTime),
}

impl StreamOffset {
    pub(in crate::api) fn value(self) -> Option<Value<'static>> {
        Some(match self {
            StreamOffset::First => "first".into(),
            StreamOffset::Last => "last".into(),
            StreamOffset::Next => "next".into(),
            StreamOffset::Offset(offset) => super::length(offset)?.into(),
            StreamOffset::Timestamp(at) => {
                let since = at.duration_since(SystemTime::UNIX_EPOCH).ok()?;
                Value::Timestamp(since.as_secs())
            }
        })
    }
}
