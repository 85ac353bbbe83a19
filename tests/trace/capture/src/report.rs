//! Gives the events of a connection its number and the roles of its ends. A connection stays silent until it shows
//! AMQP or TLS, because a capture can hold any other traffic too.

use std::net::SocketAddr;
use std::time::Duration;

use amqp_codec::{Direction, Limits, RawFrame};

use crate::duplicates::Comparison;
use crate::search::is_plausible;
use crate::{Event, Kind, Role, Sink};

/// What all connections share.
pub(crate) struct Context<'a> {
    pub(crate) limits: &'a Limits,
    /// The number of the last connection that was announced.
    pub(crate) numbers: &'a mut u64,
    pub(crate) sink: Sink<'a>,
}

#[derive(Debug)]
pub(crate) struct Reporter {
    addresses: [SocketAddr; 2],
    number: Option<u64>,
    /// The side of the client, once the traffic has shown it.
    client: Option<usize>,
    /// The side that was last announced as the client.
    announced: Option<usize>,
    /// What each side skipped before the connection was announced.
    skipped: [Option<Kind<'static>>; 2],
    pub(crate) comparison: Comparison,
}

impl Reporter {
    pub(crate) fn new(addresses: [SocketAddr; 2]) -> Self {
        Self {
            addresses,
            number: None,
            client: None,
            announced: None,
            skipped: [None, None],
            comparison: Comparison::Distinct(0),
        }
    }

    pub(crate) fn is_announced(&self) -> bool {
        self.number.is_some()
    }

    /// The first evidence counts.
    pub(crate) fn learn_client(&mut self, side: usize) {
        self.client.get_or_insert(side);
    }

    pub(crate) fn may_be_client(&self, side: usize) -> bool {
        self.client.is_none_or(|client| client == side)
    }

    /// Most methods go in one direction only.
    pub(crate) fn learn_from(&mut self, side: usize, frame: &RawFrame<'_>) {
        match frame.method_id().and_then(|id| id.direction()) {
            Some(Direction::ToServer) => self.learn_client(side),
            Some(Direction::ToClient) => self.learn_client(1 - side),
            Some(Direction::Both) | None => {}
        }
    }

    pub(crate) fn emit(
        &mut self,
        context: &mut Context<'_>,
        time: Duration,
        side: usize,
        kind: Kind<'_>,
    ) {
        match kind {
            Kind::ProtocolHeader(_) => self.learn_client(side),
            Kind::Frame(frame) | Kind::Cut(frame) if is_plausible(&frame) => {
                self.learn_from(side, &frame)
            }
            Kind::Tls => {}
            _ if self.is_announced() => {}
            Kind::Skipped { bytes, missing } => {
                self.skipped[side] = Some(Kind::Skipped { bytes, missing });
                return;
            }
            _ => return,
        }
        let connection = *self.number.get_or_insert_with(|| {
            *context.numbers += 1;
            *context.numbers
        });
        let client = self.client.unwrap_or_else(|| self.client_by_port());
        let mut emit = |side, kind| {
            let from = match side == client {
                true => Role::Client,
                false => Role::Broker,
            };
            (context.sink)(Event {
                time,
                connection,
                from,
                kind,
            });
        };
        if self.announced.replace(client) != Some(client) {
            let addresses = Kind::Addresses {
                client: self.addresses[client],
                broker: self.addresses[1 - client],
            };
            emit(client, addresses);
        }
        if let Comparison::Duplicate(original) = self.comparison {
            self.comparison = Comparison::Reported;
            emit(client, Kind::Duplicate(original));
        }
        for (side, skipped) in self.skipped.iter_mut().enumerate() {
            if let Some(skipped) = skipped.take().filter(|_| !matches!(kind, Kind::Tls)) {
                emit(side, skipped);
            }
        }
        emit(side, kind);
    }

    /// A guess: the broker has a port of AMQP, or else the lower port.
    fn client_by_port(&self) -> usize {
        let rank = |address: SocketAddr| (!matches!(address.port(), 5671 | 5672), address.port());
        let [first, second] = self.addresses.map(rank);
        usize::from(first < second)
    }
}
