//! The jobs. Each prepares its queues, returns the time of the part that counts, and panics unless
//! the broker shows the right result.

mod consuming;
mod publishing;
mod replays;
mod requests;
mod topologies;
mod workers;

use std::time::Duration;

use crate::trial::Trial;

#[derive(Clone, Copy)]
pub(crate) enum Job {
    ShortLived,
    Publish,
    Ordered,
    Batch,
    FireAndForget,
    Transactions,
    Commit,
    Get,
    PollEmpty,
    QueueLength,
    Subscribe,
    Subscription,
    Subscriptions,
    Stream,
    ConsumeTx,
    ForwardTx,
    WorkerStart,
    WorkerRestart,
    Worker,
    OrderedBy,
    Batches,
    Retry,
    Park,
    Outage,
    ReplayParked,
    ReplayFiltered,
    Request,
    Server,
    Declare,
    WorkQueues,
    Reconnect,
}

impl Job {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Job::ShortLived => "short_lived",
            Job::Publish => "publish",
            Job::Ordered => "ordered",
            Job::Batch => "batch",
            Job::FireAndForget => "fire_and_forget",
            Job::Transactions => "transactions",
            Job::Commit => "commit",
            Job::Get => "get",
            Job::PollEmpty => "poll_empty",
            Job::QueueLength => "queue_length",
            Job::Subscribe => "subscribe",
            Job::Subscription => "subscription",
            Job::Subscriptions => "subscriptions",
            Job::Stream => "stream",
            Job::ConsumeTx => "consume_tx",
            Job::ForwardTx => "forward_tx",
            Job::WorkerStart => "worker_start",
            Job::WorkerRestart => "worker_restart",
            Job::Worker => "worker",
            Job::OrderedBy => "ordered_by",
            Job::Batches => "batches",
            Job::Retry => "retry",
            Job::Park => "park",
            Job::Outage => "outage",
            Job::ReplayParked => "replay_parked",
            Job::ReplayFiltered => "replay_filtered",
            Job::Request => "request",
            Job::Server => "server",
            Job::Declare => "declare",
            Job::WorkQueues => "work_queues",
            Job::Reconnect => "reconnect",
        }
    }

    pub(crate) async fn run(self, trial: &Trial) -> Duration {
        let publisher = trial.client.publisher();
        match self {
            Job::ShortLived => publishing::short_lived(trial).await,
            Job::Publish => publishing::publish(trial, publisher).await,
            Job::Ordered => publishing::publish(trial, publisher.ordered()).await,
            Job::Batch => publishing::batch(trial).await,
            Job::FireAndForget => publishing::fire_and_forget(trial).await,
            Job::Transactions => publishing::transactions(trial).await,
            Job::Commit => publishing::commit(trial).await,
            Job::Get => consuming::get(trial).await,
            Job::PollEmpty => consuming::poll_empty(trial).await,
            Job::QueueLength => consuming::queue_length(trial).await,
            Job::Subscribe | Job::Subscription => consuming::subscription(trial).await,
            Job::Subscriptions => consuming::subscriptions(trial).await,
            Job::Stream => consuming::stream(trial).await,
            Job::ConsumeTx => consuming::consume_tx(trial).await,
            Job::ForwardTx => consuming::forward_tx(trial).await,
            Job::WorkerStart | Job::Worker => workers::worker(trial).await,
            Job::WorkerRestart => workers::restart(trial).await,
            Job::OrderedBy => workers::ordered_by(trial).await,
            Job::Batches => workers::batches(trial).await,
            Job::Retry => workers::retry(trial).await,
            Job::Park => workers::park(trial).await,
            Job::Outage => workers::outage(trial).await,
            Job::ReplayParked => replays::parked(trial).await,
            Job::ReplayFiltered => replays::filtered(trial).await,
            Job::Request => requests::request(trial).await,
            Job::Server => requests::server(trial).await,
            Job::Declare => topologies::declare(trial).await,
            Job::WorkQueues => topologies::work_queues(trial).await,
            Job::Reconnect => topologies::reconnect(trial).await,
        }
    }
}
