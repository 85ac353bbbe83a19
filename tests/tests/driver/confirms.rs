//! Each `Confirm` gets the outcome of its own publish. `amqp-client/src/proto/tests/confirms.rs` and `returns.rs` cover
//! the orders in which acks, nacks and returns can arrive.

use std::time::Duration;

use amqp_client::codec::ReplyCode;
use amqp_client::{Confirm, ConfirmChannel, ConfirmOptions, Event, FollowedBy, Outcome};
use amqp_tests::peer::Publish;

use super::support::{MemoryPeer, confirming_with, mandatory, settle, word};

/// Publishes mandatory messages with these bodies, and reads them at the peer.
async fn publish(
    peer: &mut MemoryPeer,
    channel: &ConfirmChannel,
    bodies: &[&str],
) -> (Vec<Confirm>, Vec<Publish>) {
    let mut confirms = Vec::new();
    let mut publishes = Vec::new();
    for body in bodies {
        let message = mandatory(*body);
        confirms.push(channel.publish("orders", "key", message).await.unwrap());
        publishes.push(peer.expect_publish().await);
    }
    (confirms, publishes)
}

async fn outcomes(confirms: Vec<Confirm>) -> Vec<Outcome> {
    futures_util::future::join_all(confirms).await
}

fn words(outcomes: &[Outcome]) -> Vec<&'static str> {
    outcomes.iter().map(word).collect()
}

/// The body of the message that an outcome returns.
fn body(outcome: Outcome) -> String {
    let publication = outcome.into_publication().unwrap();
    String::from_utf8(publication.message.into_body().to_vec()).unwrap()
}

async fn return_it(peer: &mut MemoryPeer, publish: &Publish) {
    peer.send_return(publish, ReplyCode::NO_ROUTE, "NO_ROUTE")
        .await;
}

/// This broker sends the ack before the return. By default the return is an event that names the publish. With an
/// option it is the outcome.
#[tokio::test(start_paused = true)]
async fn return_behind_its_ack() {
    let wait = Duration::from_secs(1);
    let waiting = ConfirmOptions::default().wait_for_returns(wait);
    for (options, expected) in [(ConfirmOptions::default(), "acked"), (waiting, "returned")] {
        let (mut peer, connection, channel, on) = confirming_with(options).await;
        let mut events = connection.events();
        let (confirms, publishes) = publish(&mut peer, &channel, &["1", "2"]).await;
        let began = tokio::time::Instant::now();
        peer.send_ack(on, 2, true).await;
        settle().await;
        return_it(&mut peer, &publishes[1]).await;
        let outcomes = outcomes(confirms).await;
        assert_eq!(words(&outcomes), ["acked", expected]);
        match &outcomes[1] {
            Outcome::Returned(returned) => {
                assert_eq!(
                    (returned.number, returned.followed_by),
                    (Some(2), FollowedBy::Ack)
                );
                assert_eq!(began.elapsed(), wait);
            }
            _ => {
                let event = events.next().await.unwrap();
                assert!(
                    matches!(
                        event,
                        Event::Returned {
                            number: Some(2),
                            ..
                        }
                    ),
                    "{event:?}"
                );
                assert_eq!(channel.status().counts.late_returns, 1);
            }
        }
    }
}

/// Many tasks on several threads publish on one channel. Each gets the outcome of its own message, whatever the order
/// of publishes, returns and confirms.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn many_tasks_publish_on_one_channel() {
    const TASKS: usize = 8;
    const EACH: usize = 500;
    /// The broker's answer to the message with this number. The client does not know it.
    fn verdict(number: usize) -> &'static str {
        match number * 7919 % 10 {
            0 => "nacked",
            1 | 2 => "returned",
            _ => "acked",
        }
    }
    let options = ConfirmOptions::default().max_in_flight(64);
    let (mut peer, _connection, channel, on) = confirming_with(options).await;
    let broker = tokio::spawn(async move {
        let mut seen = 0;
        let mut waiting: Vec<(u64, &str)> = Vec::new();
        while seen < TASKS * EACH {
            let publish = peer.expect_publish().await;
            seen += 1;
            let number: usize = std::str::from_utf8(&publish.body).unwrap().parse().unwrap();
            let verdict = verdict(number);
            if verdict == "returned" {
                return_it(&mut peer, &publish).await;
            }
            waiting.push((seen as u64, verdict));
            // In groups: first the refused publishes, then the last one, then all up to it.
            if waiting.len() == 32 || seen == TASKS * EACH {
                for (tag, _) in waiting.iter().filter(|(_, verdict)| *verdict == "nacked") {
                    peer.send_nack(on, *tag, false).await;
                }
                let (last, verdict) = waiting[waiting.len() - 1];
                if verdict != "nacked" {
                    peer.send_ack(on, last, false).await;
                }
                peer.send_ack(on, last, true).await;
                waiting.clear();
            }
        }
        peer
    });
    let tasks: Vec<_> = (0..TASKS)
        .map(|task| {
            let channel = channel.clone();
            tokio::spawn(async move {
                let mut confirms = Vec::new();
                for index in 0..EACH {
                    let number = task * EACH + index;
                    let message = mandatory(number.to_string());
                    let confirm = channel.publish("orders", "key", message).await.unwrap();
                    confirms.push((number, tokio::spawn(confirm)));
                }
                for (number, confirm) in confirms {
                    let outcome = confirm.await.unwrap();
                    assert_eq!(word(&outcome), verdict(number), "{number}");
                    if !outcome.is_acked() {
                        assert_eq!(body(outcome), number.to_string());
                    }
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    let _peer = broker.await.unwrap();
    let status = channel.status();
    assert_eq!((status.in_flight, status.last), (0, (TASKS * EACH) as u64));
    assert_eq!((status.counts.nacked, status.counts.returned), (400, 800));
}
