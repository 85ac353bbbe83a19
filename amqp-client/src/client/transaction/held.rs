//! The messages of a transaction that the client keeps until the commit.

use std::collections::VecDeque;

use tracing::Span;

use crate::api::TxChannel;
use crate::client::publish::failure::{FailureReason, NotSentReason, PublishFailure};
use crate::client::publish::held_message::HeldMessage;
use crate::client::publish::state::PublishState;
use crate::client::session::pool::PublishChannel;
use crate::message::{IdOrigin, Publication};

/// No further message is kept at this size.
const MAX_SIZE: usize = 64 << 20;

#[derive(Default)]
pub(super) struct Held {
    messages: VecDeque<HeldMessage>,
    size: usize,
}

impl Held {
    pub(super) fn check_room(&self) -> Result<(), FailureReason> {
        match self.is_full() {
            true => Err(FailureReason::NotSent(NotSentReason::Full)),
            false => Ok(()),
        }
    }

    /// Call [`check_room`](Self::check_room) first.
    pub(super) fn push(&mut self, publication: Publication, origin: IdOrigin) {
        let message = HeldMessage {
            publication,
            origin,
            span: Span::current(),
        };
        self.size += message.size();
        // Most deliveries have one result.
        if self.messages.capacity() == 0 {
            self.messages.reserve_exact(1);
        }
        self.messages.push_back(message);
    }

    pub(super) fn remove_first(&mut self) {
        if let Some(first) = self.messages.pop_front() {
            self.size -= first.size();
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.size >= MAX_SIZE
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(super) fn publications(&self) -> impl Iterator<Item = &Publication> {
        self.messages.iter().map(|message| &message.publication)
    }

    pub(super) fn messages(&self) -> &VecDeque<HeldMessage> {
        &self.messages
    }

    /// Sends the messages in their order, up to the first that fails.
    pub(super) async fn send(
        &self,
        client: &PublishState,
        channel: &PublishChannel<TxChannel>,
    ) -> Result<(), PublishFailure> {
        for message in &self.messages {
            let sent = message.send(client, channel).await;
            sent.map_err(|reason| PublishFailure::new(reason, message.publication.clone()))?;
        }
        Ok(())
    }
}
