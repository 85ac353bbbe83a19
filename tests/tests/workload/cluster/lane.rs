//! A lane sends one message at a time through its queue. From the publish to the delivery is a lap.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use amqp_client::prelude::*;
use tokio::sync::watch;
use tokio::time::sleep;

use super::debts::Debts;
use super::pauses::Pause;
use super::{control, reading};
use crate::ledger::Id;
use crate::outage::{CONFIRM_DEADLINE, Node, Phase, Trouble};
use crate::queues::{Kind, Queue};
use crate::seed::Seed;

pub(super) const FANOUT: &str = "amq.fanout";
/// The `app_id` of a message that a worker fails to handle.
pub(super) const POISON: &str = "poison";
/// The pause between laps, and before the program repeats a call that has failed.
pub(super) const REST: Duration = Duration::from_millis(150);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Task {
    Subscribe,
    /// A worker that finds its parked queue as a classic queue on the victim, and never needs it.
    Work,
    /// A worker whose client declares a classic parked queue, and parks a message in each lap.
    Park,
    /// A subscription to a server-named queue of this kind.
    Exclusive,
    AutoDelete,
    /// The messages also go to a queue on the victim, which the client does not know.
    Broadcast,
}

pub(super) struct Lane {
    pub(super) name: String,
    pub(super) seed: Arc<Seed>,
    pub(super) debts: Debts,
    pub(super) first_node: Node,
    pub(super) task: Task,
    pub(super) queue: Queue,
    pub(super) home: Node,
    pub(super) client: OnceLock<Client>,
    pub(super) state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) is_declared: bool,
    /// The name to which the message of this lap is sent. A server-named queue may have a newer one.
    routing_key: String,
    /// When the message of this lap was confirmed.
    pub(super) confirmed: Option<Instant>,
    /// For each message that has arrived, how often it came without the flag `redelivered`.
    pub(super) copies: BTreeMap<Id, usize>,
    pub(super) last_error: String,
    pub(super) longest: Pause,
    /// Whether only a known fault explains how long a lap has taken.
    pub(super) has_resumed_late: bool,
    /// The first one. The lane goes on, so that a round shows all lanes that stop, and for how long.
    pub(super) fault: Option<String>,
}

impl Lane {
    /// Places the queues, and shows that the control can succeed.
    pub(super) async fn prepare(&self) -> Result<(), Error> {
        let (outage, vhost) = (self.seed.outage(), &self.seed.vhost);
        match self.is_server_named() {
            true => self.seed.ledger.excuse(&self.queue),
            false => {
                outage
                    .place(vhost, self.queue.declaration(), self.home)
                    .await?
            }
        }
        if self.task == Task::Work {
            let parked = QueueDeclare::new(&format!("{}.parked", self.queue.name)).durable();
            outage.place(vhost, parked, Node::Victim).await?;
        }
        if self.task == Task::Broadcast {
            let connection = outage.connect(Node::Victim, vhost).await?;
            let channel = connection.open_channel().await?;
            channel
                .queue_declare(QueueDeclare::new("other").durable())
                .await?;
            channel.bind(Binding::queue("other").to(FANOUT)).await?;
            connection.close().await?;
        }
        // The replicas of a stream start after its declaration.
        while control::attempt(self).await.is_err() {
            sleep(REST).await;
        }
        Ok(())
    }

    /// Runs until a whole lap has followed the outage.
    pub(super) async fn run(
        self: &Arc<Self>,
        departure: Option<watch::Receiver<()>>,
        comeback: watch::Receiver<()>,
    ) {
        let outage = self.seed.outage();
        let comeback = (!self.needs_victim()).then_some(comeback);
        let laps = async {
            self.lap().await;
            drop(departure);
            while !outage.has_reached(Phase::Away) {
                self.lap().await;
            }
            for _ in (0..self.laps_in_outage()).take_while(|_| !outage.has_reached(Phase::Over)) {
                self.lap().await;
            }
            drop(comeback);
            while !outage.has_reached(Phase::Over) {
                self.lap().await;
            }
            self.lap().await;
        };
        tokio::select! {
            () = laps => {}
            Err(error) = reading::run(self) => self.fault(format!("{error:#}")),
            () = self.seed.verdict.out_of_patience() => self.fault("hangs".into()),
        }
    }

    async fn lap(&self) {
        let (began, mut stopped) = (Instant::now(), None);
        tokio::select! {
            () = self.pass_message() => {}
            never = control::judge(self, &mut stopped) => match never {},
        }
        let client = began.elapsed();
        if client > self.state().longest.client && self.seed.verdict.outage_has_begun() {
            let control = stopped.unwrap_or(client);
            self.state().longest = Pause { control, client };
        }
        self.seed.steps.fetch_add(1, Ordering::Relaxed);
        sleep(REST).await;
    }

