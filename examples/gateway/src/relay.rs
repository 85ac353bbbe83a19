//! Runs both directions of a client's connection, and decides when it is over.

use std::future::pending;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::flow::{Flow, Step};
use crate::loan::Loan;
use crate::peer::{LINGER, Peer};
use crate::pool::Broker;

/// How long a connection that has been idle may take to answer its borrower's first request.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) enum Ending {
    /// The client waits for its close-ok, and the connection can be lent again.
    Reusable,
    /// The broker has said nothing since the connection was idle, and the client still waits.
    Vanished,
    Ended,
}

pub(crate) struct Relay<'a> {
    client: &'a mut Peer,
    broker: &'a mut Peer,
    loan: Loan,
    to_broker: Flow,
    to_client: Flow,
    /// Whether the broker has sent anything since the connection was idle.
    has_answered: bool,
    /// For that answer, or for the next write once a side has gone.
    deadline: Option<Instant>,
}

impl<'a> Relay<'a> {
    pub(crate) fn new(client: &'a mut Peer, broker: &'a mut Broker) -> Self {
        let mut loan = Loan::new();
        if broker.transcript.expected().is_some() {
            loan.give_up(&mut client.inbox);
        }
        Relay {
            client,
            has_answered: !broker.has_been_idle,
            broker: &mut broker.peer,
            loan,
            to_broker: Flow::Open,
            to_client: Flow::Open,
            deadline: None,
        }
    }

    pub(crate) async fn run(mut self) -> Ending {
        loop {
            self.follow();
            if let Some(ending) = self.ending() {
                return ending;
            }
            if let Some(timeout) = self.timeout() {
                self.deadline.get_or_insert(Instant::now() + timeout);
            }
            if !self.transfer().await {
                return self.failure();
            }
        }
    }

    fn follow(&mut self) {
        let has_both_sides = self.has_both_sides();
        let (from_client, from_broker) = (&mut self.client.inbox, &mut self.broker.inbox);
        if !has_both_sides {
            self.loan.give_up(from_client);
        }
        self.loan.follow_client(from_client);
        self.loan.follow_broker(from_broker, from_client);
    }

    fn ending(&self) -> Option<Ending> {
        if self.loan.is_returned()
            && self.client.inbox.outgoing().is_empty()
            && self.broker.inbox.is_between_frames()
        {
            return Some(Ending::Reusable);
        }
        match self.to_client {
            Flow::Draining if !self.has_answered => Some(self.failure()),
            Flow::Ended => Some(Ending::Ended),
            Flow::Broken if self.to_broker.is_over() => Some(Ending::Ended),
            Flow::Open | Flow::Reset | Flow::Draining | Flow::Broken => None,
        }
    }

    fn failure(&self) -> Ending {
        match self.to_broker {
            Flow::Open | Flow::Broken if !self.has_answered => Ending::Vanished,
            _ => Ending::Ended,
        }
    }

    fn timeout(&self) -> Option<Duration> {
        if !self.has_both_sides() {
            return Some(LINGER);
        }
        (!self.has_answered && self.loan.is_in_use()).then_some(FIRST_ANSWER_TIMEOUT)
    }

    fn has_both_sides(&self) -> bool {
        self.to_broker == Flow::Open && self.to_client == Flow::Open
    }

    /// Takes a step in one direction. Returns false if the deadline comes first.
    async fn transfer(&mut self) -> bool {
        let (from_client, to_client) = self.client.socket.split();
        let (from_broker, to_broker) = self.broker.socket.split();
        let expiry = async {
            match self.deadline {
                Some(deadline) => sleep_until(deadline).await,
                None => pending().await,
            }
        };
        let step = tokio::select! {
            step = self.to_broker.step(from_client, &mut self.client.inbox, to_broker) => step,
            step = self.to_client.step(from_broker, &mut self.broker.inbox, to_client) => {
                if matches!(step, Step::Read) && !self.has_answered {
                    self.has_answered = true;
                    self.deadline = None;
                }
                step
            }
            () = expiry => return false,
        };
        if matches!(step, Step::Wrote) && !self.has_both_sides() {
            self.deadline = None;
        }
        true
    }
}
