//! What ends a seed early, and whose fault it is.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use amqp_client::Error;
use amqp_client::error::{CloseCause, Initiator};
use amqp_codec::ReplyCode;
use futures_util::FutureExt as _;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::outage::{Outage, Phase, Trouble};
use crate::set_aside::Reason;

/// What takes longer than this hangs.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// A channel's first publish to a quorum queue can reach a leader that was replaced while it was
/// frozen. The whole channel then waits this long for an answer (`rabbit_fifo_client:enqueue`).
const ENQUEUER_TIMEOUT: Duration = Duration::from_secs(65);

#[derive(Debug, Clone)]
pub(crate) enum Finding {
    /// The client is to blame. The channel is 0 if the fault belongs to none.
    Fault { channel: u16, text: String },
    /// The seed cannot go on, so it is checked only for lost messages.
    SetAside(Reason),
}

/// Keeps the first finding of a seed, because later ones are mostly its consequences.
#[derive(Clone, Default)]
pub(crate) struct Verdict {
    first: watch::Sender<Option<Finding>>,
    pub(crate) outage: Option<Arc<Outage>>,
}

impl Verdict {
    pub(crate) fn new(outage: Option<Arc<Outage>>) -> Self {
        Verdict {
            outage,
            ..Verdict::default()
        }
    }

    /// This stays true, because nothing shows when the last queue has recovered.
    pub(crate) fn outage_has_begun(&self) -> bool {
        let outage = self.outage.as_ref();
        outage.is_some_and(|outage| outage.has_reached(Phase::Leaving))
    }

    /// Ends when a call that begins now hangs. After an outage, its time begins again.
    pub(crate) async fn out_of_patience(&self) {
        let over = async {
            if let Some(outage) = &self.outage {
                outage.reached(Phase::Over).await;
                if outage.trouble == Trouble::Freeze {
                    sleep(ENQUEUER_TIMEOUT).await;
                }
            }
            sleep(PATIENCE).await;
        };
        // An outage waits for its actors, so it never begins if one of them hangs.
        let never_begun = async {
            sleep(3 * PATIENCE).await;
            !self.outage_has_begun()
        };
        tokio::select! {
            () = over => {}
            true = never_begun => {}
        }
    }

    pub(crate) fn finding(&self) -> Option<Finding> {
        self.first.borrow().clone()
    }

    pub(crate) async fn found(&self) {
        self.first
            .subscribe()
            .wait_for(Option::is_some)
            .await
            .unwrap();
    }

    pub(crate) fn fault(&self, channel: u16, text: String) {
        self.record(Finding::Fault { channel, text });
    }

    pub(crate) fn set_aside(&self, reason: Reason) {
        self.record(Finding::SetAside(reason));
    }

    /// A loss outranks the reason for which the seed was set aside.
    pub(crate) fn loss(&self, text: String) {
        let text = match self.finding() {
            None => text,
            Some(Finding::SetAside(reason)) => format!("{reason}, and {text}"),
            Some(Finding::Fault { .. }) => return,
        };
        self.first
            .send_replace(Some(Finding::Fault { channel: 0, text }));
    }

    fn record(&self, finding: Finding) {
        self.first
            .send_modify(|first| _ = first.get_or_insert(finding));
    }

    /// Judges the broker's channel.close or connection.close.
    pub(crate) fn broker_closed(&self, channel: u16, code: ReplyCode, text: &str) {
        let has = |phrase| text.contains(phrase);
        match code {
            ReplyCode::NOT_FOUND => {}
            ReplyCode::PRECONDITION_FAILED if has("inequivalent arg") || has("partial tx") => {}
            // The answer to a consume while the stream starts or is being deleted.
            ReplyCode::PRECONDITION_FAILED if has("does not have a running replica") => {}
            // The same from 3.10's `check_queue_exists_in_local_node`, after a deletion.
            ReplyCode::PRECONDITION_FAILED if has("not have a replica") && has("'disposable-") => {}
            // `Client` asks whether a queue that was declared without a type is a stream.
            ReplyCode::PRECONDITION_FAILED if has("arg 'x-stream-offset'") && has("-classic-") => {}
            // A worker tries a delivery limit on a new parked queue of the default type.
            ReplyCode::PRECONDITION_FAILED if has("arg 'x-delivery-limit'") && has(".parked'") => {}
            ReplyCode::INTERNAL_ERROR if has("cluster_not_formed") && self.outage_has_begun() => {
                self.set_aside(Reason::QueueNotFormed);
            }
            // The node leaves, or a queue is unavailable. The client must get over both.
            ReplyCode::CONNECTION_FORCED
            | ReplyCode::INTERNAL_ERROR
            | ReplyCode::RESOURCE_ERROR
                if self.outage_has_begun() => {}
            ReplyCode::INTERNAL_ERROR => self.set_aside(Reason::InternalError),
            ReplyCode::RESOURCE_ERROR => self.set_aside(Reason::ResourceError),
            _ => self.fault(channel, format!("the broker blames the client: {text}")),
        }
    }

    /// Judges the error of a lawful call, which only the broker may make fail.
    pub(crate) fn call_failed(&self, channel: u16, call: &str, error: &Error) {
        let closed = error.closed().map(|closed| match &closed.cause {
            Some(CloseCause::Connection(connection)) => connection,
            _ => closed,
        });
        match closed.filter(|closed| closed.initiator == Initiator::Server) {
            Some(closed) => {
                self.broker_closed(channel, closed.code, &closed.text.to_string_lossy());
            }
            None => self.fault(channel, format!("{call}: {error:#}")),
        }
    }

    /// Awaits a call that the broker may refuse, and judges its error.
    pub(crate) async fn attempt<T>(
        &self,
        channel: u16,
        call: &str,
        future: impl Future<Output = Result<T, Error>>,
    ) -> Option<T> {
        let mut out_of_patience = pin!(self.out_of_patience());
        tokio::select! {
            biased;
            result = future => match result {
                // The timer wakes the task, so a call that has missed its own wake-up ends now.
                Ok(_) if (&mut out_of_patience).now_or_never().is_some() => {
                    self.fault(channel, format!("{call} hangs until a timer wakes it"));
                }
                Ok(value) => return Some(value),
                Err(error) => self.call_failed(channel, call, &error),
            },
            () = &mut out_of_patience => self.fault(channel, format!("{call} hangs")),
        }
        None
    }

    /// Awaits a call that must succeed.
    pub(crate) async fn require<T>(
        &self,
        channel: u16,
        call: &str,
        future: impl Future<Output = Result<T, Error>>,
    ) -> Option<T> {
        let value = self.attempt(channel, call, future).await;
        if value.is_none() {
            self.fault(channel, format!("{call} was refused"));
        }
        value
    }
}

/// A check within a call. Its error is judged as a fault.
pub(crate) fn ensure(holds: bool, fault: impl FnOnce() -> String) -> Result<(), Error> {
    match holds {
        true => Ok(()),
        false => Err(Error::other(fault())),
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_misses_its_wake_up_hangs() {
    use std::task::Poll;

    let verdict = Verdict::default();
    let slow = sleep(PATIENCE / 2).map(Ok);
    assert_eq!(verdict.attempt(1, "slow", slow).await, Some(()));
    assert!(verdict.finding().is_none());

    let mut polls = [Poll::Pending, Poll::Ready(Ok(()))].into_iter();
    let unwoken = std::future::poll_fn(|_| polls.next().unwrap());
    assert_eq!(verdict.attempt(2, "unwoken", unwoken).await, None);
    let finding = verdict.finding();
    assert!(matches!(finding, Some(Finding::Fault { channel: 2, .. })));
}
