//! What a step lets the clients see, in a form that does not depend on timing, and how two such
//! views differ.

use std::collections::{BTreeMap, BTreeSet};

use crate::difference::describe::Details;
use crate::difference::kind::Class;
use crate::wire::forwarding;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// A delivery, or a message that is returned.
    Message,
    Confirm,
    Answer,
    /// The broker closes a channel or a connection, and says why.
    Refusal,
    InternalError,
    /// The connection is of no more use, and the broker has not said why.
    Outage,
}

#[derive(Debug, Clone)]
pub(super) struct Event {
    pub(super) role: Role,
    /// If this differs, the brokers are no longer in the same state.
    pub(super) text: String,
    pub(super) details: Details,
}

impl Event {
    pub(super) fn new(role: Role, text: impl Into<String>) -> Self {
        Self {
            role,
            text: text.into(),
            details: Details::new(),
        }
    }

    pub(super) fn with(mut self, class: Class, name: &str, value: impl ToString) -> Self {
        self.details
            .insert((class, name.to_owned()), value.to_string());
        self
    }

    /// With the reason, if it is a close.
    fn brief(&self) -> String {
        let reason = self
            .details
            .iter()
            .filter(|((class, _), _)| *class >= Class::ReplyCode);
        reason.fold(self.text.clone(), |text, (_, value)| text + " " + value)
    }
}

/// What a passive declaration says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Counts {
    /// `None` for a stream, whose messages RabbitMQ counts every few seconds.
    pub(super) ready: Option<u32>,
    /// `None` once the brokers have differed in it.
    pub(super) consumers: Option<u32>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Seen {
    /// The events of each channel and of each consumer. Only within such a lane do they have an order.
    pub(super) lanes: BTreeMap<String, Vec<Event>>,
    /// The queues that exist afterwards.
    pub(super) counts: BTreeMap<String, Counts>,
    /// A limit or an alarm, which stops the whole run.
    pub(super) obstacle: Option<String>,
}

/// One way in which two views differ.
pub(super) struct Symptom {
    pub(super) class: Class,
    /// The header, property or field.
    pub(super) name: String,
    pub(super) answers: [String; 2],
}

impl Seen {
    pub(super) fn note(&mut self, lane: &str, event: Event) {
        self.lanes.entry(lane.to_owned()).or_default().push(event);
    }

    /// Deliveries race with the end of their channel, so those of the same step are not compared.
    pub(super) fn forget_consumers(&mut self, client: &str) {
        self.lanes
            .retain(|lane, _| !lane.starts_with(&format!("{client}'s ")));
    }

    /// The lanes and the texts of the events that have one of these roles, or any role.
    pub(super) fn texts(&self, roles: &[Role]) -> Vec<(&str, &str)> {
        let is_wanted = |event: &&Event| roles.is_empty() || roles.contains(&event.role);
        let lanes = self.lanes.iter();
        lanes
            .flat_map(|(lane, events)| {
                events
                    .iter()
                    .filter(is_wanted)
                    .map(|event| (&**lane, &*event.text))
            })
            .collect()
    }

    pub(super) fn has(&self, role: Role) -> bool {
        !self.texts(&[role]).is_empty()
    }

    /// The counts of a queue, and what its consumers get.
    pub(super) fn at(&self, queue: &str) -> (Option<&Counts>, Vec<(&str, &str)>) {
        let mut texts: Vec<(&str, &str)> = self.texts(&[]);
        texts.retain(|(lane, _)| lane.ends_with(queue));
        (self.counts.get(queue), texts)
    }

    fn ready(&self) -> Vec<Option<u32>> {
        self.counts.values().map(|counts| counts.ready).collect()
    }

    /// Whether there is nothing left to wait for.
    pub(super) fn agrees(&self, other: &Self) -> bool {
        self.counts == other.counts && self.texts(&[]) == other.texts(&[])
    }

    /// Whether further events can make this agree with the other.
    pub(super) fn may_become(&self, other: &Self) -> bool {
        self.lanes.iter().all(|(lane, events)| {
            let theirs: &[Event] = other.lanes.get(lane).map_or(&[], Vec::as_slice);
            events.len() <= theirs.len()
                && events
                    .iter()
                    .zip(theirs)
                    .all(|(one, other)| one.text == other.text)
        })
    }

    /// The most harmful way in which the states of the brokers differ.
    pub(super) fn divergence(&self, other: &Self) -> Option<Class> {
        let differ = |roles: &[Role]| self.texts(roles) != other.texts(roles);
        let [ours, theirs] = [self, other].map(|seen| seen.texts(&[Role::Message]).len());
        Some(match () {
            () if differ(&[Role::InternalError, Role::Outage]) => Class::InternalError,
            () if differ(&[Role::Refusal]) => Class::Answer,
            () if !self.counts.keys().eq(other.counts.keys()) => Class::Queues,
            () if self.ready() != other.ready() || ours != theirs => Class::Messages,
            () if differ(&[Role::Message]) => Class::Order,
            () if differ(&[Role::Confirm]) => Class::Confirms,
            () if differ(&[]) => Class::Answer,
            () => return None,
        })
    }

