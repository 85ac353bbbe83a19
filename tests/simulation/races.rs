//! The orders of frames that come from races between RabbitMQ's processes.
//!
//! The brokers of both simulations write their frames in a tidy order. A [`Socket`] between broker
//! and network delays, repeats, drops and renumbers them, by the rules in [`channel`].

mod channel;
mod command;
mod socket;
mod tests;

use std::time::Duration;

use amqp_broker::Version;

pub(crate) use self::socket::Socket;
use crate::random::Random;

// The orders, as the journal counts them.
pub(crate) const AFTER_CLOSE: &str = "race: delivery after channel.close";
pub(crate) const BEFORE_OPEN_OK: &str = "race: delivery before the next open-ok";
pub(crate) const CLOSE_IN_BODY: &str = "race: channel.close during a body";
pub(crate) const SHARED_TAG: &str = "race: tag of a direct reply used again";
pub(crate) const BEFORE_CONSUME_OK: &str = "race: delivery before consume-ok";
pub(crate) const BEFORE_RECOVER_OK: &str = "race: delivery before recover-ok";
pub(crate) const SECOND_CANCEL_OK: &str = "race: second cancel-ok";
pub(crate) const AFTER_CANCEL_OK: &str = "race: delivery after cancel-ok";
pub(crate) const NO_ACK_AFTER_CANCEL_OK: &str = "race: no_ack delivery after cancel-ok";
pub(crate) const LATE_CLOSE: &str = "race: channel.close after the client's";
pub(crate) const REPEATED_CLOSE: &str = "race: channel.close repeated";
pub(crate) const LOST_CLOSE_OK: &str = "race: close-ok lost";

/// How the RabbitMQ of a seed races.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Races {
    pub(crate) version: Version,
    /// The client cannot tell that this is RabbitMQ, so it has to answer each channel.close.
    pub(crate) hides_its_name: bool,
    /// How many of a thousand chances for a race are taken.
    pub(crate) rate: u32,
    /// How long a frame waits for others to overtake it.
    pub(crate) delay: Duration,
    /// How long a queue takes to fail a commit.
    pub(crate) commit_delay: Duration,
    /// Any queue may be deleted during a cancel, which loses the deliveries that need no ack.
    pub(crate) deletes_queues: bool,
}

impl Races {
    pub(crate) fn draw(version: Version, hides_its_name: bool, random: &mut Random) -> Races {
        let delay: Duration = Duration::from_millis(random.pick(&[3, 10, 30]));
        Races {
            version,
            hides_its_name,
            rate: random.pick(&[300, 700, 1000]),
            delay,
            commit_delay: delay,
            deletes_queues: false,
        }
    }

    /// Whether the delivery after a direct reply has the same tag.
    pub(crate) fn shares_reply_tags(self) -> bool {
        self.version == Version::V4_0
    }
}
