//! Marks the spans of deliveries that have failed.

use tracing::Span;

use crate::client::metrics::snapshot::Failure;

/// Marks the current span as failed, if it is the span of processing a delivery.
pub(super) fn fail_process_span(failure: Failure) {
    let span = Span::current();
    if (span.metadata())
        .is_some_and(|it| it.name() == "process" && it.target().starts_with("amqp_client::"))
    {
        fail_span(&span, failure.name());
    }
}

pub(in crate::client) fn fail_span(span: &Span, kind: &'static str) {
    span.record("error.type", kind);
    span.record("otel.status_code", "error");
}
