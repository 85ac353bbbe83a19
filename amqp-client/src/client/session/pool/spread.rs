//! Spreads the publishes for one exchange over several [shared](super::shared) channels, because a
//! quorum queue takes only about 100 publishes of each channel into a commit.
//!
//! The first of these channels is the one that other publishers use. The limits in flight are
//! checked here for all of them together, so they do not depend on how many channels there are.

use std::sync::Arc;

use amqp_codec::ShortStr;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::{Lease, Pool, SOFT_CHANNEL_LIMIT, StreamId};
use crate::client::session::lazy::{Opened, Opening};
use crate::config::ConfirmOptions;
use crate::proto::ConfirmStatus;

/// An open channel, and what it had in flight when it was looked at.
struct Load {
    channel: Opened<Lease>,
    status: ConfirmStatus,
}

impl Pool {
    /// Waits until the shared channels of an exchange together have room for a body of this size,
    /// and returns the least busy of the first `count`. Returns `None` if none of those is open.
    ///
    /// The room is not reserved, so callers must take turns. If that channel is busy too, another
    /// one is opened for later messages.
    pub(in crate::client) async fn least_busy(
        self: &Arc<Self>,
        exchange: &ShortStr<'static>,
        options: &ConfirmOptions,
        stream: Option<StreamId>,
        count: usize,
        size: usize,
    ) -> Option<Opened<Lease>> {
        loop {
            let channels = self.shared.all_for(exchange, options, stream);
            let loads = Vec::from_iter(channels.iter().filter_map(Load::of));
            if !has_room(&loads, options, size) {
                next_outcome(&loads).await;
                continue;
            }

            let allowed = loads.into_iter().take(count);
            let least = allowed.min_by_key(|load| load.status.in_flight)?;
            // Overdue confirms fill the channel, so it would refuse the message.
            if least.status.in_flight >= options.max_in_flight {
                match least.unsettled() {
                    0 => least.channel.discard(),
                    _ => next_outcome(&[least]).await,
                }
                continue;
            }

            let wants_another = least.status.in_flight > 0
                && channels.len() < count
                && channels.iter().all(Opening::is_done)
                && self.publishing_channels() < SOFT_CHANNEL_LIMIT;
            if wants_another && self.has_spare_channel() {
                self.add_shared(exchange, options, stream, count);
            }
            return Some(least.channel);
        }
    }
}

impl Load {
    fn of(channel: &Opening<Lease>) -> Option<Load> {
        let channel = channel.opened()?;
        let status = channel.status();
        channel.is_usable().then_some(Load { channel, status })
    }

    /// The publishes without an outcome. One that has timed out counts only for its own channel.
    fn unsettled(&self) -> u64 {
        self.status
            .last
            .saturating_sub(self.status.counts.settled())
    }
}

/// As on one channel, a body that exceeds the limit by itself waits until no other bytes are in
/// flight.
fn has_room(loads: &[Load], limits: &ConfirmOptions, size: usize) -> bool {
    let messages: u64 = loads.iter().map(Load::unsettled).sum();
    let bytes: usize = loads.iter().map(|load| load.status.bytes_in_flight).sum();
    messages < limits.max_in_flight as u64
        && (bytes == 0 || bytes.saturating_add(size) <= limits.max_bytes)
}

/// Waits until any of the channels has one more outcome, or has ended.
async fn next_outcome(loads: &[Load]) {
    let outcomes = loads
        .iter()
        .map(|load| load.channel.outcome_after(load.status.counts));
    FuturesUnordered::from_iter(outcomes).next().await;
}
