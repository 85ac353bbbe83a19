//! What the parts of a life share: the broker, the progress, and the checks for the end.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use amqp_broker::Broker;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::plan::{Ending, Plan};

/// Begins the line with which a life tells of a case that it has reached.
pub(crate) const REACHED: &str = "reached: ";

/// Messages are numbered, and each body is its number.
pub(crate) type Number = usize;

pub(crate) struct World {
    pub(crate) plan: Plan,
    pub(crate) broker: Arc<Broker>,
    /// The runtime of the broker, which outlives those of the client and the actors.
    runtime: Handle,
    /// Counts the steps of all actors, so that faults and the ending can come between two of them.
    steps: watch::Sender<usize>,
    is_ending: AtomicBool,
    /// The messages without confirms, each with its queue. A close must flush them.
    pub(crate) unconfirmed: Mutex<Vec<(String, Number)>>,
    /// How many lost messages the client has reported for each queue. `None` stands for any number.
    pub(crate) reported_losses: Mutex<BTreeMap<String, Option<u64>>>,
    last_checks: Mutex<Vec<Check>>,
    reached: Mutex<BTreeSet<&'static str>>,
}

type Check = Box<dyn FnOnce(&World) + Send>;

impl World {
    pub(crate) async fn start(plan: Plan) -> Arc<Self> {
        let broker = Broker::builder()
            .version(plan.version)
            .start()
            .await
            .unwrap();
        Arc::new(World {
            plan,
            broker: Arc::new(broker),
            runtime: Handle::current(),
            steps: watch::Sender::new(0),
            is_ending: AtomicBool::new(false),
            unconfirmed: Mutex::default(),
            reported_losses: Mutex::default(),
            last_checks: Mutex::default(),
            reached: Mutex::default(),
        })
    }

    /// Runs `act`, whose tasks then belong to the broker's runtime.
    pub(crate) fn at_broker<T>(&self, act: impl FnOnce() -> T) -> T {
        let _entered = self.runtime.enter();
        act()
    }

    pub(crate) fn step(&self) {
        self.steps.send_modify(|steps| *steps += 1);
    }

    pub(crate) async fn after_steps(&self, count: usize) {
        let mut steps = self.steps.subscribe();
        steps.wait_for(|steps| *steps >= count).await.unwrap();
    }

    pub(crate) fn begin_ending(&self) {
        self.is_ending.store(true, Ordering::SeqCst);
    }

    /// Whether the client may have closed under an actor that still has its handle.
    pub(crate) fn is_closing(&self) -> bool {
        self.is_ending.load(Ordering::SeqCst) && self.plan.ending != Ending::DropHandles
    }

    /// Checks that a failed call has a reason to fail.
    #[track_caller]
    pub(crate) fn accept<T>(&self, result: Result<T, impl Debug>) -> Option<T> {
        if let Err(error) = &result {
            let has_reason = !self.plan.is_calm() || self.is_closing();
            assert!(has_reason, "a call failed without a fault: {error:?}");
        }
        result.ok()
    }

    /// The messages that are ready in a queue, in their order.
    pub(crate) fn stored(&self, queue: &str) -> Vec<Number> {
        let messages = self.broker.queue(queue).messages();
        messages
            .iter()
            .map(|message| number(message.body()))
            .collect()
    }

    /// Checks that a queue has these messages, as a confirm, commit, flush or close has promised.
    #[track_caller]
    pub(crate) fn assert_stored(&self, queue: &str, numbers: &[Number]) {
        let stored = self.stored(queue);
        let has_all = numbers.iter().all(|number| stored.contains(number));
        assert!(has_all, "{queue} must have {numbers:?}, but has {stored:?}");
    }

    /// Adds a check for the time when the client has no connection left.
    pub(crate) fn check_last(&self, check: impl FnOnce(&World) + Send + 'static) {
        self.last_checks.lock().unwrap().push(Box::new(check));
    }

    pub(crate) fn run_last_checks(&self) {
        let checks = std::mem::take(&mut *self.last_checks.lock().unwrap());
        for check in checks {
            check(self);
        }
    }

    pub(crate) fn reach(&self, case: &'static str) {
        if self.reached.lock().unwrap().insert(case) {
            println!("{REACHED}{case}");
        }
    }
}

pub(crate) fn number(body: &[u8]) -> Number {
    std::str::from_utf8(body).unwrap().parse().unwrap()
}
