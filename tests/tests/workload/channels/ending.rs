//! The ways in which a channel ends. Its consumers and publishes are still busy then.

use amqp_client::error::Initiator;
use amqp_client::{Binding, Consume, Error, Message, QueueDeclare};
use amqp_codec::ReplyCode;

use super::session::{Mode, Session};
use super::steps::Ending;
use crate::ledger::body;
use crate::verdict::ensure;

/// The name of no queue and no exchange.
const MISSING: &str = "missing";
/// The text of a close that does not wait.
pub(super) const AT_ONCE: &str = "at once";

impl<M: Mode> Session<'_, M> {
    pub(super) async fn end(mut self, ending: Ending) -> Result<(), Error> {
        if self.actor.rng.bool() {
            // This makes room for deliveries that cross the close.
            self.ack_all()?;
        }
        match ending {
            Ending::Close => _ = self.actor.may_drop(self.channel.close()).await?,
            Ending::WindDown => {
                self.wind_down().await?;
                self.channel.close().await?;
            }
            Ending::CloseAtOnce => {
                return self
                    .channel
                    .close_with(ReplyCode::REPLY_SUCCESS, AT_ONCE)
                    .await;
            }
            Ending::Drop => return Ok(()),
            Ending::DropCommit => self.drop_commit().await?,
            Ending::RefusedCall => self.refused_call().await?,
            Ending::RefusedBodies => self.refused_bodies().await?,
            Ending::CrossingCloses => self.crossing_closes().await?,
        }
        self.check_publishes()?;
        self.await_confirms().await
    }

    async fn drop_commit(&mut self) -> Result<(), Error> {
        self.publish_some().await?;
        self.apply_settlements();
        if let Some(channel) = M::transactional(&mut self.channel) {
            self.actor.drop_soon(channel.commit()).await.transpose()?;
        }
        Ok(())
    }

    async fn refused_call(&mut self) -> Result<(), Error> {
        let channel = &self.channel;
        let inequivalent = self.actor.private.declaration().max_length(1);
        let choice = self.actor.rng.u8(..4);
        let call = async {
            match choice {
                0 => channel
                    .queue_declare(QueueDeclare::new(MISSING).passive())
                    .await
                    .map(drop),
                1 => channel.queue_declare(inequivalent).await.map(drop),
                2 => channel.consume(Consume::new(MISSING)).await.map(drop),
                _ => {
                    channel
                        .no_wait()
                        .bind(Binding::queue(MISSING).to(MISSING))?;
                    Err(channel.closed().await.into())
                }
            }
        };
        match self.actor.may_drop(call).await.transpose() {
            Some(result) => self.expect_refusal(result),
            None => Ok(()),
        }
    }

    /// The broker refuses the first message while the client writes a later one.
    async fn refused_bodies(&mut self) -> Result<(), Error> {
        for size in [0, 1 << 18, 1 << 20, 1 << 20] {
            self.channel
                .publish(MISSING, "", Message::new(body(0, size)))
                .await?;
        }
        let closed = self.channel.closed().await;
        self.expect_refusal(Err(closed.into()))
    }

    async fn crossing_closes(&mut self) -> Result<(), Error> {
        self.channel.publish(MISSING, "", Message::new("")).await?;
        self.actor.pause().await;
        let closed = self.channel.close().await;
        self.expect_refusal(closed)
    }

    fn expect_refusal(&self, result: Result<(), Error>) -> Result<(), Error> {
        let Err(error) = result else {
            return Err(Error::other("the broker's error was not reported"));
        };
        self.seed
            .verdict
            .call_failed(self.channel.id().number, "a refused call", &error);
        let reason = self.channel.close_reason();
        let initiator = reason.as_ref().map(|closed| closed.initiator);
        ensure(initiator == Some(Initiator::Server), || {
            format!("the close reason is {reason:?}")
        })
    }
}
