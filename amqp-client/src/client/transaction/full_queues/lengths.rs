//! Asks the broker for the lengths of queues. A channel has one request under way at a time, so the
//! questions that go out together each have their own.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::Poll;

use amqp_codec::ShortStr;

use crate::api::Channel;
use crate::client::broker_errors::ErrorClass;
use crate::client::session::pool::Pool;
use crate::client::topology::key::Key;
use crate::client::topology::writer::Writer;
use crate::declare::QueueDeclare;
use crate::error::{Error, ErrorKind};

/// The most questions that go out together.
const MAX_CHANNELS: usize = 32;

#[derive(Default)]
pub(super) struct Lengths(Vec<Slot>);

/// A failed question closes its channel, so this is not that of the transaction.
#[derive(Default)]
struct Slot(Option<(Weak<Pool>, Channel)>);

#[derive(Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) length: u64,
    pub(super) consumers: u64,
}

/// A queue, and the connection on which to ask about it.
type Question<'q> = (&'q ShortStr<'static>, Arc<Pool>);

impl Lengths {
    /// Returns the answers in the order of `queues`.
    pub(super) async fn ask(
        &mut self,
        pool: &Arc<Pool>,
        topology: &Writer,
        queues: impl Iterator<Item = &ShortStr<'static>>,
    ) -> Vec<Result<Counts, Error>> {
        let mut questions: Vec<Question<'_>> = Vec::new();
        for queue in queues {
            let owner: Option<Arc<Pool>> = topology.exclusive_owner(queue);
            questions.push((queue, owner.unwrap_or_else(|| pool.clone())));
        }
        self.make_slots(&questions);
        let mut answers: Vec<Result<Counts, Error>> = Vec::new();
        for together in questions.chunks(self.0.len()) {
            let slots = self.0.iter_mut().zip(together);
            let asked = slots.map(|(slot, question)| Box::pin(slot.ask(question, topology)));
            answers.extend(join_all(asked.collect()).await);
            // A silent broker must not cost one deadline for each queue.
            let mut errors = answers.iter().filter_map(|answer| answer.as_ref().err());
            if let Some(late) = errors.find(|error| error.kind() == ErrorKind::Timeout) {
                let late: Error = late.duplicate();
                answers.resize_with(questions.len(), || Err(late.duplicate()));
                break;
            }
        }
        answers
    }

    /// There is always one slot. Further ones only save time.
    fn make_slots(&mut self, questions: &[Question<'_>]) {
        self.0.retain(Slot::is_open);
        let spare_of = |(_, pool): &Question<'_>| pool.channels_for_speed();
        let spare: usize = questions.iter().map(spare_of).min().unwrap_or(0);
        let wanted: usize = questions.len().clamp(self.0.len(), self.0.len() + spare);
        self.0
            .resize_with(wanted.clamp(1, MAX_CHANNELS), Slot::default);
    }
}

impl Slot {
    fn is_open(&self) -> bool {
        matches!(&self.0, Some((_, channel)) if channel.close_reason().is_none())
    }

    async fn ask(
        &mut self,
        (queue, pool): &Question<'_>,
        topology: &Writer,
    ) -> Result<Counts, Error> {
        match self.declare(topology.name(queue)?, pool).await {
            Err(error) if ErrorClass::of(&error) == ErrorClass::Gone => {
                topology.check(&Key::Queue((*queue).clone()));
                Ok(Counts::default())
            }
            answer => answer,
        }
    }

    async fn declare(
        &mut self,
        name: ShortStr<'static>,
        pool: &Arc<Pool>,
    ) -> Result<Counts, Error> {
        let wanted: Weak<Pool> = Arc::downgrade(pool);
        let channel: Channel = match self.0.take() {
            Some((owner, open)) if owner.ptr_eq(&wanted) && open.close_reason().is_none() => open,
            Some(_) | None => pool.channel().await?,
        };
        let passive: QueueDeclare = QueueDeclare::new(name).passive();
        let counts: Counts = channel.queue_declare(passive).await.map(|info| Counts {
            length: info.message_count.into(),
            consumers: info.consumer_count.into(),
        })?;
        self.0 = Some((wanted, channel));
        Ok(counts)
    }
}

/// Runs a few futures at once, and returns their outputs in the same order.
async fn join_all<F: Future>(mut futures: Vec<Pin<Box<F>>>) -> Vec<F::Output> {
    let mut outputs: Vec<Option<F::Output>> = futures.iter().map(|_| None).collect();
    poll_fn(|cx| {
        for (future, output) in futures.iter_mut().zip(&mut outputs) {
            if output.is_none()
                && let Poll::Ready(ready) = future.as_mut().poll(cx)
            {
                *output = Some(ready);
            }
        }
        match outputs.iter().all(Option::is_some) {
            true => Poll::Ready(outputs.drain(..).flatten().collect()),
            false => Poll::Pending,
        }
    })
    .await
}
