//! The queues for the failed messages of a worker.
//!
//! A queue expires messages only at its head, so each delay has a queue of its own. The delay is
//! the time to live of the message, so that it can change. A single delay is also an argument of
//! its queue. When that delay changes, the broker refuses the declaration, and the worker takes
//! another queue, so that its retries do not wait behind older ones.
//!
//! | queues | for a single delay | after it has changed | for several delays |
//! |---|---|---|---|
//! | *keyed*: keep the routing keys, see [`retry_exchanges`] | `NAME.retry.101` | `.121` | `.101`, `.102`, … |
//! | *unkeyed*: replace the keys by `NAME` | `NAME.retry` | `.1` | `.1`, `.2`, … |
//!
//! The unkeyed queues are for a worker that may not declare or use the exchanges of the keyed ones.

use std::mem::take;
use std::sync::OnceLock;
use std::time::Duration;

use amqp_codec::ShortStr;

use super::parked_queue::ParkedQueue;
use super::retry_exchanges;
use crate::client::consume::client_context::ClientContext;
use crate::client::event::NotDeclared;
use crate::client::topology::description::safe_queues::{dead_lettering_to, keeping_dead_letters};
use crate::client::topology::description::{Role, Topology};
use crate::client::topology::facts::Fact;
use crate::client::topology::writer::BindingUse;
use crate::client::worker::ensure_queue::{self, Presence};
use crate::declare::QueueDeclare;
use crate::error::{Error, ErrorKind, OneLine};
use crate::message::MAX_TTL;
use crate::proto::{self, Behaviour, Death};

/// Each costs a quorum queue.
const MAX_DELAYS: usize = 20;

/// The number of the keyed queue that replaces the first, if that one has other arguments.
const SPARE: usize = MAX_DELAYS + 1;

/// How often a message is retried, and when.
#[derive(Debug)]
pub(in crate::client) struct Schedule {
    pub(in crate::client) retries: i64,
    /// The last delay is repeated.
    pub(in crate::client) delays: Vec<Duration>,
}

impl Schedule {
    /// The delay for a message that has had `retried` retries, or `None` if it gets no more.
    pub(super) fn delay(&self, retried: i64) -> Option<Duration> {
        let listed = usize::try_from(retried)
            .ok()
            .and_then(|it| self.delays.get(it));
        (listed.or(self.delays.last()).copied()).filter(|_| retried < self.retries)
    }

    /// The different delays, shortest first.
    fn steps(&self) -> Result<Vec<Duration>, Error> {
        let mut steps = self.delays.clone();
        steps.sort();
        steps.dedup();
        if steps.len() > MAX_DELAYS {
            let error = format!("a worker can have at most {MAX_DELAYS} different delays");
            return Err(Error::other(error));
        }
        if steps.last() > Some(&MAX_TTL) {
            let error = "the delay of a retry can be at most ten years";
            return Err(Error::other(error));
        }
        Ok(steps)
    }
}

/// Where a copy of a failed message is published.
#[derive(Clone, Copy)]
pub(super) enum Place<'p> {
    /// The fanout of a keyed retry queue.
    Exchange { exchange: &'p str, ttl: Duration },
    /// A queue, through the default exchange.
    Queue {
        name: &'p str,
        ttl: Option<Duration>,
    },
}

pub(in crate::client) struct FailureQueues {
    /// Set when the broker has answered for all retry queues.
    retries: OnceLock<RetryQueues>,
    parked: ParkedQueue,
    _return_binding: BindingUse,
}

#[derive(Default)]
pub(super) struct RetryQueues {
    /// The keyed queues that can be used, shortest delay first.
    keyed: Vec<RetryQueue>,
    /// The unkeyed queues with a number that can be used, shortest delay first.
    numbered: Vec<RetryQueue>,
    /// `NAME.retry`, if it is used.
    fixed: Option<String>,
    /// What the worker has declared itself.
    declared: Topology,
}

struct RetryQueue {
    name: String,
    delay: Duration,
}

/// Whether `other` is one of the queues for the failed messages of `queue`, in this deployment or an earlier one.
pub(super) fn belongs_to(queue: &str, other: &str) -> bool {
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    other.strip_prefix(queue).is_some_and(|suffix| {
        matches!(suffix, ".retry" | ".parked")
            || suffix.strip_prefix(".retry.").is_some_and(is_number)
    })
}

