//! The losses that show only on the whole route of a dead letter. A copy has no such route.

use super::Reading;
use super::findings::{Finding, Text};
use super::routes::{Arrival, LENGTH_MAX, Loss, Routes};
use super::routing::{Doubt, Router};
use crate::upgrade::names::Names;
use crate::upgrade::step::FAILURES_MAX;

impl Reading<'_> {
    pub(super) fn dead_letter_routes(&mut self) {
        // We do not know the delivery limits of another product.
        if self.sides.new.series.is_none() {
            return;
        }

        let [old_rules, new_rules] = self.sides.rules();
        let [old_queues, new_queues] = &self.disposals;
        let router = Router::new(self.export);
        let old = Routes::new(old_queues, &router);
        let new = Routes::new(new_queues, &router);

        let names = Names::new(self.export);
        let failing_on = |route: &[&str], host: &str| {
            let route = names.of(route.join(" -> "), host);
            format!("Failing a message again and again, on the route {route}")
        };
        for (id @ (host, name), queue) in new_queues {
            let Some(limit) = queue.delivery_limit else {
                continue;
            };
            let was_lost = old.losses.contains_key(id);
            let had_inherited =
                was_lost && old_rules.limits_inherited_failures() && old.arrivals.contains_key(id);
            let inherits = new_rules.limits_inherited_failures() && !had_inherited;

            let losses = new.losses.get(id).map_or(&[][..], Vec::as_slice);
            let new_losses = losses.iter().filter(|_| !was_lost);
            let mut lost = Vec::from_iter(new_losses.filter_map(|loss| on_route(loss, limit)));
            if lost.is_empty() && !losses.is_empty() && inherits {
                let arrival = new.arrivals.get(id);
                lost.extend(arrival.and_then(|arrival| inherited(arrival, limit)));
            }
            let new_cycle = new.stuck.get(id).filter(|_| !old.stuck.contains_key(id));
            let stuck = new_cycle.map(|route| stuck(route, limit));

            for (finding, route, now) in lost.into_iter().chain(stuck) {
                let before = match old_queues.get(id).and_then(|queue| queue.delivery_limit) {
                    None => "no delivery limit".to_owned(),
                    Some(limit) if was_lost => format!("dropped after {}", deliveries(limit)),
                    Some(limit) => format!("dead-lettered after {}", deliveries(limit)),
                };
                let when = failing_on(route, host);
                let name = names.of(name, host);
                self.findings
                    .add(finding, Text { when, before, now }, Some(&name));
            }
        }

        for (&((host, name), doubt), route) in &new.doubts {
            let (finding, when) = match doubt {
                Doubt::OutOfSteps => (
                    Finding::UnfinishedSearch,
                    "Following dead letters".to_owned(),
                ),
                _ => (Finding::UndecidedRoute, failing_on(route, host)),
            };
            let text = Text::unknown(when, &reason(doubt));
            self.findings
                .add(finding, text, Some(&names.of(name, host)));
        }
    }
}

fn reason(doubt: Doubt) -> String {
    let reason = match doubt {
        Doubt::SomeMessages => "the route depends on the message's key or headers, or on a plugin",
        Doubt::MissingQueue => "the last queue is not in the export, or has an unknown type",
        Doubt::TooLong => &format!("the route has more than {LENGTH_MAX} queues"),
        Doubt::OutOfSteps => "the search has used up its steps",
    };
    reason.to_owned()
}

/// A finding, its route, and what happens now.
type Found<'r> = (Finding, &'r [&'r str], String);

fn on_route<'r>(loss: &'r Loss<'_>, limit: u64) -> Option<Found<'r>> {
    let (finding, route, end) = match loss {
        Loss::NoExchange => return None,
        Loss::NoRoute(route) => (
            Finding::UnroutableDeadLetters,
            route,
            "because no queue is bound for its key, which another queue's dead-letter key may have replaced",
        ),
        Loss::Cycle(route) => (Finding::DeadLetterCycle, route, "as a cycle"),
    };
    let deliveries = deliveries(limit);
    let now = format!("dead-lettered after {deliveries}, and then dropped {end}");
    Some((finding, route, now))
}

/// 32 is the default of `dead_letter_worker_consumer_prefetch`.
fn stuck<'r>(route: &'r [&'r str], limit: u64) -> Found<'r> {
    let now = format!(
        "dead-lettered after {}, and then held where no consumer gets it; a queue that holds 32 \
         such messages passes on no other dead letter",
        deliveries(limit)
    );
    (Finding::StuckInCycle, route, now)
}

/// As in the scenarios, a message that outlasts [`FAILURES_MAX`] deliveries counts as kept.
fn inherited<'r>(arrival: &'r Arrival<'_>, limit: u64) -> Option<Found<'r>> {
    let left = limit.saturating_sub(arrival.failures.unwrap_or(1));
    let now = match arrival.failures {
        _ if limit == 0 || left >= FAILURES_MAX.into() => return None,
        Some(failures) => format!(
            "dropped after {}: it arrives with a count of {failures}, and the limit is {limit}",
            deliveries(left)
        ),
        None => format!(
            "dropped after as little as 1 delivery: each earlier reject counts, and the limit is {limit}"
        ),
    };
    Some((Finding::InheritedDeliveryCount, &arrival.route, now))
}

/// How often a queue delivers a message that may come back so many times.
fn deliveries(returns: u64) -> String {
    match returns {
        0 => "1 delivery".to_owned(),
        _ => format!("{} deliveries", returns.saturating_add(1)),
    }
}
