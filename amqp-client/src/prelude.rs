//! The names that a program with a [`Client`] needs, in one import.
//!
//! ```
//! use amqp_client::prelude::*;
//!
//! async fn next_order(orders: &mut Subscription) -> Option<Delivery> {
//!     orders.next().await
//! }
//! ```
//!
//! [`Delivery`] and [`Acker`] are the types that belong to a [`Subscription`] and a [`Worker`]. The types with the same
//! names in the crate's root belong to a [`Consumer`](crate::Consumer) on a single connection.

pub use crate::client::{
    Acker, Batch, Client, ClientEvent, ClientOptions, Delivery, FailureReason, FireAndForget,
    HandlerError, Health, Interruption, Item, NotReady, NotSentReason, PublishFailure, PublishSink,
    Published, Publisher, RequestFailure, Requester, Server, Settled, State, Subscription,
    Topology, TopologyError, Transaction, TxDelivery, TxSubscription, Unroutable, Verdict, Worker,
};
pub use crate::codec::Table;
pub use crate::config::Tls;
pub use crate::error::{CommitError, Error, ErrorKind};
pub use crate::{
    Binding, BrokerKind, Committed, ConnectOptions, Consume, Credentials, DeadLetterStrategy,
    ExchangeDeclare, ExchangeKind, HeadersMatch, LeaderLocator, Message, Publication, QueueDeclare,
    QueueOverflow, QueueType, StreamOffset, Uri, table,
};
