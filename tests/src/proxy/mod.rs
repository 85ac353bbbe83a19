//! A TCP proxy with faults. Between a client and a broker it cuts the connection at any byte, and holds, delays or
//! throttles each direction. A test chooses the faults before the connection, or while it runs. A [`Hook`] can
//! also drop, change and add frames.

mod flow;
mod frames;
mod hook;
mod link;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use amqp_codec::{Method, MethodId, ReplyCode};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

use crate::wire::DEADLINE;

pub use flow::{Faults, Flow, Span};
pub use hook::{Action, Hook, Out, Passing, Unit, method_frame};
pub use link::{Ending, Link};

/// The faults of a connection. By default there are none.
#[derive(Debug, Clone, Default)]
pub struct Plan {
    /// The direction from the client.
    pub to_server: Faults,
    /// The direction from the server.
    pub to_client: Faults,
}

/// A proxy on a free port of the loopback address. Dropping it ends all its connections.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    /// Keeps the port while the proxy refuses connections. Otherwise its clients could reach the server of another test.
    _reserved: TcpSocket,
    shared: Arc<Shared>,
    task: JoinHandle<()>,
}

struct Shared {
    target: Mutex<SocketAddr>,
    plans: Mutex<Plans>,
    rule: Arc<Mutex<Option<Rule>>>,
    links: watch::Sender<Vec<Link>>,
    refuse: watch::Sender<bool>,
    listening: watch::Sender<bool>,
}

type Rule = Box<dyn FnMut(&Method<'_>) -> Option<(ReplyCode, String)> + Send>;

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared")
            .field("links", &self.links.borrow())
            .finish_non_exhaustive()
    }
}

#[derive(Default)]
struct Plans {
    next: VecDeque<Plan>,
    every: Option<Box<dyn FnMut(usize) -> Plan + Send>>,
    hook: Option<Box<dyn Fn() -> Hook + Send>>,
    kept: Option<usize>,
}

impl Plans {
    /// The connection with this number, and its hook.
    fn link(&mut self, index: usize) -> (Link, Option<Hook>) {
        let planned = self.next.pop_front();
        let plan = planned.or_else(|| self.every.as_mut().map(|plan| plan(index)));
        let link = Link::new(plan.unwrap_or_default());
        if let Some(bytes) = self.kept {
            link.to_server().keep(bytes);
            link.to_client().keep(bytes);
        }
        (link, self.hook.as_ref().map(|make| make()))
    }
}

impl Proxy {
    /// Starts a proxy that forwards to `target`.
    ///
    /// # Panics
    /// There is no free port.
    pub async fn start(target: SocketAddr) -> Self {
        let (address, _reserved) = crate::address::reserve();
        let listener = TcpListener::bind(address)
            .await
            .expect("the port is reserved");
        let shared = Arc::new(Shared {
            target: Mutex::new(target),
            plans: Mutex::default(),
            rule: Arc::default(),
            links: watch::Sender::new(Vec::new()),
            refuse: watch::Sender::new(false),
            listening: watch::Sender::new(true),
        });
        let task = tokio::spawn(accept(listener, address, Arc::clone(&shared)));
        Self {
            address,
            _reserved,
            shared,
            task,
        }
    }

    /// The address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Lets the proxy run until the runtime ends. Returns its address.
    pub fn detach(self) -> SocketAddr {
        std::mem::ManuallyDrop::new(self).address
    }

    /// The URI of the user guest on a vhost behind the proxy. The name must already be percent-encoded if it needs to
    /// be.
    pub fn uri(&self, vhost: &str) -> String {
        format!("amqp://guest:guest@{}/{vhost}", self.address)
    }

    /// Sets the faults of the next connection. Called twice, it sets those of the next two.
    pub fn plan(&self, plan: Plan) {
        lock(&self.shared.plans).next.push_back(plan);
    }

    /// Sets the faults of all other connections. The function gets the connection's number, 0 for the first.
    pub fn plan_every(&self, plan: impl FnMut(usize) -> Plan + Send + 'static) {
        lock(&self.shared.plans).every = Some(Box::new(plan));
    }

    /// Delays all that the server sends on connections without a [`plan`](Self::plan).
    pub fn round_trip(&self, time: Duration) {
        self.plan_every(move |_| Plan {
            to_client: Faults::default().delay(time),
            ..Plan::default()
        });
    }

