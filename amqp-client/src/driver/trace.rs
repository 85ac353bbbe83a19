//! Creates `tracing` spans, whose names and attributes follow OpenTelemetry's messaging conventions.
//!
//! A span is a child of the caller's span. No attribute contains a payload, a header's value or a secret.

use std::fmt;

use amqp_codec::ShortStr;
use amqp_codec::content::Property;
use tracing::field::Empty;
use tracing::{Level, Span};

use crate::error::{OneLine, Operation};
use crate::message::{Publication, Unsent};
use crate::outcome::Outcome;
use crate::proto::{self, ChannelId, PublishSeq};

/// The `tracing` target for the spans and events of individual publishes.
macro_rules! message_target {
    () => {
        "amqp_client::publish"
    };
}

/// The span of a publish, which lasts until the outcome is known. If no subscriber has enabled the span, this type
/// holds only a null pointer.
pub(crate) struct PublishSpan(Option<Box<Enabled>>);

struct Enabled {
    span: Span,
    /// The `outcome` and `error.type` of a span that is dropped before it has an outcome.
    on_drop: Option<&'static str>,
}

impl PublishSpan {
    /// Starts the span if a subscriber has enabled it.
    #[inline]
    pub(crate) fn begin(channel: u16, unsent: &mut Unsent) -> Self {
        let enabled = match tracing::level_enabled!(Level::DEBUG) {
            true => begin_publish(channel, unsent.publication()),
            false => None,
        };
        #[cfg(feature = "opentelemetry")]
        match &enabled {
            Some(enabled) => super::context::inject(&enabled.span, unsent),
            None => super::context::inject(&Span::current(), unsent),
        }
        PublishSpan(enabled)
    }

    /// Whether [`begin`](Self::begin) may add a trace context to a message now.
    #[inline]
    pub(crate) fn may_add_context() -> bool {
        cfg!(feature = "opentelemetry")
            && (tracing::level_enabled!(Level::DEBUG) || !Span::current().is_disabled())
    }

    /// Sets the failure that the span reports if it is dropped. `None` means that a drop is no failure.
    pub(crate) fn on_drop(&mut self, failure: Option<&'static str>) {
        if let Some(enabled) = &mut self.0 {
            enabled.on_drop = failure;
        }
    }

    /// Ends the span with the outcome of the publish.
    #[inline]
    pub(crate) fn end(self, channel: u16, seq: PublishSeq, outcome: &Outcome) {
        if self.0.is_some() || tracing::level_enabled!(Level::TRACE) {
            end_publish(self.0, channel, seq, outcome);
        }
    }

    /// Ends the span of a publish that was not sent.
    pub(crate) fn refused(mut self) {
        self.on_drop(Some("refused"));
    }

    /// Ends the span of a publish that was not sent, but will be.
    pub(crate) fn postponed(self) {
        if let Some(enabled) = self.0 {
            enabled.span.record("outcome", "postponed");
        }
    }
}

impl Drop for Enabled {
    fn drop(&mut self) {
        if let Some(failure) = self.on_drop {
            self.span.record("outcome", failure);
            fail(&self.span, failure);
        }
    }
}

pub(super) fn fail(span: &Span, kind: &str) {
    span.record("error.type", kind);
    span.record("otel.status_code", "error");
}

#[cold]
fn begin_publish(channel: u16, publication: &Publication) -> Option<Box<Enabled>> {
    let Publication {
        exchange,
        routing_key,
        message,
    } = publication;
    let properties = message.properties();
    let id = |id| tracing::field::display(OneLine(id));
    tracing::trace!(
        target: message_target!(),
        channel,
        exchange = %OneLine(exchange),
        routing_key = %OneLine(routing_key),
        message_id = properties.message_id.as_ref().map(id),
        mandatory = message.is_mandatory(),
        body_size = message.body().len(),
        "publish"
    );
    if !tracing::enabled!(target: message_target!(), Level::DEBUG) {
        return None;
    }
    let no_queue = ShortStr::default();
    let destination = Destination::new(exchange, routing_key, &no_queue);
    let span = tracing::debug_span!(
        target: message_target!(),
        "publish",
        otel.name = name("publish", &destination),
        otel.kind = "producer",
        messaging.system = "rabbitmq",
        messaging.operation.name = "publish",
        messaging.operation.r#type = "send",
        messaging.destination.name = %destination,
        messaging.destination.anonymous = is_anonymous(&destination).then_some(true),
        messaging.rabbitmq.destination.routing_key = unless_empty(routing_key),
        messaging.message.id = properties.message_id.as_ref().map(id),
        messaging.message.conversation_id = properties.correlation_id.as_ref().map(id),
        messaging.message.body.size = message.body().len(),
        channel,
        mandatory = message.is_mandatory(),
        outcome = Empty,
        "error.type" = Empty,
        otel.status_code = Empty,
    );
    #[cfg(feature = "opentelemetry")]
    super::context::link(&span, message);
    Some(Box::new(Enabled {
        span,
        on_drop: None,
    }))
}

