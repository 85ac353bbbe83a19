//! What a workload may use, and what it demands.

use core::fmt;

macro_rules! features {
    (
        of_peers { $($(#[$basic_doc:meta])* $basic:ident = $basic_name:literal,)* }
        further { $($(#[$further_doc:meta])* $further:ident = $further_name:literal,)* }
    ) => {
        /// Something that a [`Workload`](super::Workload) uses or demands only if you choose it.
        /// Without any, it still declares and deletes queues, publishes to the default exchange,
        /// gets, consumes, cancels and acks. `Display` gives a name such as `no-wait`.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Feature {
            $($(#[$basic_doc])* $basic,)*
            $($(#[$further_doc])* $further,)*
        }

        impl Feature {
            /// Every feature. A later version may add more at the end.
            pub const ALL: &'static [Self] = &[$(Self::$basic,)* $(Self::$further,)*];
            /// Those of [`Peer::client`](super::Peer::client), besides [`Self::Expiration`].
            pub const BASIC: &'static [Self] = &[$(Self::$basic,)*];
        }

        impl fmt::Display for Feature {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(match self {
                    $(Self::$basic => $basic_name,)*
                    $(Self::$further => $further_name,)*
                })
            }
        }
    };
}

// Saved cases know a feature by its position.
features! {
    of_peers {
        /// Publisher confirms, if the broker announces them.
        Confirms = "confirms",
        /// basic.nack, if the broker announces it.
        Nack = "nack",
        /// Bindings between exchanges, if the broker announces them.
        ExchangeBindings = "exchange-bindings",
        /// tx.select, tx.commit and tx.rollback.
        Transactions = "transactions",
        /// basic.reject.
        Reject = "reject",
        /// basic.recover with `requeue`.
        Recover = "recover",
        /// basic.qos with a prefetch count.
        Prefetch = "prefetch",
        /// The flag `no-wait`.
        NoWait = "no-wait",
        /// The flag `mandatory`.
        Mandatory = "mandatory",
        /// Messages without a body.
        EmptyBodies = "empty-bodies",
        /// Bodies of more than 4,000 bytes, which may need several frames.
        LargeBodies = "large-bodies",
        /// Headers, with every type of value.
        Headers = "headers",
        /// A message that comes again must have the flag `redelivered`.
        Redelivered = "redelivered",
        /// Exclusive queues that get their names from the broker.
        ServerNamedQueues = "server-named-queues",
        /// The other queues are durable.
        DurableQueues = "durable-queues",
        /// queue.purge.
        Purge = "purge",
        /// queue.unbind and exchange.unbind.
        Unbind = "unbind",
        /// Exchanges of the type `direct`.
        DirectExchanges = "direct-exchanges",
        /// Exchanges of the type `fanout`.
        FanoutExchanges = "fanout-exchanges",
        /// Exchanges of the type `topic`.
        TopicExchanges = "topic-exchanges",
        /// Exchanges of the type `headers`.
        HeadersExchanges = "headers-exchanges",
    }
    further {
        /// Some messages have the name of the user in the property `user_id`.
        UserId = "user-id",
        /// Bodies and properties vary more. Each delivery and return must have the exchange, the
        /// routing key and every property and header of its publish. The broker may add properties
        /// and headers, sort tables, and change the type of an integer.
        WholeMessages = "whole-messages",
        /// Messages of one channel, exchange and priority must leave a queue in their order, for
        /// each consumer and for gets. Those that may have been requeued are exempt.
        Order = "order",
        /// Up to three connections at a time share the queues, and close in the midst of their work.
        Connections = "connections",
        /// With `Connections`, those after the first are also cut, at any byte of a publish, an
        /// ack or a commit. What they had not settled must come again.
        Cuts = "cuts",
        /// With `DurableQueues`, the broker is [restarted](super::Action::Restart) once or twice.
        /// Durable queues, exchanges and bindings must survive, with the persistent messages that
        /// were confirmed or committed. What was not committed must not appear. Acked messages may
        /// come again, and `redelivered` may be forgotten.
        Restarts = "restarts",
        /// Each consumer with room must get the messages of its queue, whatever becomes of other
        /// consumers. Some have the same tag and, with `Connections`, the same channel number. Now
        /// and then the client ends all consumers of a queue but one, and waits until that one is
        /// served. The broker may cancel a consumer only if its queue is deleted.
        EachConsumer = "each-consumer",
        /// Some messages have the `expiration` 600000, which RabbitMQ reads as ten minutes. The
        /// specification leaves the format open. A workload has this feature even if you do not
        /// choose it, unless it comes from [`Workload::with_only`](super::Workload::with_only).
        Expiration = "expiration",
    }
}

impl Feature {
    /// The capability by which a broker announces this feature, if it is an extension.
    pub fn capability(self) -> Option<&'static str> {
        match self {
            Self::Confirms => Some("publisher_confirms"),
            Self::Nack => Some("basic.nack"),
            Self::ExchangeBindings => Some("exchange_exchange_bindings"),
            _ => None,
        }
    }
}
