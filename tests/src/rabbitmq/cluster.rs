//! A cluster of three private nodes, and what can happen between them.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::ports::Ports;
use super::{Broker, Builder, ControlError, START_TIMEOUT, Version, excerpt, node};

/// Three nodes, with the numbers 0 to 2. Each [`node`](Self::node) can be stopped, killed, frozen
/// and started again like any other [`Broker`].
///
/// A queue lives, or has its first leader, on the node through which it is declared. All methods
/// panic if a node refuses, or has not done its part within minutes.
#[derive(Clone)]
pub struct Cluster {
    nodes: [Broker; 3],
}

impl Builder {
    /// Starts a cluster whose nodes all have these settings.
    pub async fn start_cluster(mut self) -> Cluster {
        let ports: Ports = Ports::choose(false, None).expect("a port is free");
        self.cluster_port = Some(ports.distribution);
        let start = || self.clone().start();
        let nodes: [Broker; 3] = tokio::join!(start(), start(), start()).into();
        let cluster = Cluster { nodes };
        cluster.join(1).await;
        cluster.join(2).await;
        cluster.until_whole().await;
        cluster
    }
}

impl Cluster {
    /// Starts a cluster with the default configuration.
    pub async fn start(version: Version) -> Self {
        Broker::builder(version).start_cluster().await
    }

    /// The version of the nodes.
    pub fn version(&self) -> Version {
        self.nodes[0].version()
    }

    /// The node with this number.
    pub fn node(&self, number: usize) -> &Broker {
        &self.nodes[number]
    }

    /// All nodes.
    pub fn nodes(&self) -> &[Broker; 3] {
        &self.nodes
    }

    /// The address of each node for AMQP.
    pub fn addresses(&self) -> [SocketAddr; 3] {
        self.nodes.each_ref().map(Broker::address)
    }

    /// Waits until each node sees all three running, and checks that it listens on loopback alone.
    pub async fn until_whole(&self) {
        let sees_all: &str = match self.version() {
            Version::V3_10 => "length(rabbit_nodes:all_running()) =:= 3",
            Version::V4_0 | Version::V4_3 => "length(rabbit_nodes:list_running()) =:= 3",
        };
        for node in &self.nodes {
            until(node, &format!("rabbit:is_running() andalso {sees_all}")).await;
            node.assert_on_loopback().await;
        }
    }

    /// Puts a node into maintenance. It closes its connections, refuses new ones, and stops its
    /// members of quorum queues.
    pub async fn drain(&self, number: usize) {
        run(self.node(number), "ok = rabbit_maintenance:drain()").await;
    }

    /// Ends [`drain`](Self::drain).
    pub async fn revive(&self, number: usize) {
        run(self.node(number), "ok = rabbit_maintenance:revive()").await;
    }

    /// Cuts a node off from the other two, but not from its clients. Both sides notice at once.
    pub async fn cut_off(&self, number: usize) {
        let others: String = self.others(number);
        let cut: String = format!(
            "[erlang:set_cookie(Node, cut_off) || Node <- {others}], \
             [spawn(erlang, disconnect_node, [Node]) || Node <- {others}], \
             nodes() =:= []"
        );
        until(self.node(number), &cut).await;
    }

    /// Ends [`cut_off`](Self::cut_off). On 3.10 and 4.0, quorum queues and streams then recover,
    /// but Mnesia stays split until the node is [restarted](Broker::restart).
    pub async fn heal(&self, number: usize) {
        let others: String = self.others(number);
        let heal: String = format!(
            "[erlang:set_cookie(Node, erlang:get_cookie()) || Node <- {others}], \
             lists:all(fun net_kernel:connect_node/1, {others})"
        );
        until(self.node(number), &heal).await;
    }

    /// The home of a classic queue, or the leader of a quorum queue or stream, as far as the node
    /// `asked` knows. During an election, that is the last leader.
    pub async fn leader(&self, asked: usize, vhost: &str, queue: &str) -> usize {
        let question: String = format!("{}, Leader", look_up(vhost, queue));
        let leader: String = self.node(asked).eval(&question).await;
        let number: Option<usize> = (0..3).find(|number| self.name(*number) == leader);
        number.unwrap_or_else(|| panic!("{queue} has the leader {leader}"))
    }

    /// Makes the node `to` the leader of a quorum queue or stream. A stream of 3.10 cannot be
    /// asked for that: stop the node of its leader, or cut it off.
    pub async fn move_leader(&self, vhost: &str, queue: &str, to: usize) {
        let attempt: String = format!(
            "{}, Leader =:= node() orelse begin \
                 case amqqueue:get_type(Queue) of \
                     rabbit_quorum_queue -> rabbit_quorum_queue:transfer_leadership(Queue, node()); \
                     rabbit_stream_queue -> rabbit_stream_coordinator:restart_stream(\
                         Queue, #{{preferred_leader_node => node()}}) \
                 end, \
                 timer:sleep(500) \
             end",
            look_up(vhost, queue)
        );
        until(self.node(to), &attempt).await;
    }

    async fn join(&self, number: usize) {
        let join: &str = match self.version() {
            Version::V3_10 => "rabbit_mnesia:join_cluster",
            Version::V4_0 | Version::V4_3 => "rabbit_db_cluster:join",
        };
        let (node, first): (&Broker, String) = (self.node(number), self.name(0));
        // A node ends if it is stopped before its start is complete.
        until(node, "whereis(rabbit_boot) =:= undefined").await;
        let steps: String =
            format!("ok = rabbit:stop(), ok = {join}({first}, disc), ok = rabbit:start()");
        run(node, &steps).await;
    }

    /// The name of a node, in Erlang's notation.
    fn name(&self, number: usize) -> String {
        format!("'{}'", node::name(&self.node(number).0.ports))
    }

    fn others(&self, number: usize) -> String {
        let [next, last]: [String; 2] = [1, 2].map(|step| self.name((number + step) % 3));
        format!("[{next}, {last}]")
    }
}

/// Binds the Erlang variables `Queue` and `Leader`.
fn look_up(vhost: &str, queue: &str) -> String {
    format!(
        r#"{{ok, Queue}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"{vhost}">>, queue, <<"{queue}">>)),
           Leader = case amqqueue:get_pid(Queue) of {{_, Home}} -> Home; Pid -> node(Pid) end"#
    )
}

/// Runs the steps in a process of their own, because they may print, or end the connection over
/// which they are asked for.
async fn run(node: &Broker, steps: &str) {
    node.eval(&format!(
        "persistent_term:put(steps_done, false), \
         spawn(fun() -> \
             group_leader(whereis(user), self()), {steps}, persistent_term:put(steps_done, true) \
         end)"
    ))
    .await;
    until(node, "persistent_term:get(steps_done)").await;
}

/// Repeats an expression until it is true.
async fn until(node: &Broker, condition: &str) {
    let deadline: Instant = Instant::now() + START_TIMEOUT;
    loop {
        let answer: Result<String, ControlError> = node.try_eval(condition).await;
        if matches!(answer.as_deref(), Ok("true")) {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "{condition} is still {answer:?}:\n{}",
            excerpt(&node.log())
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