#[cold]
fn end_publish(enabled: Option<Box<Enabled>>, channel: u16, seq: PublishSeq, outcome: &Outcome) {
    let name = match outcome {
        Outcome::Acked => "acked",
        Outcome::Returned(_) => "returned",
        Outcome::Nacked(_) => "nacked",
        Outcome::Unknown { .. } => "unknown",
    };
    if let Some(mut enabled) = enabled {
        enabled.on_drop = None;
        enabled.span.record("outcome", name);
        if !outcome.is_acked() {
            fail(&enabled.span, name);
        }
    }
    tracing::trace!(target: message_target!(), channel, seq = seq.0, outcome = name, "settled");
}

/// Creates the span of a channel, as a child of the connection's span.
pub(crate) fn channel_span(connection: &Span, channel: ChannelId) -> Span {
    // Uses `in_scope` instead of `parent: connection`. An explicit parent makes the subscriber panic if a different
    // subscriber created the parent span.
    connection.in_scope(|| {
        tracing::debug_span!(
            "channel",
            messaging.system = "rabbitmq",
            channel = channel.number,
            incarnation = channel.incarnation,
        )
    })
}

/// Creates the span of a synchronous method. The span lasts until the reply arrives.
pub(crate) fn rpc_span(channel: ChannelId, operation: Operation) -> Span {
    let name: &dyn fmt::Display = match &operation {
        Operation::Reply(method) => method,
        operation => operation,
    };
    tracing::debug_span!(
        "rpc",
        otel.name = %name,
        otel.kind = "client",
        messaging.system = "rabbitmq",
        channel = channel.number,
        "error.type" = Empty,
        otel.status_code = Empty,
    )
}

/// Creates the span of basic.get.
pub(super) fn receive_span(channel: ChannelId, queue: &ShortStr<'_>) -> Span {
    let queue = OneLine(queue);
    tracing::debug_span!(
        "receive",
        otel.name = name("get", &queue),
        otel.kind = "client",
        messaging.system = "rabbitmq",
        messaging.operation.name = "get",
        messaging.operation.r#type = "receive",
        messaging.destination.name = %queue,
        messaging.destination.anonymous = is_anonymous(&queue).then_some(true),
        messaging.rabbitmq.destination.routing_key = Empty,
        messaging.rabbitmq.message.delivery_tag = Empty,
        messaging.message.id = Empty,
        channel = channel.number,
        "error.type" = Empty,
        otel.status_code = Empty,
    )
}

/// Adds the message that basic.get has returned to its span.
pub(super) fn received(span: &Span, delivery: &proto::Delivery) {
    if span.is_disabled() {
        return;
    }
    let (key, tag) = (delivery.routing_key(), delivery.tag().number());
    let id = delivery.message_id().unwrap_or_default();
    span.record(
        "messaging.rabbitmq.destination.routing_key",
        unless_empty(&key),
    );
    span.record("messaging.rabbitmq.message.delivery_tag", tag);
    span.record("messaging.message.id", unless_empty(&id));
    #[cfg(feature = "opentelemetry")]
    super::context::link_delivery(span, delivery);
}

/// The level of the spans for processing a delivery. With the feature `opentelemetry`, these spans link the
/// application's spans to the publisher's trace. The level is `INFO` with that feature, so that the link exists even
/// when `DEBUG` is disabled.
pub(crate) const PROCESS_SPAN_LEVEL: Level = match cfg!(feature = "opentelemetry") {
    true => Level::INFO,
    false => Level::DEBUG,
};

/// Creates the span for processing a delivery.
pub(crate) fn process_span(delivery: &proto::Delivery, queue: &ShortStr<'_>) -> Span {
    if !tracing::level_enabled!(PROCESS_SPAN_LEVEL) {
        return Span::none();
    }
    let (exchange, routing_key) = (delivery.exchange(), delivery.routing_key());
    let source = Destination::new(&exchange, &routing_key, queue);
    let id = |id| tracing::field::display(OneLine(id));
    let span = tracing::span!(
        PROCESS_SPAN_LEVEL,
        "process",
        otel.name = name("process", &source),
        otel.kind = "consumer",
        messaging.system = "rabbitmq",
        messaging.operation.name = "process",
        messaging.operation.r#type = "process",
        messaging.destination.name = %source,
        messaging.destination.anonymous = is_anonymous(&source).then_some(true),
        messaging.rabbitmq.destination.routing_key = unless_empty(&routing_key),
        messaging.rabbitmq.message.delivery_tag = delivery.tag().number(),
        messaging.message.id = delivery.message_id().as_ref().map(id),
        messaging.message.conversation_id = correlation_id(delivery).as_ref().map(id),
        messaging.message.body.size = delivery.body().len(),
        channel = delivery.tag().channel().number,
        "error.type" = Empty,
        otel.status_code = Empty,
    );
    #[cfg(feature = "opentelemetry")]
    super::context::extract(delivery, &span);
    span
}

