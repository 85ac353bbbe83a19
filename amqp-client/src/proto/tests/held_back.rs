//! The pause before a close, on a channel that reads several queues.

use std::collections::{BTreeMap, VecDeque};

use super::*;

/// Runs steps such as `ack a 20`, in which a queue and its consumer share a name. Returns whether
/// the close of the channel then pauses.
fn close_pauses_after(script: &str) -> bool {
    let (mut session, id) = Session::on(RABBITMQ);
    let mut held: BTreeMap<&str, VecDeque<DeliveryTag>> = BTreeMap::new();
    let mut last_tag = 0;
    for step in script.split(", ") {
        let words: Vec<&str> = step.split(' ').collect();
        let (queue, consumer_tag) = (text(words[1]), text(words[1]));
        let held = held.entry(words[1]).or_default();
        for _ in 0..words.get(2).map_or(1, |count| count.parse().unwrap()) {
            match words[0] {
                "consume" => {
                    let consume = basic::Consume {
                        queue: queue.clone(),
                        ..Default::default()
                    };
                    session.call(id, consume);
                    let consumer_tag = consumer_tag.clone();
                    session.feed(wire().method(1, basic::ConsumeOk { consumer_tag }));
                }
                "deliver" => {
                    last_tag += 1;
                    let deliver = basic::Deliver {
                        consumer_tag: consumer_tag.clone(),
                        delivery_tag: last_tag,
                        ..Default::default()
                    };
                    session.feed(wire().content(1, deliver, &Properties::EMPTY, b""));
                    held.push_back(session.deliveries().remove(0).1);
                }
                "get" => {
                    let get = basic::Get {
                        queue: queue.clone(),
                        ..Default::default()
                    };
                    session.call(id, get);
                    session.feed(wire().method(1, basic::GetEmpty::default()));
                }
                "cancel" => {
                    session.cancel(id, words[1]);
                    session.feed_cancel_ok(words[1]);
                }
                "ack" => {
                    let tag = held.pop_front().unwrap();
                    session.settle(tag, false, Settle::Ack).unwrap();
                }
                "ack-multiple" => {
                    let tag = held.pop_back().unwrap();
                    session.settle(tag, true, Settle::Ack).unwrap();
                }
                other => panic!("{other}"),
            }
            session.events();
        }
    }
    session.sent();
    session.view(id).close_when_settled(None);
    session.sent().is_empty()
}

#[test]
fn a_reply_proves_something_only_for_its_own_queue() {
    let wrong: Vec<_> = [
        ("cancel a, ack a 20, cancel b", true),
        ("cancel a, ack a 20, get b", true),
        ("ack a 20, cancel b", true),
        ("ack a 20, cancel a, ack b 20, cancel b", false),
        ("ack a 20, ack b 20, cancel b, cancel a", false),
        ("cancel a, ack a 20, cancel b, get a", false),
        // The broker's limit is for each queue.
        ("cancel a, ack a 10, ack b 10, cancel b", false),
        ("cancel a, ack-multiple b, cancel b", false),
        // The last ack is for both queues.
        ("ack a 19, cancel a, ack-multiple b, cancel b", true),
    ]
    .into_iter()
    .filter(|(steps, pauses)| {
        let script = format!("consume a, consume b, deliver a 20, deliver b 20, {steps}");
        close_pauses_after(&script) != *pauses
    })
    .collect();
    assert_eq!(wrong, []);
}
