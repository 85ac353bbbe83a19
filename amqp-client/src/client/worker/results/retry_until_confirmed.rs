//! Sends the results of one delivery until all are confirmed. Each goes at its own pace, so one
//! that waits holds up no other.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};

use super::destinations::Place;
use super::waiting_delivery::WaitingDelivery;
use super::{Sender, comes_again, needs_results};
use crate::boxed::Boxed;
use crate::client::backoff::Backoff;
use crate::client::consume::control::Control;
use crate::client::consume::delivery::Delivery;
use crate::client::publish::failure::{FailureReason, PublishFailure, Published};
use crate::client::publish::outcomes::PublishRecord;
use crate::client::session::watched::Watched;
use crate::client::worker::handlers::permits::SetAside;
use crate::client::worker::retries::retry_or_park::RetryOrPark;
use crate::message::Publication;

/// How far the results of a call have come.
pub(super) enum Results<'a> {
    Unsent(Vec<Publication>),
    /// The only result is under way, or has failed.
    Sent(Boxed<'a, Result<Published, PublishFailure>>),
}

/// What has become of one attempt.
enum Attempt {
    Confirmed,
    Failed(PublishFailure, Backoff),
    /// The worker stops, the delivery is gone, or another result can never be published.
    Skipped,
}

/// What the attempts for one delivery share.
struct Attempts<'a> {
    sender: &'a Sender,
    delivery: &'a Delivery,
    failures: &'a RetryOrPark,
    since: Instant,
    has_fault: Watched<bool>,
}

/// Fails if a result can never be published. Returns `None` if the delivery has left this worker.
pub(super) async fn send(
    sender: &Sender,
    results: Results<'_>,
    under_way: Option<SetAside<'_>>,
    delivery: &Delivery,
    failures: &RetryOrPark,
) -> Option<Result<(), PublishFailure>> {
    let attempts = &Attempts {
        sender,
        delivery,
        failures,
        since: Instant::now(),
        has_fault: Watched::new(false),
    };
    let mut waiting = WaitingDelivery::new(&sender.waiters, delivery, failures, under_way);
    let mut pending = FuturesUnordered::<Boxed<'_, Attempt>>::new();
    match results {
        Results::Unsent(results) => {
            let mut is_refused = false;
            for result in results {
                let place = attempts.place(&result);
                if let Some(place) = &place {
                    waiting.note_turn(&result);
                    is_refused |= place.is_refused();
                }
                pending.push(Box::pin(attempts.first(result, place)));
            }
            if is_refused {
                Box::pin(waiting.protect_delivery()).await;
            }
        }
        Results::Sent(publish) => pending.push(Box::pin(async {
            attempts.settle(publish.await, None, Backoff::steady())
        })),
    }

    let mut fault = None;
    let mut has_skipped = false;
    while let Some(attempt) = waiting.during(pending.next()).await? {
        match attempt {
            Attempt::Confirmed => {}
            Attempt::Skipped => has_skipped = true,
            Attempt::Failed(failure, mut backoff) => match attempts.pause(&failure, &mut backoff) {
                Some(pause) => {
                    let place = attempts.place(&failure.publication);
                    Box::pin(waiting.note_failure(&failure)).await?;
                    let repeat = attempts.repeat(*failure.publication, place, pause, backoff);
                    pending.push(Box::pin(repeat));
                }
                None => {
                    attempts.has_fault.replace(true);
                    fault.get_or_insert(failure);
                }
            },
        }
    }

    match fault {
        Some(fault) => Some(Err(fault)),
        None if has_skipped => {
            Box::pin(waiting.leave()).await;
            None
        }
        None => Some(Ok(())),
    }
}

impl Attempts<'_> {
    fn place(&self, result: &Publication) -> Option<Place> {
        self.sender.waiters.destinations.place(result, self.since)
    }

    /// A stop ends only the wait for a destination that refuses right now. Even then a result is
    /// sent if its message will not come again.
    async fn first(&self, result: Publication, mut place: Option<Place>) -> Attempt {
        if let Some(place) = &mut place
            && !Box::pin(self.wait_for_turn(&result, place)).await
            && comes_again(self.delivery)
        {
            return Attempt::Skipped;
        }
        self.publish(result, place, Backoff::steady()).await
    }

    async fn repeat(
        &self,
        result: Publication,
        mut place: Option<Place>,
        pause: Duration,
        backoff: Backoff,
    ) -> Attempt {
        let turn = async {
            // Without its own pause, a result that its queue never takes would use each free turn.
            sleep(pause).await;
            if let Some(place) = &mut place {
                self.wait_for_turn(&result, place).await;
            }
        };
        tokio::select! {
            biased;
            () = self.failures.stop.stopped() => {}
            () = self.fault() => {}
            () = turn => {}
        }
        if self.failures.stop.has_come().await {
            return Attempt::Skipped;
        }

        self.failures
            .client
            .consume
            .recorder
            .retry(&result.exchange);
        self.publish(result, place, backoff).await
    }

    /// Returns `false` if a stop or a fault has ended the wait.
    async fn wait_for_turn(&self, result: &Publication, place: &mut Place) -> bool {
        let destinations = &self.sender.waiters.destinations;
        tokio::select! {
            biased;
            () = self.fault() => false,
            has_turn = destinations.turn(place, result, &self.failures.stop) => has_turn,
        }
    }

    async fn fault(&self) {
        self.has_fault.wait_for(|has_fault| *has_fault).await;
    }

    async fn publish(
        &self,
        result: Publication,
        place: Option<Place>,
        backoff: Backoff,
    ) -> Attempt {
        if *self.has_fault.borrow() || !needs_results(self.delivery) {
            return Attempt::Skipped;
        }
        // A message of a stream, or one that its handler has acked, outlives its consumer. Any
        // other may have been revoked since the check above.
        let publisher = match Control::of(self.delivery).is_revoked() {
            true if needs_results(self.delivery) => &self.sender.publisher,
            true | false => &self.sender.until_revoked,
        };
        self.settle(publisher.publish_again(result).await, place, backoff)
    }

    fn settle(
        &self,
        outcome: Result<Published, PublishFailure>,
        place: Option<Place>,
        backoff: Backoff,
    ) -> Attempt {
        let Err(failure) = outcome else {
            place.into_iter().for_each(Place::confirmed);
            return Attempt::Confirmed;
        };
        // The window has to fall before the next result gets this place.
        if matches!(failure.reason, FailureReason::Rejected) {
            let destinations = &self.sender.waiters.destinations;
            destinations.refused(&failure, place.as_ref());
        }
        Attempt::Failed(failure, backoff)
    }

    /// Returns how long a result waits before it joins its line again, or `None` if it has failed
    /// for good.
    fn pause(&self, failure: &PublishFailure, backoff: &mut Backoff) -> Option<Duration> {
        let waiters = &self.sender.waiters;
        match failure.reason {
            FailureReason::Invalid(_) => None,
            FailureReason::Unroutable { .. } => {
                let now = Instant::now();
                let Some(until) = waiters.return_budget.lock().spend(now) else {
                    let recorder = &self.failures.client.consume.recorder;
                    let mut record = PublishRecord::new(recorder, &failure.publication);
                    record.failed(&failure.reason, &failure.publication);
                    return None;
                };
                waiters.destinations.refused(failure, None);
                Some(backoff.next().min(until - now))
            }
            FailureReason::Rejected if !failure.publication.exchange.is_empty() => {
                Some(waiters.stretch(backoff.next()))
            }
            FailureReason::Rejected | FailureReason::Unknown(_) | FailureReason::NotSent(_) => {
                Some(backoff.next())
            }
        }
    }
}