/// Whether the last queue that has dead-lettered a message is a retry queue of the worker of `queue`.
pub(super) fn is_back_from_retry(delivery: &proto::Delivery, queue: &str) -> bool {
    let is_own = |death: &Death| belongs_to(queue, &death.queue);
    delivery.deaths().first().is_some_and(is_own)
}

/// Whether `queue` has the name of some worker's parked queue.
pub(in crate::client) fn is_parked(queue: &str) -> bool {
    queue.ends_with(".parked")
}

impl FailureQueues {
    pub(in crate::client) fn new(
        client: &ClientContext,
        queue: &str,
        broker: Behaviour,
        parks_in_quorum: bool,
    ) -> Self {
        FailureQueues {
            retries: OnceLock::new(),
            parked: ParkedQueue::new(client, queue, broker, parks_in_quorum),
            _return_binding: client
                .topology
                .use_binding(&retry_exchanges::binding(queue)),
        }
    }

    /// Declares or finds the queues, and waits for those that are unavailable. `schedule` is `None`
    /// if no retry waits in a queue.
    pub(super) async fn declare(
        &self,
        client: &ClientContext,
        queue: &str,
        schedule: Option<&Schedule>,
    ) -> Result<(), Error> {
        let retries = self.declare_retries(client, queue, schedule);
        // A wrong schedule must leave no queue behind.
        if schedule.is_some_and(|schedule| schedule.steps().is_err()) {
            retries.await?;
            return self.parked.declare(client).await;
        }

        // If the broker refuses both, the error of the retry queues counts.
        let parked = async { Ok(self.parked.declare(client).await) };
        let ((), parked) = tokio::try_join!(retries, parked)?;
        parked
    }

    async fn declare_retries(
        &self,
        client: &ClientContext,
        queue: &str,
        schedule: Option<&Schedule>,
    ) -> Result<(), Error> {
        let mut retries = RetryQueues::default();
        if let Some(schedule) = schedule
            && let Err(error) = retries.declare(client, queue, schedule).await
        {
            // A stream needs no retry queue.
            if error.kind() != ErrorKind::Other
                || ensure_queue::is_stream(client, queue).await? != Fact::Yes
            {
                return Err(error);
            }
        }
        self.retries.get_or_init(|| retries);
        Ok(())
    }

    /// What the worker declares again when a queue is missing.
    pub(super) fn own(&self) -> Topology {
        let retries = self.retries().map(|retries| retries.declared.clone());
        self.parked.add_if_own(retries.unwrap_or_default())
    }

    /// `None` until it is known which of them can be used.
    pub(super) fn retries(&self) -> Option<&RetryQueues> {
        self.retries.get()
    }

    pub(super) fn takes_retries(&self) -> bool {
        self.retries().is_none_or(|retries| {
            retries.fixed.is_some() || !retries.numbered.is_empty() || !retries.keyed.is_empty()
        })
    }

    pub(super) fn parked(&self) -> Place<'_> {
        Place::Queue {
            name: &self.parked.name,
            ttl: None,
        }
    }
}

