//! Sends the results again that a transaction has returned although the topology has their queues.
//!
//! The acks of that transaction are in effect, so the client has the only copies. It therefore makes
//! one attempt after one repair, and gives the caller what has no confirm by then.

use tokio::time::Instant;
use tracing::Span;

use crate::api::Channel;
use crate::client::publish::decision::Policy;
use crate::client::publish::held_message::HeldMessage;
use crate::client::publish::prepare::is_delayed;
use crate::client::publish::publisher::Publisher;
use crate::client::topology::hold_for::HoldFor;
use crate::client::topology::plan::returns::ReturnedRoute;
use crate::message::IdOrigin;
use crate::outcome::Returned;

/// Takes each result that gets a confirm out of `returned`. `channel` is that of the transaction.
pub(super) async fn send_after_repair(
    publisher: &Publisher,
    channel: &Channel,
    returned: &mut Vec<Returned>,
) {
    let client = &publisher.client;
    let is_repairable = |returned: &mut Returned| {
        let result = &returned.publication;
        client.topology.returned_route(result) == ReturnedRoute::Repairable
            && !is_delayed(&result.message)
    };
    let repairable = Vec::from_iter(returned.extract_if(.., is_repairable));
    if repairable.is_empty() {
        return;
    }

    let messages = Vec::from_iter(repairable.iter().map(|returned| HeldMessage {
        publication: returned.publication.clone(),
        origin: IdOrigin::Ignored,
        span: Span::none(),
    }));
    // After a repair that has failed, the messages then fail without a wait.
    let repairs = async {
        let until = Instant::now() + client.rpc_deadline();
        for message in &messages {
            _ = client
                .repaired(&message.publication, until, HoldFor::Nothing)
                .await;
        }
    };
    tokio::select! {
        biased;
        () = repairs => {}
        _ = channel.closed() => {}
    }

    let messages = Vec::from_iter(&messages);
    let results = publisher
        .publish_held(&messages, Policy::RETURNED_RESULT, None)
        .await;
    let outcomes = repairable.into_iter().zip(results);
    returned.extend(outcomes.filter_map(|(returned, result)| result.is_err().then_some(returned)));
}
