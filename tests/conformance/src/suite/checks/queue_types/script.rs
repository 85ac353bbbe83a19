//! A script has one step a line: `VERB WORDS -> RESULT`. Without an arrow the result is `ok`.
//!
//! | step | what it does | result |
//! |---|---|---|
//! | `declare FLAGS ARGUMENTS` | declares a new durable queue of the check's type; later steps use it | |
//! | `redeclare FLAGS ARGUMENTS` | declares the same queue again | |
//! | `publish BODIES PROPERTIES` | publishes on a channel of its own, and waits for each confirm | `nacks c d` |
//! | `fill COUNT` | publishes so many messages of 32 KiB, or of 1 KiB in a small run, numbered from 0 on through the script | |
//! | `get FIELDS` | basic.get, to be acknowledged | a message, or `nothing` |
//! | `drain FIELDS` | basic.get with no-ack until the queue is empty | messages |
//! | `qos COUNT [global]`, `consume TAG [exclusive] [no-ack] ARGUMENTS`, `cancel TAG`, `recover` | that method | |
//! | `receive FIELDS` | waits for as many deliveries as the result lists | messages, or `nothing` |
//! | `dead FIELDS` | the same for dead letters | messages, or `nothing` |
//! | `ack`, `nack`, `reject` `BODIES [requeue] [multiple]` | settles the last delivery of each body | |
//! | `bounce nack`, `bounce reject` | gets and requeues a message until it is gone, at most 25 times | `3 deliveries` |
//! | `close` | closes the channel and opens it again | |
//! | `ready`, `consumers` | asks until the queue reports the expected number | the number |
//! | `purge`, `delete [if-empty] [if-unused]` | that method | the number of messages |
//! | `wait MILLISECONDS` | sends nothing for that long | |
//! | `clock`, `took MILLISECONDS` | starts a clock; at least so long must have passed on it | `less` |
//! | `watch`, `gone` | binds the queue to an auto-delete exchange; asks for that until it has gone with the queue | `still there` |
//! | `time-out` | waits for a consumer timeout; without one the check ends as informational | the broker's method |
//!
//! - The flags of a declaration are `transient`, `exclusive`, `auto-delete`, `unnamed`, `untyped` (no `x-queue-type`),
//!   `dead-letters` (they go to where `dead` reads them), `dead-end` (they go to an exchange without bindings) and
//!   `chained` (they go to the queue that was declared before).
//! - An argument is `KEY=VALUE`. A value is an integer, `true`, `false`, `@SECONDS` for a timestamp, `[a,b]` for an
//!   array of strings, or a string, in quotes if it looks like one of the others.
//! - `consume TAG BODY` reads a stream from the offset at which that message was received.
//! - Properties are `priority=N` and `expiration=N`. Any other key is a header.
//! - A message is its body and those of the named fields that it has: `consumer`, `redelivered`, `reason` (of its last
//!   death), or a header. Messages are separated by commas. `3..5` stands for the numbered messages 3, 4 and 5.
//! - A step other than `publish`, `fill` and `dead` may result in `channel.close CODE` or `connection.close CODE`. The script
//!   goes on with a new channel or connection: at its next `declare`, if it did not expect the error.
//!
//! Quorum queues apply a settlement later. `get` and `drain` come after it; otherwise wait with `ready` or `receive`.

use std::ops::RangeInclusive;

use amqp_codec::{Array, Table, Value};
use serde::Deserialize;
use serde::de::{IntoDeserializer as _, value};

use crate::Failure;

/// The result of a step that has nothing to tell.
pub(super) const OK: &str = "ok";
/// The result of a step that finds no message.
pub(super) const NOTHING: &str = "nothing";

#[derive(Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Script(pub(super) Vec<Step>);

