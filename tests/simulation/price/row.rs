//! A program with its budget.

use std::collections::BTreeMap;
use std::time::Duration;

use super::stage::Program;
use super::wire::Price;

/// The protocol header, start-ok, open and close each wait for an answer.
const CONNECT_AND_CLOSE: u128 = 4;

pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) program: Program,
    round_trips: u128,
    channels: usize,
    methods: BTreeMap<&'static str, usize>,
    timer: (Duration, &'static str),
}

impl Row {
    /// A program that may only open and close one connection.
    pub(super) fn new(name: &'static str, program: Program) -> Self {
        let row = Row {
            name,
            program,
            round_trips: CONNECT_AND_CLOSE,
            channels: 0,
            methods: BTreeMap::new(),
            timer: (Duration::ZERO, "no timer is named"),
        };
        row.sends("connection.start-ok, connection.tune-ok, connection.open, connection.close")
    }

    pub(super) fn round_trips(mut self, round_trips: u128) -> Self {
        self.round_trips += round_trips;
        self
    }

    pub(super) fn peak_channels(mut self, channels: usize) -> Self {
        self.channels = channels;
        self
    }

    /// Allows a list of methods, such as `"channel.open, 3 basic.publish"`.
    pub(super) fn sends(mut self, methods: &'static str) -> Self {
        for entry in methods.split(", ") {
            let (count, method) = entry.split_once(' ').unwrap_or(("1", entry));
            *self.methods.entry(method).or_default() += count.parse::<usize>().unwrap();
        }
        self
    }

    pub(super) fn waits_ms(mut self, millis: u64, reason: &'static str) -> Self {
        self.timer = (Duration::from_millis(millis), reason);
        self
    }

    /// Names each part of the price that is above the budget.
    pub(super) fn excesses(&self, price: &Price) -> Vec<String> {
        let mut excesses = Vec::new();
        let (allowed, reason) = self.timer;
        if price.idle > allowed {
            excesses.push(format!(
                "waits {:?}, not {allowed:?} ({reason})",
                price.idle
            ));
        }
        let (needed, allowed) = (price.round_trips(), self.round_trips);
        if needed > allowed {
            excesses.push(format!("{needed} round trips, not {allowed}"));
        }
        let (needed, allowed) = (price.peak_channels, self.channels);
        if needed > allowed {
            excesses.push(format!("{needed} channels at once, not {allowed}"));
        }
        for (method, &sent) in &price.methods {
            let allowed = match method.as_str() {
                "channel.close" => price.methods["channel.open"],
                method => self.methods.get(method).copied().unwrap_or(0),
            };
            if sent > allowed {
                excesses.push(format!("{sent} {method}, not {allowed}"));
            }
        }
        excesses
    }
}
