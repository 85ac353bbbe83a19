//! The counts at the end of a summary.

use std::collections::HashMap;
use std::hash::Hash;

use amqp_codec::observer::{DeliveryState, Event, PublishState, Side};
use serde_json::{Map, Value, json};

use super::confirm_times::ConfirmTimes;
use super::finding::Moment;
use crate::{Described, Format};

/// `None` is the state of a message that is still open at the end.
const PUBLISHES: [(&str, Option<PublishState>); 9] = [
    ("acked", Some(PublishState::Acked)),
    ("nacked", Some(PublishState::Nacked)),
    ("unconfirmed", Some(PublishState::Unconfirmed)),
    ("committed", Some(PublishState::Committed)),
    ("rolled_back", Some(PublishState::RolledBack)),
    ("uncommitted", Some(PublishState::Uncommitted)),
    ("without_confirms", Some(PublishState::Sent)),
    ("pending", None),
    ("unknown", Some(PublishState::Unknown)),
];
const DELIVERIES: [(&str, Option<DeliveryState>); 7] = [
    ("acked", Some(DeliveryState::Acked)),
    ("requeued", Some(DeliveryState::Requeued)),
    ("discarded", Some(DeliveryState::Discarded)),
    ("unsettled", Some(DeliveryState::Unsettled)),
    ("no_ack", Some(DeliveryState::NoAck)),
    ("pending", None),
    ("unknown", Some(DeliveryState::Unknown)),
];
const SIDES: [(&str, Side); 2] = [("client", Side::Client), ("broker", Side::Server)];

#[derive(Debug, Default)]
pub(super) struct Totals {
    pub(super) connections: u64,
    pub(super) with_gaps: u64,
    pub(super) duplicates: u64,
    pub(super) confirm_times: ConfirmTimes,
    publishes: HashMap<Option<PublishState>, u64>,
    deliveries: HashMap<Option<DeliveryState>, u64>,
    broken_rules: HashMap<Side, u64>,
    returns: u64,
    unmatched_nacks: u64,
}

impl Totals {
    pub(super) fn add(&mut self, moment: Moment, event: &Event) {
        let count: &mut u64 = match event {
            Event::PublishEnded(publish) => {
                if let PublishState::Acked | PublishState::Nacked = publish.state {
                    self.confirm_times.add(moment, publish);
                }
                let is_final: bool =
                    !moment.is_provisional || publish.state == PublishState::Unknown;
                self.publishes
                    .entry(is_final.then_some(publish.state))
                    .or_default()
            }
            Event::DeliveryEnded(delivery) => {
                let is_final: bool =
                    !moment.is_provisional || delivery.state != DeliveryState::Unsettled;
                self.deliveries
                    .entry(is_final.then_some(delivery.state))
                    .or_default()
            }
            Event::Broken(breach) => self.broken_rules.entry(breach.side).or_default(),
            Event::Returned(_) => &mut self.returns,
            Event::UnmatchedNack { .. } => &mut self.unmatched_nacks,
            _ => return,
        };
        *count += 1;
    }

    /// Text has a line for each row, after an empty one. JSON has one object.
    pub(super) fn format(&self, format: Format) -> String {
        let rows: [Described; 6] = [
            Described::named("connections")
                .with("total", self.connections)
                .with("with_gaps", self.with_gaps)
                .with(
                    "duplicates",
                    Some(self.duplicates).filter(|&count| count > 0),
                ),
            row("publishes", &PUBLISHES, &self.publishes),
            Described::named("returns").with("total", self.returns),
            self.confirm_times
                .describe()
                .with("unmatched_nacks", self.unmatched_nacks),
            row("deliveries", &DELIVERIES, &self.deliveries),
            row("broken_rules", &SIDES, &self.broken_rules),
        ];
        match format {
            Format::Text => rows.map(|row| format!("\n{row}")).concat(),
            Format::Json => {
                let fields = rows.map(|row| (row.name().to_owned(), Value::from(row.json())));
                json!({"frame": "totals", "fields": Map::from_iter(fields)}).to_string()
            }
        }
    }
}

fn row<K: Eq + Hash>(
    name: &str,
    columns: &[(&'static str, K)],
    counts: &HashMap<K, u64>,
) -> Described {
    let total = Described::named(name).with("total", counts.values().sum::<u64>());
    columns.iter().fold(total, |row, (column, key)| {
        row.with(column, counts.get(key).copied().unwrap_or(0))
    })
}
