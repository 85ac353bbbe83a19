//! What an OpenTelemetry exporter receives for a message: one trace, with the names of the conventions.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use amqp_client::client::Delivery;
use amqp_client::{
    Binding, Connection, ExchangeDeclare, ExchangeKind, Publication, QueueDeclare, Topology,
};
use amqp_tests::Version;
use futures_util::SinkExt;
use opentelemetry::trace::{SpanKind, Status, TracerProvider};
use opentelemetry::{Value, global};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{InMemorySpanExporter, SdkTracerProvider, SpanData};
use tokio::sync::oneshot;
use tracing::Instrument;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::layer::SubscriberExt;

use crate::support::*;

#[tokio::test]
async fn a_message_is_one_trace_from_the_request_to_its_ack() {
    let broker = amqp_broker::Broker::start().await.unwrap();
    one_trace(broker.address()).await;
}

#[tokio::test]
async fn a_message_is_one_trace_through_v4_3() {
    let node = amqp_tests::Broker::shared(Version::V4_3).await;
    one_trace(node.address()).await;
}

/// Threads can have their own subscribers.
#[tokio::test]
async fn a_connection_opened_under_one_subscriber_is_used_under_another() {
    let broker = amqp_broker::Broker::start().await.unwrap();
    let subscriber = || crate::subscribe(tracing_subscriber::registry());
    let connection = {
        let _guard = subscriber();
        soon("a connection", Connection::open(broker.url()))
            .await
            .unwrap()
    };
    let _guard = subscriber();
    soon("a channel", connection.open_channel()).await.unwrap();
}

/// Most services do not record the client's own spans.
#[tokio::test]
async fn the_trace_goes_on_if_spans_below_info_are_off() {
    let exporter = InMemorySpanExporter::default();
    let _guard = record(&exporter, LevelFilter::INFO);
    let (_broker, client) = stage().await;
    let publisher = client.publisher();
    let request = async {
        let publish = publisher.publish("", "work", message("tea"));
        publish.await.unwrap();
        let mut sink = publisher.sink(1);
        let milk = Publication::new("", "work", message("milk")).unwrap();
        sink.send(milk).await.unwrap();
        sink.close().await.unwrap();
    };
    let request = request.instrument(tracing::info_span!("request"));
    soon("the publishes", request).await;
    let mut subscription = consume(&client, "work").await;
    for _ in 0..2 {
        let delivery = next(&mut subscription).await;
        let span = delivery.process_span();
        span.in_scope(|| tracing::info_span!("INSERT bill").in_scope(|| {}));
        delivery.ack();
    }
    let spans = exporter.get_finished_spans().unwrap();
    let traces: HashSet<_> = spans
        .iter()
        .map(|span| span.span_context.trace_id())
        .collect();
    assert_eq!(traces.len(), 1, "{:?}", names(&spans));
}

#[tokio::test]
async fn a_result_continues_the_trace_of_its_delivery() {
    let _guard = record(&InMemorySpanExporter::default(), LevelFilter::INFO);
    let (broker, client) = stage().await;
    let next = broker.queue("next");
    next.declare();
    // The first attempt fails.
    let _nack = broker.on_publish("next").nack().once();
    let trace = "0af7651916cd43dd8448eb211c80319c";
    let order = message("tea").header("traceparent", format!("00-{trace}-b7ad6b7169203331-01"));
    client.publisher().publish("", "work", order).await.unwrap();

    let results = [(); 2].map(|()| Publication::new("", "next", message("bill")).unwrap());
    let handle = move |_| std::future::ready(Ok::<_, &str>(results.clone()));
    let stop = async { drop(next.wait_for(2).await) };
    let run = client.worker("work").run_with_results(handle, stop);
    soon("the worker", run).await.unwrap();
    assert_eq!(next.ready(), 2);
    for result in next.messages() {
        let headers = result.headers();
        assert!(headers.get_str("traceparent").unwrap().contains(trace));
    }
}

/// The program may publish it again in another trace.
#[tokio::test]
async fn a_batch_gives_a_message_back_without_a_trace() {
    let _guard = record(&InMemorySpanExporter::default(), LevelFilter::INFO);
    let (_broker, client) = stage().await;
    let mut batch = client.publisher().batch();
    batch.add("", "nowhere", message("tea"));
    let finish = batch.finish().instrument(tracing::info_span!("request"));
    let failure = soon("the batch", finish).await.remove(0).unwrap_err();
    assert_eq!(failure.publication.message.properties().headers, None);
}

