//! One short run in a virtual host of its own: the queues, the actors, and then the audit.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use amqp_client::{ConnectOptions, Connection};
use amqp_tests::proxy::{Ending, Faults, Plan};
use amqp_tests::{Broker, Proxy, Version};
use fastrand::Rng;

use crate::audit;
use crate::frames::Frames;
use crate::ledger::Ledger;
use crate::operator::Operator;
use crate::outage::{Outage, Phase};
use crate::queues::Queues;
use crate::verdict::{Finding, PATIENCE, Verdict};

/// What the actors share.
pub(crate) struct Seed {
    pub(crate) number: u64,
    pub(crate) version: Version,
    /// The address of the broker itself.
    pub(crate) address: SocketAddr,
    pub(crate) vhost: String,
    pub(crate) proxy: Proxy,
    /// These lead through the proxy.
    pub(crate) options: ConnectOptions,
    pub(crate) queues: Arc<Queues>,
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) operator: Operator,
    pub(crate) frames: Frames,
    pub(crate) verdict: Verdict,
    pub(crate) steps: AtomicUsize,
    /// The consumers that workers have added to their reserves.
    pub(crate) reserves: Arc<AtomicUsize>,
}

impl Seed {
    /// Only a seed on a cluster has one.
    pub(crate) fn outage(&self) -> &Outage {
        self.verdict.outage.as_ref().unwrap()
    }

    /// The Erlang expression that deletes its virtual host.
    pub(crate) fn deletion(&self) -> String {
        format!(r#"rabbit_vhost:delete(<<"{}">>, <<"guest">>)"#, self.vhost)
    }

    /// Takes the connections away from the actors, so that the queues get their messages back.
    async fn interrupt(&self) {
        self.proxy.refuse(true).await;
        for link in self.proxy.links() {
            link.cut(Ending::Close);
            link.ended().await;
        }
        if let Some(outage) = &self.verdict.outage {
            outage.reached(Phase::Over).await;
        }
        self.ledger.interrupt();
    }

    async fn audit(&self) {
        Box::pin(audit::run(
            self.address,
            &self.vhost,
            &self.ledger,
            &self.verdict,
        ))
        .await;
    }
}

/// Plays a seed on a single node, and cleans up after it.
pub(crate) async fn run(
    broker: &Broker,
    number: u64,
    actors: impl AsyncFnOnce(Arc<Seed>, Rng) -> Option<()>,
) -> Arc<Seed> {
    let seed = play(broker, number, None, actors).await;
    // In the background, because the deletion of a crashed queue can take long. And not at once,
    // because deleting a retry queue while it starts can stop all retry queues of the node.
    let delete = seed.deletion();
    broker
        .eval(&format!(
            "spawn(fun() -> timer:sleep(3000), {delete} end), ok"
        ))
        .await;
    seed
}

/// Runs `actors`, which must close their connections. They return `None` after a finding.
pub(crate) async fn play(
    broker: &Broker,
    number: u64,
    outage: Option<Arc<Outage>>,
    actors: impl AsyncFnOnce(Arc<Seed>, Rng) -> Option<()>,
) -> Arc<Seed> {
    let mut rng = Rng::with_seed(number);
    let vhost = broker.vhost("workload").await;
    if let Some(outage) = &outage {
        outage.until_accessible(&vhost.name).await;
    }
    let (frames, verdict) = (Frames::new(broker.version()), Verdict::new(outage));
    let proxy = proxy(broker, &mut rng, frames.clone(), verdict.clone()).await;
    let operator = Operator {
        connection: Connection::open(options(&vhost.uri)).await.unwrap(),
        queues: Arc::new(Queues::random(&mut rng, broker.version())),
        ledger: Arc::default(),
    };
    let seed = Arc::new(Seed {
        number,
        options: match verdict.outage {
            None => options(&proxy.uri(&vhost.name)),
            // A cluster leaves some calls without an answer, so the client needs its deadlines.
            Some(_) => ConnectOptions::try_from(proxy.uri(&vhost.name)).unwrap(),
        },
        version: broker.version(),
        address: broker.address(),
        vhost: vhost.name.clone(),
        proxy,
        queues: operator.queues.clone(),
        ledger: operator.ledger.clone(),
        operator,
        frames,
        verdict,
        steps: AtomicUsize::new(0),
        reserves: Arc::default(),
    });
    let play = async {
        actors(seed.clone(), rng).await;
        seed.audit().await;
    };
    tokio::select! {
        biased;
        () = seed.verdict.found() => {}
        () = play => {}
    }
    if let Some(Finding::SetAside(_)) = seed.verdict.finding() {
        seed.interrupt().await;
        seed.audit().await;
    }
    seed
}

async fn proxy(broker: &Broker, rng: &mut Rng, frames: Frames, verdict: Verdict) -> Proxy {
    let proxy = Proxy::start(broker.address()).await;
    proxy.keep(0);
    proxy.hook(move || frames.hook(&verdict));
    let latency = Duration::from_millis(rng.choice([0, 0, 0, 0, 1, 2]).unwrap());
    proxy.plan_every(move |_| Plan {
        to_server: Faults::default().delay(latency),
        to_client: Faults::default().delay(latency),
    });
    proxy
}

/// With these deadlines, a call that waits one out hangs, even if it would then succeed.
fn options(uri: &str) -> ConnectOptions {
    let deadline = 10 * PATIENCE;
    ConnectOptions::try_from(uri)
        .unwrap()
        .connect_deadline(deadline)
        .handshake_deadline(deadline)
        .rpc_deadline(deadline)
        .confirm_deadline(deadline)
        .close_deadline(deadline)
}