    /// Gives each later connection a hook from this function.
    pub fn hook(&self, make: impl Fn() -> Hook + Send + 'static) {
        lock(&self.shared.plans).hook = Some(Box::new(make));
    }

    /// Shows `rule` each method of a client. If it returns a code and a text, the broker does not get the method, and the
    /// client gets connection.close. The first call sets the [`hook`](Self::hook). Later calls replace the rule, for open
    /// connections too.
    ///
    /// # Panics
    /// The first call comes after the first connection.
    pub fn close_if(
        &self,
        rule: impl FnMut(&Method<'_>) -> Option<(ReplyCode, String)> + Send + 'static,
    ) {
        if lock(&self.shared.rule).replace(Box::new(rule)).is_none() {
            assert!(self.links().is_empty(), "a connection has no hook");
            let rule = Arc::clone(&self.shared.rule);
            self.hook(move || {
                let rule = Arc::clone(&rule);
                hook::closing(move |method| lock(&rule).as_mut()?(method))
            });
        }
    }

    /// Calls [`Flow::keep`] for both directions of each later connection.
    pub fn keep(&self, bytes: usize) {
        lock(&self.shared.plans).kept = Some(bytes);
    }

    /// How often the clients have sent or got this method, on all connections.
    ///
    /// # Panics
    /// A connection has carried more bytes than are [kept](Self::keep).
    pub fn count(&self, method: MethodId) -> usize {
        let of = |link: &Link| {
            link.to_server().count_method(method) + link.to_client().count_method(method)
        };
        self.links().iter().map(of).sum()
    }

    /// Forwards later connections to another address.
    pub fn set_target(&self, target: SocketAddr) {
        *lock(&self.shared.target) = target;
    }

    /// Whether new connections are refused, like by a machine on which nothing listens. Open connections continue.
    ///
    /// # Panics
    /// The proxy does not react within the deadline.
    pub async fn refuse(&self, refuse: bool) {
        self.shared.refuse.send_replace(refuse);
        let mut listening = self.shared.listening.subscribe();
        timeout(
            DEADLINE,
            listening.wait_for(|listening| *listening != refuse),
        )
        .await
        .expect("the proxy follows within the deadline")
        .expect("the sender lives as long as the proxy");
    }

    /// All connections so far, including those that have ended.
    pub fn links(&self) -> Vec<Link> {
        self.shared.links.borrow().clone()
    }

    /// Waits for the connection with this number, 0 for the first.
    ///
    /// # Panics
    /// It does not come within the deadline.
    pub async fn link(&self, index: usize) -> Link {
        let mut links = self.shared.links.subscribe();
        let links = timeout(DEADLINE, links.wait_for(|links| links.len() > index))
            .await
            .unwrap_or_else(|_| {
                panic!("connection number {index} did not come within {DEADLINE:?}")
            })
            .expect("the sender lives as long as the proxy");
        links[index].clone()
    }

    /// Ends all open connections.
    pub fn cut_all(&self, how: Ending) {
        for link in self.links() {
            link.cut(how);
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn accept(listener: TcpListener, address: SocketAddr, shared: Arc<Shared>) {
    let mut refuse = shared.refuse.subscribe();
    let mut listener = Some(listener);
    // The connections are dropped with this task.
    let mut connections = JoinSet::new();
    loop {
        if *refuse.borrow_and_update() {
            listener = None;
        } else if listener.is_none() {
            listener = Some(
                crate::address::when_free(|| TcpListener::bind(address))
                    .await
                    .expect("the port is still free"),
            );
        }
        shared.listening.send_replace(listener.is_some());
        let accepted = async {
            match &listener {
                Some(listener) => listener.accept().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            changed = refuse.changed() => changed.expect("the sender is in scope"),
            Some(_) = connections.join_next() => {}
            accepted = accepted => {
                let Ok((client, _)) = accepted else { continue };
                let index = shared.links.borrow().len();
                let (link, hook) = lock(&shared.plans).link(index);
                let target = *lock(&shared.target);
                connections.spawn(link.clone().run(client, target, hook));
                shared.links.send_modify(|links| links.push(link));
            }
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
