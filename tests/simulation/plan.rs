//! The settings of one seed. They are drawn first, so that a trace begins with them.

use std::time::Duration;

use amqp_broker::Version;

use super::network::{Cut, Ending, Roads};
use super::races::Races;
use super::random::Random;

/// Under which conditions the simulation runs.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    /// Nothing is slower than a few seconds, and nothing is lost silently. If a call takes longer or ends by a
    /// deadline, the client has a fault, such as a lost waker.
    pub(crate) calm: bool,
    /// Network and broker end nothing either, so that every call must succeed.
    pub(crate) faultless: bool,
    pub(crate) connections: u64,
    pub(crate) channels: u64,
    pub(crate) steps: u64,
    pub(crate) channel_max: u16,
    pub(crate) frame_max: u32,
    /// In seconds; 0 for none.
    pub(crate) heartbeat: u16,
    /// The limit of the client's outgoing buffer.
    pub(crate) outgoing: usize,
    pub(crate) deadlines: Deadlines,
    pub(crate) roads: Roads,
    pub(crate) broker: Manners,
    /// `None` unless the broker plays RabbitMQ.
    pub(crate) races: Option<Races>,
    /// How often in a thousand times a future is dropped before it is ready.
    pub(crate) drops: u32,
    /// How often in a thousand times a task lets others run first.
    pub(crate) yields: u32,
}

/// The limits of the client.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadlines {
    pub(crate) handshake: Duration,
    pub(crate) rpc: Duration,
    pub(crate) close: Duration,
    pub(crate) confirm: Duration,
    /// How long a publish waits for room.
    pub(crate) wait: Duration,
}

/// The behaviour of the broker. Rates are in a thousand.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Manners {
    /// The longest delay of a frame and of a confirm, in milliseconds.
    pub(crate) work: u64,
    pub(crate) confirm: u64,
    pub(crate) nack: u32,
    /// Messages that no queue takes are acked before they are returned, as some brokers do.
    pub(crate) acks_first: bool,
    /// A publish is never confirmed, a request never answered.
    pub(crate) forget: u32,
    /// For each job: the broker closes the channel instead.
    pub(crate) close_channel: u32,
    /// When the broker closes the connection or ends, in milliseconds from the start.
    pub(crate) end: Option<(u64, End)>,
    /// How often during a connection the broker blocks it, and stops channels.
    pub(crate) blocks: u64,
    pub(crate) flows: u32,
    /// For each delivery: the broker cancels the consumer after it.
    pub(crate) cancel: u32,
    /// For each delivery to a consumer: no other follows until something else happens.
    pub(crate) deliveries: u64,
    /// The handshake ends at this step.
    pub(crate) handshake: Option<Stop>,
    /// A lie of the broker, which the checks must find.
    pub(crate) lie: Option<Lie>,
}

/// How a broker breaks its word or the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lie {
    /// Acks messages that it has lost, and nacks messages that it has.
    Verdict,
    /// Omits a confirm.
    Confirm,
    /// Returns a message that it has queued.
    Return,
    /// Queues a publish twice.
    Arrival,
    /// Answers with the reply to another request.
    Reply,
    /// Does not answer a close.
    CloseOk,
    /// Closes with a wrong reason.
    Code,
    /// Omits a delivery.
    Delivery,
    /// Delivers another message.
    Body,
    /// Settles a delivery in another way than the client asked for.
    Settling,
    /// Commits nothing.
    Commit,
}

impl Lie {
    pub(crate) const ALL: [Lie; 11] = [
        Lie::Verdict,
        Lie::Confirm,
        Lie::Return,
        Lie::Arrival,
        Lie::Reply,
        Lie::CloseOk,
        Lie::Code,
        Lie::Delivery,
        Lie::Body,
        Lie::Settling,
        Lie::Commit,
    ];
}

/// How a broker ends a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    /// By connection.close.
    Close,
    /// The stream ends without connection.close.
    Gone,
    /// It sends and reads nothing any more.
    Silence,
}

/// How a handshake fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    Refused,
    GoneAtStart,
    GoneAtOpen,
    SilentAtTune,
}

