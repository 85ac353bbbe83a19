//! What happens to one node of a cluster during a seed, and how far that has come.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use amqp_client::{ConnectOptions, Connection, Error, QueueDeclare};
use amqp_test_support::wait;
use amqp_tests::Proxy;
use tokio::sync::watch;

/// For publishers whose messages a cluster can leave without an answer for good.
pub(crate) const CONFIRM_DEADLINE: Duration = Duration::from_secs(5);
/// After a partition, a program replaces a reader of a stream that has been silent for this long.
pub(crate) const SILENCE: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Trouble {
    Kill,
    CutOff,
    Stop,
    Freeze,
    Maintenance,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Before,
    Leaving,
    Away,
    /// The cluster is whole again. Its queues may still be recovering.
    Over,
}

/// A node, by its part in the outage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Node {
    Victim,
    /// Takes the clients that the victim loses.
    Refuge,
    Third,
}

pub(crate) struct Outage {
    pub(crate) trouble: Trouble,
    pub(crate) victim: usize,
    pub(crate) addresses: [SocketAddr; 3],
    pub(crate) phase: watch::Sender<Phase>,
}

impl Outage {
    pub(crate) fn number(&self, node: Node) -> usize {
        (self.victim + node as usize) % 3
    }

    pub(crate) fn address(&self, node: Node) -> SocketAddr {
        self.addresses[self.number(node)]
    }

    pub(crate) fn has_reached(&self, phase: Phase) -> bool {
        *self.phase.borrow() >= phase
    }

    pub(crate) async fn reached(&self, phase: Phase) {
        let mut phases = self.phase.subscribe();
        phases.wait_for(|now| *now >= phase).await.unwrap();
    }

    /// Whether a client of this node stays on it while it is away.
    pub(crate) fn strands(&self, node: Node) -> bool {
        node == Node::Victim && matches!(self.trouble, Trouble::CutOff | Trouble::Freeze)
    }

    /// The node that a client of `first` is led to now.
    pub(crate) fn node_of_client(&self, first: Node) -> Node {
        match first {
            Node::Victim if self.has_reached(Phase::Leaving) && !self.strands(first) => {
                Node::Refuge
            }
            _ => first,
        }
    }

    /// Runs `client`, while its proxy acts as a load balancer.
    pub(crate) async fn balance<T>(
        &self,
        proxy: &Proxy,
        first: Node,
        client: impl Future<Output = T>,
    ) -> T {
        proxy.set_target(self.address(first));
        let fail_over = async {
            self.reached(Phase::Leaving).await;
            proxy.set_target(self.address(self.node_of_client(first)));
            std::future::pending().await
        };
        tokio::select! {
            output = client => output,
            never = fail_over => never,
        }
    }

    pub(crate) fn has_partitioned(&self) -> bool {
        self.trouble == Trouble::CutOff && self.has_reached(Phase::Leaving)
    }

    pub(crate) async fn connect(&self, node: Node, vhost: &str) -> Result<Connection, Error> {
        let address = self.address(node);
        let options = ConnectOptions::new().address(address.ip().to_string(), address.port());
        Connection::open(options.virtual_host(vhost)).await
    }

    /// With Khepri, the other nodes learn of a new permission a moment after it is set.
    pub(crate) async fn until_accessible(&self, vhost: &str) {
        for node in [Node::Victim, Node::Third] {
            let is_accessible = async || self.connect(node, vhost).await.is_ok();
            wait::until("the virtual host", is_accessible).await;
        }
    }

    /// Declares a queue through the node that is to be its home, or its first leader.
    pub(crate) async fn place(
        &self,
        vhost: &str,
        queue: QueueDeclare,
        home: Node,
    ) -> Result<(), Error> {
        let connection = self.connect(home, vhost).await?;
        let channel = connection.open_channel().await?;
        channel.queue_declare(queue).await?;
        connection.close().await
    }
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} of node {}", self.trouble, self.victim)
    }
}