impl RetryQueues {
    /// The places in which a retry can wait, best first. A user without rights on them cannot ask
    /// which exist.
    pub(super) fn for_retry(&self, delay: Duration) -> Vec<Place<'_>> {
        let keyed = up_to(&self.keyed, delay).map(|exchange| Place::Exchange {
            exchange,
            ttl: delay,
        });
        let numbered = up_to(&self.numbered, delay).map(|name| Place::Queue {
            name,
            ttl: Some(delay),
        });
        // Others may have made a `NAME.retry` that does not dead-letter. That queue would drop a
        // message that expires.
        let fixed = self.fixed.as_deref();
        let fixed = fixed.map(|name| Place::Queue { name, ttl: None });
        keyed.chain(numbered).chain(fixed).collect()
    }

    async fn declare(
        &mut self,
        client: &ClientContext,
        queue: &str,
        schedule: &Schedule,
    ) -> Result<(), Error> {
        let delays = schedule.steps()?;
        let names_fit = ShortStr::try_from(retry_exchanges::exchange(queue).as_str()).is_ok();
        if names_fit {
            if self.try_all_keyed(client, queue, &delays).await
                || self.declare_keyed(client, queue, &delays).await?
            {
                return Ok(());
            }
            self.find_keyed(client, queue, &delays).await?;
        }

        // That a fanout exists does not prove that the user may publish to it.
        self.declare_unkeyed(client, queue, &delays).await?;
        if self.keyed.is_empty() {
            warn_if_retries_can_be_dropped(client, queue);
        }
        Ok(())
    }

    /// Does in one round trip what [`declare_keyed`](Self::declare_keyed) does, if nothing fails.
    async fn try_all_keyed(
        &mut self,
        client: &ClientContext,
        queue: &str,
        delays: &[Duration],
    ) -> bool {
        let mut topology =
            retry_exchanges::with_fanout(Topology::new(), &retry_exchanges::exchange(queue), queue);
        let mut queues = Vec::new();
        for (&delay, number) in delays.iter().zip(1..) {
            let name = retry_exchanges::retry_name(queue, number);
            let declare = keyed_queue(&name, queue, (delays.len() == 1).then_some(delay));
            topology = retry_exchanges::with_fanout(
                topology.queue_for(Role::Retries, declare),
                &name,
                &name,
            );
            queues.push(RetryQueue { name, delay });
        }

        let is_declared = client.topology.try_as_chain(topology.clone()).await;
        if is_declared {
            self.declared = topology;
            self.keyed = queues;
        }
        is_declared
    }

    /// Returns `false` if the broker refuses a part.
    ///
    /// Other workers trust each fanout that exists, so the fanouts of the retry queues come
    /// last, when the rest of the way is known to be there.
    async fn declare_keyed(
        &mut self,
        client: &ClientContext,
        queue: &str,
        delays: &[Duration],
    ) -> Result<bool, Error> {
        let back = retry_exchanges::exchange(queue);
        let fanout = retry_exchanges::with_fanout(Topology::new(), &back, queue);
        if !retry_exchanges::declare(client, &fanout).await? {
            return Ok(false);
        }
        self.declared = fanout;

        let mut queues = Vec::new();
        for (&delay, number) in delays.iter().zip(1..) {
            let fixed_delay = (delays.len() == 1).then_some(delay);
            match self.add_keyed(client, queue, number, fixed_delay).await? {
                Some(name) => queues.push(RetryQueue { name, delay }),
                None => break,
            }
        }

        let with_fanout = |topology, queue: &RetryQueue| {
            retry_exchanges::with_fanout(topology, &queue.name, &queue.name)
        };
        let fanouts = queues.iter().fold(Topology::new(), with_fanout);
        if !retry_exchanges::declare(client, &fanouts).await? {
            return Ok(false);
        }
        self.declared = queues.iter().fold(take(&mut self.declared), with_fanout);
        self.keyed = queues;
        Ok(self.keyed.len() == delays.len())
    }

    /// Declares one keyed queue, and returns its name. Returns `None` if the broker refuses it.
    async fn add_keyed(
        &mut self,
        client: &ClientContext,
        queue: &str,
        number: usize,
        fixed_delay: Option<Duration>,
    ) -> Result<Option<String>, Error> {
        let mut name = retry_exchanges::retry_name(queue, number);
        let mut presence = self
            .add(client, keyed_queue(&name, queue, fixed_delay))
            .await?;

        let differs = matches!(&presence, Presence::Foreign(refusal) if refusal.argument.is_some());
        if differs && number == 1 {
            name = retry_exchanges::retry_name(queue, SPARE);
            presence = self.add(client, keyed_queue(&name, queue, None)).await?;
        }
        Ok(matches!(presence, Presence::Declared).then_some(name))
    }

    /// Looks for the keyed queues that an operator has made, for the delays that have none yet.
    async fn find_keyed(
        &mut self,
        client: &ClientContext,
        queue: &str,
        delays: &[Duration],
    ) -> Result<(), Error> {
        for (&delay, number) in delays.iter().zip(1..).skip(self.keyed.len()) {
            let name = retry_exchanges::retry_name(queue, number);
            if !retry_exchanges::exists(client, &name).await? {
                continue;
            }
            self.keyed.push(RetryQueue { name, delay });

            // If there is a spare queue, the first one may have an outdated delay as its argument.
            let name = retry_exchanges::retry_name(queue, SPARE);
            if number == 1 && retry_exchanges::exists(client, &name).await? {
                self.keyed.push(RetryQueue { name, delay });
            }
        }
        Ok(())
    }

    async fn declare_unkeyed(
        &mut self,
        client: &ClientContext,
        queue: &str,
        delays: &[Duration],
    ) -> Result<(), Error> {
        if let [delay] = delays {
            let name = format!("{queue}.retry");
            let declare = retry_queue(&name, queue).message_ttl(*delay);
            let presence = self.add(client, declare).await?;
            self.fixed = (!matches!(presence, Presence::Missing(_))).then_some(name);
            if let Presence::Declared = presence {
                return Ok(());
            }
        }

        for (&delay, number) in delays.iter().zip(1..) {
            let name = format!("{queue}.retry.{number}");
            match self.add(client, retry_queue(&name, queue)).await? {
                Presence::Missing(refusal) if self.for_retry(delay).is_empty() => {
                    return Err(ensure_queue::missing(refusal, ensure_queue::REMEDY));
                }
                Presence::Missing(_) => {
                    self.warn_of_missing_queue(queue, number, delay);
                    continue;
                }
                // A policy may do what the argument would.
                Presence::Foreign(NotDeclared {
                    argument: Some(argument),
                    ..
                }) => {
                    tracing::warn!(queue = ?name, ?argument, "a retry queue differs from the worker's own: it must dead-letter to the worker's queue");
                }
                Presence::Declared | Presence::Foreign(_) => {}
            }
            self.numbered.push(RetryQueue { name, delay });
        }
        Ok(())
    }

    fn warn_of_missing_queue(&self, queue: &str, number: usize, delay: Duration) {
        if self.keyed.iter().any(|keyed| keyed.delay == delay) {
            return;
        }
        let name = match self.keyed.is_empty() {
            true => format!("{queue}.retry.{number}"),
            false => retry_exchanges::retry_name(queue, number),
        };
        if self.fixed.is_some() {
            tracing::warn!(queue = ?name, "a retry queue is missing, so retries wait in the one without a number, for its x-message-ttl: for ever if it has none");
        } else {
            tracing::warn!(queue = ?name, ?delay, "a retry queue is missing, so its retries wait in a lower one, where shorter ones can be late");
        }
    }

    async fn add(
        &mut self,
        client: &ClientContext,
        declare: QueueDeclare,
    ) -> Result<Presence, Error> {
        let presence = ensure_queue::declare_patiently(client, &declare, Role::Retries).await?;
        if let Presence::Declared = presence {
            self.declared = take(&mut self.declared).queue_for(Role::Retries, declare);
        }
        Ok(presence)
    }
}