impl Plan {
    pub(crate) fn of(seed: u64) -> Self {
        let mut random = Random::of(seed, "plan", 0);
        let random = &mut random;
        let calm = random.chance(650);
        let faultless = calm && random.chance(500);
        let second = Duration::from_secs;
        let deadlines = match calm {
            // More than any delay in a calm seed.
            true => Deadlines {
                handshake: second(60),
                rpc: second(60),
                close: second(60),
                confirm: second(60),
                wait: second(60),
            },
            false => Deadlines {
                handshake: second(random.between(1, 10)),
                rpc: second(random.between(1, 8)),
                close: second(random.between(2, 8)),
                // Sometimes longer than all others.
                confirm: second(random.pick(&[1, 2, 4, 8, 30])),
                wait: second(random.between(1, 8)),
            },
        };
        // One in eight is large.
        let large = random.chance(125);
        let window = random.pick(&[300, 1500, 9000, 70_000]);
        let roads = Roads {
            // A small window with long delays would take minutes.
            latency: random.between(0, 20).min(window as u64 / 150),
            window,
            chop: random.pick(&[0, 0, 100, 600]),
            stall: if calm { 0 } else { random.pick(&[0, 2, 10]) },
            cut: (!faultless && random.chance(350)).then(|| Cut {
                to_server: random.chance(500),
                at: match random.chance(300) {
                    true => random.between(0, 700),
                    false => random.between(0, 20_000),
                },
                how: match calm {
                    true => random.pick(&[Ending::Reset, Ending::Closed]),
                    false => random.pick(&[Ending::Reset, Ending::Closed, Ending::Silence]),
                },
            }),
        };
        let end = (!faultless && random.chance(300)).then(|| {
            let how = match calm {
                true => random.pick(&[End::Close, End::Gone]),
                false => random.pick(&[End::Close, End::Gone, End::Silence]),
            };
            (random.between(1, 800), how)
        });
        let handshake = (!faultless && random.chance(60)).then(|| match calm {
            true => random.pick(&[Stop::Refused, Stop::GoneAtStart, Stop::GoneAtOpen]),
            false => random.pick(&[Stop::Refused, Stop::SilentAtTune, Stop::GoneAtOpen]),
        });
        let broker = Manners {
            work: random.pick(&[0, 1, 3]),
            confirm: random.pick(&[0, 2, 30]),
            nack: random.pick(&[0, 100, 400]),
            // A return that comes very late would be missed.
            acks_first: calm && window >= 9000 && random.chance(300),
            forget: if calm { 0 } else { random.pick(&[0, 10, 60]) },
            close_channel: if faultless {
                0
            } else {
                random.pick(&[0, 0, 10, 40])
            },
            end,
            blocks: random.pick(&[0, 0, 1, 2]),
            flows: random.pick(&[0, 0, 20]),
            cancel: random.pick(&[0, 0, 30]),
            deliveries: random.between(0, 12),
            handshake,
            lie: None,
        };
        Plan {
            calm,
            faultless,
            connections: if large {
                random.between(1, 4)
            } else {
                random.between(1, 2)
            },
            channels: if large {
                random.between(1, 6)
            } else {
                random.between(1, 3)
            },
            steps: if large {
                random.between(5, 40)
            } else {
                random.between(2, 10)
            },
            channel_max: random.pick(&[16, 64, 2047]),
            frame_max: random.pick(&[4096, 8192, 131_072]),
            heartbeat: match calm {
                // Heartbeats wake the client, and would hide a lost waker.
                true => random.pick(&[0, 0, 300]),
                false => random.pick(&[0, 1, 2, 10]),
            },
            outgoing: random.pick(&[500, 20_000, 1 << 20]),
            deadlines,
            roads,
            broker,
            // RabbitMQ returns a message before it acks it.
            races: races(seed, calm, deadlines).filter(|_| !broker.acks_first),
            drops: random.pick(&[0, 60, 300]),
            yields: random.pick(&[0, 100, 500]),
        }
    }
}

fn races(seed: u64, calm: bool, deadlines: Deadlines) -> Option<Races> {
    let random = &mut Random::of(seed, "races", 0);
    let version: Version = random.pick(&[Version::V4_0, Version::V4_0, Version::V4_3]);
    let mut races = Races::draw(version, random.chance(350), random);
    races.deletes_queues = true;
    if !calm {
        races.commit_delay = 2 * deadlines.rpc;
    }
    random.chance(650).then_some(races)
}
