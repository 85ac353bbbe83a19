//! Which requests the broker is known to accept. No method tells its limit for the size of a message.

use std::sync::atomic::{AtomicUsize, Ordering};

use amqp_codec::ShortStr;
use amqp_codec::content::Property;
use rustc_hash::FxHashSet;

use crate::message::Publication;
use crate::mutex::Mutex;

/// A size that no operator is expected to forbid.
const SMALL: usize = 16 << 10;

/// The exchanges are forgotten when there are more.
const MAX_EXCHANGES: usize = 4096;

#[derive(Default)]
pub(super) struct Accepted {
    size: AtomicUsize,
    user_id: Mutex<Option<ShortStr<'static>>>,
    exchanges: Mutex<FxHashSet<ShortStr<'static>>>,
}

impl Accepted {
    pub(super) fn covers(&self, publication: &Publication) -> bool {
        let (exchange, request) = (&publication.exchange, &publication.message);
        let user_id = request.encoded_properties().short_str(Property::UserId);
        request.body().len() <= self.size.load(Ordering::Relaxed).max(SMALL)
            && user_id.is_none_or(|id| self.user_id.lock().as_ref().is_some_and(|it| *it == id))
            && !request.has_bad_further_keys(usize::MAX)
            && self.covers_exchange(exchange)
    }

    /// A user may lack the right to the default exchange too, but that hurts only the requests to other exchanges.
    fn covers_exchange(&self, exchange: &ShortStr<'static>) -> bool {
        let exchanges = self.exchanges.lock();
        exchanges.contains(exchange) || exchange.is_empty() && exchanges.is_empty()
    }

    pub(super) fn add(&self, publication: &Publication) {
        let mut exchanges = self.exchanges.lock();
        if exchanges.len() >= MAX_EXCHANGES {
            exchanges.clear();
        }
        exchanges.insert(publication.exchange.clone());
        let request = &publication.message;
        self.size.fetch_max(request.body().len(), Ordering::Relaxed);
        if let Some(id) = request.encoded_properties().short_str(Property::UserId) {
            *self.user_id.lock() = Some(id.into_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Message;

    #[test]
    fn exchanges_are_remembered_up_to_a_limit() {
        let to = |number: usize| Publication::new(&format!("x{number}"), "", Message::new(""));
        let to = |number| to(number).unwrap();
        let accepted = Accepted::default();
        (0..MAX_EXCHANGES).for_each(|number| accepted.add(&to(number)));
        assert!(accepted.covers(&to(0)) && !accepted.covers(&to(MAX_EXCHANGES)));
        accepted.add(&to(MAX_EXCHANGES));
        assert!(!accepted.covers(&to(0)) && accepted.covers(&to(MAX_EXCHANGES)));
    }
}
