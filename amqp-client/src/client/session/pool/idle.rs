//! The channels that their users have given back. Such a channel is *idle*: it stays open, and
//! serves the next caller without a round trip.

use std::collections::VecDeque;
use std::time::Duration;

use amqp_codec::ShortStr;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::Pool;
use super::publishing::PublishChannel;
use super::usage::Usage;
use crate::api::{Channel, ConfirmChannel, OpeningChannel, TxChannel};
use crate::error::Error;
use crate::mutex::Mutex;

/// How long a channel stays idle, unless it is in confirm mode. That serves a program's next step
/// or a loop, and soon leaves the channel to others under a limit of the broker.
const LINGER: Duration = Duration::from_secs(1);

#[expect(clippy::large_enum_variant, reason = "the largest is the commonest")]
pub(super) enum Idle {
    /// Has only declared, and so is as good as a new channel.
    Plain(Channel),
    /// Has nothing to commit.
    Tx(PublishChannel<TxChannel>),
    /// Has got messages from this queue, and all of them are settled.
    Gets(ShortStr<'static>, Channel),
    Confirms(Usage, PublishChannel<ConfirmChannel>),
}

/// Dropping a channel wakes tasks, so that happens outside of the lock.
#[derive(Default)]
pub(super) struct IdleChannels {
    /// Each with the time since when it is idle. The oldest comes first.
    channels: Mutex<VecDeque<(Instant, Idle)>>,
    lingering: Notify,
}

impl Idle {
    fn is_open(&self) -> bool {
        let reason = match self {
            Idle::Plain(channel) | Idle::Gets(_, channel) => channel.close_reason(),
            Idle::Tx(channel) => channel.close_reason(),
            Idle::Confirms(_, channel) => channel.close_reason(),
        };
        reason.is_none()
    }

    fn lingers(&self) -> bool {
        !matches!(self, Idle::Confirms(..))
    }

    fn close(self) {
        // The application may still hold a settled delivery, which has a handle too.
        if let Idle::Gets(_, channel) = self {
            channel.start_close();
        }
    }
}

impl IdleChannels {
    /// Closes the oldest channel if it has been idle for this long. Returns whether it did.
    pub(super) fn close_oldest(&self, idle_for: Duration) -> bool {
        self.close_first(|since, _| since.elapsed() >= idle_for)
    }

    pub(super) fn close_oldest_lingering(&self) {
        self.close_first(|_, idle| idle.lingers());
    }

    /// Takes the newest channel that fits, so that the surplus ones grow old.
    pub(super) fn take(&self, fits: impl Fn(&Idle) -> bool) -> Option<Idle> {
        loop {
            let (_, idle) = {
                let all = &mut *self.channels.lock();
                all.remove(all.iter().rposition(|(_, idle)| fits(idle))?)?
            };
            if idle.is_open() {
                return Some(idle);
            }
        }
    }

    pub(super) fn has(&self, fits: impl Fn(&Idle) -> bool) -> bool {
        self.channels.lock().iter().any(|(_, idle)| fits(idle))
    }

    fn close_first(&self, fits: impl Fn(Instant, &Idle) -> bool) -> bool {
        let first = {
            let all = &mut *self.channels.lock();
            let index = all.iter().position(|(since, idle)| fits(*since, idle));
            index.and_then(|index| all.remove(index))
        };
        first.map(|(_, idle)| idle.close()).is_some()
    }

    fn next_end_of_lingering(&self) -> Option<Instant> {
        let all = self.channels.lock();
        let (since, _) = all.iter().find(|(_, idle)| idle.lingers())?;
        Some(*since + LINGER)
    }
}

impl Pool {
    /// Keeps a channel for the next caller. Its requests have all been answered, and were
    /// declarations.
    pub(in crate::client) fn keep_idle(&self, channel: Channel) {
        channel.note_all_answered();
        self.keep(Idle::Plain(channel));
    }

    /// Returns a channel in transaction mode, with nothing to commit.
    pub(in crate::client) async fn tx_channel(&self) -> Result<PublishChannel<TxChannel>, Error> {
        if let Some(Idle::Tx(channel)) = self.idle.take(|idle| matches!(idle, Idle::Tx(_))) {
            return Ok(channel);
        }
        self.publishing_channel(OpeningChannel::opened_for_tx).await
    }

    /// Keeps a channel with nothing to commit for the next transaction.
    ///
    /// A quorum queue that was once full drops the commits of the channels that it knew then, and
    /// nothing shows that. So a channel is only passed on while it is young.
    pub(in crate::client) fn keep_idle_tx(&self, channel: PublishChannel<TxChannel>) {
        if channel.age() < LINGER && !self.connection.broker().misnumbers_stream_messages {
            self.keep(Idle::Tx(channel));
        }
    }

    /// Keeps a channel for the next caller, or closes it if others need its place.
    pub(super) fn keep(&self, idle: Idle) {
        let waiters = self.waiters();
        let is_kept = match &idle {
            Idle::Plain(_) => true,
            Idle::Confirms(..) => !waiters.has_other(),
            Idle::Tx(_) | Idle::Gets(..) => !waiters.has_any() && self.channels_for_speed() > 0,
        };
        if !is_kept {
            return idle.close();
        }

        let lingers = idle.lingers();
        let entry = (Instant::now(), idle);
        self.idle.channels.lock().push_back(entry);
        if lingers {
            self.idle.lingering.notify_one();
        }
        waiters.freed.notify_waiters();
    }

    /// Closes each channel when it has lingered for long enough.
    pub(in crate::client) async fn close_lingering(&self) -> ! {
        let is_over = |since: Instant, idle: &Idle| idle.lingers() && since.elapsed() >= LINGER;
        loop {
            match self.idle.next_end_of_lingering() {
                Some(end) => sleep_until(end).await,
                None => self.idle.lingering.notified().await,
            }
            while self.idle.close_first(is_over) {}
        }
    }

    /// Whether the connection has a channel that is not idle.
    pub(in crate::client) fn is_in_use(&self) -> bool {
        let all = self.idle.channels.lock();
        self.connection.open_channels() > all.iter().filter(|(_, idle)| idle.is_open()).count()
    }
}
