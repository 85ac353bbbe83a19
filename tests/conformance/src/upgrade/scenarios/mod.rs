//! What ordinary applications do. No scenario knows a version, or expects a result.
//!
//! A scenario should show one thing. Scenarios that would show the same cause share a topic.

mod answers;
mod deliveries;
mod limits;
mod order;
mod routing;

use super::scenario::Topic;
pub(super) use answers::DECLARATION;

/// If one cause shows under several topics, the first of them gives the change its name. So a new
/// topic goes to the end.
pub(super) static TOPICS: &[Topic] = &[
    deliveries::DELIVERIES,
    limits::DELIVERY_LIMIT,
    limits::REPEATED_NACKS,
    limits::DEAD_LETTERS,
    limits::EXPIRY,
    limits::LENGTH_LIMIT,
    limits::REQUEUE_WHEN_FULL,
    limits::BYTE_LIMIT,
    deliveries::TRANSACTIONS,
    deliveries::STREAM_OFFSET,
    routing::ROUTING,
    routing::MESSAGE_SIZE,
    routing::FRAME_MAX,
    order::REQUEUE,
    order::PRIORITIES,
    order::OVERFLOW,
    order::CONSUMERS,
    order::CONSUMER_PRIORITY,
    order::GLOBAL_PREFETCH,
    answers::CONSUMER_TIMEOUT,
    answers::PASSIVE_DECLARE,
    answers::DIRECT_REPLY_TO,
    answers::LIFETIME,
    answers::TRANSIENT_QUEUES,
    answers::PURGE,
    answers::EXCLUSIVE_WITH_LOCATOR,
    answers::TRANSACTION_SIZE,
    order::RAISED_PREFETCH,
    answers::CHANNEL_MAX,
    routing::MANY_KEYS,
    routing::EMPTY_BODY_FRAME,
    order::DELIVERY_TIME,
];
