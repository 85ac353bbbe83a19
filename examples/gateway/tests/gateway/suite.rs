//! The gateway is as good as the broker behind it.

use std::rc::Rc;

use amqp_conformance::runner::{self, Options};
use amqp_conformance::{Level, Target, Verdict, checks, report};
use amqp_tests::{Broker, Version};

use crate::Gateway;

/// RabbitMQ passes some of the checks that it names only by luck.
const DEVIATIONS: &str = include_str!("../../../../tests/conformance/profiles/rabbitmq-4.3.toml");

/// Returns a gateway, and the URIs of a new virtual host without it and through it.
async fn start() -> (Gateway, String, String) {
    let broker = Broker::shared(Version::V4_3).await;
    let vhost = broker.vhost("suite").await;
    let gateway = Gateway::start(broker.address(), &[]).await;
    let through = format!("amqp://guest:guest@{}/{}", gateway.address, vhost.name);
    (gateway, vhost.uri, through)
}

#[tokio::test]
async fn passes_each_must_check_that_rabbitmq_passes() {
    let (_gateway, direct, through) = start().await;
    let mut musts = checks::all();
    musts.retain(|check| check.level == Level::Must && !check.hurts);
    musts.retain(|check| !DEVIATIONS.contains(&format!("check = \"{}\"", check.name)));
    let musts: Vec<_> = musts.into_iter().map(Rc::new).collect();

    let run = async |uri: &str| {
        let target = Target::parse(uri).unwrap();
        runner::run(musts.clone(), &target, None, &Options::default(), |_| {}).await
    };
    let mut passed = run(&direct).await.results;
    passed.retain(|result| result.verdict == Verdict::Passed);
    assert!(passed.len() > 300, "{}", passed.len());

    let results = run(&through).await.results;
    for direct in passed {
        let result = results.iter().find(|result| result.check == direct.check);
        let result = result.unwrap();
        assert!(
            result.verdict == Verdict::Passed,
            "{}",
            report::failure(result)
        );
    }
}

#[tokio::test]
async fn random_conversations_lose_no_message() {
    let (_gateway, _, through) = start().await;
    let program = amqp_tests::programs::find("amqp-conformance")
        .expect("run `cargo build -p amqp-conformance`");
    let output = tokio::process::Command::new(program)
        .args(["fuzz", &through, "--seed=12", "--conversations=16"])
        .kill_on_drop(true)
        .output();
    let output = output.await.unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stdout)
    );
}
