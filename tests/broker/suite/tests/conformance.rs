//! In each version, the in-memory broker keeps to the profile of that RabbitMQ, but for a few listed differences.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::rc::Rc;
use std::sync::Arc;

use amqp_broker::{Broker, Version};
use amqp_broker_suite::profile;
use amqp_conformance::control::Control;
use amqp_conformance::runner::{self, Options};
use amqp_conformance::{Target, Verdict, checks, report};

#[tokio::test]
async fn behaves_like_4_0() {
    // 4.0 does not know a timeout for one consumer.
    let untimed = ["queue.quorum/timeout-of-one-consumer"];
    keeps_to_its_profile(Version::V4_0, &untimed).await;
}

#[tokio::test]
async fn behaves_like_4_3() {
    keeps_to_its_profile(Version::V4_3, &[]).await;
}

#[tokio::test]
async fn behaves_like_4_4() {
    keeps_to_its_profile(Version::V4_4, &[]).await;
}

/// A check of a consumer timeout is informational if no timeout comes. That may happen only to the `untimed`.
async fn keeps_to_its_profile(version: Version, untimed: &[&str]) {
    let broker = Arc::new(Broker::builder().version(version).start().await.unwrap());
    let target = Target::parse(&broker.url()).unwrap();
    let options = Options {
        hurt: true,
        control: Some(operator(Arc::clone(&broker))),
        ..Options::default()
    };
    let all = checks::all().into_iter().map(Rc::new).collect();
    let found = runner::run(all, &target, Some(&profile(version)), &options, |_| {}).await;
    let results = found.results.iter();
    let failures = results.clone().filter(|it| it.verdict.fails(true));
    let failures: Vec<String> = failures.map(report::failure).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    let informational = results.filter(|it| it.verdict == Verdict::Informational);
    let names = informational.map(|it| it.check.as_str());
    let of_timeouts = |name: &&str| name.starts_with("queue.") && name.contains("timeout");
    assert_eq!(names.filter(of_timeouts).collect::<Vec<_>>(), untimed);
}

/// Does to the broker what checks ask an operator for.
fn operator(broker: Arc<Broker>) -> Control {
    Control::new(move |what, _| {
        let broker = Arc::clone(&broker);
        async move {
            match what.as_str() {
                "raise-alarm" => broker.block("low on memory"),
                "clear-alarm" => broker.unblock(),
                "close-connections" => {
                    for client in broker.clients() {
                        client.close(
                            amqp_codec::ReplyCode::CONNECTION_FORCED,
                            "closed by the operator",
                        );
                    }
                }
                _ => return Err(format!("{what} is unknown")),
            }
            Ok(())
        }
    })
}
