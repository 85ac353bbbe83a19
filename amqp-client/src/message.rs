//! Messages to publish.

use core::fmt::NumBuffer;
use std::fmt;
use std::time::{Duration, SystemTime};

use amqp_codec::basic::Properties;
use amqp_codec::content::{Property, PropertyBuf};
use amqp_codec::{Array, DecodeError, Limits, RawTable, ShortStr, Table, TooLong, Value};
use bytes::Bytes;

use crate::when::when;

/// The longest TTL that brokers accept for messages and queues: ten years.
pub(crate) const MAX_TTL: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);

/// The header that holds the publish sequence number of a mandatory message. The client uses the number to match a
/// basic.return to its publish. The client adds the header when it sends the message, and removes the header from
/// returned and forwarded messages. Consumers see the header. A `Publisher` usually omits it, and recognises a
/// return by the message id.
pub const RETURN_NUMBER: &str = "x-return-number";

/// The ids that a client makes all begin with the same random bytes, this many.
pub(crate) const ID_PREFIX_LEN: usize = 14;

/// A message to publish: body, properties, and the mandatory flag.
///
/// The setters for text properties copy their argument, which can be a string or bytes. Text of more than 255 bytes is
/// invalid. Setters do not return errors, so they can be chained without `?`. Instead, the message remembers the
/// invalid property, and publishing fails with
/// [`UsageError::InvalidProperty`](crate::error::UsageError::InvalidProperty).
///
/// A clone shares the body and copies the properties.
///
/// ```
/// use amqp_client::Message;
///
/// let order = Message::new("{}").persistent().message_id("01J").content_type("application/json").mandatory();
/// assert!(order.is_mandatory());
/// ```
#[derive(Clone)]
pub struct Message {
    body: Bytes,
    properties: PropertyBuf,
    /// `None` leaves the flag to the way in which the message is published.
    mandatory: Option<bool>,
    /// Whether the headers are those of a proxy's client, which may include [`RETURN_NUMBER`].
    may_have_return_number: bool,
    invalid: Option<Property>,
}

