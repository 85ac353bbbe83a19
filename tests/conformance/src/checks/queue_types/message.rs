//! Messages as scripts write them.

use amqp_codec::basic::{self, Properties};
use amqp_codec::{Limits, ShortStr, Table, Value};

use super::script::{NOTHING, Step};
use crate::Failure;
use crate::event::Content;

/// A message that was delivered or got.
pub(super) struct Message {
    pub(super) body: String,
    pub(super) delivery_tag: u64,
    consumer: Option<ShortStr<'static>>,
    redelivered: bool,
    headers: Table<'static>,
}

impl Message {
    fn new<M>(content: Content<M>, delivery_tag: u64, redelivered: bool) -> Self {
        let headers = content.properties.headers.unwrap_or_default();
        Self {
            body: String::from_utf8_lossy(&content.body).into_owned(),
            delivery_tag,
            consumer: None,
            redelivered,
            headers: headers.into_table(&Limits::default()).unwrap_or_default(),
        }
    }

    pub(super) fn got(content: Content<basic::GetOk<'static>>) -> Self {
        let (tag, redelivered) = (content.method.delivery_tag, content.method.redelivered);
        Self::new(content, tag, redelivered)
    }

    pub(super) fn delivered(content: Content<basic::Deliver<'static>>) -> Self {
        let (tag, redelivered) = (content.method.delivery_tag, content.method.redelivered);
        Self {
            consumer: Some(content.method.consumer_tag.clone()),
            ..Self::new(content, tag, redelivered)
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

/// The result of a step that reads messages.
pub(super) fn list(shown: &[String]) -> String {
    match shown {
        [] => NOTHING.to_owned(),
        _ => shown.join(", "),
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
