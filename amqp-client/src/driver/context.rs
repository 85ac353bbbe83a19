//! The trace context in the headers of messages (W3C: `traceparent` and `tracestate`). The application's propagator
//! writes and reads it.

use std::collections::HashMap;

use opentelemetry::global::get_text_map_propagator;
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

use crate::message::Unsent;
use crate::proto::Delivery;

/// Puts the context of the span into the message, unless the message already has a trace context. For example, a
/// message from an outbox may carry the context of the request that created it.
pub(super) fn inject(span: &Span, unsent: &mut Unsent) {
    let mut headers = HashMap::new();
    get_text_map_propagator(|it| it.inject_context(&span.context(), &mut headers));
    // An empty tracestate is left out.
    headers.retain(|_, value| !value.is_empty());
    // Malformed headers are refused when the message is sent.
    let present = unsent.publication().message.headers_checked();
    let present = present.ok().flatten().unwrap_or_default();
    if headers.is_empty() || headers.keys().any(|name| present.contains_key(name)) {
        return;
    }
    let mut publication = unsent.take();
    for (name, value) in headers {
        publication.message = publication.message.header(name, value);
    }
    *unsent = Unsent::new(publication);
}

/// Makes the span a child of the context in the message, if there is one.
pub(super) fn extract(delivery: &Delivery, span: &Span) {
    let headers = delivery.headers().unwrap_or_default();
    let text = |name: &str| Some((name.to_owned(), headers.get_str(name)?.to_owned()));
    let names = get_text_map_propagator(|it| it.fields().map(str::to_owned).collect::<Vec<_>>());
    let headers: HashMap<_, _> = names.iter().filter_map(|name| text(name)).collect();
    let context = get_text_map_propagator(|it| it.extract(&headers));
    // This fails if no subscriber wants the span.
    let _ = span.set_parent(context);
}
