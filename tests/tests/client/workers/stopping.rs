//! How long a stop takes while the broker is silent, with the guide's settings. In virtual time.

use std::sync::Arc;
use std::time::Duration;

use amqp_broker::{Broker, Fault};
use amqp_client::prelude::*;
use futures_util::FutureExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::unavailable_queues::{SECOND, create, typed};
use crate::support::*;

/// The seconds that the guide passes to this method.
fn setting(method: &str) -> Duration {
    let guide = include_str!("../../../../amqp-client/guide/running.md");
    let guide = guide.split_once("### Stopping within").unwrap().1;
    let call = format!("{method}(Duration::from_secs(");
    let rest = guide.split_once(&call).unwrap().1;
    Duration::from_secs(rest.split_once(')').unwrap().0.parse().unwrap())
}

async fn pod(change: fn(ClientOptions) -> ClientOptions) -> (Arc<Broker>, Client) {
    let broker = Arc::new(Broker::start().await.unwrap());
    create(&broker, typed("work", QueueType::Quorum)).await;
    let options = ConnectOptions::new().close_deadline(setting("close_deadline"));
    let options = over_pipes(ClientOptions::new(options), broker.clone());
    (broker, connect(change(options)).await)
}

fn kill_link(broker: &Broker) -> Fault {
    for client in broker.clients() {
        client.stop_reading();
        client.silence();
    }
    broker.on_connect().silence().always()
}

/// Takes as many seconds as the body says.
async fn handle(job: Arc<Delivery>) -> Result<(), &'static str> {
    sleep(crate::fixtures::queue::number(job.body()) * SECOND).await;
    Ok(())
}

/// Stops as the guide's example does.
async fn run(client: &Client, kind: &str, stop: impl Future<Output = ()>) {
    let (limit, stop) = (setting("time_limit"), stop.shared());
    let answer = async |request| handle(request).await.map(|()| message(""));
    let worker = client.worker("work").time_limit(limit);
    let server = client.server("work").time_limit(limit);
    tokio::select! {
        stopped = worker.run(handle, stop.clone()), if kind == "worker" => stopped.unwrap(),
        stopped = server.run(answer, stop.clone()), if kind == "server" => stopped.unwrap(),
        () = stop.clone().then(|()| sleep(setting("sleep"))) => {}
    }
}

