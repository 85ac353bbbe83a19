//! The one step that prepares a message, for every way to publish. The channel adds the trace context.

use std::time::SystemTime;

use amqp_codec::content::Property;
use amqp_codec::{ShortStr, Table, Value};
use bytes::Bytes;

use super::state::PublishState;
use crate::message::{IdOrigin, Message, Publication};

/// The start of the routing key of a reply to a direct reply-to request.
const DIRECT_REPLY: &[u8] = b"amq.rabbitmq.reply-to.";

/// What a way to publish adds to the messages that do not set it.
#[derive(Clone)]
pub(in crate::client) struct Defaults {
    pub(in crate::client) mandatory: bool,
    persistent: bool,
    pub(super) app_id: Option<String>,
    pub(super) kind: Option<String>,
    pub(super) content_type: Option<String>,
    pub(super) headers: Vec<(String, Value<'static>)>,
    pub(super) timestamp: bool,
}

impl Defaults {
    pub(in crate::client) const CONFIRMED: Defaults = Defaults::new(true, true);
    pub(super) const UNCONFIRMED: Defaults = Defaults::new(false, true);
    /// A request need not survive a restart of the broker, because the address for its reply does not.
    pub(in crate::client) const REQUEST: Defaults = Defaults::new(true, false);

    const fn new(mandatory: bool, persistent: bool) -> Self {
        Defaults {
            mandatory,
            persistent,
            app_id: None,
            kind: None,
            content_type: None,
            headers: Vec::new(),
            timestamp: false,
        }
    }

    /// Prepares a message. Returns its id, which is generated if necessary.
    pub(in crate::client) fn prepare(
        &self,
        client: &PublishState,
        publication: &mut Publication,
    ) -> ShortStr<'static> {
        let message = &mut publication.message;
        let has = |message: &Message, property| message.encoded_properties().has(property);
        if self.persistent && !has(message, Property::DeliveryMode) {
            message.set_persistent();
        }
        let mut fill = |property, default: &Option<String>| {
            if let Some(default) = default
                && !has(message, property)
            {
                message.set_string(property, default.as_bytes());
            }
        };
        fill(Property::ContentType, &self.content_type);
        fill(Property::AppId, &self.app_id);
        fill(Property::Kind, &self.kind);
        if self.timestamp && !has(message, Property::Timestamp) {
            change(message, |message| message.timestamp(SystemTime::now()));
        }
        if !self.headers.is_empty() {
            change(message, |message| add_headers(message, &self.headers));
        }
        if self.mandatory {
            message.default_to_mandatory();
        }
        avoid_false_return(client, publication);
        let message = &mut publication.message;
        let id = message.encoded_properties().short_str(Property::MessageId);
        match id.map(ShortStr::into_owned) {
            Some(id) => id,
            None => {
                let id = client.ids.next();
                message.set_string(Property::MessageId, id.as_bytes());
                id
            }
        }
    }
}

/// Where a message will have its id from, once it is prepared.
#[inline]
pub(in crate::client) fn id_origin(message: &Message) -> IdOrigin {
    match message.encoded_properties().has(Property::MessageId) {
        true => IdOrigin::Given,
        false => IdOrigin::New,
    }
}

/// Clears the mandatory flag where RabbitMQ would return a message that it delivers: a direct reply before 4.2, and a
/// message that the delayed-message plugin holds back.
#[inline]
pub(super) fn avoid_false_return(client: &PublishState, publication: &mut Publication) {
    let is_returned_anyway = match publication.exchange.is_empty() {
        true => publication.routing_key.as_bytes().starts_with(DIRECT_REPLY),
        false => client.topology.delays(&publication.exchange) && is_delayed(&publication.message),
    };
    if is_returned_anyway {
        publication.message.clear_mandatory();
    }
}

/// The plugin routes a message without a usable delay at once, so its return is true.
pub(in crate::client) fn is_delayed(message: &Message) -> bool {
    let headers = message.headers_checked().ok().flatten();
    let millis = headers.and_then(|headers| {
        let delay = headers.get("x-delay")?;
        let fraction = || delay.as_f64().map(|millis| millis as i64);
        (delay.as_i64().or_else(fraction)).or_else(|| delay.as_str()?.parse().ok())
    });
    millis.is_some_and(|millis| (1..=i64::from(u32::MAX)).contains(&millis))
}

fn change(message: &mut Message, change: impl FnOnce(Message) -> Message) {
    let old = std::mem::replace(message, Message::new(Bytes::new()));
    *message = change(old);
}

/// Adds the default headers that the message does not have.
fn add_headers(mut message: Message, defaults: &[(String, Value<'static>)]) -> Message {
    let Ok(present) = message.headers_checked() else {
        // The headers are invalid. The error is reported later, when the message is published.
        return message;
    };
    let present = present.map(Table::into_owned).unwrap_or_default();
    for (name, value) in defaults {
        if !present.contains_key(name) {
            message = message.header(name, value.clone());
        }
    }
    message
}
