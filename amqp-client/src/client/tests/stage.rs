//! A client and its broker, whose tasks run only when a test lets them.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use amqp_broker::Broker;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::broadcast;

use crate::mutex::interruption::Interruption;
use crate::prelude::*;
use crate::{Connection, Error};

/// These end a call that hangs: in virtual time, or after so many polls.
const LIMIT: Duration = Duration::from_secs(60);
const MAX_STEPS: usize = 10_000;

pub(super) struct Stage {
    pub(super) client: Client,
    pub(super) broker: Arc<Broker>,
    events: RefCell<broadcast::Receiver<ClientEvent>>,
    runtime: Runtime,
}

/// Plays a race at each point in turn, until `race` returns `None` because its call has no more.
pub(super) fn at_each_point(race: impl Fn(usize) -> Option<()>) {
    let points = (0..).map_while(race).count();
    assert!(points > 2, "the call has only {points} points");
}

impl Stage {
    pub(super) fn new() -> Rc<Self> {
        Stage::with(|options, _| options)
    }

    /// The broker has the queue `work`.
    pub(super) fn with(
        configure: impl FnOnce(ClientOptions, &Arc<Broker>) -> ClientOptions,
    ) -> Rc<Self> {
        fastrand::seed(0);
        let runtime = Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .event_interval(1)
            .build()
            .unwrap();
        let broker = Arc::new(runtime.block_on(Broker::start()).unwrap());
        assert!(broker.queue("work").declare());

        let target = broker.clone();
        let options = ClientOptions::new(ConnectOptions::new())
            .backoff(Duration::from_millis(1), Duration::from_millis(2))
            .open_with(move |options| open(&target, options));
        let events = RefCell::new(options.events());
        let client = runtime.block_on(Client::connect(configure(options, &broker)));
        let stage = Stage {
            client: client.unwrap(),
            broker,
            events,
            runtime,
        };
        stage.run_tasks();
        Rc::new(stage)
    }

    pub(super) fn run<F: Future>(&self, future: F) -> F::Output {
        let limited = async { tokio::time::timeout(LIMIT, future).await };
        self.runtime.block_on(limited).expect("the call ends")
    }

    /// Runs the tasks until all of them wait.
    pub(super) fn run_tasks(&self) {
        self.run_tasks_for(Duration::from_millis(1));
    }

    pub(super) fn run_tasks_for(&self, time: Duration) {
        self.run(async { tokio::time::sleep(time).await });
    }

    /// Runs one task at a time, and stops as soon as the condition holds.
    pub(super) fn run_tasks_until(&self, holds: impl Fn() -> bool) {
        let mut steps = 0..MAX_STEPS;
        self.run(poll_fn(|cx| {
            if holds() {
                return Poll::Ready(());
            }
            assert!(steps.next().is_some(), "the condition does not come true");
            cx.waker().wake_by_ref();
            Poll::Pending
        }));
    }

    /// Polls a future once, beside the runtime.
    pub(super) fn poll<F: Future + Unpin>(&self, future: &mut F) -> Poll<F::Output> {
        let _entered = self.runtime.enter();
        pin!(future).poll(&mut Context::from_waker(Waker::noop()))
    }

    /// Awaits `call` beside the runtime. At this point of it, does `action` and then runs the tasks.
    /// Returns `None` if the call has fewer points.
    pub(super) fn interrupt<F: Future>(
        self: &Rc<Self>,
        point: usize,
        call: F,
        action: impl FnOnce(&Stage) + 'static,
    ) -> Option<F::Output> {
        self.interrupt_briefly(point, call, |stage| {
            action(stage);
            stage.run_tasks();
        })
    }

    /// Like [`interrupt`](Self::interrupt), but only `action` decides how far the tasks get.
    pub(super) fn interrupt_briefly<F: Future>(
        self: &Rc<Self>,
        point: usize,
        call: F,
        action: impl FnOnce(&Stage) + 'static,
    ) -> Option<F::Output> {
        let stage = self.clone();
        let mut interruption = Interruption::at(point, move || action(&stage));
        let mut call = pin!(call);
        for _ in 0..MAX_STEPS {
            if let Poll::Ready(output) = interruption.during(|| self.poll(&mut call)) {
                return interruption.has_happened().then_some(output);
            }
            self.run_tasks();
        }
        panic!("at point {point}, the call does not end");
    }

    /// Runs the tasks for a while, and does `action` at this point of theirs. Returns `None` if they
    /// have fewer points.
    pub(super) fn interrupt_tasks(
        self: &Rc<Self>,
        point: usize,
        action: impl FnOnce(&Stage) + 'static,
    ) -> Option<()> {
        let stage = self.clone();
        let mut interruption = Interruption::at(point, move || action(&stage));
        interruption.during(|| self.run_tasks_for(Duration::from_millis(10)));
        interruption.has_happened().then_some(())
    }

    pub(super) fn take_events(&self) -> Vec<ClientEvent> {
        std::iter::from_fn(|| self.events.borrow_mut().try_recv().ok()).collect()
    }

    pub(super) fn declare(&self, queue: QueueDeclare) {
        let topology = Topology::new().queue(queue);
        self.run(self.client.declare(topology)).unwrap();
    }

    pub(super) fn consume(&self, consume: Consume) -> Subscription {
        let subscription = self.run(self.client.consume(consume)).unwrap();
        self.run_tasks();
        subscription
    }
}

pub(super) fn open(
    broker: &Broker,
    options: ConnectOptions,
) -> impl Future<Output = Result<Connection, Error>> + use<> {
    let (near, far) = tokio::io::duplex(1 << 16);
    broker.serve(far);
    Connection::open_over(near, options)
}