/// An outbox stores a message with the trace of its request.
#[tokio::test]
async fn a_message_keeps_the_trace_that_it_has() {
    let exporter = InMemorySpanExporter::default();
    let _guard = record(&exporter, LevelFilter::TRACE);
    let (broker, client) = stage().await;
    let context = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let stored = message("tea").header("traceparent", context);
    let publisher = client.publisher();
    let relay = publisher.publish("", "work", stored);
    let relay = relay.instrument(tracing::info_span!("relay"));
    soon("the publish", relay).await.unwrap();
    let messages = broker.queue("work").messages();
    let headers = format!("{:?}", messages[0].headers());
    assert!(headers.contains(context), "{headers}");

    let delivery = client.get("work").await.unwrap().unwrap();
    drop(delivery.process_span());
    let spans = exporter.get_finished_spans().unwrap();
    for (name, kind) in [
        ("publish work", SpanKind::Client),
        ("get work", SpanKind::Client),
        ("process work", SpanKind::Consumer),
    ] {
        let span = spans.iter().find(|span| span.name == name).unwrap();
        let links: Vec<String> = (span.links.iter())
            .map(|link| link.span_context.span_id().to_string())
            .collect();
        assert_eq!(links, ["b7ad6b7169203331"], "{name}");
        assert_eq!(span.span_kind, kind, "{name}");
    }
}

#[tokio::test]
async fn exactly_the_failed_operations_have_the_status_error() {
    let exporter = InMemorySpanExporter::default();
    let _guard = record(&exporter, LevelFilter::TRACE);
    let (broker, client) = stage().await;
    // The second message finds no room at first, which is no failure.
    let narrow = client.publisher().in_flight(1, 100);
    let publish = || narrow.publish("", "work", message("tea"));
    publish().await.unwrap();
    tokio::try_join!(publish(), publish()).unwrap();
    let unroutable = narrow.publish("", "nowhere", message("tea"));
    unroutable.await.unwrap_err();
    broker.queue("lost").declare();
    let lost = broker.on_publish("lost").lose().always();
    let mut batch = narrow.batch();
    batch.add("", "lost", message("tea"));
    tokio::select! {
        _ = batch.finish() => unreachable!(),
        _ = lost.wait_until_applied(1) => {}
    }
    client.get("missing").await.unwrap_err();

    let mut subscription = consume(&client, "work").await;
    for settle in [Delivery::ack, Delivery::reject] {
        let delivery = next(&mut subscription).await;
        delivery.process_span().in_scope(|| settle(&delivery));
    }
    let late = next(&mut subscription).await;
    reconnected(&client, || cut(&broker)).await;
    late.ack();

    let mut failed: Vec<String> = Vec::new();
    for span in exporter.get_finished_spans().unwrap() {
        if attribute(&span, "messaging.operation.type").is_some() {
            let kind = attribute(&span, "error.type");
            assert_eq!(kind.is_none(), span.status == Status::Unset, "{span:?}");
            failed.extend(kind.map(|kind| format!("{}: {kind}", span.name)));
        }
    }
    assert_eq!(
        failed,
        [
            "publish nowhere: returned",
            "publish lost: unknown",
            "get missing: ChannelClosed",
            "process work: rejected",
            "ack work: comes_again",
        ]
    );
}

#[tokio::test]
async fn each_call_for_a_batch_has_a_span_that_links_to_its_messages() {
    let exporter = InMemorySpanExporter::default();
    let _guard = record(&exporter, LevelFilter::INFO);
    let (broker, client) = stage().await;
    for body in ["tea", "poison"] {
        let order = message(body).message_id(body);
        client.publisher().publish("", "work", order).await.unwrap();
    }
    let handle = async |batch: Vec<Arc<Delivery>>| {
        tracing::info_span!("INSERT").in_scope(|| {});
        match batch.iter().any(|order| order.body() == b"poison") {
            true => Err("no"),
            false => Ok(()),
        }
    };
    let stop = async { drop(broker.queue("work.parked").wait_for(1).await) };
    let worker = client.worker("work").retries(0, Duration::ZERO);
    let run = worker.run_batches(2, Duration::MAX, handle, stop);
    soon("the worker", run).await.unwrap();

    let spans = exporter.get_finished_spans().unwrap();
    let with_id = |id| {
        let mut spans = spans.iter();
        spans
            .find(|span| span.span_context.span_id() == id)
            .unwrap()
    };
    let describe = |span: &SpanData, key| {
        let error = attribute(span, "error.type").unwrap_or("ok".into());
        format!("{} {} {error}", span.name, attribute(span, key).unwrap())
    };
    let inserts = spans.iter().filter(|span| span.name == "INSERT");
    let calls = inserts.map(|insert| {
        let call = with_id(insert.parent_span_id);
        let links = call.links.iter();
        let messages = links.map(|link| with_id(link.span_context.span_id()));
        let messages = messages.map(|span| describe(span, "messaging.message.id"));
        let call = describe(call, "messaging.batch.message_count");
        format!("{call}: {}", Vec::from_iter(messages).join(", "))
    });
    assert_eq!(
        Vec::from_iter(calls),
        [
            "batch 2 error: process work tea ok, process work poison error",
            "batch 1 ok: process work tea ok",
            "batch 1 error: process work poison error",
        ]
    );
}