    pub(super) fn symptoms(&self, other: &Self) -> Vec<Symptom> {
        let whole = |class: Class, name: &str| Symptom {
            class,
            name: name.to_owned(),
            answers: [self.beside(other), other.beside(self)],
        };
        if let Some(class) = self.divergence(other) {
            return vec![whole(class, "")];
        }
        let mut symptoms: Vec<Symptom> = Vec::new();
        symptoms.extend((self.counts != other.counts).then(|| whole(Class::Count, "consumers")));
        for ((lane, ours), theirs) in self.lanes.iter().zip(other.lanes.values()) {
            for (one, other) in ours.iter().zip(theirs) {
                symptoms.extend(in_details(lane, [one, other]));
            }
        }
        symptoms
    }

    /// The events in words, without the answers that only say yes.
    pub(super) fn outcome(&self) -> String {
        self.in_words(|event| ![Role::Answer, Role::Confirm].contains(&event.role))
            .join("; ")
    }

    fn in_words(&self, is_shown: impl Fn(&&Event) -> bool) -> Vec<String> {
        let lanes = self.lanes.iter().filter_map(|(lane, events)| {
            let events: Vec<String> = events.iter().filter(&is_shown).map(Event::brief).collect();
            (!events.is_empty()).then(|| format!("{lane} gets {}", events.join(", then ")))
        });
        lanes.collect()
    }

    /// All events in words, and what the other view says differently of the queues.
    fn beside(&self, other: &Self) -> String {
        let mut parts: Vec<String> = self.in_words(|_| true);
        if parts.is_empty() {
            parts.push("no client gets anything".to_owned());
        }
        // After an outage, nobody has asked for the queues.
        if self.has(Role::Outage) || other.has(Role::Outage) {
            return parts.join("; ");
        }
        let queues: BTreeSet<&String> = self.counts.keys().chain(other.counts.keys()).collect();
        let number =
            |count: Option<u32>| count.map_or("unknown".to_owned(), |count| count.to_string());
        for queue in queues {
            parts.push(match (self.counts.get(queue), other.counts.get(queue)) {
                (None, _) => format!("{queue} does not exist"),
                (Some(_), None) => format!("{queue} exists"),
                (Some(ours), Some(theirs)) if ours.ready != theirs.ready => {
                    format!("ready messages in {queue}: {}", number(ours.ready))
                }
                (Some(ours), Some(theirs)) if ours != theirs => {
                    format!("consumers of {queue}: {}", number(ours.consumers))
                }
                _ => continue,
            });
        }
        parts.join("; ")
    }
}

fn in_details(lane: &str, events: [&Event; 2]) -> Vec<Symptom> {
    let keys: BTreeSet<&(Class, String)> = events
        .iter()
        .flat_map(|event| event.details.keys())
        .collect();
    let mut symptoms: Vec<Symptom> = Vec::new();
    for key @ (class, name) in keys {
        let values: [Option<&String>; 2] = events.map(|event| event.details.get(key));
        let is_same = match values {
            [Some(one), Some(other)] if *class == Class::ReplyText => is_same_text(one, other),
            [one, other] => one == other,
        };
        let answers: [String; 2] = events.map(|event| match event.details.get(key) {
            _ if *class >= Class::ReplyCode => format!("{lane} gets {}", event.brief()),
            Some(value) => format!("{lane} gets {} with {name} = {value}", event.text),
            None => format!("{lane} gets {} without {name}", event.text),
        });
        // Another code comes with another text.
        if !is_same
            && symptoms
                .last()
                .is_none_or(|last| last.class != Class::ReplyCode)
        {
            symptoms.push(Symptom {
                class: *class,
                name: name.clone(),
                answers,
            });
        }
    }
    symptoms
}

/// A broker cuts a long text. The place depends on the virtual host, and can be inside a name.
fn is_same_text(one: &str, other: &str) -> bool {
    const UNSURE_BYTES: usize = 50;
    let sure: usize = one.len().min(other.len()).saturating_sub(UNSURE_BYTES);
    let is_cut = one.ends_with("...") || other.ends_with("...");
    // Only RabbitMQ gets overrides, so the other broker has refused another declaration.
    let is_incomparable = forwarding::is_quoted_in(one) != forwarding::is_quoted_in(other);
    one == other || is_incomparable || is_cut && one.as_bytes()[..sure] == other.as_bytes()[..sure]
}
