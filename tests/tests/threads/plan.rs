//! What a seed chooses before a life begins.

use amqp_broker::Version;
use fastrand::Rng;

#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) roles: Vec<Role>,
    pub(crate) faults: Vec<Fault>,
    pub(crate) ending: Ending,
    pub(crate) access: Access,
    pub(crate) version: Version,
    pub(crate) separates_connections: bool,
    /// Whether the actors begin before the first connection is open.
    pub(crate) starts_unconnected: bool,
    /// Whether each write takes a millisecond to reach the broker.
    pub(crate) has_latency: bool,
    pub(crate) outgoing_buffer: Option<usize>,
    pub(crate) channel_max: Option<u16>,
}

/// What an actor does. Each is a function of [`actors`](crate::actors).
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Role {
    Publish,
    FireAndForget,
    PublishToManyExchanges,
    Consume,
    ConsumeWithoutAcks,
    Get,
    ReadStream,
    Work,
    WorkWithReserve,
    StopWaitingWorker,
    Request,
    Transact,
    Relay,
    DeclareAndDelete,
    OutliveDeletion,
    WatchHealth,
    ShareChannel,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Fault {
    CutOne,
    CutAll,
    CloseConnection,
    CloseChannels,
    Restart,
    Block,
    ExpireTokens,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Ending {
    /// The only ending that waits for the actors.
    CloseLast,
    Close,
    CloseOnTwoThreads,
    /// The first call of `close` is dropped.
    CloseAgain,
    DropHandles,
    EndRuntime,
}

/// What the broker demands of the client's user.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Access {
    Password,
    Tokens,
    LimitOnChannels(usize),
}

impl Plan {
    pub(crate) fn choose(rng: &mut Rng) -> Self {
        let mut roles: Vec<_> = (0..rng.usize(1..4)).map(|_| choose_role(rng)).collect();
        // The steps of other actors would bring the faults and the ending before the reserve.
        if one_in(rng, 12) {
            roles = vec![Role::WorkWithReserve];
        }
        let access = match rng.u8(..8) {
            0 => Access::Tokens,
            1 => Access::LimitOnChannels(rng.usize(12..16)),
            _ => Access::Password,
        };
        if let Access::LimitOnChannels(_) = access {
            roles.push(Role::PublishToManyExchanges);
        }

        let faults = weighted(rng, &[(0, 3), (1, 2), (2, 1)]);
        Plan {
            faults: (0..faults).map(|_| choose_fault(rng, access)).collect(),
            ending: choose_ending(rng),
            version: choose_version(rng, &roles, access),
            separates_connections: rng.bool(),
            starts_unconnected: one_in(rng, 4),
            has_latency: one_in(rng, 3),
            outgoing_buffer: one_in(rng, 3).then(|| rng.usize(1..300)),
            channel_max: one_in(rng, 5).then_some(14),
            roles,
            access,
        }
    }

    /// Whether nothing costs the client a connection or a channel. No call may then fail before the
    /// ending, and no message may come twice.
    pub(crate) fn is_calm(&self) -> bool {
        self.faults.is_empty() && !matches!(self.access, Access::LimitOnChannels(_))
    }

    /// Whether each outcome must also be known, and each ack take effect, during the ending.
    pub(crate) fn is_strict(&self) -> bool {
        self.is_calm() && self.ending != Ending::EndRuntime
    }
}

pub(crate) fn one_in(rng: &mut Rng, cases: u8) -> bool {
    rng.u8(..cases) == 0
}

fn weighted<T: Copy>(rng: &mut Rng, weights: &[(T, usize)]) -> T {
    let repeat = |&(choice, weight)| std::iter::repeat_n(choice, weight);
    let choices: Vec<_> = weights.iter().flat_map(repeat).collect();
    rng.choice(choices).unwrap()
}

fn choose_role(rng: &mut Rng) -> Role {
    let roles = [
        (Role::Publish, 3),
        (Role::FireAndForget, 1),
        (Role::Consume, 2),
        (Role::ConsumeWithoutAcks, 1),
        (Role::Get, 1),
        (Role::ReadStream, 1),
        (Role::Work, 1),
        (Role::StopWaitingWorker, 1),
        (Role::Request, 1),
        (Role::Transact, 1),
        (Role::Relay, 1),
        (Role::DeclareAndDelete, 1),
        (Role::OutliveDeletion, 2),
        (Role::WatchHealth, 1),
        (Role::ShareChannel, 1),
    ];
    weighted(rng, &roles)
}

fn choose_fault(rng: &mut Rng, access: Access) -> Fault {
    let faults = [
        (Fault::CutOne, 3),
        (Fault::CutAll, 1),
        (Fault::CloseConnection, 1),
        (Fault::CloseChannels, 1),
        (Fault::Restart, 2),
        (Fault::Block, 1),
        (
            Fault::ExpireTokens,
            if access == Access::Tokens { 9 } else { 0 },
        ),
    ];
    weighted(rng, &faults)
}

fn choose_ending(rng: &mut Rng) -> Ending {
    let endings = [
        (Ending::CloseLast, 2),
        (Ending::Close, 2),
        (Ending::CloseOnTwoThreads, 1),
        (Ending::CloseAgain, 1),
        (Ending::DropHandles, 1),
        (Ending::EndRuntime, 1),
    ];
    weighted(rng, &endings)
}

fn choose_version(rng: &mut Rng, roles: &[Role], access: Access) -> Version {
    // LavinMQ's streams and delivery limits have other rules.
    let needs_rabbitmq = access != Access::Password
        || roles.contains(&Role::ReadStream)
        || roles.contains(&Role::WorkWithReserve)
        || roles.contains(&Role::StopWaitingWorker);
    let versions = [
        (Version::V4_0, 2),
        (Version::V4_3, 2),
        (Version::LavinMq, if needs_rabbitmq { 0 } else { 1 }),
    ];
    weighted(rng, &versions)
}
