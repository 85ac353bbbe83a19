//! The properties for which RabbitMQ refuses a publish, whoever sends it.
//!
//! They are those of `handle_method(#'basic.publish'{}, ...)` in `rabbit_channel.erl`. Its other
//! checks of a message, of the size and the `user_id`, depend on the broker's settings.

use amqp_codec::content::Property;

use crate::api::DIRECT_REPLY_TO;
use crate::message::{Message, is_expiration};

/// The most keys in the header `CC` or `BCC`, in the versions that have a limit.
const MAX_FURTHER_KEYS: usize = 64;

pub(super) fn has_refusable_property(message: &Message) -> bool {
    let property = |property| message.encoded_properties().short_str(property);
    message.has_bad_further_keys(MAX_FURTHER_KEYS)
        || property(Property::Expiration).is_some_and(|millis| !is_expiration(millis.as_bytes()))
        // The channel of a commit has no consumer for direct replies.
        || property(Property::ReplyTo) == Some(DIRECT_REPLY_TO)
}
