//! A short notation for frames on channel 1, and for the events that they cause.

use std::time::Duration;

use amqp_codec::observer::{Event, Observer, Side};
use amqp_codec::{
    ContentHeader, Frame, Method, ShortStr, basic, channel, confirm, connection, table, tx,
};

/// Plays steps that are separated by commas. Those of the server begin with `<`. A step has a method,
/// then perhaps a number and a name (in capitals), then flags. The name is a consumer tag, or else a body.
pub(super) fn play(observer: &mut Observer, script: &str) -> Vec<Event> {
    let mut events = Vec::new();
    for step in script.split(',').map(str::trim) {
        let (side, step) = match step.strip_prefix('<') {
            Some(step) => (Side::Server, step),
            None => (Side::Client, step),
        };
        match step {
            "gap" => events.extend(observer.gap()),
            "end" => events.extend(observer.end()),
            _ => {
                for frame in frames(step) {
                    events.extend(observer.observe(side, &frame, Duration::ZERO));
                }
            }
        }
    }
    events
}

fn frames(step: &str) -> Vec<Frame<'_>> {
    let words: Vec<&str> = step.split(' ').collect();
    let name = words
        .iter()
        .copied()
        .find(|word| word.starts_with(char::is_uppercase))
        .unwrap_or("");
    let mut header = ContentHeader {
        body_size: name.len() as u64,
        ..Default::default()
    };
    if words.contains(&"stream") {
        header.properties.headers = Some(table! { "x-stream-offset" => 0 }.into());
    }
    let header = Frame::Header { channel: 1, header };
    if words[0] == "header" {
        return vec![header];
    }
    let method = method(&words, name);
    let has_content = method.id().carries_content() && !words.contains(&"cut");
    let channel = u16::from(method.id().class != 10);
    let mut frames = vec![Frame::Method { channel, method }];
    if has_content {
        frames.push(header);
        frames.extend(
            name.as_bytes()
                .chunks(1)
                .map(|payload| Frame::Body { channel, payload }),
        );
    }
    frames
}

fn method<'a>(words: &[&str], name: &'a str) -> Method<'a> {
    macro_rules! with {
        ($class:ident::$method:ident $(, $field:ident)*) => {
            $class::$method { $($field,)* ..Default::default() }.into()
        };
    }
    let [multiple, requeue, mandatory, no_ack, no_wait, direct] = [
        "multiple",
        "requeue",
        "mandatory",
        "no-ack",
        "no-wait",
        "direct",
    ]
    .map(|flag| words.contains(&flag));
    let prefetch_count: u16 = words.iter().find_map(|word| word.parse().ok()).unwrap_or(0);
    let delivery_tag = u64::from(prefetch_count);
    let consumer_tag = ShortStr::cut(name);
    let queue = ShortStr::cut(if direct { "amq.rabbitmq.reply-to" } else { "q" });
    let (class_id, method_id) = (60, 40);
    match words[0] {
        "open" => with!(channel::Open),
        "open-ok" => with!(channel::OpenOk),
        "close" => with!(channel::Close, class_id, method_id),
        "close-ok" => channel::CloseOk {}.into(),
        "quit" => with!(connection::Close),
        "quit-ok" => connection::CloseOk {}.into(),
        "confirms" => with!(confirm::Select),
        "tx" => tx::Select {}.into(),
        "commit" => tx::Commit {}.into(),
        "commit-ok" => tx::CommitOk {}.into(),
        "rollback" => tx::Rollback {}.into(),
        "rollback-ok" => tx::RollbackOk {}.into(),
        "publish" => with!(basic::Publish, mandatory),
        "return" => with!(basic::Return),
        "ack" => with!(basic::Ack, delivery_tag, multiple),
        "nack" => with!(basic::Nack, delivery_tag, multiple, requeue),
        "reject" => with!(basic::Reject, delivery_tag, requeue),
        "qos" => with!(basic::Qos, prefetch_count),
        "qos-ok" => basic::QosOk {}.into(),
        "consume" => with!(basic::Consume, consumer_tag, queue, no_ack, no_wait),
        "consume-ok" => basic::ConsumeOk { consumer_tag }.into(),
        "cancel" => with!(basic::Cancel, consumer_tag),
        "cancel-ok" => basic::CancelOk { consumer_tag }.into(),
        "deliver" => with!(basic::Deliver, consumer_tag, delivery_tag),
        "get" => with!(basic::Get, no_ack),
        "get-ok" => with!(basic::GetOk, delivery_tag),
        "get-empty" => with!(basic::GetEmpty),
        "recover" => with!(basic::Recover),
        "recover-ok" => basic::RecoverOk {}.into(),
        other => panic!("{other}"),
    }
}

/// `p1` is publish 1, and `d1` is delivery 1. Closes and the beginnings of deliveries are left out.
pub(super) fn describe(events: &[Event]) -> String {
    let number = |number: Option<u64>| number.map(|number| number.to_string()).unwrap_or_default();
    let texts = events.iter().filter_map(|event| match event {
        Event::PublishEnded(publish) => {
            let returned = publish.returned.map_or("", |_| " returned");
            Some(format!(
                "p{} {:?}{returned}",
                number(publish.number),
                publish.state
            ))
        }
        Event::Returned(returned) => Some(format!("return{}", number(returned.number))),
        Event::UnmatchedNack { number, .. } => Some(format!("nack{number}")),
        Event::DeliveryEnded(delivery) => Some(format!("d{} {:?}", delivery.tag, delivery.state)),
        Event::Broken(breach) => Some(format!("{}: {:?}", breach.side, breach.rule)),
        Event::InDoubt {
            publishes,
            settlements,
            ..
        } => Some(format!("doubt {publishes} {settlements}")),
        Event::LimitReached => Some("limit".into()),
        _ => None,
    });
    texts.collect::<Vec<_>>().join(", ")
}
