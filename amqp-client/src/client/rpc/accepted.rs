//! Which requests the broker is known to accept. No method tells its limit for the size of a message.

use std::sync::atomic::{AtomicUsize, Ordering};

use amqp_codec::ShortStr;
use amqp_codec::content::Property;
use parking_lot::Mutex;

use crate::message::Message;

/// A size that no operator is expected to forbid.
const SMALL: usize = 16 << 10;

#[derive(Default)]
pub(super) struct Accepted {
    size: AtomicUsize,
    user_id: Mutex<Option<ShortStr<'static>>>,
}

impl Accepted {
    pub(super) fn covers(&self, request: &Message) -> bool {
        let user_id = request.encoded_properties().short_str(Property::UserId);
        request.body().len() <= self.size.load(Ordering::Relaxed).max(SMALL)
            && user_id.is_none_or(|id| self.user_id.lock().as_ref().is_some_and(|it| *it == id))
            && !has_bad_routing_keys(request)
    }

    pub(super) fn add(&self, request: &Message) {
        self.size.fetch_max(request.body().len(), Ordering::Relaxed);
        if let Some(id) = request.encoded_properties().short_str(Property::UserId) {
            *self.user_id.lock() = Some(id.into_owned());
        }
    }
}

/// RabbitMQ refuses the headers `CC` and `BCC` unless they are arrays.
fn has_bad_routing_keys(request: &Message) -> bool {
    let headers = request.headers_checked().ok().flatten();
    headers.is_some_and(|headers| {
        let is_bad = |name: &&str| headers.contains_key(name) && headers.get_array(name).is_none();
        ["CC", "BCC"].iter().any(is_bad)
    })
}
