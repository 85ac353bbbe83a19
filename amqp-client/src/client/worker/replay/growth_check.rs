//! Notices that a replay pushes messages out of a queue whose length limit the client cannot see.
//!
//! A queue that drops its head confirms every publish, so only its length shows a loss: it has to
//! grow by each round. That holds only while nothing else takes messages out, so the check ends for
//! good at the first sign of a consumer or of a time to live. A reader with basic.get leaves no
//! such sign. Other publishers can hide a shortfall only until the queue is full.

use std::time::Duration;

use tokio::time::Instant;

use crate::client::backoff::{Backoff, pause};
use crate::client::topology::facts::{Fact, QueueFacts};
use crate::declare::QueueInfo;
use crate::error::Error;
use crate::proto::{self, Death};

/// For how long the queue is asked again after a shortfall. A quorum queue reports no messages while
/// it elects a leader, and a consumer may be about to be replaced.
const SHORTFALL_WAIT: Duration = Duration::from_secs(1);

pub(super) struct GrowthCheck {
    /// The length of the queue after the last round. `None` if lengths prove nothing.
    length: Option<u64>,
}

impl GrowthCheck {
    /// `found` is the queue before the replay, if there is such an answer to go by.
    pub(super) fn new(facts: QueueFacts, found: Option<QueueInfo>) -> Self {
        let applies = facts.rejects_publish != Fact::Yes && facts.expires_messages != Fact::Yes;
        let found = found.filter(|found| applies && found.consumer_count == 0);
        GrowthCheck {
            length: found.map(|found| found.message_count.into()),
        }
    }

    pub(super) fn is_on(&self) -> bool {
        self.length.is_some()
    }

    /// A copy has no `expiration`, but its original shows that other messages of `queue` may expire.
    pub(super) fn note_message(&mut self, message: &proto::Delivery, queue: &str) {
        let has_expired = |death: &Death| death.queue == queue && death.reason == "expired";
        self.length.take_if(|_| {
            message.properties().expiration.is_some() || message.deaths().iter().any(has_expired)
        });
    }

    /// Whether the queue, which has confirmed `added` more messages, lacks some without a reason.
    pub(super) async fn finds_shortfall<F: Future<Output = Result<QueueInfo, Error>>>(
        &mut self,
        added: usize,
        inspect: impl Fn() -> F,
    ) -> Result<bool, Error> {
        let Some(before) = self.length else {
            return Ok(false);
        };
        let until = Instant::now() + SHORTFALL_WAIT;
        let mut backoff = Backoff::quick();
        loop {
            let found = inspect().await?;
            self.length = (found.consumer_count == 0).then_some(found.message_count.into());
            if self.length.is_none_or(|now| now >= before + added as u64) {
                return Ok(false);
            }
            if !pause(backoff.next(), until).await {
                return Ok(true);
            }
        }
    }
}
