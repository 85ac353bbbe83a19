//! With names left as they are, the gateway is as good as the broker behind it.

use std::rc::Rc;

use amqp_conformance::runner::{self, Options};
use amqp_conformance::{Level, Target, Verdict, checks, report};
use amqp_tests::{Broker, Version};

use crate::{Gateway, SHARED_NAMES};

/// RabbitMQ passes some of the checks that it names only by luck.
const DEVIATIONS: &str = include_str!("../../../../tests/conformance/profiles/rabbitmq-4.3.toml");

#[tokio::test]
async fn passes_each_must_check_that_rabbitmq_passes() {
    let vhost = Broker::shared(Version::V4_3).await.vhost("suite").await;
    let gateway = Gateway::start(&vhost.uri, SHARED_NAMES).await;
    let mut musts = checks::all();
    musts.retain(|check| check.level == Level::Must && !check.hurts);
    musts.retain(|check| !DEVIATIONS.contains(&format!("check = \"{}\"", check.name)));
    let musts: Vec<_> = musts.into_iter().map(Rc::new).collect();

    let run = async |uri: &str, jobs| {
        let target = Target::parse(uri).unwrap();
        let options = Options {
            jobs,
            ..Options::default()
        };
        runner::run(musts.clone(), &target, None, &options, |_| {}).await
    };
    let mut passed = run(&vhost.uri, 16).await.results;
    passed.retain(|result| result.verdict == Verdict::Passed);
    assert!(passed.len() > 300, "{}", passed.len());

    // Some checks make RabbitMQ close the connection, which would disturb those beside them.
    let results = run(&gateway.uri(), 1).await.results;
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

/// These seeds have a consumer without acks beside a transaction, and
/// hundreds of unacked messages without a prefetch.
#[tokio::test]
async fn random_conversations_lose_no_message() {
    let (_broker, _, gateway) = crate::start(SHARED_NAMES).await;
    let program = amqp_tests::programs::find("amqp-conformance")
        .expect("run `cargo build -p amqp-conformance`");
    let output = tokio::process::Command::new(program)
        .args(["fuzz", &gateway.uri(), "--seed=12", "--conversations=16"])
        .kill_on_drop(true)
        .output();
    let output = output.await.unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stdout)
    );
}