    async fn pass_message(&self) {
        loop {
            let name = self.real_name();
            self.state().routing_key.clone_from(&name);
            let Some(id) = self.publish(&name).await else {
                sleep(REST).await;
                continue;
            };
            self.state().confirmed = Some(Instant::now());
            let has_arrived = || self.state().copies.contains_key(&id);
            // A server-named queue that is replaced takes its messages with it.
            while !has_arrived() && name == self.real_name() {
                sleep(Duration::from_millis(20)).await;
            }
            self.state().confirmed = None;
            if has_arrived() {
                return;
            }
        }
    }

    async fn publish(&self, name: &str) -> Option<Id> {
        if !self.state().is_declared {
            return None;
        }
        let publisher = self.client().publisher();
        let publisher = match self.task {
            Task::Broadcast => publisher.deadline(2 * CONFIRM_DEADLINE),
            // The delays between later attempts grow beyond the margin that the control allows.
            _ => publisher.deadline(CONFIRM_DEADLINE).attempts(4),
        };
        if self.task == Task::Park {
            let (_, poison) = self.seed.ledger.message(&self.queue, 16);
            self.note(publisher.publish("", name, poison.app_id(POISON)).await)?;
        }
        let exchange = if self.task == Task::Broadcast {
            FANOUT
        } else {
            ""
        };
        let (id, message) = self.seed.ledger.message(&self.queue, 16);
        self.note(publisher.publish(exchange, name, message).await)?;
        self.seed.ledger.confirm(id);
        Some(id)
    }

    /// Whether the lane waits for the broker, and not for the client.
    pub(super) fn is_excused(&self) -> bool {
        let name = self.real_name();
        let routing_key = self.state().routing_key.clone();
        let is_confirmed = self.state().confirmed.is_some();
        let awaits_queue = self.debts.owes_answer(&name) || self.debts.allows_backoff(&name);
        // The retries of a broadcast are spread over its deadline.
        (self.task == Task::Broadcast && !is_confirmed)
            || self.debts.owes_channel()
            || (awaits_queue && !self.is_server_named())
            || (self.is_server_named() && self.debts.owes_answer(""))
            || (self.debts.owes_confirm(&routing_key) && !self.is_untouched())
            || self.debts.owes_answer(&format!("{name}.retry.0"))
            || (is_confirmed && self.debts.has_idle_consumer(&name))
    }

    /// Whether a confirmed message waits for a consumer whose last attempts had no answer.
    pub(super) fn pauses_after_timeout(&self) -> bool {
        let is_confirmed = self.state().confirmed.is_some();
        is_confirmed && self.debts.pauses_after_timeout(&self.real_name())
    }

    /// Whether the outage takes neither the queue nor the connection from the client. Then a late
    /// confirm means that the client has put the message behind one for another queue.
    fn is_untouched(&self) -> bool {
        let is_within_reach = match self.first_node {
            // On a frozen node all confirms time out, so the client replaces its whole channel.
            Node::Victim => {
                self.home == Node::Victim && self.seed.outage().trouble == Trouble::CutOff
            }
            Node::Refuge | Node::Third => self.home != Node::Victim,
        };
        self.queue.kind == Kind::Classic && is_within_reach
    }

    fn laps_in_outage(&self) -> usize {
        match self.task {
            // More than a worker has room for, if it cannot park them.
            Task::Park => 12,
            _ => 3,
        }
    }

    fn needs_victim(&self) -> bool {
        let lives_there = (self.queue.kind, self.home) == (Kind::Classic, Node::Victim);
        (lives_there && !self.is_server_named())
            || self.task == Task::Broadcast
            || self.seed.outage().strands(self.first_node)
    }

    fn is_server_named(&self) -> bool {
        matches!(self.task, Task::Exclusive | Task::AutoDelete)
    }

    fn real_name(&self) -> String {
        let name = self.client().queue_name(&self.queue.name);
        name.map_or_else(|| self.queue.name.clone(), |name| name.to_string())
    }

    /// A call may fail. The program repeats it, and the control judges the time that is lost.
    pub(super) fn note<T>(&self, result: Result<T, impl std::fmt::Display>) -> Option<T> {
        result
            .map_err(|error| self.state().last_error = format!("{error:#}"))
            .ok()
    }

    pub(super) fn fault(&self, what: String) {
        let (health, phase) = (self.client().health(), *self.seed.outage().phase.borrow());
        let mut state = self.state();
        let step = match (state.is_declared, state.confirmed) {
            (false, _) => "declaration",
            (true, None) => "publish",
            (true, Some(_)) => "delivery",
        };
        let fault = format!(
            "{} ({}, {step}, {phase:?}): {what}; last error: {:?}; health: {health}",
            self.name, self.queue.name, state.last_error
        );
        state.fault.get_or_insert(fault);
    }

    pub(super) fn client(&self) -> &Client {
        self.client.get().unwrap()
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}