macro_rules! string_setters {
    ($($(#[$doc:meta])* $name:ident => $property:ident),* $(,)?) => {
        $(
            $(#[$doc])*
            #[must_use]
            #[inline]
            pub fn $name(mut self, value: impl AsRef<[u8]>) -> Self {
                self.set_string(Property::$property, value.as_ref());
                self
            }
        )*
    };
}

impl Message {
    /// Creates a message with the given body. The message has no properties and is not mandatory.
    #[inline]
    pub fn new(body: impl Into<Bytes>) -> Self {
        Message {
            body: body.into(),
            properties: PropertyBuf::new(),
            mandatory: None,
            may_have_return_number: false,
            invalid: None,
        }
    }

    /// Creates a message with the given body and properties. The message is invalid if the properties are too large, or
    /// if the headers are malformed or contain an infinite float or NaN. Other values are sent unchecked, even if a
    /// broker would refuse them.
    pub fn with_properties(body: impl Into<Bytes>, properties: &Properties<'_>) -> Self {
        let mut message = Message::verbatim(body.into(), properties);
        message.remove_return_number();
        message
    }

    fn replace_properties(mut self, properties: PropertyBuf) -> Self {
        self.properties = properties;
        self.remove_return_number();
        self.check_headers()
    }

    /// Like [`with_properties`](Self::with_properties), but keeps [`RETURN_NUMBER`].
    pub(crate) fn verbatim(body: Bytes, properties: &Properties<'_>) -> Self {
        let mut message = Message::new(body);
        match PropertyBuf::try_from(properties) {
            Ok(properties) => message.properties = properties,
            Err(_) => return message.mark_invalid(Property::Headers),
        }
        message.may_have_return_number = properties.headers.is_some();
        message.check_headers()
    }

    /// The [`RETURN_NUMBER`] that another client has given the message.
    pub(crate) fn return_number(&self) -> Option<u64> {
        if !self.may_have_return_number {
            return None;
        }
        as_return_number(&self.headers_checked().ok()??.get(RETURN_NUMBER)?)
    }

    #[inline]
    pub(crate) fn may_have_return_number(&self) -> bool {
        self.may_have_return_number
    }

    pub(crate) fn remove_return_number(&mut self) {
        self.properties.remove_header(RETURN_NUMBER.as_bytes());
        self.may_have_return_number = false;
    }

    fn check_headers(self) -> Self {
        let headers = self.headers_checked();
        // RabbitMQ closes the connection if a header contains an infinite float or NaN.
        match headers.map(|headers| headers.is_some_and(|all| all.has_non_finite())) {
            Ok(false) => self,
            Ok(true) | Err(_) => self.mark_invalid(Property::Headers),
        }
    }

    pub(crate) fn without_expiration(mut self) -> Self {
        if self.properties.has(Property::Expiration) {
            let properties = Properties {
                expiration: None,
                ..self.properties()
            };
            match PropertyBuf::try_from(&properties) {
                Ok(properties) => self.properties = properties,
                Err(_) => return self.mark_invalid(Property::Headers),
            }
        }
        self
    }

    fn mark_invalid(mut self, property: Property) -> Self {
        self.invalid = Some(property);
        self
    }

    when!();

    /// Asks the broker to return the message if it cannot be routed to any queue (basic.publish `mandatory`). Without
    /// this flag, the broker drops an unroutable message.
    #[must_use]
    pub fn mandatory(mut self) -> Self {
        self.set_mandatory();
        self
    }

    /// Lets the broker drop the message if no queue is bound for it, although `Publisher`,
    /// `Transaction` and the results of a worker are mandatory by default. This suits an event that
    /// needs no subscriber. Its exchange must still exist.
    #[must_use]
    pub fn not_mandatory(mut self) -> Self {
        self.mandatory = Some(false);
        self
    }

    #[inline]
    pub(crate) fn set_mandatory(&mut self) {
        self.mandatory = Some(true);
    }

    #[inline]
    pub(crate) fn default_to_mandatory(&mut self) {
        self.mandatory.get_or_insert(true);
    }

    pub(crate) fn clear_mandatory(&mut self) {
        self.mandatory = None;
    }

    /// Asks the broker to keep the message through a restart, if its queue is durable (delivery
    /// mode 2). Not every queue keeps it through a
    /// [power cut](crate::guide::guarantees#what-a-confirm-survives).
    #[must_use]
    pub fn persistent(mut self) -> Self {
        self.set_persistent();
        self
    }

    #[inline]
    pub(crate) fn set_persistent(&mut self) {
        self.properties.set_octet(Property::DeliveryMode, 2);
    }

    /// Marks the message as transient (delivery mode 1). The message may be lost when the broker restarts.
    #[must_use]
    pub fn transient(mut self) -> Self {
        self.properties.set_octet(Property::DeliveryMode, 1);
        self
    }

    /// Sets the priority, from 0 to 255. A classic queue needs `x-max-priority` to heed it. Quorum queues heed it since
    /// RabbitMQ 4.0, with fewer levels. Streams ignore it.
    #[must_use]
    pub fn priority(mut self, priority: u8) -> Self {
        self.properties.set_octet(Property::Priority, priority);
        self
    }

    /// Sets the time at which the message was created, in whole seconds. A time before 1970 (UTC) is invalid.
    #[must_use]
    pub fn timestamp(mut self, at: SystemTime) -> Self {
        match at.duration_since(SystemTime::UNIX_EPOCH) {
            Ok(since_epoch) => {
                self.properties.set_timestamp(since_epoch.as_secs());
                self
            }
            Err(_) => self.mark_invalid(Property::Timestamp),
        }
    }

    /// Sets how long the message may wait in a queue before it is dropped or dead-lettered. The TTL is sent as
    /// `expiration` in whole milliseconds, and must not exceed ten years. With a TTL of zero, the message expires
    /// unless it can be delivered immediately. Streams ignore the TTL.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        let millis = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        if Duration::from_millis(millis) > MAX_TTL {
            return self.mark_invalid(Property::Expiration);
        }
        let mut digits = NumBuffer::new();
        let millis = millis.format_into(&mut digits);
        self.set_string(Property::Expiration, millis.as_bytes());
        self
    }

    /// Sets `expiration` from text. The text must be a number of milliseconds that does not exceed ten years. Any other
    /// text makes the message invalid, because RabbitMQ would close the channel (406). [`Message::ttl`] takes a
    /// `Duration` instead.
    #[must_use]
    pub fn expiration(mut self, millis: impl AsRef<[u8]>) -> Self {
        let millis = millis.as_ref();
        let set =
            |properties: &mut PropertyBuf| properties.set_short_str(Property::Expiration, millis);
        match is_expiration(millis) && set(&mut self.properties).is_ok() {
            true => self,
            false => self.mark_invalid(Property::Expiration),
        }
    }

    /// Sets additional routing keys for the message, replacing the keys of an earlier call. The keys are sent in
    /// RabbitMQ's `CC` header, which consumers can see.
    ///
    /// ```
    /// use amqp_client::Message;
    ///
    /// let order = Message::new("{}").cc(["audit", "billing"]).bcc(["fraud"]);
    /// ```
    #[must_use]
    pub fn cc<K: AsRef<[u8]>>(self, routing_keys: impl IntoIterator<Item = K>) -> Self {
        self.routing_keys(CC, routing_keys)
    }

    /// Like [`cc`](Self::cc), but the broker removes these keys before delivery (RabbitMQ: the header `BCC`).
    #[must_use]
    pub fn bcc<K: AsRef<[u8]>>(self, routing_keys: impl IntoIterator<Item = K>) -> Self {
        self.routing_keys(BCC, routing_keys)
    }

    fn routing_keys<K: AsRef<[u8]>>(
        self,
        header: ShortStr<'static>,
        keys: impl IntoIterator<Item = K>,
    ) -> Self {
        let keys = keys.into_iter().map(|key| owned(key.as_ref()));
        match keys.collect::<Result<Array<'static>, TooLong>>() {
            Ok(keys) => self.header(header, keys),
            Err(_) => self.mark_invalid(Property::Headers),
        }
    }

    /// Sets a property that is a short string. A value that is too long makes the message invalid.
    #[inline]
    pub(crate) fn set_string(&mut self, property: Property, value: &[u8]) {
        if self.properties.set_short_str(property, value).is_err() {
            self.invalid = Some(property);
        }
    }

    string_setters! {
        /// Sets the MIME type of the body.
        content_type => ContentType,
        /// Sets the MIME encoding of the body.
        content_encoding => ContentEncoding,
        /// Sets the correlation id, which usually links a reply to its request.
        correlation_id => CorrelationId,
        /// Sets the address for replies, usually a queue name or [`DIRECT_REPLY_TO`](crate::DIRECT_REPLY_TO).
        reply_to => ReplyTo,
        /// Sets the message id. The id stays the same when the message is published again, so that consumers can
        /// recognise duplicates.
        message_id => MessageId,
        /// Sets the application's name for this type of message (the property `type`).
        kind => Kind,
        /// Sets the name of the publishing user. RabbitMQ accepts only the user that the connection logged in as.
        user_id => UserId,
        /// Sets the name of the publishing application.
        app_id => AppId,
    }

    /// Replaces all headers.
    #[must_use]
    pub fn headers(mut self, headers: Table<'_>) -> Self {
        let raw = RawTable::from(headers);
        match self.properties.set_headers(&raw) {
            Ok(()) => {
                let properties = std::mem::take(&mut self.properties);
                self.replace_properties(properties)
            }
            Err(_) => self.mark_invalid(Property::Headers),
        }
    }

    /// Sets a header, replacing any existing headers with the same name. Does nothing if the name is [`RETURN_NUMBER`],
    /// which is reserved for this library.
    #[must_use]
    pub fn header<'v>(mut self, name: impl AsRef<[u8]>, value: impl Into<Value<'v>>) -> Self {
        let value = value.into();
        match ShortStr::try_from(name.as_ref()) {
            Ok(name) if name == RETURN_NUMBER => self,
            Ok(name) if !value.has_non_finite() => {
                self.properties.set_header(&name, &value);
                self
            }
            Ok(_) | Err(_) => self.mark_invalid(Property::Headers),
        }
    }

    /// Removes all headers with this name, if there are any.
    ///
    /// Use it on the copy of a delivery. For example, RabbitMQ before 4.0 reads the `x-death` of a
    /// published message, and does not dead-letter the message to a queue in which it has expired.
    #[must_use]
    pub fn without_header(mut self, name: impl AsRef<[u8]>) -> Self {
        self.properties.remove_header(name.as_ref());
        self
    }

    /// The body.
    pub fn body(&self) -> &Bytes {
        &self.body
    }

    /// Consumes the message and returns its body.
    pub fn into_body(self) -> Bytes {
        self.body
    }

    /// Takes the body out of the message.
    pub(crate) fn take_body(&mut self) -> Bytes {
        std::mem::take(&mut self.body)
    }

    pub(crate) fn body_mut(&mut self) -> &mut Bytes {
        &mut self.body
    }

    /// The properties.
    pub fn properties(&self) -> Properties<'_> {
        self.properties.decode()
    }

    /// The encoded properties.
    pub(crate) fn encoded_properties(&self) -> &PropertyBuf {
        &self.properties
    }

    /// Whether the broker has to return the message if it cannot be routed to any queue.
    pub fn is_mandatory(&self) -> bool {
        matches!(self.mandatory, Some(true))
    }

    /// Returns the property that was set to an invalid value, if any. A message with an invalid property cannot be
    /// published.
    pub fn invalid_property(&self) -> Option<Property> {
        self.invalid
    }

    /// Whether the message has the header `CC` or `BCC`, of any type.
    #[inline]
    pub(crate) fn has_further_keys(&self) -> bool {
        let has = |headers: Table<'_>| [CC, BCC].iter().any(|name| headers.contains_key(name));
        // The search for one byte spares most messages three passes through their headers.
        (self.properties.headers()).is_some_and(|headers| headers.as_bytes().contains(&b'C'))
            && self.headers_checked().ok().flatten().is_some_and(has)
    }

    /// Whether the header `CC` or `BCC` is not an array, which RabbitMQ refuses, or has more than
    /// `max_keys` keys.
    #[inline]
    pub(crate) fn has_bad_further_keys(&self, max_keys: usize) -> bool {
        let has_bad = |headers: Table<'_>| {
            [CC, BCC].iter().any(|name| match headers.get_array(name) {
                Some(keys) => keys.iter().count() > max_keys,
                None => headers.contains_key(name),
            })
        };
        self.has_further_keys() && self.headers_checked().ok().flatten().is_some_and(has_bad)
    }

    /// Decodes the headers. Fails if they are malformed.
    pub(crate) fn headers_checked(&self) -> Result<Option<Table<'_>>, DecodeError> {
        let headers = self.properties.headers();
        headers
            .map(|raw| raw.into_table(&Limits::default()))
            .transpose()
    }
}

