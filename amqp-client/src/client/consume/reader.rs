//! Hands the deliveries of a subscription to the application.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use super::delivery::{Delivery, Taken};
use super::feed::{Feed, Interruption, Next, Permit, Source};
use super::prefetch::PrefetchEvent;
use super::state::ConsumeState;
use super::stream::position::Mark;
use crate::api;
use crate::client::event::ClientEvent;

/// An item of [`Subscription::next_item`](crate::client::Subscription::next_item).
#[derive(Debug)]
#[non_exhaustive]
pub enum Item {
    /// A message.
    Delivery(Delivery),
    /// The subscription was interrupted, and resumes after this item. The broker redelivers all unsettled messages,
    /// possibly to other consumers and in a different order.
    Interrupted(Interruption),
}

/// The part of a subscription that hands out its deliveries. Only one task may read at a time.
#[derive(Clone)]
pub(in crate::client) struct Reader {
    pub(super) client: Arc<ConsumeState>,
    pub(super) feed: Arc<Feed>,
}

impl Reader {
    #[inline]
    pub(in crate::client) fn poll_next(&self, cx: &mut Context<'_>) -> Poll<Option<Delivery>> {
        loop {
            match ready!(self.poll_item(cx)) {
                Some(Item::Delivery(delivery)) => return Poll::Ready(Some(delivery)),
                Some(Item::Interrupted(_)) => {}
                None => return Poll::Ready(None),
            }
        }
    }

    pub(super) fn poll_item(&self, cx: &mut Context<'_>) -> Poll<Option<Item>> {
        loop {
            let permit: Permit = match self.feed.next(cx.waker()) {
                Next::Take(permit) => permit,
                Next::Wait => return Poll::Pending,
                Next::Interrupted(why) => return Poll::Ready(Some(Item::Interrupted(why))),
                Next::End => return Poll::Ready(None),
            };
            let message: api::Delivery = ready!(self.poll_message(&permit.source, cx));
            if permit.source.is_near_limit
                && !message.redelivered()
                && self.feed.prefetch().is_near_delivery_limit()
            {
                self.feed.note(PrefetchEvent::FreshMessage);
            }
            let mut taken = Taken {
                message,
                offset: None,
                is_stream: permit.is_stream,
            };
            if taken.is_stream != Some(false) && !self.track(&permit.source, &mut taken) {
                // The ack only makes room for the next message, so its failure does no harm.
                let _ = taken.message.ack();
            } else if taken.message.is_too_large() {
                self.pass_over(&permit.source, taken);
            } else {
                let delivery = Delivery::new(self.client.clone(), permit.source, taken);
                return Poll::Ready(Some(Item::Delivery(delivery)));
            }
            permit.source.release();
        }
    }

    /// Takes the delivery that counts as held already. Stays pending after the consumer has ended:
    /// the owner says what comes next.
    #[inline(always)]
    fn poll_message(&self, source: &Source, cx: &mut Context<'_>) -> Poll<api::Delivery> {
        match &source.consumer {
            Some(consumer) if !(source.needs_acks() && consumer.is_revoked()) => {
                match consumer.poll_delivery(cx) {
                    Poll::Ready(Ok(message)) => return Poll::Ready(message),
                    Poll::Ready(Err(_)) => self.feed.change(|life| life.found_the_end(source.key)),
                    Poll::Pending => self.feed.step(|life| life.found_nothing(source.key)),
                }
            }
            Some(_) | None => source.release(),
        }
        Poll::Pending
    }

    /// Records the offset of a message. Returns `false` if it is from a stream, and the application
    /// has settled it on an earlier consumer, or still can.
    fn track(&self, source: &Source, taken: &mut Taken) -> bool {
        let mark: Option<Mark> = Mark::of(&taken.message);
        taken.offset = mark.map(|mark| mark.offset);
        let is_needed: bool = mark.is_none_or(|mark| source.track.deliver(mark));
        if taken.is_stream.is_none() && source.track.position.lock().outgrows_a_stream() {
            self.feed
                .change(|life| life.is_stream = life.is_stream.or(Some(false)));
        }
        is_needed || taken.is_stream.is_none()
    }

    /// Reports a message that is too large, and leaves it to the broker.
    #[cold]
    fn pass_over(&self, source: &Source, mut taken: Taken) {
        self.client.options.report(ClientEvent::MessageTooLarge {
            queue: source.queue().clone(),
            message: taken.message.to_too_large(),
        });
        if taken.is_stream == Some(true) {
            // The message stays in the stream.
            source.track.move_past(taken.offset);
            let _ = taken.message.ack();
        } else if source.needs_acks() {
            taken.message.disarm();
            let count: u64 = taken.message.delivery_count();
            self.feed
                .change(|life| life.window.count_too_large(source.key, count));
        } else {
            self.client.report_loss(source.queue(), Some(1));
        }
    }
}
