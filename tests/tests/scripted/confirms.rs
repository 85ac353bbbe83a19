//! The orders in which brokers confirm and return publishes (PROTOCOL.md 10 to 14). Each publish ends as its own frames
//! say, whatever other frames come in between.

use std::time::Duration;

use amqp_client::codec::basic::Properties;
use amqp_client::codec::{MethodId, ReplyCode, ShortStr, basic, channel, short};
use amqp_client::{
    Confirm, ConfirmChannel, ConfirmOptions, Event, FollowedBy, Message, Outcome, RETURN_NUMBER,
    UnknownReason,
};
use amqp_tests::peer::Publish;

use super::support::{
    MemoryPeer, confirming, confirming_with, mandatory, no_task_left, settle, word,
};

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

async fn still_open(confirm: &mut Confirm) -> bool {
    futures_util::future::poll_immediate(confirm)
        .await
        .is_none()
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

#[tokio::test(start_paused = true)]
async fn ack_multiple_over_nacked_tags_leaves_them_nacked() {
    let (mut peer, _connection, channel, on) = confirming().await;
    let (confirms, _) = publish(&mut peer, &channel, &["1", "2", "3", "4", "5"]).await;
    peer.send_nack(on, 3, false).await;
    peer.send_nack(on, 1, false).await;
    peer.send_ack(on, 5, true).await;
    let outcomes = outcomes(confirms).await;
    assert_eq!(
        words(&outcomes),
        ["nacked", "acked", "nacked", "acked", "acked"]
    );
    assert_eq!(body(outcomes.into_iter().nth(2).unwrap()), "3");
    let counts = channel.status().counts;
    assert_eq!((counts.acked, counts.nacked), (3, 2));
}

#[tokio::test(start_paused = true)]
async fn nack_multiple_over_acked_tags_leaves_them_acked() {
    let (mut peer, _connection, channel, on) = confirming().await;
    let (confirms, _) = publish(&mut peer, &channel, &["1", "2", "3", "4", "5"]).await;
    peer.send_ack(on, 2, false).await;
    peer.send_ack(on, 4, false).await;
    peer.send_nack(on, 4, true).await;
    peer.send_ack(on, 5, true).await;
    let outcomes = outcomes(confirms).await;
    assert_eq!(
        words(&outcomes),
        ["nacked", "acked", "nacked", "acked", "acked"]
    );
    assert_eq!(body(outcomes.into_iter().next().unwrap()), "1");
}

#[tokio::test(start_paused = true)]
async fn ack_six_then_ack_through_five() {
    let (mut peer, _connection, channel, on) = confirming().await;
    let (mut confirms, _) =
        publish(&mut peer, &channel, &["1", "2", "3", "4", "5", "6", "7"]).await;
    peer.send_ack(on, 6, false).await;
    let mut seventh = confirms.pop().unwrap();
    assert_eq!(confirms.pop().unwrap().await, Outcome::Acked);
    assert_eq!(channel.status().in_flight, 6);
    peer.send_ack(on, 5, true).await;
    assert_eq!(words(&outcomes(confirms).await), ["acked"; 5]);
    // Publish 7 was neither acked nor nacked.
    assert!(still_open(&mut seventh).await);
    assert_eq!(channel.status().in_flight, 1);
    // Tag 0 with multiple stands for all outstanding publishes.
    peer.send_ack(on, 0, true).await;
    assert_eq!(seventh.await, Outcome::Acked);
}

#[tokio::test(start_paused = true)]
async fn second_bit_of_the_nack_octet_is_not_multiple() {
    let (mut peer, _connection, channel, on) = confirming().await;
    let (mut confirms, _) = publish(&mut peer, &channel, &["1", "2", "3"]).await;
    // 0x02: the bit for requeue is set, which has no meaning here, and multiple is not.
    let nack = basic::Nack {
        delivery_tag: 2,
        requeue: true,
        ..Default::default()
    };
    peer.send(on, nack).await;
    let second = confirms.remove(1);
    assert_eq!(word(&second.await), "nacked");
    settle().await;
    assert_eq!(channel.status().in_flight, 2);
    // 0x03: both bits are set.
    let nack = basic::Nack {
        delivery_tag: 3,
        multiple: true,
        requeue: true,
        ..Default::default()
    };
    peer.send(on, nack).await;
    assert_eq!(words(&outcomes(confirms).await), ["nacked", "nacked"]);
}

#[tokio::test(start_paused = true)]
async fn acks_of_others_between_a_return_and_its_own() {
    let (mut peer, _connection, channel, on) = confirming().await;
    let bodies: Vec<String> = (1..=200).map(|n| n.to_string()).collect();
    let bodies: Vec<&str> = bodies.iter().map(String::as_str).collect();
    let (confirms, publishes) = publish(&mut peer, &channel, &bodies).await;
    // Publish 150 is returned. Then 180 single acks come for other publishes, with lower and higher numbers, and then
    // its own ack.
    return_it(&mut peer, &publishes[149]).await;
    for tag in (1..=200).filter(|tag| *tag != 150).take(180) {
        peer.send_ack(on, tag, false).await;
    }
    peer.send_ack(on, 150, false).await;
    peer.send_ack(on, 200, true).await;
    let outcomes = outcomes(confirms).await;
    for (index, outcome) in outcomes.into_iter().enumerate() {
        match outcome {
            Outcome::Returned(returned) => {
                assert_eq!(index, 149);
                assert_eq!(returned.publication.message.body(), "150".as_bytes());
                assert_eq!(returned.followed_by, FollowedBy::Ack);
                assert_eq!(returned.number, Some(150));
                assert_eq!(
                    (returned.code, returned.text),
                    (ReplyCode::NO_ROUTE, ShortStr::try_from("NO_ROUTE").unwrap())
                );
                assert_eq!(returned.publication.exchange, "orders");
                assert_eq!(returned.publication.routing_key, "key");
            }
            outcome => assert_eq!((index == 149, outcome), (false, Outcome::Acked)),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn one_multiple_ack_settles_several_returned_publishes() {
    let (mut peer, _connection, channel, on) = confirming().await;
    let (confirms, publishes) = publish(&mut peer, &channel, &["1", "2", "3", "4", "5"]).await;
    for index in [0, 2, 3] {
        return_it(&mut peer, &publishes[index]).await;
    }
    peer.send_ack(on, 5, true).await;
    let outcomes = outcomes(confirms).await;
    assert_eq!(
        words(&outcomes),
        ["returned", "acked", "returned", "returned", "acked"]
    );
    let bodies: Vec<_> = outcomes
        .into_iter()
        .filter(|outcome| !outcome.is_acked())
        .map(body)
        .collect();
    assert_eq!(bodies, ["1", "3", "4"]);
}

#[tokio::test(start_paused = true)]
async fn return_then_nack_is_returned_and_says_so() {
    let (mut peer, _connection, channel, on) = confirming().await;
    let (mut confirms, publishes) = publish(&mut peer, &channel, &["1", "2"]).await;
    return_it(&mut peer, &publishes[0]).await;
    peer.send_nack(on, 2, true).await;
    let second = confirms.pop().unwrap().await;
    let Outcome::Returned(first) = confirms.pop().unwrap().await else {
        panic!("it came back");
    };
    assert_eq!(first.followed_by, FollowedBy::Nack);
    assert_eq!(body(second), "2");
    let counts = channel.status().counts;
    assert_eq!((counts.returned, counts.nacked), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn return_without_its_ack_is_returned_when_the_connection_goes() {
    let (mut peer, connection, channel, _) = confirming().await;
    let (confirms, publishes) = publish(&mut peer, &channel, &["1", "2"]).await;
    return_it(&mut peer, &publishes[1]).await;
    drop(peer);
    let outcomes = outcomes(confirms).await;
    assert_eq!(words(&outcomes), ["unknown", "returned"]);
    let Outcome::Returned(returned) = &outcomes[1] else {
        unreachable!()
    };
    assert_eq!(returned.followed_by, FollowedBy::Nothing);
    drop((connection, channel, outcomes));
    no_task_left().await;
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

/// A broker closes a channel because of one request. The other publishes on the channel were valid, and can be retried.
#[tokio::test(start_paused = true)]
async fn only_the_publish_that_the_broker_names_is_refused() {
    let misspelt = (
        ReplyCode::NOT_FOUND,
        "NOT_FOUND - no exchange 'odrers' in vhost '/'",
        MethodId::BASIC_PUBLISH,
    );
    let slow_consumer = (
        ReplyCode::PRECONDITION_FAILED,
        "PRECONDITION_FAILED - delivery acknowledgement on channel 1 timed out. Timeout value used: 1800000 ms",
        MethodId {
            class: 0,
            method: 0,
        },
    );
    // RabbitMQ's permissions for topics are for routing keys.
    let forbidden_topic = (
        ReplyCode::ACCESS_REFUSED,
        "ACCESS_REFUSED - access to topic 'secret' in exchange 'orders' in vhost '/' refused for user 'guest'",
        MethodId::BASIC_PUBLISH,
    );
    for ((code, text, method), refused) in [
        (misspelt, vec![3]),
        (slow_consumer, vec![]),
        (forbidden_topic, vec![5]),
    ] {
        let (mut peer, _connection, channel, on) = confirming().await;
        let mut confirms = Vec::new();
        for number in 0..10 {
            let exchange = if number == 3 { "odrers" } else { "orders" };
            let key = if number == 5 { "secret" } else { "key" };
            let confirm = channel.publish(exchange, key, Message::new("x")).await;
            confirms.push(confirm.unwrap());
            peer.expect_publish().await;
        }
        let close = channel::Close {
            reply_code: code,
            reply_text: text.try_into().unwrap(),
            class_id: method.class,
            method_id: method.method,
        };
        peer.send(on, close).await;
        let outcomes = outcomes(confirms).await;
        let is_refused = |outcome: &Outcome| match outcome {
            Outcome::Unknown { reason, .. } => reason.is_refusal(),
            other => panic!("{other:?}"),
        };
        let found: Vec<_> = (0..10).filter(|at| is_refused(&outcomes[*at])).collect();
        assert_eq!(found, refused, "{text}");
    }
}

/// Equal messages, one of which the broker changes before it returns it: it replaces the reply address, and encodes the
/// headers again (sorted, without BCC, with an additional one).
#[tokio::test(start_paused = true)]
async fn message_that_the_broker_changed_still_tells_its_publish() {
    let (mut peer, _connection, channel, on) = confirming().await;
    let message = || {
        mandatory("same")
            .reply_to("amq.rabbitmq.reply-to")
            .header("z", 2_i64)
            .bcc(["hidden"])
    };
    let mut confirms = Vec::new();
    let mut publishes = Vec::new();
    for _ in 1..=3 {
        confirms.push(channel.publish("e", "k", message()).await.unwrap());
        publishes.push(peer.expect_publish().await);
    }
    let number_of = |publish: &Publish| {
        let headers = publish.properties.headers.as_ref().unwrap();
        let headers = headers.decode(&amqp_client::codec::Limits::default());
        headers.unwrap().get_i64(RETURN_NUMBER)
    };
    let numbers: Vec<_> = publishes.iter().map(number_of).collect();
    assert_eq!(numbers, [Some(1), Some(2), Some(3)]);

    // The headers of the second message as bytes: name, tag and value of each.
    let mut encoded = Vec::new();
    encoded.extend_from_slice(b"\x08x-routedS\0\0\0\x03rab");
    encoded.extend_from_slice(b"\x0fx-return-numberL\0\0\0\0\0\0\0\x02");
    encoded.extend_from_slice(b"\x01zL\0\0\0\0\0\0\0\x02");
    let mut changed = publishes[1].clone();
    changed.properties.headers =
        Some(amqp_client::codec::RawTable::from_bytes(&encoded).into_owned());
    changed.properties.reply_to = Some(short!("amq.rabbitmq.reply-to.g1h2"));
    return_it(&mut peer, &changed).await;
    peer.send_ack(on, 3, true).await;
    let outcomes = outcomes(confirms).await;
    assert_eq!(words(&outcomes), ["acked", "returned", "acked"]);
    let Outcome::Returned(returned) = outcomes.into_iter().nth(1).unwrap() else {
        unreachable!()
    };
    // The caller gets the message as it was sent, without the number.
    assert_eq!(returned.publication.message, message());
}

#[tokio::test(start_paused = true)]
async fn returned_message_without_a_body_has_no_body_frame() {
    let (mut peer, _connection, channel, on) = confirming().await;
    let (confirms, publishes) = publish(&mut peer, &channel, &["", "x"]).await;
    return_it(&mut peer, &publishes[0]).await;
    peer.send_ack(on, 1, false).await;
    peer.send_ack(on, 2, false).await;
    assert_eq!(words(&outcomes(confirms).await), ["returned", "acked"]);
}

/// A returned message without a number can be any of several. None of those is reported as acked.
#[tokio::test(start_paused = true)]
async fn return_without_a_number_leaves_mandatory_publishes_unknown() {
    let (mut peer, _connection, channel, on) = confirming().await;
    let plain = channel
        .publish("e", "k", Message::new("same"))
        .await
        .unwrap();
    let asked = channel.publish("e", "k", mandatory("same")).await.unwrap();
    let first = peer.expect_publish().await;
    peer.expect_publish().await;
    return_it(&mut peer, &first).await;
    peer.send_ack(on, 2, true).await;
    assert_eq!(plain.await, Outcome::Acked);
    let Outcome::Unknown { reason, .. } = asked.await else {
        panic!("it may have come back");
    };
    assert_eq!(reason, UnknownReason::UnknownReturn);
}

#[tokio::test(start_paused = true)]
async fn one_tag_open_while_a_hundred_thousand_later_ones_settle() {
    let options = ConfirmOptions::default().timeout(None);
    let (mut peer, _connection, channel, on) = confirming_with(options).await;
    let (mut first, _) = publish(&mut peer, &channel, &["first"]).await;
    let mut last = 1;
    for _ in 0..1000 {
        let mut confirms = Vec::new();
        for _ in 0..100 {
            confirms.push(channel.publish("", "q", Message::new("x")).await.unwrap());
        }
        for _ in 0..100 {
            peer.expect_publish().await;
        }
        for tag in last + 1..=last + 100 {
            peer.send_ack(on, tag, false).await;
        }
        last += 100;
        assert!(outcomes(confirms).await.iter().all(Outcome::is_acked));
    }
    let status = channel.status();
    assert_eq!((status.in_flight, status.last), (1, 100_001));
    assert_eq!(status.counts.acked, 100_000);
    let mut first = first.pop().unwrap();
    assert!(still_open(&mut first).await);
    peer.send_nack(on, 1, false).await;
    assert_eq!(body(first.await), "first");
}

/// A message that is not mandatory is sent unchanged.
#[tokio::test(start_paused = true)]
async fn nothing_is_added_to_a_message_that_is_not_mandatory() {
    let (mut peer, _connection, channel, on) = confirming().await;
    let confirm = channel.publish("e", "k", Message::new("1")).await.unwrap();
    let publish = peer.expect_publish().await;
    assert_eq!(
        (publish.channel, publish.properties),
        (on, Properties::EMPTY)
    );
    peer.send_ack(on, 1, false).await;
    assert_eq!(confirm.await, Outcome::Acked);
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