pub(super) struct Step {
    /// Its number and what stands before the arrow: `3. get redelivered`.
    pub(super) label: String,
    pub(super) verb: Verb,
    /// The words after the verb that are no arguments.
    pub(super) words: Vec<String>,
    pub(super) arguments: Table<'static>,
    pub(super) expected: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Verb {
    Declare,
    Redeclare,
    Publish,
    Fill,
    Get,
    Drain,
    Qos,
    Consume,
    Cancel,
    Recover,
    Receive,
    Dead,
    Ack,
    Nack,
    Reject,
    Bounce,
    Close,
    Ready,
    Consumers,
    Purge,
    Delete,
    Wait,
    Clock,
    Took,
    Watch,
    Gone,
    TimeOut,
}

impl Script {
    pub(super) fn sends(&self) -> String {
        let labels: Vec<&str> = self.0.iter().map(|step| step.label.as_str()).collect();
        labels.join("; ")
    }

    pub(super) fn expects(&self) -> String {
        let telling = (1..).zip(&self.0).filter(|(_, step)| step.expected != OK);
        let mut results: Vec<String> = telling
            .map(|(number, step)| format!("{number}. {}", step.expected))
            .collect();
        if results.len() < self.0.len() {
            results.push("no other error".to_owned());
        }
        results.join("; ")
    }
}

impl TryFrom<String> for Script {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let steps = (1..).zip(text.lines()).map(|(number, line)| {
            Step::parse(number, line).map_err(|error| format!("{line}: {error}"))
        });
        steps.collect::<Result<_, _>>().map(Self)
    }
}

impl Step {
    fn parse(number: usize, line: &str) -> Result<Self, Box<dyn std::error::Error>> {
        let (action, expected) = line.split_once(" -> ").unwrap_or((line, OK));
        let mut rest = action.split_whitespace();
        let verb: value::StrDeserializer<'_, value::Error> =
            rest.next().unwrap_or_default().into_deserializer();
        let mut step = Self {
            label: format!("{number}. {action}"),
            verb: Verb::deserialize(verb)?,
            words: Vec::new(),
            arguments: Table::EMPTY,
            expected: expected.to_owned(),
        };
        for word in rest {
            match word.split_once('=') {
                Some((key, text)) => step.arguments.insert(key, parse_value(text)?)?,
                None => step.words.push(word.to_owned()),
            }
        }
        Ok(step)
    }

    pub(super) fn has(&self, flag: &str) -> bool {
        self.words.iter().any(|word| word == flag)
    }

    /// The first word: a tag or a number.
    pub(super) fn first<T: std::str::FromStr>(&self) -> Result<T, Failure> {
        let first = self.words.first().and_then(|word| word.parse().ok());
        first.ok_or_else(|| Failure::new("a script without faults", &self.label))
    }

    /// How many messages the expected result lists.
    pub(super) fn messages(&self) -> usize {
        self.items()
            .map(|item| range(item).map_or(1, Iterator::count))
            .sum()
    }

    /// The bodies that the expected result lists.
    pub(super) fn bodies(&self) -> Vec<String> {
        let bodies = self.items().flat_map(|item| match range(item) {
            Some(numbers) => numbers.map(|number| number.to_string()).collect(),
            None => Vec::from_iter(item.split(' ').next().map(str::to_owned)),
        });
        bodies.collect()
    }

    fn items(&self) -> impl Iterator<Item = &str> {
        self.expected.split(", ").filter(|item| *item != NOTHING)
    }
}

/// The numbers of the messages that `3..5` or `3` stands for.
fn range(item: &str) -> Option<RangeInclusive<u64>> {
    let (first, last) = item.split_once("..").unwrap_or((item, item));
    Some(first.parse().ok()?..=last.parse().ok()?)
}

fn parse_value(text: &str) -> Result<Value<'static>, Box<dyn std::error::Error>> {
    Ok(if let Ok(number) = text.parse::<i64>() {
        number.into()
    } else if let Ok(truth) = text.parse::<bool>() {
        truth.into()
    } else if let Some(seconds) = text.strip_prefix('@') {
        Value::Timestamp(seconds.parse()?)
    } else if let Some(list) = text.strip_prefix('[') {
        let mut array = Array::EMPTY;
        list.trim_end_matches(']')
            .split(',')
            .for_each(|it| array.push(it));
        array.into()
    } else {
        Value::from(text.trim_matches('"')).into_owned()
    })
}