fn owned(text: &[u8]) -> Result<ShortStr<'static>, TooLong> {
    ShortStr::try_from(text).map(ShortStr::into_owned)
}

/// Reads the value of [`RETURN_NUMBER`].
pub(crate) fn as_return_number(value: &Value<'_>) -> Option<u64> {
    // RobustMQ turns every header into text.
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}

const CC: ShortStr<'static> = ShortStr::from_static("CC");
const BCC: ShortStr<'static> = ShortStr::from_static("BCC");

pub(crate) fn is_expiration(millis: &[u8]) -> bool {
    let digits = millis.iter().all(u8::is_ascii_digit);
    let number = std::str::from_utf8(millis)
        .ok()
        .and_then(|text| text.parse().ok());
    digits && number.is_some_and(|millis| Duration::from_millis(millis) <= MAX_TTL)
}

/// Support for JSON bodies.
#[cfg(feature = "serde")]
impl Message {
    /// Creates a message whose body is `value` serialized as JSON. Sets the content type to `application/json`.
    ///
    /// # Errors
    /// The value cannot be written as JSON, for example because it is a map whose keys are not strings.
    ///
    /// ```
    /// use amqp_client::Message;
    /// use serde::Serialize;
    ///
    /// #[derive(Serialize)]
    /// struct Order {
    ///     id: u32,
    /// }
    ///
    /// let order = Message::json(&Order { id: 17 })?.persistent();
    /// assert_eq!(order.body(), r#"{"id":17}"#);
    /// # Ok::<(), serde_json::Error>(())
    /// ```
    pub fn json<T: serde::Serialize + ?Sized>(value: &T) -> Result<Self, serde_json::Error> {
        Ok(Message::new(serde_json::to_vec(value)?).content_type("application/json"))
    }
}

