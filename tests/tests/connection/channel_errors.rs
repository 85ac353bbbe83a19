//! A channel error while many publishes are in flight. The outcome of unanswered publishes is unknown, and other
//! channels continue.

use std::collections::HashSet;

use amqp_client::codec::{MethodId, ReplyCode};
use amqp_client::error::{Closed, Initiator, NotSent, UsageError};
use amqp_client::{ConnectOptions, Connection, Message, Outcome, UnknownReason};
use amqp_tests::process::{given, run_alone};
use bytes::Bytes;
use futures_util::future::join_all;

use crate::broker::Broker;
use crate::support::{
    channel, confirm_channel, connect, declare, drain, name, raw, soon, tally, until, word,
};

on_each_broker!(
    among_pipelined_publishes,
    five_thousand_in_a_row_leak_nothing
);

#[track_caller]
fn is_404(closed: &Closed) {
    assert_eq!(closed.initiator, Initiator::Server);
    assert_eq!(closed.code, ReplyCode::NOT_FOUND);
    assert_eq!(closed.method, Some(MethodId::BASIC_PUBLISH));
    let text = closed.text.to_string_lossy();
    assert!(text.contains("no exchange 'missing' in vhost"), "{text}");
}

async fn among_pipelined_publishes(broker: &'static Broker) {
    let vhost = broker.vhost("errors").await;
    // Freed numbers rest unless there are no others.
    let options = ConnectOptions::try_from(vhost.uri.as_str()).unwrap();
    let connection = Connection::open(options.channel_max(2)).await.unwrap();
    declare(&connection, "q").await;
    declare(&connection, "other").await;
    let other = confirm_channel(&connection).await;
    for round in 0..20 {
        let erring = confirm_channel(&connection).await;
        let mut confirms = Vec::new();
        let mut others = Vec::new();
        for number in 0..100 {
            let body = format!("{round}-{number}");
            let exchange = if number == 40 { "missing" } else { "" };
            let confirm = erring
                .try_publish(exchange, "q", Message::new(body.clone()))
                .unwrap();
            confirms.push((body.clone(), confirm));
            let confirm = other.try_publish("", "other", Message::new(body));
            others.push(confirm.unwrap());
        }
        let mut acked = HashSet::new();
        for (number, (body, confirm)) in confirms.into_iter().enumerate() {
            match soon("an outcome", confirm).await {
                Outcome::Acked => {
                    assert!(number < 40, "{body} is acked, and comes after the error");
                    acked.insert(Bytes::from(body));
                }
                Outcome::Unknown {
                    publication,
                    reason,
                } => {
                    // Only the publish that caused the error is reported as refused.
                    let refused = matches!(reason, UnknownReason::Refused(_));
                    assert_eq!(refused, number == 40, "{body}: {reason:?}");
                    is_404(reason.closed().unwrap());
                    assert_eq!(publication.message.body(), &body);
                    assert_eq!(publication.routing_key, "q");
                }
                outcome => panic!("{body}: {outcome:?}"),
            }
        }
        // The channel has the same reason, and accepts no further calls.
        is_404(&erring.close_reason().unwrap());
        let refused = erring.publish("", "q", Message::new("late")).await;
        match refused.unwrap_err().reason {
            NotSent::Usage(UsageError::ChannelClosed(closed)) => is_404(&closed),
            reason => panic!("{reason:?}"),
        }

        // The rest of the connection continues.
        let outcomes = join_all(others).await;
        assert!(
            outcomes.iter().all(Outcome::is_acked),
            "{:?}",
            tally(outcomes.iter().map(word))
        );

        // Another channel uses the number again.
        until("the number is free", async || {
            connection.open_channels() == 1
        })
        .await;
        let reused = confirm_channel(&connection).await;
        assert_eq!(reused.id().number, erring.id().number);
        let confirm = reused.publish("", "q", Message::new(format!("{round}-reused")));
        let outcome = soon("an ack", confirm.await.unwrap()).await;
        assert_eq!(outcome, Outcome::Acked);
        acked.insert(Bytes::from(format!("{round}-reused")));
        reused.close().await.unwrap();

        // Acked messages are in the queue. Those after the error are not.
        let mut raw = raw(broker.address(), &vhost).await;
        let bodies = drain(&mut raw, "q").await;
        let queued: HashSet<_> = bodies.iter().cloned().collect();
        assert_eq!(queued.len(), bodies.len());
        assert!(acked.is_subset(&queued));
        let before = |body: &Bytes| {
            (0..40).any(|number| body == &format!("{round}-{number}")) || acked.contains(body)
        };
        assert!(queued.iter().all(before), "{queued:?}");
    }
    let mut raw = raw(broker.address(), &vhost).await;
    assert_eq!(raw.message_count(1, "other").await, 2_000);
    connection.close().await.unwrap();
}

/// In its own process, because the system counts memory by process, and other tests run in this one.
async fn five_thousand_in_a_row_leak_nothing(broker: &'static Broker) {
    let vhost = broker.vhost("errors").await;
    run_alone("channel_errors::child_with_the_errors", &vhost.uri).await;
}

#[tokio::test]
#[ignore = "started by five_thousand_in_a_row_leak_nothing"]
async fn child_with_the_errors() {
    cause_errors(&given().expect("another test starts this one")).await;
}

async fn cause_errors(uri: &str) {
    const WORKERS: usize = 5;
    let connection = connect(uri).await;
    let base = channel(&connection).await;
    let mut at_first = 0;
    for done in (0..=5_000).step_by(500) {
        match done {
            // Until then buffers grow to their normal size.
            1_000 => at_first = resident(),
            _ => println!("after {done}: {} KiB", resident() / 1024),
        }
        if done < 5_000 {
            let workers = (0..WORKERS).map(|_| errors(&connection, 500 / WORKERS));
            join_all(workers).await;
            until("the numbers are free", async || {
                connection.open_channels() == 1
            })
            .await;
        }
    }
    let grown = resident().saturating_sub(at_first);
    println!(
        "5000 channel errors; {} KiB more than after 1000",
        grown / 1024
    );
    // A leak of a hundred bytes for each error would be 400 KiB.
    assert!(grown < 384 * 1024, "{grown} bytes more");
    // A few numbers were enough for all channels. Up to 64 of them rest.
    let next = channel(&connection).await;
    assert!(
        usize::from(next.id().number) <= 1 + WORKERS + 64,
        "{:?}",
        next.id()
    );
    base.recover().await.unwrap();
    connection.close().await.unwrap();
}

async fn errors(connection: &Connection, count: usize) {
    for _ in 0..count {
        let channel = confirm_channel(connection).await;
        let publish = |exchange: &str| channel.try_publish(name(exchange), "k", Message::new("m"));
        let before = publish("").unwrap();
        let confirms = [
            (publish("missing").unwrap(), "unknown, refused"),
            (publish("").unwrap(), "unknown, channel closed"),
        ];
        for (confirm, expected) in confirms {
            let outcome = soon("an outcome", confirm).await;
            assert_eq!(word(&outcome), expected);
        }
        let outcome = soon("an outcome", before).await;
        assert!(["acked", "unknown, channel closed"].contains(&word(&outcome)));
    }
}

/// The memory that this process uses now, in bytes.
fn resident() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap();
    let pages = statm.split_whitespace().nth(1).unwrap();
    pages.parse::<usize>().unwrap() * 4096
}
