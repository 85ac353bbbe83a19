//! The client of a seed, its queues, and what else its services share.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use amqp_client::Limits;
use amqp_client::prelude::*;
use fastrand::Rng;
use tokio::sync::broadcast::Receiver;

use super::history::History;
use super::{placing, wire};
use crate::outage::Node;
use crate::queues::{DEAD_LETTERS, Feature, Kind, Queue, Usage};
use crate::seed::Seed;
use crate::verdict::PATIENCE;

pub(super) struct Program {
    pub(super) seed: Arc<Seed>,
    pub(super) client: Client,
    /// One for each service.
    pub(super) queues: Vec<Queue>,
    /// Takes what the handlers publish. Only the audit reads it. Commits into a quorum queue get confirms.
    pub(super) results: Queue,
    history: Arc<Mutex<History>>,
}

/// The largest body that the client reads.
pub(super) const MESSAGE_BYTES: usize = 32 << 10;

impl Program {
    /// On a cluster, `node` is the one that the client connects to.
    pub(super) async fn start(
        seed: &Arc<Seed>,
        node: Option<Node>,
        rng: &mut Rng,
    ) -> Result<(Arc<Self>, Receiver<ClientEvent>), Error> {
        let history = Arc::new(Mutex::new(History::new(seed)));
        wire::watch(seed, history.clone());
        let options = options(seed, rng);
        let events = options.events();
        let program = Program {
            seed: seed.clone(),
            client: Client::connect(options).await?,
            queues: match node {
                None => (0..rng.u8(2..=4)).map(|_| random_queue(rng)).collect(),
                Some(_) => placing::queues(),
            },
            results: Queue::private(rng.choice([Kind::Classic, Kind::Quorum]).unwrap()),
            history,
        };
        if let Some(node) = node {
            placing::place(&program, node, rng).await?;
        }
        let mut topology = Topology::new().queue(QueueDeclare::new(DEAD_LETTERS).durable());
        for queue in program.queues.iter().chain([&program.results]) {
            topology = topology.queue(queue.declaration());
        }
        let declared = program.client.declare(topology).await;
        declared.map_err(Error::other)?;
        Ok((Arc::new(program), events))
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap()
    }

    pub(super) fn publisher(&self) -> Publisher {
        self.client.publisher().deadline(10 * PATIENCE)
    }

    /// Publishes as a handler does, and waits for the confirm.
    pub(super) async fn publish_result(&self) -> Result<(), Error> {
        let (id, message) = self.seed.ledger.message(&self.results, 16);
        self.history().results.begin(id);
        let publish = self
            .publisher()
            .publish("", &self.results.name, message)
            .await;
        self.history().results.end(id);

        publish.map_err(Error::other)?;
        self.seed.ledger.confirm(id);
        Ok(())
    }

    pub(super) async fn close(&self) -> Result<(), Error> {
        self.history().is_closing = true;
        match self.client.close().await {
            // The client may not have noticed the last cut yet.
            Err(error)
                if error.kind() == ErrorKind::ConnectionClosed && self.history().cuts() > 0 =>
            {
                Ok(())
            }
            // The broker does not answer while one of its channels still waits for the lost node.
            Err(error)
                if error.kind() == ErrorKind::ConnectionClosed
                    && self.seed.verdict.outage_has_begun() =>
            {
                Ok(())
            }
            closed => closed,
        }
    }
}

fn options(seed: &Seed, rng: &mut Rng) -> ClientOptions {
    let limits = Limits::default().message_bytes(MESSAGE_BYTES as u64);
    let connect = seed.options.clone().limits(limits);
    // The lower limit is less than the number of gets that a service may hold.
    let connect = connect.channel_max(rng.choice([100, 2047]).unwrap());
    let connect = connect.frame_max(rng.choice([8192, 131_072]).unwrap());
    let options =
        ClientOptions::new(connect).backoff(Duration::from_millis(5), Duration::from_millis(50));
    match rng.u8(..3) {
        0 => options.separate_connections(),
        _ => options,
    }
}

fn random_queue(rng: &mut Rng) -> Queue {
    let usage = match rng.u8(..4) {
        0 => Usage::Disposable,
        _ => Usage::Private,
    };
    let limit = Feature::DeliveryLimit(rng.choice([1, 2, 4, 20]).unwrap());
    match rng.u8(..4) {
        0 => Queue::new(Kind::Classic, Feature::Plain, usage),
        1 => Queue::new(Kind::Stream, Feature::Plain, usage),
        _ => Queue::new(Kind::Quorum, limit, usage),
    }
}
