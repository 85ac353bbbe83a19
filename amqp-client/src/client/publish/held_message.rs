//! A prepared message that waits in the client for the commit of its transaction.

use tracing::{Instrument, Span};

use super::failure::FailureReason;
use super::state::PublishState;
use crate::api::TxChannel;
use crate::client::session::pool::PublishChannel;
use crate::client::topology::hold_for::HoldFor;
use crate::message::{IdOrigin, Publication};

/// What a small message counts towards the limits of a commit.
const MIN_SIZE: usize = 1 << 10;

pub(in crate::client) struct HeldMessage {
    pub(in crate::client) publication: Publication,
    pub(in crate::client) origin: IdOrigin,
    /// The span in which it was published, so that it gets the context of that trace.
    pub(in crate::client) span: Span,
}

impl HeldMessage {
    pub(in crate::client) fn size(&self) -> usize {
        self.publication.message.body().len().max(MIN_SIZE)
    }

    pub(in crate::client) async fn send(
        &self,
        client: &PublishState,
        channel: &PublishChannel<TxChannel>,
    ) -> Result<(), FailureReason> {
        let sent = client.send_unconfirmed(channel, &self.publication, HoldFor::Missing);
        sent.instrument(self.span.clone()).await
    }
}
