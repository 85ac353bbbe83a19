//! Messages as scripts write them.

use amqp_codec::basic::{self, Properties};
use amqp_codec::{Limits, ShortStr, Table, Value};

use super::script::{NOTHING, Step};
use crate::Failure;
use crate::broker::size::Size;
use crate::wire::event::Content;

/// What a script calls a body of `fill` that is not intact.
pub(super) const DAMAGED: &str = "damaged";

/// A message that was delivered or got.
pub(super) struct Message {
    pub(super) body: String,
    pub(super) delivery_tag: u64,
    consumer: Option<ShortStr<'static>>,
    redelivered: bool,
    pub(super) headers: Table<'static>,
}

impl Message {
    fn new<M>(content: Content<M>, delivery_tag: u64, redelivered: bool, size: Size) -> Self {
        let headers = content.properties.headers.unwrap_or_default();
        Self {
            body: name_of(&content.body, size),
            delivery_tag,
            consumer: None,
            redelivered,
            headers: headers.into_table(&Limits::default()).unwrap_or_default(),
        }
    }

    pub(super) fn got(content: Content<basic::GetOk<'static>>, size: Size) -> Self {
        let (tag, redelivered) = (content.method.delivery_tag, content.method.redelivered);
        Self::new(content, tag, redelivered, size)
    }

    pub(super) fn delivered(content: Content<basic::Deliver<'static>>, size: Size) -> Self {
        let (tag, redelivered) = (content.method.delivery_tag, content.method.redelivered);
        Self {
            consumer: Some(content.method.consumer_tag.clone()),
            ..Self::new(content, tag, redelivered, size)
        }
    }

    /// Its body, and those of the step's fields that it has.
    pub(super) fn show(&self, step: &Step) -> String {
        let fields = step.words.iter().filter_map(|name| self.field(name));
        fields.fold(self.body.clone(), |shown, it| format!("{shown} {it}"))
    }

    fn field(&self, name: &str) -> Option<String> {
        match name {
            "consumer" => Some(format!("to {}", self.consumer.as_ref()?.to_string_lossy())),
            "redelivered" => self.redelivered.then(|| name.to_owned()),
            "reason" => match self.headers.get_array("x-death")?.get(0)? {
                Value::Table(death) => death.get_str("reason").map(str::to_owned),
                _ => None,
            },
            _ => match self.headers.get_i64(name) {
                Some(number) => Some(format!("{name}={number}")),
                None => Some(format!("{name}={}", self.headers.get_str(name)?)),
            },
        }
    }
}

/// The body of a message of `fill`. Each part of it tells which message it belongs to.
pub(super) fn numbered(number: u64, size: Size) -> Vec<u8> {
    let part = number.to_be_bytes();
    part.repeat(size.backlog_body() / part.len())
}

/// What a script calls a body. That of `fill` is its number, if it is intact.
fn name_of(body: &[u8], size: Size) -> String {
    match body.first_chunk().copied().map(u64::from_be_bytes) {
        Some(number) if body == numbered(number, size) => number.to_string(),
        _ if body.contains(&0) => DAMAGED.to_owned(),
        _ => String::from_utf8_lossy(body).into_owned(),
    }
}

/// The result of a step that reads messages.
pub(super) fn list(shown: &[String]) -> String {
    let number = |item: &str| item.parse::<u32>().ok().map(u64::from);
    let follows = |a: &String, b: &String| number(a).is_some_and(|a| number(b) == Some(a + 1));
    let runs = shown.chunk_by(follows).map(|run| match run {
        [first, .., last] => format!("{first}..{last}"),
        _ => run.concat(),
    });
    match shown {
        [] => NOTHING.to_owned(),
        _ => runs.collect::<Vec<_>>().join(", "),
    }
}

/// What the arguments of a `publish` step stand for.
pub(super) fn properties(step: &Step) -> Result<Properties<'static>, Failure> {
    let mut headers = step.arguments.clone();
    let mut take = |key: &str| {
        let number = headers.get_u64(key);
        headers.remove(key);
        number
    };
    let priority = take("priority").and_then(|it| u8::try_from(it).ok());
    let expiration = take("expiration").map(|it| ShortStr::try_from(it.to_string()));
    Ok(Properties {
        priority,
        expiration: expiration.transpose()?,
        headers: (!headers.is_empty()).then(|| headers.into()),
        ..Properties::EMPTY
    })
}
