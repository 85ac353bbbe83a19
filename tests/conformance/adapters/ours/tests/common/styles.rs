//! Honest clients with another style of API than ours.

use std::collections::HashMap;

use amqp_client::codec::{MethodId, basic, channel, confirm};
use serde_json::{Value as Json, json};

use super::changes::{change, event, misreports};
use super::shim::To::{Client, Server};
use super::shim::{Change, Item};

/// Each with the offers that it lacks.
pub(crate) fn all() -> Vec<(&'static str, Change, &'static [&'static str])> {
    const OUTCOMES: &[&str] = &["confirm-outcomes", "return-outcomes"];
    vec![
        ("confirm-events", confirm_events(), OUTCOMES),
        (
            "confirm-events-with-numbers",
            confirm_events().and(numbers(|it| it["result"] == "ok")),
            OUTCOMES,
        ),
        (
            "one-call-at-a-time",
            one_call_at_a_time(),
            &["concurrent-calls"],
        ),
    ]
}

fn offers(without: &'static [&str], with: &'static [&str]) -> Change {
    misreports(event("ready"), move |ready| {
        let offers = ready["offers"].as_array_mut().unwrap();
        offers.retain(|offer| !without.iter().any(|it| offer == it));
        offers.extend(with.iter().map(|it| json!(it)));
    })
}

/// Our client takes each channel for a plain one. The shim selects confirms, and reports them as they come.
pub(crate) fn confirm_events() -> Change {
    let (mut opening, mut names) = (Json::Null, HashMap::new());
    let listens = change(move |mut item| {
        if let Item::Call(call) = &mut item
            && call["call"] == "open"
        {
            opening = call.clone();
            if call["mode"] == "confirm" {
                call["mode"] = "plain".into();
            }
        }
        let Some(on) = item.frame(Client).map(|frame| frame.channel) else {
            return vec![item];
        };
        let (event, number, multiple) = match item.id(Client) {
            Some(MethodId::CHANNEL_OPEN_OK) if opening["mode"] == "confirm" => {
                names.insert(on, opening["channel"].clone());
                return vec![Item::method(Server, on, &confirm::Select::default())];
            }
            Some(MethodId::CONFIRM_SELECT_OK) => {
                return vec![Item::method(Client, on, &channel::OpenOk::default())];
            }
            _ => match (
                item.typed::<basic::Ack>(Client),
                item.typed::<basic::Nack>(Client),
            ) {
                (Some((_, ack)), _) => ("ack", ack.delivery_tag, ack.multiple),
                (_, Some((_, nack))) => ("nack", nack.delivery_tag, nack.multiple),
                _ => return vec![item],
            },
        };
        vec![Item::Report(
            json!({"event": event, "channel": names[&on], "number": number, "multiple": multiple}),
        )]
    });
    listens.and(offers(
        &["confirm-outcomes", "return-outcomes"],
        &["confirm-events"],
    ))
}

/// Tells the application a number for each publish, by counting the results on its channel that `counts` accepts.
pub(crate) fn numbers(counts: fn(&Json) -> bool) -> Change {
    let mut last = HashMap::<Json, u64>::new();
    let publish = move |item: &Item| matches!(item, Item::Report(it) if it["of"]["call"] == "publish" && counts(it));
    misreports(publish, move |it| {
        let last = last.entry(it["of"]["channel"].clone()).or_default();
        *last += 1;
        it["number"] = json!(last);
    })
}

fn one_call_at_a_time() -> Change {
    let mut busy = false;
    let insists = change(move |item| {
        match &item {
            Item::Call(_) => assert!(
                !std::mem::replace(&mut busy, true),
                "a call while another is open"
            ),
            Item::Report(report) if report["id"].is_number() => busy = false,
            _ => {}
        }
        vec![item]
    });
    insists.and(offers(&["concurrent-calls"], &[]))
}
