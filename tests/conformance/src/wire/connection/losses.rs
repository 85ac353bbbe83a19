//! Waits for messages that a broker has to keep, whichever extensions it has. If one is missing, the
//! check fails the run at any level.

use amqp_codec::{ShortStr, basic};

use super::Connection;
use crate::wire::event::{Content, SILENCE};
use crate::wire::failure::Failure;

impl Connection {
    /// As [`expect_delivery`](Self::expect_delivery), for a message that nobody has acked.
    pub(crate) async fn expect_kept_delivery(
        &mut self,
        channel: u16,
    ) -> Result<Content<basic::Deliver<'static>>, Failure> {
        self.expect_content(channel).await.inspect_err(|failure| {
            self.record.lost_a_message.set(failure.found == SILENCE);
        })
    }

    /// As [`until_ready`](Self::until_ready).
    pub(crate) async fn expect_kept_count(
        &mut self,
        channel: u16,
        queue: &ShortStr<'_>,
        messages: u32,
    ) -> Result<(), Failure> {
        let ready: u32 = self
            .wait_for_count(channel, queue.as_ref(), messages)
            .await?;
        self.record.lost_a_message.set(ready < messages);
        self.ensure_count("messages ready", ready, messages)
    }

    /// The queue must have one message, with this body.
    pub(crate) async fn expect_kept_body(
        &mut self,
        channel: u16,
        queue: &ShortStr<'_>,
        body: &str,
    ) -> Result<(), Failure> {
        let bodies: Vec<String> = self.drain(channel, queue, 1).await?;
        self.record.lost_a_message.set(bodies.is_empty());
        self.ensure_bodies("bodies", &bodies, &[body])
    }
}
