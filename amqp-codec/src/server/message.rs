use bytes::Bytes;

use crate::basic::Properties;
use crate::content::RawProperties;
use crate::{Content, DecodeError, Limits, ShortStr, Table};

/// A published message: its exchange, routing key, properties and body. Cheap to clone.
///
/// The properties stay as the publisher encoded them, so that consumers receive the same bytes.
#[derive(Debug, Clone)]
pub struct Message(Content<()>);

impl Message {
    /// Makes a message, such as a copy with other properties.
    ///
    /// # Panics
    /// If the headers have 4 GiB or more, which no table can have.
    pub fn new(
        exchange: &ShortStr<'_>,
        routing_key: &ShortStr<'_>,
        properties: &Properties<'_>,
        body: Bytes,
    ) -> Self {
        let address = [exchange.as_bytes(), routing_key.as_bytes()];
        let content = Content::new((), &address, properties, body);
        #[expect(clippy::expect_used, reason = "documented; no peer has a say in it")]
        Message(content.expect("the headers of a message have less than 4 GiB"))
    }

    /// Returns the same message with another exchange and routing key. Does not copy the body.
    #[must_use]
    pub fn with_route(&self, exchange: &ShortStr<'_>, routing_key: &ShortStr<'_>) -> Self {
        Message::new(exchange, routing_key, &self.properties(), self.to_body())
    }

    /// A received message, whose strings are exchange and routing key. The headers are checked here, so that no consumer
    /// receives malformed ones.
    pub(super) fn received(content: Content<()>, limits: &Limits) -> Result<Self, DecodeError> {
        content.headers(limits)?;
        Ok(Message(content))
    }

    /// The exchange that the message was published to; empty for the default exchange.
    pub fn exchange(&self) -> ShortStr<'_> {
        ShortStr::try_from(self.0.string(0)).unwrap_or_default()
    }

    /// The routing key that the message was published with.
    pub fn routing_key(&self) -> ShortStr<'_> {
        ShortStr::try_from(self.0.string(1)).unwrap_or_default()
    }

    /// The properties. Decodes them at each call.
    pub fn properties(&self) -> Properties<'_> {
        self.0.properties()
    }

    /// The properties as the publisher encoded them. Use them to read single properties without decoding all.
    pub fn raw_properties(&self) -> RawProperties<'_> {
        self.0.raw_properties()
    }

    /// The headers; empty if there are none. Decodes the properties at each call.
    pub fn headers(&self) -> Table<'_> {
        let limits = Limits::server(0);
        let headers = self.0.headers(&limits).unwrap_or_default();
        headers.unwrap_or_default()
    }

    /// The body.
    pub fn body(&self) -> &[u8] {
        self.0.body()
    }

    /// The body, shared with this message instead of copied.
    pub fn to_body(&self) -> Bytes {
        self.0.to_body()
    }

    /// The size in memory in bytes: names, properties and body.
    pub fn size(&self) -> usize {
        self.0.size()
    }
}

/// Takes a content whose first two strings are the exchange and the routing key, and copies
/// nothing. The headers are not checked.
impl From<Content<()>> for Message {
    fn from(content: Content<()>) -> Self {
        Message(content)
    }
}
