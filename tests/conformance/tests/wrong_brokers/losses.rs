//! A lost publish and a lost delivery, planted under each check that guards messages. A check that
//! fails by them must say that messages are at risk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use amqp_codec::{MethodId, basic, short};
use amqp_conformance::report::CheckResult;
use amqp_conformance::runner::Options;
use amqp_conformance::{checks, report};
use amqp_tests::wrong::{Fault, Out, Passing, Unit, fault, misreads};
use libtest_mimic::Trial;

use crate::trial::{Node, TIMEOUT_FACTORS, run_with, side_by_side};

/// So many of a check's first messages are lost in turn, and then the middle one and the last.
const FIRST: usize = 4;

#[derive(Debug, Clone, Copy)]
enum Loss {
    /// The broker takes the message, confirms it if it is asked to, and puts it nowhere.
    Publish,
    /// The broker takes the message from its queue, and does not send it.
    Delivery,
}

pub(crate) fn trials() -> Vec<Trial> {
    let document = report::document(&checks::all()).expect("the built-in profiles");
    let guards: Vec<_> = document
        .split("\n### ")
        .filter(|entry| entry.contains("If the rule is broken, messages are at risk"))
        .filter_map(|entry| entry.lines().next())
        .collect();
    assert!(guards.len() > 80, "{guards:?}");

    let names = checks::all().into_iter().map(|check| check.name);
    let trials = names.filter(|name| guards.contains(name)).map(|check| {
        Trial::test(format!("losses/{check}"), move || {
            side_by_side(&[Loss::Publish, Loss::Delivery], async |loss| {
                is_marked(check, loss).await
            })
        })
    });
    trials.collect()
}

async fn is_marked(check: &str, loss: Loss) -> Result<(), String> {
    let (least, count) = without_loss(check, loss).await?;
    if let (Loss::Publish, 0) = (loss, count) {
        return Err("the check is said to guard messages, but publishes none".to_owned());
    }

    let numbers = (0..FIRST).chain([count / 2, count.saturating_sub(1)]);
    for number in BTreeSet::from_iter(numbers.filter(|number| *number < count)) {
        is_marked_at(check, loss, number, least).await?;
    }
    Ok(())
}

async fn is_marked_at(check: &str, loss: Loss, number: usize, least: f64) -> Result<(), String> {
    let mut failure = String::new();
    // On a busy machine the check may run out of time before it meets the loss.
    for factor in TIMEOUT_FACTORS
        .into_iter()
        .filter(|factor| *factor >= least)
    {
        let (result, _) = play(check, loss, Some(number), factor).await;
        if result.damage.is_some() || result.found.is_none() {
            return Ok(());
        }
        failure = report::failure(&result);
    }
    Err(format!(
        "{loss:?} {number} is lost, with no mark:\n{failure}"
    ))
}

/// The timeout factor at which the check passes, and how many messages could have been lost.
async fn without_loss(check: &str, loss: Loss) -> Result<(f64, usize), String> {
    let mut complaint = String::new();
    for factor in TIMEOUT_FACTORS {
        let (result, count) = play(check, loss, None, factor).await;
        if result.found.is_none() {
            return Ok((factor, count));
        }
        complaint = format!("without the loss:\n{}", report::failure(&result));
    }
    Err(complaint)
}

/// Also returns how many publishes or deliveries there were, on all connections.
async fn play(check: &str, loss: Loss, lost: Option<usize>, factor: f64) -> (CheckResult, usize) {
    let count = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&count);
    let is_lost = move || Some(counter.fetch_add(1, Ordering::Relaxed)) == lost;
    let fault = match loss {
        Loss::Publish => loses_publish(is_lost),
        Loss::Delivery => loses_delivery(is_lost),
    };
    let options = Options {
        timeout_factor: factor,
        ..Options::default()
    };
    let result = run_with(check, &Node::in_memory().await, fault, options).await;
    (result, count.load(Ordering::Relaxed))
}

fn loses_publish(is_lost: impl Fn() -> bool + Send + Sync + Clone + 'static) -> Fault {
    misreads(move |publish: &mut basic::Publish<'static>| {
        if is_lost() {
            *publish = basic::Publish {
                routing_key: short!("no such queue"),
                ..Default::default()
            };
        }
    })
}

fn loses_delivery(is_lost: impl Fn() -> bool + Send + Sync + Clone + 'static) -> Fault {
    fault(move || {
        let is_lost = is_lost.clone();
        move |passing, out: &mut Out| match &passing {
            Passing::Server(unit) if unit.id() == Some(MethodId::BASIC_DELIVER) && is_lost() => {}
            Passing::Server(unit) if unit.id() == Some(MethodId::BASIC_GET_OK) && is_lost() => {
                out.tell_client(&Unit::method(unit.channel, &basic::GetEmpty::default()));
            }
            _ => out.pass(passing),
        }
    })
}
