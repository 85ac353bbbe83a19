use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use amqp_codec::server::Message;
use amqp_codec::{Array, RawTable, ShortStr, Table, Value};

use super::super::refusal::Refusal;
use super::gauge::Gauge;
use super::held::QueueId;
use super::name::Name;
use super::rules::Rules;
use super::settings::DeadLetters;
use super::value::{plain, type_name, without_decimals};

/// How much memory a message takes beside its bytes.
const MESSAGE: usize = 320;
/// How much memory a message takes in each queue, delivered or not.
const PLACE: usize = 128;

/// A message with the properties that queues need. All queues of its route share it.
#[derive(Debug)]
pub(crate) struct Letter {
    pub(crate) message: Message,
    pub(super) priority: Option<u8>,
    /// How often it has failed in the queues that it died in.
    pub(super) failures: u32,
    /// The size of the properties as they were published.
    pub(super) properties_len: usize,
    /// The time to live from the property `expiration`.
    pub(super) ttl: Option<Duration>,
    /// The latest death comes first.
    pub(super) deaths: Vec<Death>,
    /// The routing keys from the header `BCC`.
    blind_copies: Vec<Name>,
    /// A dead letter has got another routing key, so that `CC` and `BCC` route it no more.
    is_redirected: bool,
    gauge: Gauge,
}

/// Why and where a message was dead-lettered: an entry of `x-death`.
#[derive(Debug, Clone)]
pub(super) struct Death {
    queue: Name,
    reason: Reason,
    count: u32,
    /// The time of the first death, in seconds since 1970.
    time: u64,
    exchange: Name,
    routing_keys: Vec<Name>,
    original_expiration: Option<Name>,
}

/// Why a message is dead-lettered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    Rejected,
    Expired,
    MaxLength,
    DeliveryLimit,
}

impl Reason {
    fn name(self) -> &'static str {
        match self {
            Self::Rejected => "rejected",
            Self::Expired => "expired",
            Self::MaxLength => "maxlen",
            Self::DeliveryLimit => "delivery_limit",
        }
    }
}

/// A message that left a queue without being acknowledged.
#[derive(Debug)]
pub(super) struct Dead {
    letter: Arc<Letter>,
    pub(super) reason: Reason,
    failures: u32,
    /// The bytes that still count towards the limit of its queue.
    pub(super) weight: usize,
    pub(super) taken_by: Vec<QueueId>,
}

impl Dead {
    pub(super) fn new(letter: Arc<Letter>, reason: Reason, failures: u32, weight: usize) -> Self {
        Self {
            letter,
            reason,
            failures,
            weight,
            taken_by: Vec::new(),
        }
    }

    /// The dead letter that leaves `queue`, and its routing keys.
    pub(super) fn letter(
        &self,
        queue: &Name,
        settings: &DeadLetters,
        time: u64,
    ) -> (Letter, Vec<Name>) {
        let (mut letter, keys) = self.letter.die(queue, self.reason, settings, time);
        letter.failures = self.failures;
        (letter, keys)
    }
}

/// A published message that has been checked, and its further routing keys.
#[derive(Debug)]
pub(super) struct Posted {
    pub(super) letter: Letter,
    /// The keys in the headers `CC` and `BCC`.
    pub(super) copies: Vec<Name>,
}

impl Posted {
    /// Checks the properties that the broker uses, and removes the header `BCC`.
    pub(super) fn new(
        message: Message,
        user: Option<&str>,
        copies_max: usize,
        gauge: &Gauge,
    ) -> Result<Self, Refusal> {
        let properties = message.properties();
        if let (Some(claimed), Some(user)) = (&properties.user_id, user)
            && *claimed != user
        {
            return Err(Refusal::precondition(format!(
                "user_id property set to '{claimed}' but authenticated user was '{user}'"
            )));
        }
        let ttl = properties.expiration.as_ref().map(expiration).transpose()?;
        let priority = properties.priority;
        let mut copies = Vec::new();
        let (mut without_bcc, mut blind_copies) = (None, Vec::new());
        if properties.headers.is_some() {
            let headers = message.headers();
            check_copies(&headers, copies_max)?;
            for name in ["CC", "BCC"] {
                copies.extend(keys_in(&headers, name)?);
            }
            if headers.contains_key("BCC") {
                blind_copies = keys_in(&headers, "BCC")?;
                let mut headers = headers.into_owned();
                headers.remove("BCC");
                without_bcc = Some(with_headers(&message, headers, false));
            }
        }
        let message = without_bcc.unwrap_or(message);
        let gauge = gauge.add(MESSAGE + message.size() + weight(&blind_copies));
        let letter = Letter {
            properties_len: message.raw_properties().as_bytes().len(),
            message,
            priority,
            failures: 0,
            ttl,
            deaths: Vec::new(),
            blind_copies,
            is_redirected: false,
            gauge,
        };
        Ok(Self { letter, copies })
    }
}