async fn submit(client: &Client, jobs: &[&'static str]) {
    // The consumer starts meanwhile.
    sleep(SECOND / 100).await;
    for job in jobs {
        let job = message(job).reply_to("nobody");
        client.publisher().publish("", "work", job).await.unwrap();
    }
    sleep(SECOND / 100).await;
}

fn seconds_since(start: Instant) -> u64 {
    (start.elapsed() + SECOND / 2).as_secs()
}

/// Returns the seconds that the close has taken to fail.
async fn failed_close(client: &Client) -> u64 {
    let began = Instant::now();
    client.close().await.unwrap_err();
    seconds_since(began)
}

#[tokio::test(start_paused = true)]
async fn a_stop_on_a_dead_link_fits_30_seconds() {
    let (mut found, mut expected) = (Vec::new(), Vec::new());
    // The seconds of `run`, and those of `close`.
    for (kind, jobs, seconds) in [
        ("worker", &[][..], (5, 5)),
        ("server", &[], (5, 5)),
        ("worker", &["9"], (9 + 5, 5)),
        ("worker", &["99"; 30], (15, 5 + 5)),
        ("server", &["0", "9", "99"], (15, 5 + 5)),
    ] {
        for change in [|options| options, ClientOptions::separate_connections] {
            let (broker, client) = pod(change).await;
            let mut stopped = None;
            let stop = async {
                submit(&client, jobs).await;
                stopped = Some((Instant::now(), kill_link(&broker)));
            };
            run(&client, kind, stop).await;
            let took = seconds_since(stopped.as_ref().unwrap().0);
            found.push((kind, (took, failed_close(&client).await)));
            expected.push((kind, seconds));
        }
    }
    assert_eq!(found, expected);
}

#[tokio::test(start_paused = true)]
async fn a_message_goes_back_if_a_stop_gives_up_its_copy_or_reply() {
    for kind in ["worker", "server"] {
        let (broker, client) = pod(ClientOptions::separate_connections).await;
        let began = Instant::now();
        let stop = async {
            submit(&client, &["99"]).await;
            broker.clients().last().unwrap().stop_reading();
        };
        run(&client, kind, stop).await;
        assert_eq!(seconds_since(began), 15, "{kind}");
        failed_close(&client).await;
        assert_eq!(broker.queue("work").ready(), 1, "{kind}");
    }
}

/// The worker itself waits for its retry queue until the deadline of a call, which is 30 seconds.
/// So it is the guide's timer that ends the stop in time.
#[tokio::test(start_paused = true)]
async fn a_worker_that_still_declares_its_queues_stops_in_time() {
    for (has_timer, seconds) in [(true, 2 + 15), (false, 30)] {
        let (broker, client) = pod(|options| options).await;
        create(&broker, typed("work.retry.101", QueueType::Classic)).await;
        broker.queue("work.retry.101").make_unavailable();
        let began = Instant::now();
        let stop = async {
            sleep(2 * SECOND).await;
            drop(kill_link(&broker));
        };
        if has_timer {
            run(&client, "worker", stop).await;
        } else {
            let running = client.worker("work").run(handle, stop);
            soon("the stop", running).await.unwrap();
        }
        assert_eq!(
            (seconds_since(began), failed_close(&client).await),
            (seconds, 5)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_close_in_a_handler_warns_if_it_has_waited_for_that_handler() {
    for (jobs, acks_first, seconds, warnings) in
        [(1, true, 0, 0), (1, false, 5, 1), (3, false, 5, 1)]
    {
        let log = amqp_tests::Log::of_this_thread(tracing::Level::WARN);
        let (broker, client) = pod(|options| options).await;
        for _ in 0..jobs {
            broker.queue("work").put("last");
        }
        let worker = client.worker("work");
        let close = move |job: Arc<Delivery>| {
            if acks_first {
                job.ack();
            }
            let client = client.clone();
            async move { client.close().await }
        };
        let start = Instant::now();
        worker.run(close, std::future::pending()).await.unwrap();
        assert_eq!(seconds_since(start), seconds);
        assert_eq!(log.count("before you call close"), warnings);
    }
}

#[tokio::test(start_paused = true)]
async fn a_close_waits_once_for_all_subscriptions_and_not_for_a_declaration() {
    for (count, seconds) in [(0, 5), (3, 5 + 5)] {
        let (broker, client) = pod(ClientOptions::separate_connections).await;
        let mut subscriptions = Vec::new();
        for _ in 0..count {
            subscriptions.push(consume(&client, "work").await);
        }
        let _dead = kill_link(&broker);
        subscriptions.pop();
        let declare = client.declare(Topology::new().queue(typed("more", QueueType::Quorum)));
        let (declared, took) = tokio::join!(declare, async {
            sleep(SECOND).await;
            failed_close(&client).await
        });
        assert!(declared.is_err());
        assert_eq!((took, failed_close(&client).await), (seconds, 0));
    }
}

/// Runs a worker or server that starts in an outage of 10 seconds. Returns the seconds that it has
/// run, and whether it has declared its queue.
async fn start_in_outage(kind: &str, stop: impl AsyncFnOnce(&Client)) -> (u64, bool) {
    let (broker, client) = pod(|options| options.backoff(SECOND / 10, SECOND / 10)).await;
    let outage = broker.on_connect().cut_after(0).always();
    cut(&broker);
    until("the cut", || !client.health().is_ready()).await;
    tokio::spawn(sleep(10 * SECOND).map(move |()| outage.release()));
    let began = Instant::now();
    let answer = async |request| handle(request).await.map(|()| message(""));
    let mut has_stopped = false;
    let stop = async {
        stop(&client).await;
        has_stopped = true;
    };
    let (stopped, queue) = match kind {
        "worker" => (client.worker("work").run(handle, stop).await, "work.parked"),
        _ => (client.server("sums").run(answer, stop).await, "sums"),
    };
    stopped.unwrap();
    assert!(has_stopped, "the {kind} has returned before its stop");
    (seconds_since(began), broker.queue(queue).exists())
}

#[tokio::test(start_paused = true)]
async fn a_stop_ends_a_start_during_an_outage_unless_it_is_ready_at_once() {
    for kind in ["worker", "server"] {
        let signal = async |_: &Client| sleep(2 * SECOND).await;
        assert_eq!(start_in_outage(kind, signal).await, (2, false), "{kind}");
        let late = async |_: &Client| sleep(12 * SECOND).await;
        assert_eq!(start_in_outage(kind, late).await, (12, true), "{kind}");
        let at_once = async |_: &Client| {};
        assert_eq!(start_in_outage(kind, at_once).await, (10, true), "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_before_the_client_has_ever_connected_is_a_failure() {
    let broker = Arc::new(Broker::start().await.unwrap());
    let options = ConnectOptions::try_from("amqp://guest:wrong@localhost").unwrap();
    let client = Client::start(over_pipes(quick(options), broker)).unwrap();
    let stop = || sleep(2 * SECOND);
    let answer = async |request| handle(request).await.map(|()| message(""));
    let store = async |_| Ok::<(), HandlerError>(());
    let worker = || client.worker("work");
    for result in [
        worker().run(handle, stop()).await,
        worker().run_batches(10, SECOND, store, stop()).await,
        client.server("sums").run(answer, stop()).await,
    ] {
        let error = format!("{:#}", result.unwrap_err());
        assert!(error.contains("ACCESS_REFUSED"), "{error}");
    }
}

/// The handler sees the stop, or the close of the client, before the worker does.
#[tokio::test(start_paused = true)]
async fn no_message_overtakes_one_of_its_key_that_is_requeued_at_the_stop() {
    for closes in [false, true] {
        let (broker, client) = pod(|options| options).await;
        for number in 0..5 {
            broker.queue("work").put(number.to_string());
        }
        let (signal, seen) = watch::channel(());
        let mut stop = seen.clone();
        let requeue_first = move |job: Arc<Delivery>| {
            let mut seen = seen.clone();
            async move {
                if job.body() == b"0" && !job.redelivered() {
                    let _ = seen.changed().await;
                    job.requeue();
                }
                Ok::<(), HandlerError>(())
            }
        };
        let stop = async {
            match closes {
                true => std::future::pending().await,
                false => _ = stop.changed().await,
            }
        };
        let worker = client.worker("work").ordered_by(|_| ());
        let mut run = std::pin::pin!(worker.run(requeue_first, stop));
        assert!(timeout(10 * SECOND, &mut run).await.is_err());

        // Nobody polls `run` for a while, as if its thread were slow.
        let closer = client.clone();
        let closing = closes.then(|| tokio::spawn(async move { closer.close().await }));
        sleep(SECOND / 10).await;
        drop(signal);
        sleep(SECOND / 10).await;
        run.await.unwrap();
        if let Some(closing) = closing {
            closing.await.unwrap().unwrap();
        }
        assert_eq!(broker.queue("work").ready(), 5, "{closes}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_can_use_the_queues_of_a_start_during_an_outage() {
    let ask = async |client: &Client| {
        let requester = client.requester();
        drop(requester.request("sums", message("0")).await.unwrap());
    };
    assert_eq!(start_in_outage("server", ask).await, (10, true));
    let look = async |client: &Client| assert!(client.get("work.parked").await.unwrap().is_none());
    assert_eq!(start_in_outage("worker", look).await, (10, true));
}
