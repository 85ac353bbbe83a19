//! Asks the broker how many results fit into the limited queues on their route. Unlike another
//! attempt, that leaves no copy in the other queues.

use amqp_codec::ShortStr;

use super::window::Room;
use crate::client::consume::client_context::ClientContext;
use crate::client::session::connections::Route;
use crate::client::topology::facts::{Fact, QueueFacts};
use crate::error::Error;
use crate::message::Publication;

pub(super) enum Answer {
    Room(Room),
    /// Has the local name of the queue.
    Full(ShortStr<'static>),
}

/// Fails if a queue is missing or down, or if the user may not ask.
pub(super) async fn ask(client: &ClientContext, result: &Publication) -> Result<Answer, Error> {
    // With only one queue, an attempt is as harmless, and more exact.
    if result.exchange.is_empty() {
        return Ok(Answer::Room(Room::Unknown));
    }

    let topology = &client.topology;
    let route = topology.route_of_key(&result.exchange, &result.routing_key);
    let mut least: Option<u64> = None;
    for (queue, facts) in route.queues {
        let Some(limit) = limit_to_ask_for(facts) else {
            continue;
        };
        let connections = &client.connections;
        let pool = connections.pool(Route::SecondConnection).await;
        let pool = pool.ok_or_else(|| connections.why_closed())?;
        let found = pool.inspect(&topology.name(&queue)?).await?;
        match room(facts, limit, found.message_count.into()) {
            0 => return Ok(Answer::Full(queue)),
            room => least = Some(least.map_or(room, |least| least.min(room))),
        }
    }
    Ok(Answer::Room(least.map_or(Room::Unknown, Room::For)))
}

/// The broker tells no client the bytes of a queue. And a question counts as a use, which would keep
/// an abandoned queue from expiring.
fn limit_to_ask_for(facts: QueueFacts) -> Option<u64> {
    let is_worth_asking = facts.rejects_publish == Fact::Yes && facts.is_temporary != Fact::Yes;
    facts.max_length.filter(|_| is_worth_asking)
}

fn room(facts: QueueFacts, limit: u64, length: u64) -> u64 {
    match facts.may_still_refuse(length, limit) {
        true => 0,
        false => limit.saturating_sub(length),
    }
}
