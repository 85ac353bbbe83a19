//! Moves the [publishers](crate::client::session::publishers) of a session to its second connection.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::client::backoff::Backoff;
use crate::client::session::connections::Connections;
use crate::client::session::links::Session;
use crate::client::session::pool::Pool;
use crate::client::session::publishers::{LONGEST_WAIT, Place};

/// A refused attempt is logged at both ends, and may take a connection that another program needs.
/// Any other attempt holds up the publishes.
const FIRST_PAUSE: Duration = Duration::from_secs(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(300);

pub(super) async fn move_publishers(connections: &Connections, session: &Session) -> ! {
    connections.wants_move().await;
    let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
    loop {
        session.publishers.enter(Place::Moving);
        let second = tokio::select! {
            biased;
            second = prepare(session) => second,
            _ = timeout(LONGEST_WAIT, session.publishers.move_ended()) => None,
        };
        if let Some(second) = second
            && session.publishers.end_move(Place::OnSecond)
        {
            second.connection.closed().await;
            backoff.reset();
            continue;
        }

        session.publishers.end_move(Place::OnMain);
        if !session.second.is_opening() {
            sleep(backoff.next()).await;
        }
        while session.second.get().await.is_none() {
            sleep(backoff.next()).await;
        }
    }
}

/// Returns the second connection once no publish there can overtake an earlier one.
async fn prepare(session: &Session) -> Option<Arc<Pool>> {
    let second = session.second.get().await?;
    session.main.close_shared_at_rest().await;
    Some(second)
}
