use std::string::ToString as _;

use super::*;

/// The values that RabbitMQ 3.10, 4.0 and 4.3 propose by default.
const RABBITMQ: Tune = Tune {
    channel_max: 2047,
    frame_max: 131_072,
    heartbeat: 60,
};

fn negotiate(server: Tune, ours: Wanted) -> TuneOk {
    choose(server, ours).expect("both sides are within the protocol")
}

#[test]
fn the_servers_values_apply_by_default() {
    assert_eq!(
        negotiate(RABBITMQ, Wanted::default()),
        TuneOk {
            channel_max: 2047,
            frame_max: 131_072,
            heartbeat: 60
        }
    );
}

#[test]
fn channel_max_is_the_smaller_limit_and_zero_is_no_limit() {
    for (server, ours, expected) in [
        (2047, 0, 2047),
        (2047, 100, 100),
        (2047, 5000, 2047),
        (0, 100, 100),
        (0, 0, 65_535),
        (1, 0, 1),
        (65_535, 65_535, 65_535),
    ] {
        let server = Tune {
            channel_max: server,
            ..RABBITMQ
        };
        let ours = Wanted {
            channel_max: ours,
            ..Default::default()
        };
        assert_eq!(
            negotiate(server, ours).channel_max,
            expected,
            "{server:?} {ours:?}"
        );
    }
}

#[test]
fn frame_max_is_the_smaller_limit_and_zero_is_no_limit() {
    for (server, ours, expected) in [
        (131_072, 0, 131_072),
        (131_072, 8192, 8192),
        (131_072, 4_000_000, 131_072),
        (0, 8192, 8192),
        // `FRAME_MAX_CAP` does not apply to a limit that the client sets.
        (0, 4_000_000, 4_000_000),
        (4096, 0, 4096),
        // `FRAME_MAX_CAP` applies if the client has no limit.
        (0, 0, 1_048_576),
        (u32::MAX, 0, 1_048_576),
        (u32::MAX, u32::MAX, u32::MAX),
    ] {
        let server = Tune {
            frame_max: server,
            ..RABBITMQ
        };
        let ours = Wanted {
            frame_max: ours,
            ..Default::default()
        };
        assert_eq!(
            negotiate(server, ours).frame_max,
            expected,
            "{server:?} {ours:?}"
        );
    }
}

#[test]
fn a_frame_max_below_the_protocols_minimum_is_refused_on_either_side() {
    for frame_max in [1, 8, 4095] {
        assert_eq!(
            choose(
                Tune {
                    frame_max,
                    ..RABBITMQ
                },
                Wanted::default()
            ),
            Err(TuneError::ServerFrameMax { frame_max })
        );
        assert_eq!(
            choose(
                RABBITMQ,
                Wanted {
                    frame_max,
                    ..Default::default()
                }
            ),
            Err(TuneError::WantedFrameMax { frame_max })
        );
    }
}

#[test]
fn the_clients_heartbeat_applies_unless_the_servers_is_shorter() {
    let seconds = WantedHeartbeat::from;
    for (server, ours, expected) in [
        (60, WantedHeartbeat::ServerChoice, 60),
        (0, WantedHeartbeat::ServerChoice, 0),
        (60, WantedHeartbeat::Off, 0),
        (0, WantedHeartbeat::Off, 0),
        (60, seconds(10), 10),
        (60, seconds(600), 60),
        (0, seconds(10), 10),
        (1, seconds(u16::MAX), 1),
    ] {
        let server = Tune {
            heartbeat: server,
            ..RABBITMQ
        };
        let ours = Wanted {
            heartbeat: ours,
            ..Default::default()
        };
        assert_eq!(
            negotiate(server, ours).heartbeat,
            expected,
            "{server:?} {ours:?}"
        );
    }
}

#[test]
fn zero_seconds_is_off() {
    assert_eq!(WantedHeartbeat::from(0), WantedHeartbeat::Off);
}

#[test]
fn display_of_wanted_heartbeat() {
    let shown = [
        WantedHeartbeat::ServerChoice,
        WantedHeartbeat::Off,
        WantedHeartbeat::from(7),
    ];
    let shown = shown.map(|heartbeat| heartbeat.to_string());
    assert_eq!(shown, ["as the server proposes", "off", "7 s"]);
}

#[test]
fn an_answer_may_lower_the_servers_limits_and_not_raise_them() {
    let unlimited = Tune::default();
    for (proposed, channel_max, frame_max, valid) in [
        (RABBITMQ, 2047, 131_072, true),
        (RABBITMQ, 1, 4096, true),
        (RABBITMQ, 2048, 4096, false),
        (RABBITMQ, 0, 4096, false),
        (RABBITMQ, 1, 131_073, false),
        (RABBITMQ, 1, 4095, false),
        (RABBITMQ, 1, 0, false),
        (unlimited, 0, 0, true),
        (unlimited, 65_535, u32::MAX, true),
        (unlimited, 0, 4095, false),
    ] {
        let answer = TuneOk {
            channel_max,
            frame_max,
            heartbeat: 1000,
        };
        assert_eq!(check(proposed, answer).is_ok(), valid, "{answer:?}");
    }
}
