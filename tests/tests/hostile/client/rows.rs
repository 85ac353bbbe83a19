//! What a server does to a `Client`, on every connection and for ever.

use amqp_client::codec::{MethodId, Table, Value, table};

use crate::case::{Act, Case, Scene};
use crate::cases;
use Deed::*;

/// One way to misbehave.
pub(crate) struct Row {
    pub(crate) name: &'static str,
    /// The methods that the server meets with `deeds`. connection.start stands for the protocol header, and
    /// basic.deliver for the time of a consumer's next message.
    pub(super) on: Vec<MethodId>,
    pub(super) deeds: Vec<Deed>,
    /// Cases for a `Connection`. Each connection meets the next one in its scene, and is then dropped.
    pub(super) cases: Vec<(Scene, Vec<Act>)>,
    pub(super) channel_max: u16,
    /// Whether the client has no connection, consumer, topology or channel to publish on for nearly all the time.
    pub(super) is_down: bool,
    /// The length of the early and of the late stretch, in seconds.
    pub(super) seconds: u64,
    /// How many more queues the client has, each with a subscription. If there are any, the server leaves the other
    /// consumers alone, so that the main connection lasts.
    pub(super) crowd: u64,
    /// How much the heap may grow from the early stretch to the late one.
    pub(super) growth: usize,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Deed {
    /// What a broker does.
    Answer,
    HangUp,
    CloseChannel(u16),
    CloseConnection(u16),
    /// Cancels the consumer of the channel.
    Cancel,
    /// Sends this many messages to the consumer of the channel, whatever its prefetch.
    Deliver(u64),
    /// Sends a message, or the server properties, with the next [`garbage`].
    Garbage,
    Nack,
    Return,
    Block,
    Unblock,
    StopFlow,
    StartFlow,
}

fn row(name: &str, on: &[MethodId], deeds: &[Deed]) -> Row {
    Row {
        name: format!("client/{name}").leak(),
        on: on.to_vec(),
        deeds: deeds.to_vec(),
        cases: Vec::new(),
        channel_max: 2047,
        is_down: false,
        seconds: 90,
        crowd: 0,
        growth: 24 << 10,
    }
}

impl Row {
    fn down_if(self, is_down: bool) -> Row {
        Row { is_down, ..self }
    }
}

#[rustfmt::skip]
pub(crate) fn all() -> Vec<Row> {
    use MethodId as M;
    let handshake = [M::CONNECTION_START, M::CONNECTION_START_OK, M::CONNECTION_OPEN];
    let declares = [M::EXCHANGE_DECLARE, M::QUEUE_DECLARE, M::QUEUE_BIND];
    let (open, consume, publish, deliver) = (M::CHANNEL_OPEN, M::BASIC_CONSUME, M::BASIC_PUBLISH, M::BASIC_DELIVER);
    let mut rows = vec![
        row("behaves", &[], &[]),
        row("cancels_at_once", &[consume], &[Answer, Cancel]).down_if(true),
        row("cancels_after_a_delivery", &[consume], &[Answer, Deliver(1), Cancel]).down_if(true),
        row("nacks", &[publish], &[Nack]),
        row("returns", &[publish], &[Return, Answer]),
        row("blocks", &[open], &[Block, Answer]).down_if(true),
        row("flaps_blocked", &[publish, deliver], &[Block, Answer, Unblock]),
        row("stops_the_flow", &[open], &[Answer, StopFlow]),
        row("flaps_flow", &[publish, deliver], &[StopFlow, Answer, StartFlow]),
        row("floods_past_the_prefetch_and_with_unknown_replies", &[deliver], &[Deliver(15)]),
        row("sends_garbage", &[M::CONNECTION_START, deliver], &[Garbage]),
        row("sends_garbage_and_cancels", &[consume], &[Answer, Garbage, Garbage, Cancel]),
        Row { channel_max: 1, ..row("has_one_channel", &[], &[]).down_if(true) },
        Row { cases: replayed(), ..row("plays_each_case", &[], &[]) },
    ];
    let needed = [&handshake[..], &declares[1..], &[open, consume]].concat();
    let others = [M::CONFIRM_SELECT, publish, M::TX_COMMIT];
    for on in needed.iter().copied().chain(others) {
        let is_down = needed.contains(&on);
        rows.push(row(&format!("hangs_up_at/{on}"), &[on], &[HangUp]).down_if(is_down));
        rows.push(row(&format!("ignores/{on}"), &[on], &[]).down_if(is_down));
    }
    // A channel keeps its number and its memory until close-ok. Only channel_max limits that.
    rows.push(Row { growth: 64 << 10, ..row("ignores/channel.close", &[M::CHANNEL_CLOSE], &[]) });
    for on in [M::TX_SELECT, M::BASIC_GET, M::BASIC_CANCEL, M::CONNECTION_CLOSE] {
        rows.push(row(&format!("ignores/{on}"), &[on], &[]));
    }
    for on in [open, M::CONFIRM_SELECT, M::TX_SELECT, consume] {
        let is_down = needed.contains(&on) || on == M::CONFIRM_SELECT;
        rows.push(row(&format!("closes_after/{on}"), &[on], &[Answer, CloseChannel(406)]).down_if(is_down));
    }
    // Each verdict of the client's table of errors is here, and a code that it does not know.
    let refusals: [(_, &[_], &[_]); 3] = [
        ("declares", &declares, &[CloseChannel(404), CloseChannel(405), CloseChannel(403), CloseConnection(530)]),
        ("consumers", &[consume], &[CloseChannel(405)]),
        ("publishes", &[publish], &[CloseChannel(404), CloseChannel(403), CloseChannel(999), CloseConnection(541)]),
    ];
    for (what, on, deeds) in refusals {
        let refuse = |deed| row(&format!("refuses_{what}/{deed:?}"), on, &[deed]).down_if(on != [publish]);
        rows.extend(deeds.iter().copied().map(refuse));
    }
    rows.extend([
        // Consumers give up after five minutes.
        Row { seconds: 165, ..row("refuses_consumers/until_they_give_up", &[consume], &[CloseChannel(404)]) },
        Row { crowd: 30, ..row("crashes_at/many_declares", &[M::QUEUE_DECLARE], &[CloseConnection(541)]) },
        Row { crowd: 30, ..row("crashes_at/many_consumers", &[consume], &[CloseConnection(541)]) },
    ].map(|row| row.down_if(true)));
    rows
}

/// The cases whose scene a `Client` reaches by itself, with floods cut short.
fn replayed() -> Vec<(Scene, Vec<Act>)> {
    let shorten = |act| match act {
        Act::Repeat(bytes, times) => Act::Repeat(bytes, times.min(20)),
        Act::Flood(times, next) | Act::DeafFlood(times, next) => Act::Flood(times.min(20), next),
        act => act,
    };
    let replay = |case: Case| (case.scene, case.acts.into_iter().map(shorten).collect());
    let cases = cases::all().into_iter();
    (cases.filter(|case| cue(case.scene).is_some()).map(replay)).collect()
}

/// The method at which a `Client` is in this scene.
pub(super) fn cue(scene: Scene) -> Option<MethodId> {
    use amqp_client::error::Step;
    Some(match scene {
        Scene::Handshake(Step::Start) => MethodId::CONNECTION_START,
        Scene::Handshake(Step::Credentials) => MethodId::CONNECTION_START_OK,
        Scene::Handshake(_) => MethodId::CONNECTION_OPEN,
        Scene::Opening => MethodId::CHANNEL_OPEN,
        Scene::Confirming | Scene::Sending => MethodId::BASIC_PUBLISH,
        Scene::Selecting => MethodId::CONFIRM_SELECT,
        Scene::Declaring => MethodId::QUEUE_DECLARE,
        Scene::Getting => MethodId::BASIC_GET,
        Scene::StartingConsumer => MethodId::BASIC_CONSUME,
        Scene::Idle | Scene::Consuming | Scene::Unread => MethodId::BASIC_ACK,
        Scene::Committing => MethodId::TX_COMMIT,
        Scene::ClosingChannel => MethodId::CHANNEL_CLOSE,
        Scene::Cancelling
        | Scene::Recovering
        | Scene::ClosingConnection
        | Scene::UpdatingSecret => return None,
    })
}

/// No text of the client may have these control characters.
pub(super) const TEXT: &str = "NO - no exchange 'x\u{1b}[2J\r\n\0' in vhost '/'";

/// Every header and server property that the client reads, with a value that it does not expect.
pub(super) fn garbage(number: u64) -> Table<'static> {
    let values: [Value<'static>; 7] = [
        i64::MAX.into(),
        i64::MIN.into(),
        0.into(),
        Value::Timestamp(u64::MAX),
        f64::MAX.into(),
        TEXT.repeat(10).into(),
        true.into(),
    ];
    let value = || values[number as usize % values.len()].clone();
    let death =
        table! { "queue" => "work", "reason" => "rejected", "count" => value(), "time" => value() };
    let mut table = table! { "x-death" => Value::Array([Value::from(death), value()].into()) };
    let names = "x-retries x-stream-offset x-delivery-count x-acquired-count x-first-exchange x-first-routing-key \
                 x-request-failed x-error traceparent capabilities version cluster_name";
    for name in names.split(' ') {
        table.insert(name, value()).unwrap();
    }
    table
}
