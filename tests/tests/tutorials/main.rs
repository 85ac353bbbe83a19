//! Runs the RabbitMQ tutorials in `amqp-client/examples` on the in-memory broker and on RabbitMQ, and compares their output.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::process::Command;

use amqp_tests::{Broker, Version, programs};

/// Runs a tutorial to its end, and returns its output by lines.
fn run(name: &str, url: Option<&str>) -> Vec<String> {
    let program = programs::find(&format!("examples/{name}"))
        .expect("run `cargo build -p amqp-client --examples`");
    let mut command = Command::new(program);
    command
        .env_remove("AMQP_URL")
        .envs(url.map(|url| ("AMQP_URL", url)));
    let output = command.output().unwrap();
    assert!(
        output.status.success(),
        "{name}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let lines = String::from_utf8(output.stdout).unwrap();
    lines.lines().map(str::to_owned).collect()
}

fn tutorials(url: Option<&str>) {
    assert_eq!(
        run("hello_world", url),
        ["sent 'Hello World!'", "received 'Hello World!'"]
    );
    let work = run("work_queues", url);
    for worker in ["worker 1 did ", "worker 2 did "] {
        assert!(work.iter().any(|line| line.starts_with(worker)), "{work:?}");
    }
    let mut tasks: Vec<_> = work
        .iter()
        .map(|line| &line["worker 1 did ".len()..])
        .collect();
    tasks.sort_unstable();
    assert_eq!(tasks, ["'long....'", "'medium..'", "'short.'", "'shorter'"]);
    assert_eq!(
        run("publish_subscribe", url),
        ["screen: Hello World!", "disk: Hello World!"]
    );
    assert_eq!(
        run("routing", url),
        [
            "screen: [info] Started",
            "screen: [error] Run. Run. Or it will explode.",
            "disk: [error] Run. Run. Or it will explode.",
        ]
    );
    assert_eq!(
        run("topics", url),
        [
            "kernel: [kern.info] A new disk",
            "kernel: [kern.critical] A critical kernel error",
            "critical: [cron.critical] No jobs run",
            "critical: [kern.critical] A critical kernel error",
        ]
    );
    assert_eq!(
        run("rpc", url),
        [
            "fibonacci(30) = 832040",
            "fibonacci(many): the server failed: invalid digit found in string"
        ]
    );
    let confirms = run("publisher_confirms", url);
    let without_times: Vec<_> = confirms
        .iter()
        .map(|line| line.rsplit_once(" in ").unwrap().0)
        .collect();
    assert_eq!(
        without_times,
        [
            "1000 confirmed one by one",
            "1000 confirmed in batches of 100",
            "1000 confirmed with 100 in flight"
        ]
    );
    assert_eq!(
        run("channels", url),
        [
            "tea: acked",
            "milk: acked",
            "sugar: returned with 312",
            "cake: acked",
            "rum: nacked",
            "ack on another channel: the delivery tag belongs to another channel",
            "acked up to tag 2",
            "rolled back",
            "committed the invoice for cake; 0 returned",
            "channels.orders has 0",
            "channels.invoices has 1",
        ]
    );
}

#[tokio::test]
async fn blocking_client_on_v4_3() {
    let broker = Broker::shared(Version::V4_3).await;
    let vhost = broker.vhost("blocking").await;
    assert_eq!(
        run("blocking", Some(&vhost.uri)),
        [
            "orders: the broker has the message",
            "nowhere: no queue took the message: 312 NO_ROUTE",
            "received tea",
            "received cake",
        ]
    );
    // A message without an ack would be back in the queue.
    let left = amqp_tests::drain(broker.address(), &vhost.name, "orders").await;
    assert!(left.is_empty());
}

/// Without it, a frame that follows an ack waits 40 ms. No test may assert that time.
#[test]
fn each_loop_to_copy_sets_tcp_nodelay() {
    for file in [
        "amqp-client/examples/blocking.rs",
        "amqp-client/guide/protocol.md",
        "amqp-client/guide/proxies.md",
        "amqp-client/guide/without_tokio.md",
        "amqp-client/src/proto/mod.rs",
        "amqp-codec/src/link/handshake.rs",
        "amqp-codec/src/server/mod.rs",
        "examples/durable-broker/src/client.rs",
        "examples/gateway/src/peer.rs",
        "tests/broker/examples/small.rs",
    ] {
        let path = format!("{}/../{file}", env!("CARGO_MANIFEST_DIR"));
        let text = std::fs::read_to_string(path).unwrap();
        assert!(text.contains(".set_nodelay(true)"), "{file}");
    }
}

#[test]
fn in_memory() {
    tutorials(None);
}

#[tokio::test]
async fn v4_0() {
    let vhost = Broker::shared(Version::V4_0).await.vhost("tutorials").await;
    tutorials(Some(&vhost.uri));
}
