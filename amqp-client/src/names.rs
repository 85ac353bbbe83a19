//! Conversion of names, keys and texts.

use amqp_codec::{ShortStr, TooLong};

use crate::error::UsageError;
#[cfg(feature = "tokio")]
use crate::message::Publication;

/// Replaces a name that is too long. The empty name would be wrong here, because it is a valid destination.
const PLACEHOLDER: ShortStr<'static> = ShortStr::from_static("amq.name-too-long");

/// Converts a name to a short string. If the name is too long, the error mentions `field`, for example "queue".
#[inline]
pub(crate) fn short<'a>(
    field: &'static str,
    name: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
) -> Result<ShortStr<'a>, UsageError> {
    name.try_into()
        .map_err(|error| too_long(field, error.into()))
}

fn too_long(field: &'static str, TooLong { len }: TooLong) -> UsageError {
    UsageError::StringTooLong { field, len }
}

/// Like [`short`], but returns an owned name. If the name is too long, returns [`PLACEHOLDER`] and stores the error in
/// `first_error`, unless `first_error` already holds an error.
#[inline]
pub(crate) fn owned<'a>(
    field: &'static str,
    name: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
    first_error: &mut Option<Box<UsageError>>,
) -> ShortStr<'static> {
    match name.try_into() {
        Ok(name) => name.into_owned(),
        Err(error) => {
            first_error.get_or_insert_with(|| Box::new(too_long(field, error.into())));
            PLACEHOLDER
        }
    }
}

/// Returns an error if [`owned`] has replaced the exchange or the routing key of the publication.
#[cfg(feature = "tokio")]
#[inline]
pub(crate) fn placeholder_error(publication: &Publication) -> Option<UsageError> {
    let is_replaced = publication.exchange == PLACEHOLDER || publication.routing_key == PLACEHOLDER;
    is_replaced.then_some(UsageError::NameWasTooLong)
}
