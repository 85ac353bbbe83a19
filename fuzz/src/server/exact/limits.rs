//! The limits in bytes and in time that the model leaves out, each just below, at and above.

use std::time::Duration;

use amqp_codec::server::{ChannelId, Config, ConsumerId, Delivered, Event, Feature, Redelivered};
use amqp_codec::{
    ContentHeader, Frame, Method, ReplyCode, basic, channel, connection, frame, queue, short,
};

use super::wire::{FRAME_MAX, Wire};
use crate::bit;
use crate::server::message;

/// The payload of a header without properties.
const HEADER: usize = 14;
/// What each frame that is set aside, and each reservation, counts for besides its size.
const OVERHEAD: usize = 256;

/// `count` says how many frames or messages add up to the limit. `slack` is how much higher than
/// their sum the limit is.
#[derive(Clone, Copy)]
struct Trial {
    count: usize,
    slack: isize,
    flag: bool,
}

impl Trial {
    fn limit(self, sum: usize) -> usize {
        sum.saturating_add_signed(self.slack)
    }
}

pub(super) fn try_one(which: u8, count: u8, slack: u8, flags: u8) {
    let trials: [fn(Trial); 11] = [
        frame_max,
        frame_min,
        login_frame,
        assembly,
        read_ahead,
        deliveries,
        reservations,
        replies,
        handshake_timeout,
        close_timeout,
        heartbeat,
    ];
    for slack in [-1, 0, 1, isize::from(slack.cast_signed() % 8)] {
        let trial = Trial {
            count: usize::from(count % 4) + 1,
            slack,
            flag: bit(flags, 0),
        };
        trials[usize::from(which) % trials.len()](trial);
    }
}

fn config() -> Config {
    Config::new(&[Feature::Transactions]).heartbeat(0)
}

fn with_channels(config: Config) -> Wire {
    let mut wire = Wire::open(config, FRAME_MAX, true);
    wire.send(1, channel::Open::default());
    wire.send(2, channel::Open::default());
    wire.run();
    wire.methods.clear();
    wire
}

fn has_closed(wire: &Wire) -> bool {
    wire.events
        .iter()
        .any(|event| matches!(event, Event::Closed(_)))
}

fn begin_message(wire: &mut Wire, channel: u16, size: usize) {
    let header = ContentHeader {
        body_size: size as u64,
        ..Default::default()
    };
    wire.send(channel, basic::Publish::default());
    wire.bytes(&crate::encoded(|bytes| {
        Frame::Header { channel, header }.encode(bytes)
    }));
}

fn send_body(wire: &mut Wire, channel: u16, size: usize) {
    wire.bytes(&crate::encoded(|bytes| {
        frame::encode_body(channel, &vec![0; size], bytes)
    }));
    wire.run();
}

fn frame_max(trial: Trial) {
    // The eight bytes around the payload may exceed the limit.
    let size = (FRAME_MAX as usize).saturating_add_signed(-trial.slack);
    let mut wire = with_channels(config());
    begin_message(&mut wire, 1, size);
    send_body(&mut wire, 1, size);
    assert_eq!(
        wire.close_code(),
        (trial.slack < 0).then_some(ReplyCode(501))
    );
}

fn frame_min(trial: Trial) {
    let config: Config = config().frame_min(trial.limit(5000) as u32);
    let wire = Wire::open(config, 5000, true);
    assert_eq!(wire.connection.has_ended(), trial.slack > 0);
}

fn login_frame(trial: Trial) {
    let mut start_ok = connection::StartOk {
        mechanism: short!("PLAIN"),
        ..Default::default()
    };
    let largest: usize = 8192 - frame::method_frame_len(&start_ok);
    let response: String = "x".repeat(largest.saturating_add_signed(-trial.slack));
    start_ok.response = response.as_str().into();
    let mut wire = Wire::accept(config());
    wire.send(0, start_ok);
    wire.run();
    assert_eq!(has_closed(&wire), trial.slack < 0);
}

fn assembly(trial: Trial) {
    let mut wire: Wire =
        with_channels(config().assembly_max(trial.limit(2 * HEADER + trial.count)));
    // A message stops counting when it is complete, or its channel ends.
    begin_message(&mut wire, 1, 1);
    wire.run();
    if trial.flag {
        send_body(&mut wire, 1, 1);
    } else {
        let id: ChannelId = wire.connection.channel(1).expect("it is open");
        wire.connection.fail(id, ReplyCode(404), "none");
        wire.send(1, channel::CloseOk {});
        wire.send(1, channel::Open::default());
    }
    begin_message(&mut wire, 1, 9);
    begin_message(&mut wire, 2, 9);
    for index in 0..trial.count {
        send_body(&mut wire, index as u16 % 2 + 1, 1);
    }
    assert_eq!(
        wire.close_code(),
        (trial.slack < 0).then_some(ReplyCode(506))
    );
}

