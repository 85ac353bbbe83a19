//! A whole service that loses no message. The guide's page "A service for production" explains it.
//!
//! It needs a broker in `AMQP_URL`, and serves HTTP on the address in `LISTEN`:
//!
//! - `POST /shipments` publishes a shipment such as `{"id": 1, "item": "tea"}`.
//! - `GET /health` responds with 200 if the service is ready, and otherwise with 503.
//! - `GET /metrics` returns metrics for Prometheus.
#![allow(clippy::print_stdout, reason = "printing is what it is for")]

use std::error::Error;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use amqp_client::prelude::*;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Router, body::Bytes};
use futures_util::{FutureExt, TryFutureExt};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

fn topology() -> Topology {
    let binding = Binding::queue("shipments").to("warehouse");
    Topology::new()
        .exchange(ExchangeDeclare::new("warehouse", ExchangeKind::Topic).durable())
        .work_queue("shipments")
        .work_queue("invoices")
        .binding(binding.key("shipment.*"))
}

fn worker(client: &Client) -> Worker {
    let delays = [10, 60, 600, 600].map(Duration::from_secs);
    let delays = delays.map(amqp_examples::shorten_for_tests);
    let worker = client.worker("shipments").retry_delays(&delays);
    worker.time_limit(Duration::from_secs(10))
}

#[derive(Serialize, Deserialize)]
struct Shipment {
    id: u64,
    item: String,
}

/// Can get the same shipment twice, so the work must be idempotent.
async fn ship(delivery: Arc<Delivery>) -> Result<Vec<Publication>, HandlerError> {
    // No retry can repair a body that is no shipment, so the worker parks it at once.
    let shipment: Shipment = delivery.json().map_err(HandlerError::permanent)?;
    amqp_examples::step(&shipment.item);

    // An outage is not the fault of this message, so the worker waits for its end.
    reach_database().await.map_err(HandlerError::unavailable)?;

    // Any other error is retried.
    if shipment.item == "unicorn" {
        return Err("out of stock".into());
    }
    println!("shipped {}", shipment.id);

    let invoice = Message::json(&shipment)?.message_id(format!("{}.invoice", shipment.id));
    Ok(vec![Publication::new("", "invoices", invoice)?])
}

/// Stands in for taking a connection from your pool.
async fn reach_database() -> std::io::Result<()> {
    sleep(Duration::from_millis(20)).await;
    Ok(())
}

#[tokio::main]
async fn main() -> ExitCode {
    amqp_examples::answer_version();
    // Without a subscriber, nobody sees the client's warnings.
    let logs = tracing_subscriber::fmt().with_writer(std::io::stderr);
    logs.with_ansi(false).init();

    match serve().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn serve() -> Result<(), Box<dyn Error>> {
    // The client looks for a metrics recorder when it connects.
    let metrics = install_metrics()?;

    let url = std::env::var("AMQP_URL").map_err(|_| "set AMQP_URL to the broker's URL")?;
    let options = ConnectOptions::try_from(url)?.close_deadline(Duration::from_secs(5));
    // A request may publish before the worker has begun to consume.
    let client = Client::connect(ClientOptions::new(options).separate_connections()).await?;
    client.declare(topology()).await?;

    let stop = stop_signal()?.shared();
    let address = std::env::var("LISTEN").unwrap_or_else(|_| "127.0.0.1:0".to_owned());
    let listener = tokio::net::TcpListener::bind(address).await?;
    println!("http://{}", listener.local_addr()?);

    let web = axum::serve(listener, routes(&client, metrics)).with_graceful_shutdown(stop.clone());
    let both = futures_util::future::try_join(
        web.into_future().err_into::<Box<dyn Error>>(),
        worker(&client)
            .run_with_results(ship, stop.clone())
            .err_into(),
    );
    // Kubernetes kills a process 30 seconds after SIGTERM, and the close needs time too.
    let too_late = stop.then(|()| sleep(Duration::from_secs(15)));
    let stopped = tokio::select! {
        stopped = both => stopped.map(drop),
        () = too_late => Err("the service has not stopped in time".into()),
    };

    // Sends the last acks.
    let closed = client.close().await;
    stopped?;
    Ok(closed?)
}

/// Installs the handler for SIGTERM at once. The future completes at that signal, or at Ctrl-C.
fn stop_signal() -> std::io::Result<impl Future<Output = ()>> {
    #[cfg(unix)]
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    #[cfg(windows)]
    let mut terminate = tokio::signal::windows::ctrl_break()?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    })
}