/// The milliseconds in the property `expiration`.
fn expiration(text: &ShortStr<'_>) -> Result<Duration, Refusal> {
    let refuse = |reason: String| {
        Err(Refusal::precondition(format!(
            "invalid expiration '{text}': {reason}"
        )))
    };
    let digits = text.to_string();
    let unsigned = digits.strip_prefix(['-', '+']).unwrap_or(&digits);
    let end = unsigned
        .find(|it: char| !it.is_ascii_digit())
        .unwrap_or(unsigned.len());
    let (number, rest) = unsigned.split_at(end);
    if number.is_empty() {
        return refuse("no_integer".to_owned());
    }
    if !rest.is_empty() {
        return refuse(format!("{{leftover_string,\"{rest}\"}}"));
    }
    match number.parse() {
        Ok(1..) if digits.starts_with('-') => refuse(format!("{{value_negative,-{number}}}")),
        // RabbitMQ's limit: ten years.
        Ok(milliseconds @ 0..=315_360_000_000) => Ok(Duration::from_millis(milliseconds)),
        _ => refuse(format!("{{value_too_large,{number}}}")),
    }
}

/// Checks how many entries of any type the headers `CC` and `BCC` have.
fn check_copies(headers: &Table<'_>, max: usize) -> Result<(), Refusal> {
    for name in ["CC", "BCC"] {
        if let Some(Value::Array(keys)) = headers.get(name)
            && let count = keys.len()
            && count > max
        {
            let text = format!("header '{name}' has {count} entries, the limit is {max}");
            return Err(Refusal::precondition(text));
        }
    }
    Ok(())
}

/// The routing keys in the header `CC` or `BCC`.
fn keys_in(headers: &Table<'_>, name: &str) -> Result<Vec<Name>, Refusal> {
    match headers.get(name) {
        None => Ok(Vec::new()),
        Some(Value::Array(keys)) => Ok(text_in(&keys)),
        Some(value) => Err(Refusal::precondition(format!(
            "invalid message: {{unacceptable_type_in_header,\"{name}\",{}}}",
            type_name(&value)
        ))),
    }
}

/// The memory of routing keys.
fn weight(keys: &[Name]) -> usize {
    keys.iter().map(|key| size_of::<Name>() + key.len()).sum()
}

fn text_in(array: &Array<'_>) -> Vec<Name> {
    array
        .iter()
        .filter_map(|value| match value {
            Value::LongStr(text) => Name::try_from(text.into_owned()).ok(),
            _ => None,
        })
        .collect()
}

/// Replaces the headers of a message. Removes the expiration of a dead letter.
fn with_headers(message: &Message, headers: Table<'_>, dead: bool) -> Message {
    let mut properties = message.properties();
    properties.headers = Some(RawTable::from(headers));
    if dead {
        properties.expiration = None;
    }
    Message::new(
        &message.exchange(),
        &message.routing_key(),
        &properties,
        message.to_body(),
    )
}

impl Letter {
    /// How much memory the message takes in all its queues, in bytes.
    pub(crate) fn cost(&self) -> usize {
        self.gauge.own()
    }

    /// Counts the memory that the message takes in so many queues.
    pub(super) fn count_places(&mut self, queues: usize) {
        self.gauge.grow(PLACE * queues);
    }

    pub(super) fn rewrite_expiration(&mut self) {
        let Some(ttl) = self.ttl else { return };
        let (mut properties, plain) = (self.message.properties(), ttl.as_millis().to_string());
        if properties.expiration.replace(ShortStr::cut(&plain)) != properties.expiration {
            let (exchange, key) = (self.message.exchange(), self.message.routing_key());
            self.message = Message::new(&exchange, &key, &properties, self.message.to_body());
        }
    }

