//! The client's choice of the limits, and the server's check of it.

use std::num::NonZeroU16;

use amqp_codec::connection::{Tune, TuneOk};
use amqp_codec::link::{TuneError, Wanted, WantedHeartbeat, tune};

use super::choices::Choices;

const FRAME_MIN: u32 = 4096;
const FRAME_CAP: u32 = 1 << 20;

pub fn run(choices: &mut Choices<'_>) {
    let proposed: Tune = proposal(choices);
    let wanted: Wanted = wanted(choices, proposed);
    let chosen = tune::choose(proposed, wanted);
    assert_eq!(chosen, choose(proposed, wanted), "{proposed:?} {wanted:?}");
    for answer in chosen.into_iter().chain([answer(choices, proposed)]) {
        let checked = tune::check(proposed, answer);
        assert_eq!(checked, check(proposed, answer), "{proposed:?} {answer:?}");
    }
}

pub fn proposal(choices: &mut Choices<'_>) -> Tune {
    Tune {
        channel_max: choices.field(&[2047, 0, 256]) as u16,
        frame_max: choices.field(&[131_072, 0, FRAME_MIN, FRAME_CAP]),
        heartbeat: choices.field(&[60, 0]) as u16,
    }
}

/// Values around the proposed ones, and around those that have a meaning of their own.
pub fn answer(choices: &mut Choices<'_>, proposed: Tune) -> TuneOk {
    TuneOk {
        channel_max: choices.field(&[proposed.channel_max.into(), 0]) as u16,
        frame_max: choices.field(&[proposed.frame_max, 0, FRAME_MIN, FRAME_CAP]),
        heartbeat: choices.field(&[proposed.heartbeat.into(), 0]) as u16,
    }
}

pub fn wanted(choices: &mut Choices<'_>, proposed: Tune) -> Wanted {
    let values: TuneOk = answer(choices, proposed);
    let seconds: WantedHeartbeat = match NonZeroU16::new(values.heartbeat) {
        Some(seconds) => WantedHeartbeat::Seconds(seconds),
        None => WantedHeartbeat::Off,
    };
    assert_eq!(WantedHeartbeat::from(values.heartbeat), seconds);
    let heartbeat: WantedHeartbeat = choices.pick(&[seconds, WantedHeartbeat::ServerChoice]);
    let wanted = Wanted::default()
        .channel_max(values.channel_max)
        .frame_max(values.frame_max)
        .heartbeat(heartbeat);
    assert_eq!(
        (wanted.channel_max, wanted.frame_max, wanted.heartbeat),
        (values.channel_max, values.frame_max, heartbeat)
    );
    wanted
}

/// What a client must answer.
pub fn choose(server: Tune, wanted: Wanted) -> Result<TuneOk, TuneError> {
    let frame_max: u32 = match (server.frame_max, wanted.frame_max) {
        (frame_max @ 1..FRAME_MIN, _) => return Err(TuneError::ServerFrameMax { frame_max }),
        (_, frame_max @ 1..FRAME_MIN) => return Err(TuneError::WantedFrameMax { frame_max }),
        (0, 0) => FRAME_CAP,
        (0, ours) => ours,
        (theirs, 0) => theirs.min(FRAME_CAP),
        (theirs, ours) => theirs.min(ours),
    };
    let channel_max: u16 = match (server.channel_max, wanted.channel_max) {
        (0, 0) => 65_535,
        (0, only) | (only, 0) => only,
        (theirs, ours) => theirs.min(ours),
    };
    let heartbeat: u16 = match (server.heartbeat, wanted.heartbeat) {
        (_, WantedHeartbeat::Off) => 0,
        (theirs, WantedHeartbeat::ServerChoice) => theirs,
        (0, WantedHeartbeat::Seconds(ours)) => ours.get(),
        (theirs, WantedHeartbeat::Seconds(ours)) => theirs.min(ours.get()),
    };
    Ok(TuneOk {
        channel_max,
        frame_max,
        heartbeat,
    })
}

/// What a server must say to an answer.
pub fn check(proposed: Tune, answer: TuneOk) -> Result<(), TuneError> {
    let channels: (u32, u32) = (answer.channel_max.into(), proposed.channel_max.into());
    let frames: (u32, u32) = (answer.frame_max, proposed.frame_max);
    for (field, min, values) in [
        ("channel_max", 1, channels),
        ("frame_max", FRAME_MIN, frames),
    ] {
        let (value, max) = match values {
            (0, 0) => continue,
            (value, 0) => (value, u32::MAX),
            limited => limited,
        };
        if value < min || value > max {
            return Err(TuneError::Answer {
                field,
                value,
                min,
                max,
            });
        }
    }
    Ok(())
}
