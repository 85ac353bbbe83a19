//! A web service whose handlers share one publisher.
//!
//! - `POST /orders` publishes an order, and responds after the broker's confirm. The header `Idempotency-Key` becomes
//!   the message id, so that consumers can recognise a repeated order.
//! - `GET /health` responds with 200 if the service is ready, and otherwise with 503 and the reasons.
//! - `GET /metrics` returns metrics for Prometheus.
#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use std::time::Duration;

use amqp_client::client::{FailureReason, Unroutable};
use amqp_client::{Client, ClientOptions, Message, Publisher, QueueDeclare, Topology};
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::{get, post};
use axum::{Router, body::Bytes};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
#[cfg(unix)]
use tokio::signal::unix::{SignalKind, signal};

#[derive(Clone)]
struct Service {
    client: Client,
    publisher: Publisher,
    metrics: PrometheusHandle,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    amqp_examples::answer_version();
    // Install the metrics recorder first, because the client looks for a recorder when it connects.
    let metrics = PrometheusBuilder::new().install_recorder()?;
    let recorder = metrics.clone();
    tokio::spawn(async move {
        // Without upkeep, the recorder keeps every histogram sample until somebody reads the metrics.
        loop {
            tokio::time::sleep(Duration::from_secs(5)).await;
            recorder.run_upkeep();
        }
    });
    // While the broker blocks publishers, the service's consumers and declarations go on.
    let options = ClientOptions::try_from(amqp_examples::broker().await?)?.separate_connections();
    let client = Client::connect(options).await?;
    let publisher = client
        .publisher()
        .deadline(Duration::from_secs(5))
        .on_unroutable(|_| Unroutable::park("unroutable"));
    let topology = Topology::new()
        .queue(QueueDeclare::new("orders").durable())
        .queue(QueueDeclare::new("unroutable").durable());
    client.declare(topology).await?;

    let routes = Router::new()
        .route("/orders", post(order))
        .route("/health", get(health))
        .route("/metrics", get(show_metrics))
        .with_state(Service {
            client: client.clone(),
            publisher,
            metrics,
        });
    // Containers are stopped by SIGTERM. Windows has none, so Ctrl-Break takes its place there.
    #[cfg(unix)]
    let mut terminate = signal(SignalKind::terminate())?;
    #[cfg(windows)]
    let mut terminate = tokio::signal::windows::ctrl_break()?;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    println!("http://{}", listener.local_addr()?);
    let stop = async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    };
    axum::serve(listener, routes)
        .with_graceful_shutdown(stop)
        .await?;
    client.close().await?;
    Ok(())
}

async fn order(
    State(service): State<Service>,
    headers: HeaderMap,
    order: Bytes,
) -> (StatusCode, String) {
    let key = headers.get("idempotency-key");
    let Some(key) = key.filter(|key| (1..=255).contains(&key.len())) else {
        let text = "the header Idempotency-Key must have 1 to 255 bytes";
        return (StatusCode::BAD_REQUEST, text.to_owned());
    };
    let message = Message::new(order).message_id(key.as_bytes());
    match service.publisher.publish("", "orders", message).await {
        Ok(published) => (StatusCode::CREATED, published.id.to_string()),
        Err(failure) => match failure.reason {
            // The order may have reached a queue, so a caller that retries must use the same idempotency key.
            FailureReason::Unknown(_) => (StatusCode::GATEWAY_TIMEOUT, failure.to_string()),
            _ => (StatusCode::SERVICE_UNAVAILABLE, failure.to_string()),
        },
    }
}

async fn health(State(service): State<Service>) -> (StatusCode, String) {
    let health = service
        .client
        .health()
        .in_flight(1_000, Duration::from_secs(2))
        .confirm_latency(Duration::from_secs(1));
    let status = match health.is_ready() {
        true => StatusCode::OK,
        false => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, health.to_string())
}

async fn show_metrics(State(service): State<Service>) -> String {
    // As a side effect, `metrics()` passes the current counts to the recorder.
    service.client.metrics();
    service.metrics.render()
}