    pub(super) fn turn_headers_into_text(&mut self) {
        let headers: Table<'_> = self.message.headers();
        let texts = headers.iter().map(|(name, value)| match value {
            Value::Timestamp(seconds) => (name, Value::from(seconds.to_string())),
            Value::Void => (name, Value::from("Void")),
            value => (name, Value::from(plain(&value))),
        });
        if !headers.is_empty() {
            self.message = with_headers(&self.message, texts.collect(), false);
        }
    }

    /// When the message expires in a queue with this time to live.
    pub(super) fn expires(&self, queue_ttl: Option<Duration>, now: Instant) -> Option<Instant> {
        let ttl = match (self.ttl, queue_ttl) {
            (Some(one), Some(other)) => one.min(other),
            (one, other) => one.or(other)?,
        };
        now.checked_add(ttl)
    }

    /// The time in the header `x-opt-delivery-time`, counted from 1970.
    pub(super) fn delivery_time(&self) -> Option<Duration> {
        match self.message.headers().get("x-opt-delivery-time")? {
            Value::Timestamp(seconds) => Some(Duration::from_secs(seconds)),
            value => Some(Duration::from_millis(value.as_i64()?.try_into().ok()?)),
        }
    }

    /// The message with a header for each of these counts that is not 0.
    pub(super) fn counted(&self, counts: &[(&'static str, u32)]) -> Message {
        if counts.iter().all(|(_, count)| *count == 0) {
            return self.message.clone();
        }
        let mut headers = self.message.headers().into_owned();
        for (name, count) in counts.iter().filter(|(_, count)| *count > 0) {
            // The names are short enough.
            let _ = headers.insert(*name, i64::from(*count));
        }
        with_headers(&self.message, headers, false)
    }

    /// The message as a stream delivers it. RabbitMQ stores it in the format of AMQP 1.0, which has no place for some parts.
    pub(super) fn in_stream(&self, offset: u64, rules: &Rules) -> Message {
        let original = match rules.drops_decimals {
            true => without_decimals(&self.message.headers()),
            false => self.message.headers(),
        };
        let kept = original.iter().filter_map(|(name, value)| match value {
            _ if name == "x-stream-offset" => None,
            _ if name == "x-death" && self.deaths.is_empty() => None,
            Value::Array(_) | Value::Table(_)
                if !name.as_bytes().starts_with(b"x-") && name != "CC" =>
            {
                None
            }
            Value::Bytes(bytes) => Some((name, Value::LongStr(bytes))),
            value => Some((name, value)),
        });
        let offset = Value::I64(offset.try_into().unwrap_or(i64::MAX));
        let headers: Table<'_> = kept
            .chain([(amqp_codec::short!("x-stream-offset"), offset)])
            .collect();
        let mut properties = self.message.properties();
        properties.headers = Some(RawTable::from(headers));
        properties.delivery_mode = Some(if properties.delivery_mode == Some(2) {
            2
        } else {
            1
        });
        properties.cluster_id = None;
        let original = self
            .deaths
            .iter()
            .find_map(|death| death.original_expiration.clone());
        properties.expiration = properties.expiration.or(original);
        let (exchange, key) = (self.message.exchange(), self.message.routing_key());
        Message::new(&exchange, &key, &properties, self.message.to_body())
    }

    /// The dead letter for a message that dies in `queue`, and its routing keys.
    fn die(
        &self,
        queue: &Name,
        reason: Reason,
        settings: &DeadLetters,
        time: u64,
    ) -> (Letter, Vec<Name>) {
        let properties = self.message.properties();
        let mut keys = vec![self.message.routing_key().into_owned()];
        if !self.is_redirected {
            keys.extend(keys_in(&self.message.headers(), "CC").unwrap_or_default());
            keys.extend(self.blind_copies.iter().cloned());
        }
        let mut deaths = self.deaths.clone();
        let before = deaths
            .iter()
            .position(|death| death.queue == *queue && death.reason == reason);
        let latest = match before {
            Some(index) => {
                let mut death = deaths.remove(index);
                death.count = death.count.saturating_add(1);
                death
            }
            None => Death {
                queue: queue.clone(),
                reason,
                count: 1,
                time,
                exchange: self.message.exchange().into_owned(),
                routing_keys: self.without_blind_copies(&keys),
                original_expiration: properties.expiration.clone().map(ShortStr::into_owned),
            },
        };
        deaths.insert(0, latest);
        let mut headers = self.message.headers().into_owned();
        tell_deaths(&mut headers, &deaths, &self.message.exchange());
        if let Some(key) = &settings.key {
            keys = vec![key.clone()];
        }
        let dead = with_headers(&self.message, headers, true);
        let key = keys.first().cloned().unwrap_or_default();
        let message = Message::new(&settings.exchange, &key, &dead.properties(), dead.to_body());
        // The headers repeat what `deaths` has.
        let told = message.headers().encoded_len() + deaths.len() * size_of::<Death>();
        let gauge = self
            .gauge
            .add(MESSAGE + message.size() + told + weight(&self.blind_copies));
        let letter = Letter {
            message,
            priority: self.priority,
            failures: self.failures,
            properties_len: self.properties_len,
            ttl: None,
            deaths,
            blind_copies: self.blind_copies.clone(),
            is_redirected: self.is_redirected || settings.key.is_some(),
            gauge,
        };
        (letter, keys)
    }

    /// Removes the first key that equals each blind copy, as RabbitMQ does.
    fn without_blind_copies(&self, keys: &[Name]) -> Vec<Name> {
        let mut hidden: HashMap<&[u8], usize> = HashMap::new();
        for key in &self.blind_copies {
            *hidden.entry(key.as_bytes()).or_default() += 1;
        }
        let is_shown = |key: &&Name| {
            hidden
                .get_mut(key.as_bytes())
                .filter(|left| **left > 0)
                .map(|left| *left -= 1)
                .is_none()
        };
        keys.iter().filter(is_shown).cloned().collect()
    }

    /// Whether the dead letter has been in this queue before, and no client has rejected it since. It would then
    /// circulate forever.
    pub(super) fn goes_round(&self, queue: &Name) -> bool {
        match self.deaths.iter().position(|death| death.queue == *queue) {
            Some(last) => self.deaths[..=last]
                .iter()
                .all(|death| death.reason != Reason::Rejected),
            None => false,
        }
    }
}

/// Writes `x-death`, and the headers of the first and the last death.
fn tell_deaths(headers: &mut Table<'static>, deaths: &[Death], exchange: &ShortStr<'_>) {
    let told: Array<'_> = deaths.iter().map(Death::to_table).collect();
    let mut entries = vec![("x-death".to_owned(), Value::Array(told))];
    if let Some(latest) = deaths.first() {
        // The headers of the first death do not change.
        let is_first = deaths.len() == 1 && latest.count == 1;
        for which in ["first", "last"].iter().skip(usize::from(!is_first)) {
            for (what, value) in [
                ("exchange", exchange.clone().into_owned()),
                ("queue", latest.queue.clone()),
                ("reason", ShortStr::from_static(latest.reason.name())),
            ] {
                let value = Value::LongStr(value.into());
                entries.push((format!("x-{which}-death-{what}"), value));
            }
        }
    }
    let kept = headers
        .iter()
        .filter(|(key, _)| !entries.iter().any(|(name, _)| *key == name.as_str()));
    let mut merged: Table<'static> = kept.collect();
    merged.extend(
        entries
            .into_iter()
            .filter_map(|(key, value)| Some((ShortStr::try_from(key).ok()?, value))),
    );
    *headers = merged;
}

impl Death {
    fn to_table(&self) -> Table<'static> {
        let keys: Array<'_> = self.routing_keys.iter().cloned().collect();
        let mut entries = Vec::new();
        if let Some(expiration) = &self.original_expiration {
            entries.push((
                amqp_codec::short!("original-expiration"),
                Value::LongStr(expiration.clone().into()),
            ));
        }
        entries.extend([
            (amqp_codec::short!("count"), Value::I64(self.count.into())),
            (
                amqp_codec::short!("reason"),
                Value::from(self.reason.name()),
            ),
            (
                amqp_codec::short!("queue"),
                Value::LongStr(self.queue.clone().into()),
            ),
            (amqp_codec::short!("time"), Value::Timestamp(self.time)),
            (
                amqp_codec::short!("exchange"),
                Value::LongStr(self.exchange.clone().into()),
            ),
            (amqp_codec::short!("routing-keys"), Value::Array(keys)),
        ]);
        entries.into_iter().collect()
    }
}
