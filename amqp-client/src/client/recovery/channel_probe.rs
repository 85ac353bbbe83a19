//! Raises the [budget of channels](ChannelBudget) when callers lack one, and looks for room for
//! spare channels. The broker's limit covers all connections, so a connection that carries nothing
//! else can find out how many are free.

use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};

use crate::api::{Channel, Connection};
use crate::client::backoff::Backoff;
use crate::client::options::{Link, Role};
use crate::client::session::connections::Connections;
use crate::client::session::pool::{COUNT_LAG, ChannelBudget, Lack, Probing};
use crate::config::ConnectOptions;
use crate::error::Error;

/// `connect` leads to the node of the main connection.
pub(super) async fn find_channels(connections: &Connections, connect: &ConnectOptions) -> ! {
    let budget: &ChannelBudget = &connections.channel_budget;
    let mut backoff = Backoff::slow();
    loop {
        let lack: Lack = budget.lack().await;
        let has_grown: bool = match open(connections, connect).await {
            Ok(link) => probe(budget, link.connection, lack).await,
            // The broker may allow only one connection.
            Err(_) => {
                lack == Lack::Stuck
                    && budget.may_risk_one()
                    && budget.raise_to(budget.open_channels() + 1)
            }
        };
        let stuck = async { while budget.lack().await != Lack::Stuck {} };
        match lack {
            _ if has_grown => backoff.reset(),
            Lack::Stuck => sleep(backoff.next()).await,
            // A caller who is stuck needs fewer free channels than this probe did.
            Lack::Slow => drop(timeout(backoff.next(), stuck).await),
        }
    }
}

/// Tries whether the broker has room for spare channels, whenever a caller wants to know.
pub(super) async fn find_headroom(connections: &Connections, connect: &ConnectOptions) -> ! {
    let budget = &connections.channel_budget;
    loop {
        let more = budget.headroom.wanted(|| budget.open_channels()).await;
        let Ok(link) = open(connections, connect).await else {
            budget.headroom.note_trial(None);
            continue;
        };
        let _trial = budget.headroom.trial.lock().await;
        let channels = open_many(&link.connection, more).await;
        let found = channels
            .as_ref()
            .ok()
            .map(|channels| budget.open_channels() + channels.len());
        // The connection is closed even if `close` returns an error.
        let _ = link.connection.close().await;
        sleep(COUNT_LAG).await;
        budget.headroom.note_trial(found);
    }
}

async fn open(connections: &Connections, connect: &ConnectOptions) -> Result<Link, Error> {
    let options = &connections.options;
    options.attempt(connect.clone(), Role::Probe).await
}

/// RabbitMQ counts channels late, and lets a burst through. So the last one comes after a pause.
async fn open_many(connection: &Connection, count: usize) -> Result<Vec<Channel>, Error> {
    let mut channels = try_join_all((1..count).map(|_| connection.open_channel())).await?;
    sleep(COUNT_LAG).await;
    channels.push(connection.open_channel().await?);
    Ok(channels)
}

/// Opens the channels that a larger budget would add. Returns whether the budget has grown.
async fn probe(budget: &ChannelBudget, connection: Connection, lack: Lack) -> bool {
    let _probing: Probing<'_> = budget.begin_probe();
    let Some((larger, reserve)) = budget.next_step(lack) else {
        return false;
    };
    let mut channels: Vec<Channel> = Vec::new();
    // One at a time, because RabbitMQ counts them late, and would let a burst through.
    while budget.open_channels() + channels.len() < larger + reserve
        && let Ok(channel) = connection.open_channel().await
    {
        channels.push(channel);
    }
    let possible: usize = budget.open_channels() + channels.len();
    // The connection is closed even if `close` returns an error.
    let _ = connection.close().await;
    budget.note_end_of_probe(&connection.closed().await);
    sleep(COUNT_LAG).await;
    budget.raise_to(possible.saturating_sub(reserve))
}
