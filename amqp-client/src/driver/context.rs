//! Propagates the trace context in message headers (W3C: `traceparent` and `tracestate`). The application's
//! OpenTelemetry propagator writes and reads these headers.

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
    *unsent = Unsent::new(publication);
}

/// Makes the span a child of the message's trace context, if the message has a trace context.
pub(super) fn extract(delivery: &Delivery, span: &Span) {
    let headers = delivery.headers().unwrap_or_default();
    let text = |name: &str| Some((name.to_owned(), headers.get_str(name)?.to_owned()));
    let names = get_text_map_propagator(|it| it.fields().map(str::to_owned).collect::<Vec<_>>());
    let headers: HashMap<_, _> = names.iter().filter_map(|name| text(name)).collect();
    let context = get_text_map_propagator(|it| it.extract(&headers));
    // The error is ignored, because `set_parent` fails whenever no `tracing` subscriber records the span.
    let _ = span.set_parent(context);
}
