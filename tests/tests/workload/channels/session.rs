//! An actor's use of one channel: some random steps, and an ending.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use amqp_client::{
    BareConfirm, Channel, Confirm, ConfirmChannel, Consumer, Error, TxChannel, mode,
};

use super::actor::Actor;
use super::consuming::Reader;
use super::removals::Incarnation;
use super::settling::Deliveries;
use super::steps::Step;
use crate::ledger::Id;
use crate::queues::Queue;
use crate::seed::Seed;

/// The steps end after this many publishes, well within a channel's first 400 credits. On 3.10, a
/// busy quorum queue that is deleted blocks new credit for good (`eol` in `rabbit_fifo_client`).
const PUBLISHES: usize = 250;

pub(super) struct Session<'a, M> {
    pub(super) actor: &'a mut Actor,
    pub(super) seed: Arc<Seed>,
    pub(super) channel: Channel<M>,
    pub(super) incarnation: Incarnation,
    pub(super) readers: Vec<Reader>,
    /// The consumer tags that the actor has chosen on this channel, each with its queue.
    pub(super) tags: BTreeSet<(Queue, String)>,
    pub(super) replies: Option<Consumer>,
    pub(super) deliveries: Deliveries,
    pub(super) confirms: Vec<(Id, Confirm)>,
    pub(super) bare_confirms: Vec<(Id, BareConfirm)>,
    /// The publishes that the next commit confirms.
    pub(super) uncommitted: Vec<Id>,
    pub(super) published: usize,
    pub(super) has_read_stream: bool,
}

impl<'a, M: Mode> Session<'a, M> {
    pub(super) fn new(actor: &'a mut Actor, channel: Channel<M>) -> Self {
        Session {
            seed: actor.seed.clone(),
            incarnation: Incarnation {
                number: channel.id().number,
                position: actor.seed.frames.position(),
            },
            actor,
            channel,
            readers: Vec::new(),
            tags: BTreeSet::new(),
            replies: None,
            deliveries: Deliveries::default(),
            confirms: Vec::new(),
            bare_confirms: Vec::new(),
            uncommitted: Vec::new(),
            published: 0,
            has_read_stream: false,
        }
    }

    pub(super) async fn run(mut self) -> Option<()> {
        let (verdict, number) = (self.seed.verdict.clone(), self.channel.id().number);
        self.take_steps().await;
        let ending = *self.actor.rng.choice(&self.actor.mix.endings)?;
        verdict
            .attempt(number, &format!("{ending:?}"), self.end(ending))
            .await
    }

    /// Stops at the first error.
    async fn take_steps(&mut self) -> Option<()> {
        let (verdict, number) = (self.seed.verdict.clone(), self.channel.id().number);
        for _ in 0..self.actor.rng.choice([0, 5, 10, 20, 40])? {
            let step = *self.actor.rng.choice(&self.actor.mix.steps)?;
            verdict
                .attempt(number, &format!("{step:?}"), self.take(step))
                .await?;
            self.seed.steps.fetch_add(1, Ordering::Relaxed);
            if self.published >= PUBLISHES {
                break;
            }
        }
        Some(())
    }

    async fn take(&mut self, step: Step) -> Result<(), Error> {
        self.check_publishes()?;
        match step {
            Step::Publish => self.publish_some().await,
            Step::PublishLarge => self.publish_large().await,
            Step::AwaitConfirms => self.await_confirms().await,
            Step::ConcurrentCalls => self.concurrent_calls().await,
            Step::JoinedCalls => self.joined_calls().await,
            Step::NoWaitCalls => self.no_wait_calls().await,
            Step::DirectReply => self.direct_reply().await,
            Step::Consume => self.consume().await,
            Step::Read => self.read().await,
            Step::CatchUp => self.catch_up().await,
            Step::Cancel => self.cancel().await,
            Step::CancelDuringDelete => self.cancel_during_delete().await,
            Step::DropConsumer => {
                drop(self.take_reader(|_| true));
                Ok(())
            }
            Step::Restart => self.restart().await,
            Step::Get => self.get().await,
            Step::Settle => self.settle_some(),
            Step::SettleMultiple => self.settle_multiple(),
            Step::Recover => self.recover().await,
            Step::Commit => self.commit().await,
            Step::Rollback => self.rollback().await,
        }
    }
}

/// Lets the same steps run in each mode of a channel.
pub(super) trait Mode: mode::Mode + Sized {
    fn confirm(_: Self::Sent) -> Option<Confirm> {
        None
    }

    fn confirming(_: &Channel<Self>) -> Option<&ConfirmChannel> {
        None
    }

    fn transactional(_: &mut Channel<Self>) -> Option<&mut TxChannel> {
        None
    }
}

impl Mode for mode::Plain {}

impl Mode for mode::Confirms {
    fn confirm(sent: Confirm) -> Option<Confirm> {
        Some(sent)
    }

    fn confirming(channel: &ConfirmChannel) -> Option<&ConfirmChannel> {
        Some(channel)
    }
}

impl Mode for mode::Tx {
    fn transactional(channel: &mut TxChannel) -> Option<&mut TxChannel> {
        Some(channel)
    }
}
