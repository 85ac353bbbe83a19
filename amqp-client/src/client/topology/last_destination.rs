//! Most messages have the same exchange and routing key as the one before, and a comparison costs
//! less than a hash.

use amqp_codec::ShortStr;

use crate::message::Publication;

/// The exchange and routing key of one message, and what is known about them.
pub(in crate::client) struct LastDestination<T>(Option<(ShortStr<'static>, ShortStr<'static>, T)>);

impl<T> LastDestination<T> {
    /// Returns `None` if the message has another destination.
    #[inline]
    pub(in crate::client) fn get(&self, publication: &Publication) -> Option<&T> {
        let (exchange, key, known) = self.0.as_ref()?;
        (*key == publication.routing_key && *exchange == publication.exchange).then_some(known)
    }

    #[inline]
    pub(in crate::client) fn set(&mut self, publication: &Publication, known: T) {
        let exchange = publication.exchange.clone();
        self.0 = Some((exchange, publication.routing_key.clone(), known));
    }
}

impl<T> Default for LastDestination<T> {
    fn default() -> Self {
        LastDestination(None)
    }
}