fn install_metrics() -> Result<PrometheusHandle, Box<dyn Error>> {
    let metrics = PrometheusBuilder::new().install_recorder()?;
    let recorder = metrics.clone();
    // Without upkeep, the recorder keeps each sample until somebody reads the metrics.
    tokio::spawn(async move {
        loop {
            sleep(Duration::from_secs(5)).await;
            recorder.run_upkeep();
        }
    });
    Ok(metrics)
}

fn routes(client: &Client, metrics: PrometheusHandle) -> Router {
    let show_metrics = async move |State(client): State<Client>| {
        // Passes the current counts to the recorder.
        client.metrics();
        metrics.render()
    };
    Router::new()
        .route("/shipments", post(accept))
        .route("/health", get(health))
        .route("/metrics", get(show_metrics))
        .with_state(client.clone())
}

/// Responds with 202 only after the broker's confirm.
async fn accept(State(client): State<Client>, body: Bytes) -> (StatusCode, String) {
    let encode = |shipment: Shipment| {
        // The logs name a failed message by its id.
        Ok(Message::json(&shipment)?.message_id(shipment.id.to_string()))
    };
    let message = match serde_json::from_slice(&body).and_then(encode) {
        Ok(message) => message,
        Err(error) => return (StatusCode::BAD_REQUEST, error.to_string()),
    };

    let publisher = client.publisher().deadline(Duration::from_secs(5));
    match publisher
        .publish("warehouse", "shipment.new", message)
        .await
    {
        Ok(_) => (StatusCode::ACCEPTED, String::new()),
        // The caller must try again, although the queue may have the message.
        Err(failure) => (StatusCode::SERVICE_UNAVAILABLE, format!("{failure:#}")),
    }
}

async fn health(State(client): State<Client>) -> (StatusCode, String) {
    let health = client.health().in_flight(1_000, Duration::from_secs(2));
    match health.is_ready() {
        true => (StatusCode::OK, health.to_string()),
        false => (StatusCode::SERVICE_UNAVAILABLE, health.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use amqp_broker::{Broker, Version};

    use super::*;

    #[tokio::test]
    async fn bad_messages_are_kept() -> Result<(), Box<dyn Error>> {
        let broker = Broker::builder().version(Version::V4_3).start().await?;
        let client = Client::connect(broker.url()).await?;
        client.declare(topology()).await?;
        let publisher = client.publisher();
        let publish = |body| publisher.publish("warehouse", "shipment.new", Message::new(body));

        // The worker parks what the handler cannot read.
        publish("no JSON").await?;
        let parked = broker.queue("shipments.parked");
        let stop = parked.wait_for(1).map(drop);
        worker(&client).run_with_results(ship, stop).await?;
        assert_eq!(parked.ready(), 1);

        // For the broker, this is the same as 21 crashes, and then 30 looks at the dead letter.
        publish("poison").await?;
        for (queue, deliveries) in [("shipments", 21), ("shipments.dead", 30)] {
            for _ in 0..deliveries {
                let delivery = client.get(queue).await?.ok_or("the queue is empty")?;
                delivery.requeue_as_failed();
                client.flush().await?;
            }
        }
        assert_eq!(broker.queue("shipments.dead").ready(), 1);
        Ok(())
    }
}