/// Passes the spans of this thread to the exporter.
fn record(exporter: &InMemorySpanExporter, level: LevelFilter) -> DefaultGuard {
    let provider = SdkTracerProvider::builder()
        .with_simple_exporter(exporter.clone())
        .build();
    global::set_text_map_propagator(TraceContextPropagator::new());
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("service"));
    crate::subscribe(tracing_subscriber::registry().with(level).with(layer))
}

/// A web request publishes an order, and a worker handles it.
async fn one_trace(broker: SocketAddr) {
    let exporter = InMemorySpanExporter::default();
    let _guard = record(&exporter, LevelFilter::TRACE);
    let client = connect(options(broker)).await;

    let topology = Topology::new()
        .exchange(ExchangeDeclare::new("shop", ExchangeKind::Topic).durable())
        .queue(QueueDeclare::new("billing").durable())
        .binding(Binding::queue("billing").to("shop").key("order.*"));
    soon("the topology", client.declare(topology))
        .await
        .unwrap();
    let (handled, stop) = oneshot::channel::<()>();
    let handled = std::sync::Mutex::new(Some(handled));
    let bill = move |_: Arc<Delivery>| {
        let handled = handled.lock().unwrap().take();
        async move {
            tracing::info_span!("INSERT bill").in_scope(|| {});
            drop(handled);
            Ok::<_, String>(())
        }
    };
    let order = message("tea")
        .message_id("order-17")
        .correlation_id("cart-3");
    let publisher = client.publisher();
    let request = async {
        publisher
            .publish("shop", "order.created", order)
            .await
            .unwrap();
    }
    .instrument(tracing::info_span!("POST /orders"));
    soon("the publish", request).await;
    let worker = client.worker("billing").run(bill, async { _ = stop.await });
    soon("the worker", worker).await.unwrap();

    let spans = exporter.get_finished_spans().unwrap();
    let named = |name: &str| {
        let found = spans.iter().find(|span| span.name == name);
        found.unwrap_or_else(|| panic!("no span '{name}' in {:?}", names(&spans)))
    };
    let request = named("POST /orders");
    let publish = named("publish shop:order.created");
    let process = named("process shop:order.created:billing");
    let insert = named("INSERT bill");
    let ack = named("ack shop:order.created:billing");
    for (child, parent) in [
        (publish, request),
        (process, publish),
        (insert, process),
        (ack, process),
    ] {
        assert_eq!(
            child.span_context.trace_id(),
            request.span_context.trace_id(),
            "{}",
            child.name
        );
        assert_eq!(
            child.parent_span_id,
            parent.span_context.span_id(),
            "{}",
            child.name
        );
    }
    for (span, kind, operation, kind_of_operation, destination) in [
        (
            publish,
            SpanKind::Producer,
            "publish",
            "send",
            "shop:order.created",
        ),
        (
            process,
            SpanKind::Consumer,
            "process",
            "process",
            "shop:order.created:billing",
        ),
        (
            ack,
            SpanKind::Client,
            "ack",
            "settle",
            "shop:order.created:billing",
        ),
    ] {
        assert_eq!(span.span_kind, kind, "{}", span.name);
        for (key, value) in [
            ("messaging.system", "rabbitmq"),
            ("messaging.operation.name", operation),
            ("messaging.operation.type", kind_of_operation),
            ("messaging.destination.name", destination),
            ("messaging.message.id", "order-17"),
        ] {
            assert_eq!(
                attribute(span, key).as_deref(),
                Some(value),
                "{} {key}",
                span.name
            );
        }
    }
    for span in [publish, process, ack] {
        let (key, id) = (
            "messaging.rabbitmq.destination.routing_key",
            "messaging.message.conversation_id",
        );
        assert_eq!(attribute(span, key).as_deref(), Some("order.created"));
        assert_eq!(attribute(span, id).as_deref(), Some("cart-3"));
    }
    assert_eq!(
        attribute(process, "messaging.rabbitmq.message.delivery_tag").as_deref(),
        Some("1")
    );
}

fn attribute(span: &SpanData, key: &str) -> Option<String> {
    let attribute = span.attributes.iter().find(|it| it.key.as_str() == key)?;
    Some(match &attribute.value {
        Value::String(text) => text.to_string(),
        other => other.to_string(),
    })
}

fn names(spans: &[SpanData]) -> Vec<&str> {
    spans.iter().map(|span| &*span.name).collect()
}
