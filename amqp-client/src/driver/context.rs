//! Propagates the trace context in message headers (W3C: `traceparent` and `tracestate`). The application's
//! OpenTelemetry propagator writes and reads these headers.

use std::collections::HashMap;

use amqp_codec::Table;
use opentelemetry::Context;
use opentelemetry::global::get_text_map_propagator;
use opentelemetry::trace::{SpanContext, TraceContextExt};
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

use crate::message::{Message, Unsent};
use crate::proto::Delivery;

/// Puts the context of the span into the message, unless the message already has a trace context. For example, a
/// message from an outbox may carry the context of the request that created it.
pub(super) fn inject(span: &Span, unsent: &mut Unsent) {
    let mut headers = HashMap::new();
    get_text_map_propagator(|it| it.inject_context(&span.context(), &mut headers));
    // An empty tracestate is left out.
    headers.retain(|_, value| !value.is_empty());
    // Malformed headers can be ignored here, because they make the publish fail later.
    let existing = unsent.publication().message.headers_checked();
    let existing = existing.ok().flatten().unwrap_or_default();
    if headers.is_empty() || headers.keys().any(|name| existing.contains_key(name)) {
        return;
    }
    let mut publication = unsent.take();
    for (name, value) in headers {
        publication.message = publication.message.header(name, value);
    }
    unsent.put_back(publication);
}

/// Links the span of a publish to the trace context that its message already has, if any. The span is then not the
/// origin of the message, so the conventions give it another kind.
pub(super) fn link(span: &Span, message: &Message) {
    let headers = message.headers_checked().ok().flatten();
    let origin = origin(&headers.unwrap_or_default());
    if origin.is_valid() {
        span.record("otel.kind", "client");
        span.add_link(origin);
    }
}

pub(super) fn link_delivery(span: &Span, delivery: &Delivery) {
    span.add_link(origin(&delivery.headers().unwrap_or_default()));
}

/// Makes the span a child of the message's trace context, if the message has a trace context. Links keep the
/// connection to that context and to the current span, which would otherwise be the parent.
pub(super) fn extract(delivery: &Delivery, span: &Span) {
    if span.is_disabled() {
        return;
    }
    let headers = delivery.headers().unwrap_or_default();
    let origin = origin(&headers);
    if origin.is_valid() {
        span.add_link(origin);
        span.add_link(Span::current().context().span().span_context().clone());
    }
    // The error is ignored, because `set_parent` fails whenever no `tracing` subscriber records the span.
    let _ = span.set_parent(read(&headers, &Context::current()));
}

/// Returns the span in which a message was created. It is invalid if the headers name none.
fn origin(headers: &Table<'_>) -> SpanContext {
    read(headers, &Context::new()).span().span_context().clone()
}

fn read(headers: &Table<'_>, base: &Context) -> Context {
    let text = |name: &str| Some((name.to_owned(), headers.get_str(name)?.to_owned()));
    get_text_map_propagator(|propagator| {
        let fields: HashMap<String, String> = propagator.fields().filter_map(text).collect();
        propagator.extract_with_context(base, &fields)
    })
}
