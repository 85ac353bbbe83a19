//! Short ways to write names and methods.

use amqp_codec::ShortStr;

pub(crate) fn short(text: &str) -> ShortStr<'static> {
    ShortStr::cut(text).into_owned()
}

/// A method whose other fields have their defaults: `method!(basic::Get { queue })`.
macro_rules! method {
    ($class:ident::$method:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {{
        #[allow(clippy::needless_update, reason = "some methods have no other fields")]
        let fields = amqp_codec::$class::$method { $($field $(: $value)?,)* ..Default::default() };
        amqp_codec::Method::from(fields)
    }};
}
pub(crate) use method;