/// The names of the queues whose delay is at most `delay`, the last one first.
fn up_to(queues: &[RetryQueue], delay: Duration) -> impl Iterator<Item = &str> {
    let fitting = queues
        .iter()
        .rev()
        .filter(move |queue| queue.delay <= delay);
    fitting.map(|queue| queue.name.as_str())
}

/// A keyed queue, whose messages return to `queue`.
fn keyed_queue(name: &str, queue: &str, fixed_delay: Option<Duration>) -> QueueDeclare {
    let back = retry_exchanges::exchange(queue);
    let declare = keeping_dead_letters(QueueDeclare::new(name)).dead_letter_exchange(&back);
    fixed_delay
        .into_iter()
        .fold(declare, QueueDeclare::message_ttl)
}

/// An unkeyed queue, whose messages return to `queue`.
pub(super) fn retry_queue(name: &str, queue: &str) -> QueueDeclare {
    dead_lettering_to(queue, QueueDeclare::new(name))
}

fn warn_if_retries_can_be_dropped(client: &ClientContext, queue: &str) {
    if let Ok(queue) = ShortStr::try_from(queue).map(ShortStr::into_owned)
        && client.topology.drops_dead_letter_by_name(&queue)
    {
        tracing::warn!(
            queue = %OneLine(&queue),
            "a retried or replayed message can be lost if it is dead-lettered, because its routing \
             key is the queue's name, and no binding of the dead-letter exchange in this topology \
             matches that: let the user declare the worker's exchanges, or bind that key too"
        );
    }
}