fn read_ahead(trial: Trial) {
    const QOS: usize = 11 + OVERHEAD;
    let mut wire: Wire = with_channels(config().read_ahead_max(trial.limit(trial.count * QOS)));
    // The second round has all the room again.
    for _ in 0..2 {
        wire.send(
            1,
            queue::Declare {
                no_wait: true,
                ..Default::default()
            },
        );
        for _ in 0..=trial.count {
            wire.send(1, basic::Qos::default());
        }
        wire.send(2, basic::Qos::default());
        wire.run();
        assert_eq!(wire.methods.len(), usize::from(trial.slack > 0));
        let id: ChannelId = wire.connection.channel(1).expect("it is open");
        wire.connection.reply(id, queue::DeclareOk::default());
        wire.run();
        assert_eq!(wire.methods.drain(..).count(), trial.count + 2);
    }
}

fn with_consumer(output_max: usize) -> (Wire, ConsumerId) {
    let mut wire: Wire = with_channels(config().output_max(output_max));
    wire.send(
        1,
        basic::Consume {
            queue: short!("q"),
            consumer_tag: short!("c"),
            ..Default::default()
        },
    );
    wire.run();
    let Some(Event::Consume { consumer, .. }) = wire.events.pop() else {
        panic!("no consumer");
    };
    wire.connection.accept_consumer(consumer);
    wire.run();
    (wire, consumer)
}

fn is_told_of_room(wire: &mut Wire) -> bool {
    wire.run();
    matches!(wire.events[..], [Event::Room { .. }])
}

fn deliveries(trial: Trial) {
    // The three frames of a delivery with a body of one byte.
    const DELIVERY: usize = 3 * 8 + 18 + HEADER + 1;
    let (mut wire, consumer) = with_consumer(trial.limit(trial.count * DELIVERY));
    for _ in 0..trial.count {
        let delivered: Delivered<u32> =
            wire.connection
                .deliver(consumer, &message(1), Redelivered(false), 0);
        assert_eq!(delivered, Delivered::Unsettled);
    }
    assert_eq!(wire.connection.has_room(consumer, 1), trial.slack > 0);
    assert_eq!(is_told_of_room(&mut wire), trial.slack <= 0);
}

fn reservations(trial: Trial) {
    let (mut wire, consumer) = with_consumer(trial.limit(trial.count * (100 + OVERHEAD)));
    let mut reserve = || {
        wire.connection
            .try_reserve(consumer, 100)
            .expect("it has room")
    };
    let last = (0..trial.count)
        .map(|_| reserve())
        .fold(None, |_, newest| Some(newest));
    assert_eq!(wire.connection.has_room(consumer, 1), trial.slack > 0);
    assert!(!is_told_of_room(&mut wire));
    wire.connection
        .cancel_reservation(last.expect("there is one"));
    assert_eq!(is_told_of_room(&mut wire), trial.slack <= 0);
}

fn replies(trial: Trial) {
    const QOS_OK: usize = 12;
    let mut wire: Wire = with_channels(config().output_max(trial.limit(trial.count * QOS_OK)));
    for _ in 0..trial.count {
        wire.send(1, basic::Qos::default());
    }
    wire.poll();
    assert_eq!(wire.connection.wants_input(), trial.slack >= 0);
    wire.run();
    assert!(wire.connection.wants_input());
}

/// The connection ends after `seconds`, and not a millisecond earlier.
fn check_timeout(mut wire: Wire, seconds: usize, trial: Trial) {
    wire.now += Duration::from_millis(trial.limit(1000 * seconds) as u64);
    wire.run();
    assert_eq!(has_closed(&wire), trial.slack >= 0);
}

fn handshake_timeout(trial: Trial) {
    let config: Config = config().handshake_timeout(Duration::from_secs(trial.count as u64));
    check_timeout(Wire::accept(config), trial.count, trial);
}

fn close_timeout(trial: Trial) {
    let mut wire: Wire =
        with_channels(config().close_timeout(Duration::from_secs(trial.count as u64)));
    wire.now += Duration::from_secs(60);
    match trial.flag {
        true => wire
            .connection
            .fail(ChannelId::CONNECTION, ReplyCode(320), "over"),
        false => wire.send(1, Method::from(channel::Open::default())),
    }
    wire.run();
    check_timeout(wire, trial.count, trial);
}

fn heartbeat(trial: Trial) {
    let mut wire: Wire = with_channels(config().heartbeat(trial.count as u16));
    if trial.flag {
        wire.now += Duration::from_secs(1);
        wire.bytes(&crate::encoded(frame::encode_heartbeat));
        wire.run();
    }
    check_timeout(wire, 2 * trial.count, trial);
}