impl PartialEq for Message {
    fn eq(&self, other: &Self) -> bool {
        self.body == other.body
            && self.properties == other.properties
            && self.is_mandatory() == other.is_mandatory()
            && self.invalid == other.invalid
    }
}

/// Shows sizes and identifiers, never the payload or the headers' values.
impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Message")
            .field("body_len", &self.body.len())
            .field("message_id", &self.properties().message_id)
            .field("mandatory", &self.is_mandatory())
            .finish_non_exhaustive()
    }
}

/// A message with its exchange and routing key. Every outcome except `Acked` gives the publication back, so that you
/// can retry.
///
/// If a publish fails because its exchange or routing key is longer than 255 bytes, the error contains a publication
/// with the placeholder `amq.name-too-long` in that field. `publish_again` refuses a publication with this placeholder.
#[derive(Debug, Clone, PartialEq)]
pub struct Publication {
    /// The exchange. The empty name is the default exchange, which routes to the queue that the routing key names.
    pub exchange: ShortStr<'static>,
    /// The routing key.
    pub routing_key: ShortStr<'static>,
    /// The message, as passed to `publish`.
    pub message: Message,
}

impl Publication {
    /// Creates a publication from an exchange, a routing key and a message.
    ///
    /// # Errors
    /// The exchange name or the routing key is longer than 255 bytes.
    pub fn new<'e, 'k, E, K>(exchange: E, routing_key: K, message: Message) -> Result<Self, TooLong>
    where
        E: TryInto<ShortStr<'e>>,
        K: TryInto<ShortStr<'k>>,
        TooLong: From<E::Error> + From<K::Error>,
    {
        Ok(Publication {
            exchange: exchange.try_into().map_err(TooLong::from)?.into_owned(),
            routing_key: routing_key.try_into().map_err(TooLong::from)?.into_owned(),
            message,
        })
    }
}

