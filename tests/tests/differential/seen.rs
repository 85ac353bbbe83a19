//! What a step lets the clients see, as text that does not depend on timing.

use std::collections::BTreeMap;
use std::fmt;

use amqp_codec::basic::Properties;
use amqp_codec::{Limits, Method, Table, Value};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Seen {
    /// The events of each channel and of each consumer. Only within such a lane do they have an order.
    pub(crate) lanes: BTreeMap<String, Vec<String>>,
    /// What a passive declaration says about each queue afterwards.
    pub(crate) counts: BTreeMap<String, String>,
}

impl Seen {
    pub(crate) fn note(&mut self, lane: &str, event: String) {
        self.lanes.entry(lane.to_owned()).or_default().push(event);
    }

    /// Deliveries race with the end of their channel, so those of the same step are not compared.
    pub(crate) fn forget_consumers(&mut self, client: &str) {
        self.lanes
            .retain(|lane, _| !lane.starts_with(&format!("{client} ")));
    }

    fn lane(&self, lane: &str) -> &[String] {
        self.lanes.get(lane).map_or(&[], Vec::as_slice)
    }

    /// Whether further events can make this equal to the other.
    pub(crate) fn may_become(&self, other: &Self) -> bool {
        self.lanes
            .iter()
            .all(|(lane, events)| other.lane(lane).starts_with(events))
    }

    /// A few words on the first difference, the same for differences that probably have the same cause.
    pub(crate) fn difference(&self, other: &Self) -> String {
        let general = |text: &str| {
            text.chars()
                .filter(|c| !c.is_ascii_digit())
                .take(40)
                .collect::<String>()
        };
        for lane in self.lanes.keys().chain(other.lanes.keys()) {
            let (ours, theirs) = (self.lane(lane), other.lane(lane));
            if let Some((ours, theirs)) = first_unequal(ours, theirs) {
                let ours: Vec<&str> = ours.split(' ').collect();
                let theirs: Vec<&str> = theirs.split(' ').collect();
                let (one, another) = first_unequal(&ours, &theirs).unwrap_or_default();
                return format!("{}: {} / {}", general(lane), general(one), general(another));
            }
        }
        let unequal = self
            .counts
            .iter()
            .find(|(queue, counts)| other.counts.get(*queue) != Some(counts));
        format!(
            "counts of {}",
            unequal.map_or(String::new(), |(queue, _)| general(queue))
        )
    }
}

fn first_unequal<'a, T: AsRef<str>>(ours: &'a [T], theirs: &'a [T]) -> Option<(&'a str, &'a str)> {
    let at = |items: &'a [T], index: usize| items.get(index).map_or("nothing", AsRef::as_ref);
    (0..ours.len().max(theirs.len()))
        .map(|index| (at(ours, index), at(theirs, index)))
        .find(|(a, b)| a != b)
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (lane, events) in &self.lanes {
            write!(f, "[{lane}: {}] ", events.join("; "))?;
        }
        let counts: Vec<String> = self
            .counts
            .iter()
            .map(|(queue, counts)| format!("{queue}={counts}"))
            .collect();
        f.write_str(&counts.join(" "))
    }
}

/// A method with the fields that are set.
pub(crate) fn method(method: &Method<'_>) -> String {
    if matches!(method, Method::ChannelClose(_) | Method::ConnectionClose(_)) {
        // Only the reasons of the broker matter, and the client notes those itself.
        return method.id().to_string();
    }
    format!("{} {}", method.id(), fields(&format!("{method:?}")))
        .trim_end()
        .to_owned()
}

/// A body, the properties that are set, and the headers.
pub(crate) fn message(properties: &Properties<'_>, body: &[u8]) -> String {
    let others = Properties {
        headers: None,
        ..properties.clone()
    };
    let headers =
        properties
            .headers
            .as_ref()
            .map(|headers| match headers.decode(&Limits::default()) {
                Ok(headers) => table(&headers),
                Err(error) => error.to_string(),
            });
    let mut parts = vec![
        body.escape_ascii().to_string(),
        fields(&format!("{others:?}")),
    ];
    parts.extend(headers);
    parts.retain(|part| !part.is_empty());
    parts.join(" ")
}

/// Shortens the `Debug` text of a struct. The entries of a table, whose keys are quoted, all stay.
fn fields(debug: &str) -> String {
    let inner = debug
        .split_once(" { ")
        .and_then(|(_, rest)| rest.rsplit_once(" }"));
    let fields = inner
        .map_or("", |(inner, _)| inner)
        .split(", ")
        .filter_map(|field| match field.split_once(": ") {
            Some((name, _)) if name.starts_with('"') => Some(field.replace(": ", "=")),
            Some((_, "false" | "None" | "\"\"" | "{}"))
            | Some(("reserved_1" | "prefetch_size" | "undefined_bits", "0")) => None,
            Some((name, "true")) => Some(name.to_owned()),
            Some((name, value)) => {
                let some = value
                    .strip_prefix("Some(")
                    .and_then(|value| value.strip_suffix(')'));
                Some(format!(
                    "{name}={}",
                    some.unwrap_or(value).replace(": ", "=")
                ))
            }
            None => Some(field.to_owned()),
        });
    fields.collect::<Vec<_>>().join(" ")
}

/// A table as a sorted map.
fn table(table: &Table<'_>) -> String {
    let mut entries: Vec<String> = table
        .iter()
        .map(|(key, entry)| format!("{}={}", key.to_string_lossy(), value(&entry)))
        .collect();
    entries.sort();
    format!("{{ {} }}", entries.join(" "))
}

fn value(entry: &Value<'_>) -> String {
    match entry {
        Value::Table(entries) => table(entries),
        Value::Array(items) => format!(
            "[{}]",
            items
                .iter()
                .map(|item| value(&item))
                .collect::<Vec<_>>()
                .join(" ")
        ),
        Value::LongStr(text) => format!("{:?}", text.to_string_lossy()),
        Value::Timestamp(_) => "TIME".to_owned(),
        other => format!("{other:?}"),
    }
}

/// Takes out the prefix of the sequence, and the random part of a name that the server made.
pub(crate) fn plain(text: &str, prefix: &str) -> String {
    let text = text.replace(prefix, "");
    let Some((before, after)) = text.split_once("amq.gen-") else {
        return text;
    };
    let after = after.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "-_".contains(c));
    format!("{before}amq.gen{}", plain(after, prefix))
}
