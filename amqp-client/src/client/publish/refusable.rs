//! The properties for which RabbitMQ refuses a publish, whoever sends it.
//!
//! They are those of `handle_method(#'basic.publish'{}, ...)` in `rabbit_channel.erl`. Its other
//! checks of a message, of the size and the `user_id`, depend on the broker's settings.

use crate::api::DIRECT_REPLY_TO;
use crate::message::{Message, is_expiration};

/// The most keys in the header `CC` or `BCC`, in the versions that have a limit.
const MAX_FURTHER_KEYS: usize = 64;

pub(super) fn has_refusable_property(message: &Message) -> bool {
    let properties = message.properties();
    let headers = message.headers_checked().ok().flatten().unwrap_or_default();
    let has_bad_keys = |name: &&str| match headers.get_array(name) {
        Some(keys) => keys.iter().count() > MAX_FURTHER_KEYS,
        None => headers.contains_key(name),
    };

    ["CC", "BCC"].iter().any(has_bad_keys)
        || (properties.expiration).is_some_and(|millis| !is_expiration(millis.as_bytes()))
        // The channel of a commit has no consumer for direct replies.
        || properties.reply_to == Some(DIRECT_REPLY_TO)
}
