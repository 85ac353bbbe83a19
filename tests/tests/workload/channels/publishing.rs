//! The steps that publish.

use amqp_client::error::UsageError;
use amqp_client::{Consume, DIRECT_REPLY_TO, Error, Message};
use futures_util::{FutureExt as _, StreamExt as _};

use super::session::{Mode, Session};
use crate::ledger::Id;
use crate::operator::ECHO;
use crate::queues::{Kind, Queue};
use crate::verdict::ensure;

impl<M: Mode> Session<'_, M> {
    pub(super) async fn publish_some(&mut self) -> Result<(), Error> {
        let queue = self.actor.pick_queue();
        for _ in 0..self.actor.rng.choice([1, 3, 10, 30]).unwrap() {
            let size = self.actor.rng.choice([0, 1, 16, 100, 300, 5000]).unwrap();
            self.publish(&queue, size).await?;
        }
        Ok(())
    }

    pub(super) async fn publish_large(&mut self) -> Result<(), Error> {
        let queue = self.actor.pick_queue();
        let mut size = self.actor.rng.usize(..=self.actor.allowance);
        if queue.kind == Kind::Stream {
            // Each new consumer reads it again.
            size /= 16;
        }
        self.actor.allowance -= size;
        self.publish(&queue, size).await
    }

    async fn publish(&mut self, queue: &Queue, size: usize) -> Result<(), Error> {
        let (id, message) = self.message(queue, size);
        let publish = self.channel.publish("", &queue.name, message);
        if let Some(sent) = self.actor.may_drop(publish).await? {
            self.track(queue, id, sent);
        }
        Ok(())
    }

    pub(super) fn message(&mut self, queue: &Queue, size: usize) -> (Id, Message) {
        self.published += 1;
        let (id, message) = self.seed.ledger.message(queue, size);
        let message = match self.actor.rng.u8(..4) {
            0 => message,
            1 => message.persistent(),
            2 => message.mandatory(),
            _ => message.persistent().mandatory(),
        };
        (id, message)
    }

    /// The count of publishes chooses the kind of confirm, so that a seed keeps its steps.
    pub(super) fn track(&mut self, queue: &Queue, id: Id, sent: M::Sent) {
        match M::confirm(sent) {
            Some(confirm) => match self.published % 10 {
                0 => drop(confirm.without_message()),
                2 | 5 | 8 => self.bare_confirms.push((id, confirm.without_message())),
                _ => self.confirms.push((id, confirm)),
            },
            None if queue.keeps_commits() => self.uncommitted.push(id),
            None => {}
        }
    }

    /// Drops the confirm, every second time after `without_message`.
    pub(super) fn forget(&self, sent: M::Sent) {
        if let Some(confirm) = M::confirm(sent)
            && self.published.is_multiple_of(2)
        {
            drop(confirm.without_message());
        }
    }

    pub(super) async fn await_confirms(&mut self) -> Result<(), Error> {
        for (id, confirm) in self.confirms.drain(..) {
            self.seed.ledger.outcome(id, confirm.await)?;
        }
        for (id, confirm) in self.bare_confirms.drain(..) {
            self.seed.ledger.bare_outcome(id, confirm.await)?;
        }
        Ok(())
    }

    /// The returns of dropped confirms are intact, and no bytes stay in flight without a publish.
    pub(super) fn check_publishes(&self) -> Result<(), Error> {
        let Some(channel) = M::confirming(&self.channel) else {
            return Ok(());
        };
        let mut returns = channel.returns();
        while let Some(Some(next)) = returns.next().now_or_never() {
            // Large bodies can exceed the limit of unread returns.
            if let Ok(returned) = next {
                self.seed.ledger.returned(&returned.publication.message)?;
            }
        }

        let status = channel.status();
        ensure(status.in_flight > 0 || status.bytes_in_flight == 0, || {
            format!("bytes are in flight without a publish: {status:?}")
        })
    }

    /// Sends a request and reads its reply. An ack of the reply must be refused, even though 3.10
    /// and 4.0 give its tag to the next delivery too.
    pub(super) async fn direct_reply(&mut self) -> Result<(), Error> {
        if self.replies.is_none() {
            self.replies = Some(self.channel.consume(Consume::direct_reply_to()).await?);
        }
        let body = self.actor.rng.u64(..).to_string();
        let request = Message::new(body.clone()).reply_to(DIRECT_REPLY_TO.as_bytes());
        self.channel.publish("", ECHO, request).await?;
        self.commit().await?;
        let reply = self.replies.as_mut().unwrap().next().await;
        let reply = reply.ok_or_else(|| Error::other("the consumer has ended"))??;
        ensure(reply.body() == body.as_bytes(), || {
            format!("another request's reply: {reply:?}")
        })?;
        self.get().await?;
        match reply.ack() {
            Ok(()) => Err(Error::other("the ack of a direct reply was accepted")),
            Err(UsageError::UnknownDeliveryTag(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
