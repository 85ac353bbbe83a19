//! An alarm in the middle of a run stops it, and each queue that has to stay is named.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use amqp_broker::Broker;
use amqp_codec::{Method, queue};
use amqp_tests::wrong::{Out, Passing, fault, serve};

use crate::program::program;

/// Runs the command, and raises an alarm at the publish with this number. Returns the output.
async fn is_stopped(command: &str, publishes: usize) -> String {
    let broker = Arc::new(Broker::start().await.expect("a free port"));
    let declared = Arc::new(Mutex::new(BTreeSet::new()));
    let published = Arc::new(Mutex::new(0));
    let hook = {
        let (broker, declared) = (Arc::clone(&broker), Arc::clone(&declared));
        move |passing: Passing, out: &mut Out| {
            match &passing {
                Passing::Client(frame)
                    if matches!(frame.method(), Some(Method::BasicPublish(_))) =>
                {
                    let mut published = published.lock().expect("no panic");
                    *published += 1;
                    if *published == publishes {
                        broker.block("low on disk");
                    }
                }
                Passing::Server(unit) => {
                    let ok = unit.typed::<queue::DeclareOk<'static>>();
                    let mut declared = declared.lock().expect("no panic");
                    declared.extend(ok.map(|ok| ok.queue.to_string()));
                }
                _ => {}
            }
            out.pass(passing);
        }
    };
    let address = serve(broker.address(), fault(move || hook.clone())).await;
    let line = format!("{command} --timeout-factor 0.75 --url amqp://{address}");
    let (status, text) = program(&line.split_whitespace().collect::<Vec<_>>()).await;

    assert_eq!(status, 3, "{text}");
    let alarm = "it has an alarm (low on disk), so the run has stopped";
    assert!(text.contains(alarm), "{text}");
    for wrong in ["--timeout-factor", "at risk", "stopped serving"] {
        assert!(!text.contains(wrong), "{text}");
    }

    let (_, named) = text.split_once(alarm).expect("it was just found");
    for queue in declared.lock().expect("no panic").iter() {
        assert!(
            !broker.queue(queue).exists() || named.contains(queue),
            "{queue} is left: {text}"
        );
    }
    text
}

#[tokio::test]
async fn the_suite_stops() {
    let text = is_stopped(
        "--filter basic.get basic.ack queue.classic/*requeue* --jobs 4",
        8,
    )
    .await;
    assert!(text.contains(": 0 do not pass, "), "{text}");
    assert!(text.contains("reason: the broker has an alarm"), "{text}");
    assert!(text.contains("stay until the alarm ends:"), "{text}");
}

#[tokio::test]
async fn fuzz_stops() {
    let text = is_stopped("fuzz --seconds 600 --jobs 2", 100).await;
    assert!(text.contains(" 0 failed"), "{text}");
}

#[tokio::test]
async fn compare_stops() {
    is_stopped("compare --like 4.0 --seconds 600 --jobs 4", 50).await;
}

#[tokio::test]
async fn upgrade_check_stops() {
    let text = is_stopped("upgrade-check --like 4.0", 10).await;
    assert!(text.contains("the check is incomplete"), "{text}");
}