/// A publication that is not sent yet. Functions pass this wrapper by `&mut`, so that the large [`Publication`] is
/// moved only once, when it is sent or refused.
#[derive(Debug)]
pub struct Unsent {
    publication: Option<Publication>,
    pub(crate) id_origin: IdOrigin,
}

/// Where a message has its id from. This decides whether a return can be recognised by it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IdOrigin {
    /// The channel does not look at the id.
    Ignored,
    /// The client has just made the id, so no other publish has had it.
    New,
    /// The message came with its id, which other publishes may have too.
    Given,
}

#[expect(
    clippy::expect_used,
    reason = "the publication is taken once, when it is sent or refused"
)]
impl Unsent {
    /// Wraps a publication that is about to be sent.
    #[inline]
    pub fn new(publication: Publication) -> Self {
        Unsent {
            publication: Some(publication),
            id_origin: IdOrigin::Ignored,
        }
    }

    /// The publication.
    ///
    /// # Panics
    /// Panics if [`take`](Self::take) has already been called.
    #[inline]
    pub fn publication(&self) -> &Publication {
        self.publication
            .as_ref()
            .expect("the publication must not be used after `take`")
    }

    /// Makes way for the channel's own [`RETURN_NUMBER`].
    #[cold]
    pub(crate) fn remove_return_number(&mut self) {
        if let Some(publication) = &mut self.publication {
            publication.message.remove_return_number();
        }
    }

    #[cfg(feature = "opentelemetry")]
    pub(crate) fn put_back(&mut self, publication: Publication) {
        self.publication = Some(publication);
    }

    /// Moves the publication out of the wrapper. Call this method when the publication is sent or refused.
    ///
    /// # Panics
    /// Panics if the publication has already been taken.
    #[inline]
    pub fn take(&mut self) -> Publication {
        self.publication
            .take()
            .expect("the publication must not be used after `take`")
    }
}
