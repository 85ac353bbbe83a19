//! Takes a node away, and brings it back.

use std::ops::Range;
use std::time::{Duration, Instant};

use amqp_tests::{Cluster, Version};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::members;
use crate::node;
use crate::outage::{Outage, Phase, Trouble};

/// The node returns after this time, even if the clients have not got past its absence.
const LONGEST_OUTAGE: Duration = Duration::from_secs(20);

/// The pace is that of the clients, so that a slow machine checks as much as a fast one.
#[derive(Default)]
pub(super) struct Gates {
    departure: watch::Sender<()>,
    comeback: watch::Sender<()>,
}

/// Each delays that step of the outage, until it and its clones are dropped.
#[derive(Clone)]
pub(super) struct Holds {
    pub(super) departure: watch::Receiver<()>,
    pub(super) comeback: watch::Receiver<()>,
}

impl Gates {
    pub(super) fn hold(&self) -> Holds {
        Holds {
            departure: self.departure.subscribe(),
            comeback: self.comeback.subscribe(),
        }
    }
}

/// Returns when the cluster was not whole.
pub(super) async fn cause(
    cluster: &Cluster,
    outage: &Outage,
    gates: &Gates,
    shortest: Duration,
) -> Range<Instant> {
    gates.departure.closed().await;
    cluster.node(outage.victim).sync().await;
    outage.phase.send_replace(Phase::Leaving);
    let began = Instant::now();
    leave(cluster, outage).await;
    outage.phase.send_replace(Phase::Away);
    let _ = tokio::join!(
        sleep(shortest),
        timeout(LONGEST_OUTAGE, gates.comeback.closed())
    );
    come_back(cluster, outage).await;
    cluster.until_whole().await;
    outage.phase.send_replace(Phase::Over);
    began..Instant::now()
}

async fn leave(cluster: &Cluster, outage: &Outage) {
    let victim = cluster.node(outage.victim);
    match outage.trouble {
        Trouble::Kill => victim.kill().await,
        Trouble::CutOff => cluster.cut_off(outage.victim).await,
        Trouble::Stop => victim.stop().await,
        Trouble::Freeze => victim.pause(),
        Trouble::Maintenance => cluster.drain(outage.victim).await,
    }
}

async fn come_back(cluster: &Cluster, outage: &Outage) {
    let victim = cluster.node(outage.victim);
    match outage.trouble {
        // Some of these queues start by themselves, so only the hopeless ones are deleted.
        Trouble::Kill => {
            let leaderless = members::leaderless(cluster, outage.victim).await;
            let broken = members::only_on(cluster, outage.victim, &leaderless).await;
            node::start_again(victim).await;
            println!("deleting the quorum queues that have only one member: {broken}");
            members::delete(cluster, &broken).await;
            println!("calling elections in the quorum queues without a leader: {leaderless}");
            members::elect(cluster, &leaderless).await;
        }
        Trouble::Stop => node::start_again(victim).await,
        Trouble::CutOff if cluster.version() == Version::V4_3 => cluster.heal(outage.victim).await,
        // Only a restart mends a split Mnesia.
        Trouble::CutOff => {
            victim.kill().await;
            let broken = members::never_started(cluster, outage.victim).await;
            node::start_again(victim).await;
            println!("deleting the quorum queues that never started: {broken}");
            members::delete(cluster, &broken).await;
        }
        Trouble::Freeze => victim.resume(),
        Trouble::Maintenance => cluster.revive(outage.victim).await,
    }
}
