//! The steps that make several calls without awaiting each.

use amqp_client::{Binding, Error};
use futures_util::poll;

use super::session::{Mode, Session};
use crate::verdict::ensure;

impl<M: Mode> Session<'_, M> {
    /// Each call gets its own reply, even if others are dropped.
    pub(super) async fn concurrent_calls(&mut self) -> Result<(), Error> {
        let mut calls = Vec::new();
        for _ in 0..self.actor.rng.u8(2..8) {
            let (channel, queue) = (&self.channel, self.actor.pick_queue());
            let mut call = Box::pin(async move {
                let declared = channel.queue_declare(queue.declaration().passive()).await?;
                ensure(declared.name == queue.name.as_str(), || {
                    format!("another call's reply: {declared:?}")
                })
            });
            if poll!(&mut call)?.is_pending() {
                calls.push(call);
            }
        }
        self.actor.rng.shuffle(&mut calls);
        for call in calls {
            self.actor.may_drop(call).await?;
        }
        Ok(())
    }

    /// The message needs the binding, so it is lost unless the calls keep their order.
    pub(super) async fn joined_calls(&mut self) -> Result<(), Error> {
        let queue = self.actor.private.clone();
        let (id, message) = self.message(&queue, 16);
        let key = id.to_string();
        let (_, (), sent) = tokio::try_join!(
            self.channel.queue_declare(queue.declaration()),
            self.channel
                .bind(Binding::queue(&queue.name).to("amq.direct").key(&key)),
            async { Ok(self.channel.publish("amq.direct", &key, message).await?) },
        )?;
        self.track(&queue, id, sent);
        Ok(())
    }

    /// The same with no-wait, behind a call that may still be unanswered.
    pub(super) async fn no_wait_calls(&mut self) -> Result<(), Error> {
        let other = self.actor.pick_queue().declaration().passive();
        self.actor
            .may_drop(self.channel.queue_declare(other))
            .await?;
        let queue = self.actor.private.clone();
        let (id, message) = self.message(&queue, 16);
        let key = id.to_string();
        self.channel.no_wait().queue_declare(queue.declaration())?;
        self.channel
            .no_wait()
            .bind(Binding::queue(&queue.name).to("amq.direct").key(&key))?;
        let sent = self.channel.publish("amq.direct", &key, message).await?;
        self.track(&queue, id, sent);
        Ok(())
    }
}
