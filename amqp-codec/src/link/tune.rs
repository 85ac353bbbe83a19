//! Negotiates the number of channels, the frame size and the heartbeat interval.
//!
//! The server proposes these values in [`Tune`]. The client calls [`choose`] and answers with [`TuneOk`]. The server
//! verifies the answer with [`check`]. If the answer is invalid, RabbitMQ drops the connection without sending an
//! error.

use core::fmt;
use core::num::NonZeroU16;

use crate::connection::{Tune, TuneOk};
use crate::frame::FRAME_MIN_SIZE;

/// The upper bound for `frame_max`, in bytes, if the client sets no limit. The client must be able to keep a frame
/// of this size in memory.
pub const FRAME_MAX_CAP: u32 = 1024 * 1024;

/// The limits that a client asks for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Wanted {
    /// The maximum number of channels. 0 means that the client sets no limit.
    pub channel_max: u16,
    /// The maximum frame size in bytes, which must be 0 or at least 4096. If it is 0, the server's limit applies, up to
    /// [`FRAME_MAX_CAP`].
    pub frame_max: u32,
    /// The heartbeat interval.
    pub heartbeat: WantedHeartbeat,
}

impl Wanted {
    /// Sets the field `channel_max`.
    #[must_use]
    pub const fn channel_max(mut self, channel_max: u16) -> Self {
        self.channel_max = channel_max;
        self
    }

    /// Sets the field `frame_max`.
    #[must_use]
    pub const fn frame_max(mut self, frame_max: u32) -> Self {
        self.frame_max = frame_max;
        self
    }

    /// Sets the field `heartbeat`.
    #[must_use]
    pub const fn heartbeat(mut self, heartbeat: WantedHeartbeat) -> Self {
        self.heartbeat = heartbeat;
        self
    }
}

/// The heartbeat that a client asks for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum WantedHeartbeat {
    /// The interval that the server proposes (RabbitMQ: 60 seconds).
    #[default]
    ServerChoice,
    /// No heartbeat.
    Off,
    /// An interval in seconds. If the server proposes a shorter non-zero interval, the server's interval applies.
    Seconds(NonZeroU16),
}

/// Why the negotiation failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TuneError {
    /// The server proposes frames smaller than the protocol's minimum.
    #[error("the server's frame_max {frame_max} is below the minimum of {FRAME_MIN_SIZE} bytes")]
    ServerFrameMax {
        /// The server's proposal in bytes.
        frame_max: u32,
    },
    /// The client asks for frames smaller than the protocol's minimum.
    #[error("the wanted frame_max {frame_max} is below the minimum of {FRAME_MIN_SIZE} bytes")]
    WantedFrameMax {
        /// The client's value in bytes.
        frame_max: u32,
    },
    /// A value in the client's tune-ok is higher than the server proposed, or below the protocol's minimum.
    #[error("negotiated {field} = {value} is not within {min} to {max}")]
    Answer {
        /// The name of the invalid field: `channel_max` or `frame_max`.
        field: &'static str,
        /// The value in tune-ok.
        value: u32,
        /// The smallest valid value.
        min: u32,
        /// The largest valid value.
        max: u32,
    },
}

/// Returns the client's answer to connection.tune.
///
/// For `channel_max` and `frame_max`, 0 means "no limit", and the smaller of the server's and the client's limits
/// applies. For the heartbeat, see [`WantedHeartbeat`].
///
/// ```text
/// server 2047, wanted 0   -> 2047     server 0, wanted 100 -> 100
/// server 2047, wanted 100 -> 100      server 0, wanted 0   -> 65535, or FRAME_MAX_CAP bytes
/// ```
///
/// # Errors
/// One side's `frame_max` is below the protocol's minimum.
pub fn choose(server: Tune, wanted: Wanted) -> Result<TuneOk, TuneError> {
    let too_small = |frame_max| (1..FRAME_MIN_SIZE).contains(&frame_max);
    if too_small(server.frame_max) {
        return Err(TuneError::ServerFrameMax {
            frame_max: server.frame_max,
        });
    }
    if too_small(wanted.frame_max) {
        return Err(TuneError::WantedFrameMax {
            frame_max: wanted.frame_max,
        });
    }
    Ok(TuneOk {
        channel_max: smaller_limit(server.channel_max, wanted.channel_max, u16::MAX),
        frame_max: smaller_limit(server.frame_max, wanted.frame_max, FRAME_MAX_CAP),
        heartbeat: heartbeat(server.heartbeat, wanted.heartbeat),
    })
}

/// Verifies a client's tune-ok. The client may lower a limit but not raise it, and may answer 0 only if the server
/// proposed 0. The client chooses the heartbeat freely.
///
/// # Errors
/// `channel_max` or `frame_max` is outside its valid range.
pub fn check(proposed: Tune, answer: TuneOk) -> Result<(), TuneError> {
    let check_range = |field, value: u32, proposed: u32, min: u32| {
        let max = if proposed == 0 { u32::MAX } else { proposed };
        match (min..=max).contains(&value) || (value, proposed) == (0, 0) {
            true => Ok(()),
            false => Err(TuneError::Answer {
                field,
                value,
                min,
                max,
            }),
        }
    };
    let (channels, proposed_channels) = (answer.channel_max, proposed.channel_max);
    check_range("channel_max", channels.into(), proposed_channels.into(), 1)?;
    check_range(
        "frame_max",
        answer.frame_max,
        proposed.frame_max,
        FRAME_MIN_SIZE,
    )
}

/// Returns the smaller of two limits, where 0 means "no limit". If `ours` is 0, `cap` is used in its place.
fn smaller_limit<T: Ord + Default>(server: T, ours: T, cap: T) -> T {
    let no_limit = T::default();
    let ours = if ours == no_limit { cap } else { ours };
    if server == no_limit {
        ours
    } else {
        server.min(ours)
    }
}

fn heartbeat(server: u16, wanted: WantedHeartbeat) -> u16 {
    match wanted {
        WantedHeartbeat::ServerChoice => server,
        WantedHeartbeat::Off => 0,
        WantedHeartbeat::Seconds(seconds) if server == 0 => seconds.get(),
        WantedHeartbeat::Seconds(seconds) => server.min(seconds.get()),
    }
}

/// Converts an interval in seconds. 0 turns heartbeats off, as it does in an AMQP URI.
impl From<u16> for WantedHeartbeat {
    fn from(seconds: u16) -> Self {
        NonZeroU16::new(seconds).map_or(WantedHeartbeat::Off, WantedHeartbeat::Seconds)
    }
}

impl fmt::Display for WantedHeartbeat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WantedHeartbeat::ServerChoice => f.write_str("as the server proposes"),
            WantedHeartbeat::Off => f.write_str("off"),
            WantedHeartbeat::Seconds(seconds) => write!(f, "{seconds} s"),
        }
    }
}

#[cfg(test)]
#[allow(clippy::expect_used, reason = "tests")]
mod tests;