/// Creates the span for acking, requeuing or rejecting a delivery.
pub(crate) fn settle_span(
    delivery: &proto::Delivery,
    queue: &ShortStr<'_>,
    operation: &'static str,
) -> Span {
    if !tracing::level_enabled!(Level::DEBUG) {
        return Span::none();
    }
    let (exchange, routing_key) = (delivery.exchange(), delivery.routing_key());
    let source = Destination::new(&exchange, &routing_key, queue);
    tracing::debug_span!(
        "settle",
        otel.name = name(operation, &source),
        otel.kind = "client",
        messaging.system = "rabbitmq",
        messaging.operation.name = operation,
        messaging.operation.r#type = "settle",
        messaging.destination.name = %source,
        messaging.destination.anonymous = is_anonymous(&source).then_some(true),
        messaging.rabbitmq.destination.routing_key = unless_empty(&routing_key),
        messaging.rabbitmq.message.delivery_tag = delivery.tag().number(),
        messaging.message.id = delivery.message_id().as_ref().and_then(unless_empty),
        messaging.message.conversation_id = correlation_id(delivery).as_ref().and_then(unless_empty),
        "error.type" = Empty,
        otel.status_code = Empty,
    )
}

fn correlation_id(delivery: &proto::Delivery) -> Option<ShortStr<'_>> {
    delivery.short_str(Property::CorrelationId)
}

/// Returns the name of a span. Omits a destination with a server-generated name, to keep the number of distinct span
/// names small.
fn name(operation: &str, destination: &dyn fmt::Display) -> String {
    match is_anonymous(destination) {
        true => operation.to_owned(),
        false => format!("{operation} {destination}"),
    }
}

/// Whether the destination has a name that the server has generated.
fn is_anonymous(destination: &dyn fmt::Display) -> bool {
    let destination = destination.to_string();
    ["amq.gen-", "amq.rabbitmq.reply-to"]
        .into_iter()
        .any(|prefix| destination.contains(prefix))
}

fn unless_empty(text: &ShortStr<'_>) -> Option<impl tracing::Value> {
    (!text.is_empty()).then(|| tracing::field::display(OneLine(text)))
}

/// The destination of a message, shown as `exchange:routing_key:queue`. Omits empty parts, and the
/// queue if it equals the routing key.
struct Destination<'a>([Option<&'a ShortStr<'a>>; 3]);

impl<'a> Destination<'a> {
    fn new(exchange: &'a ShortStr<'a>, key: &'a ShortStr<'a>, queue: &'a ShortStr<'a>) -> Self {
        Destination([Some(exchange), Some(key), (queue != key).then_some(queue)])
    }
}

impl fmt::Display for Destination<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = self.0.into_iter().flatten().filter(|part| !part.is_empty());
        let Some(first) = parts.next() else {
            return f.write_str("amq.default");
        };
        OneLine(first).fmt(f)?;
        parts.try_for_each(|part| write!(f, ":{}", OneLine(part)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn span_names_omit_server_generated_names() {
        assert_eq!(name("publish", &"orders"), "publish orders");
        assert_eq!(name("publish", &"amq.rabbitmq.reply-to.g1h2"), "publish");
        assert_eq!(name("process", &"events:key:amq.gen-JzTY"), "process");
    }

    #[test]
    fn destinations_omit_empty_parts() {
        let name = |exchange: &'static str, routing_key: &'static str, queue: &'static str| {
            let (exchange, routing_key, queue) = (
                ShortStr::from_static(exchange),
                ShortStr::from_static(routing_key),
                ShortStr::from_static(queue),
            );
            Destination::new(&exchange, &routing_key, &queue).to_string()
        };
        assert_eq!(name("ex", "key", ""), "ex:key");
        assert_eq!(name("ex", "", ""), "ex");
        assert_eq!(name("", "q", "q"), "q");
        assert_eq!(name("", "", ""), "amq.default");
        assert_eq!(name("ex", "key", "q"), "ex:key:q");
        assert_eq!(name("ex", "", "q"), "ex:q");
        assert_eq!(name("", "", "q"), "q");
        // The routing key is untrusted input, so control characters are escaped before they reach a terminal or a log.
        assert_eq!(name("", "a\nb\x1b[2J", "q"), "a\\nb\\u{1b}[2J:q");
    }
}
