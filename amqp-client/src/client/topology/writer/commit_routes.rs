//! Looks up the route of a commit's message, and keeps the broker's answers about its queues.

use amqp_codec::MethodId;

use super::Writer;
use crate::client::broker_errors::ErrorClass;
use crate::client::session::connections::Route;
use crate::client::session::quarantine::Suspect;
use crate::client::topology::commit_route::{CommitRoute, Lookup, Scope, Unasked};
use crate::client::topology::record::TypeAnswer;
use crate::error::ErrorKind;
use crate::message::Publication;

impl Writer {
    /// Returns the route of a message by the queues of the topology, and asks nothing.
    pub(in crate::client) fn known_commit_route(&self, publication: &Publication) -> CommitRoute {
        self.look_up_route(publication, Scope::Topology).route
    }

    /// Whether the route of a message is known, if the queues that it names count too.
    pub(in crate::client) fn knows_named_route(&self, publication: &Publication) -> bool {
        self.look_up_route(publication, Scope::NamedQueues).route != CommitRoute::Unknown
    }

    /// Returns the route of a message as far as it is known, and what to ask about next.
    pub(in crate::client) fn look_up_route(
        &self,
        publication: &Publication,
        scope: Scope,
    ) -> Lookup {
        let routes = match scope {
            Scope::Topology => &self.commit_routes,
            Scope::NamedQueues => &self.named_routes,
        };
        let record = &self.plan.lock().record;
        routes.lock().get(publication, record, |message, record| {
            Lookup::of(message, record, scope)
        })
    }

    /// Asks unless the answer is known. An answer lasts for the connection.
    pub(in crate::client) async fn learn_type(&self, queue: &Unasked) {
        let _turn = self.asking.lock().await;
        let name = queue.name();
        let has_answer = match queue {
            Unasked::InTopology(_) => self.queue(name, |node| node.type_answer).is_some(),
            Unasked::Named(_) => self.plan.lock().record.foreign_type(name).is_some(),
        };
        if !has_answer && let Some(answer) = self.ask_about_queue(queue).await {
            self.update(|plan, _| plan.record.note_answer(name, answer));
        }
    }

    /// Returns `None` if there is no answer to keep. The question waits for no reconnect and no
    /// channel.
    async fn ask_about_queue(&self, queue: &Unasked) -> Option<TypeAnswer> {
        let session = self.connections.open_session()?;
        let suspect = Suspect::reading(&(MethodId::BASIC_CONSUME, queue.name().clone()));
        // On the connection of the consumers, the answer could wait behind a slow one.
        let route = match self.connections.quarantine.contains(&suspect) {
            true => Route::SpareConnection,
            false => Route::Publishing,
        };
        let pool = self.connections.pool_of(&session, route, None).await;
        let pool = pool.filter(|pool| pool.has_free_channel())?;

        let error = match self.ask_queue_type(&pool, queue.name()).await {
            Ok(answers) => {
                let named = answers.queue_type;
                return Some(named.map_or(TypeAnswer::Withheld, TypeAnswer::Named));
            }
            Err(error) => error,
        };
        let lasts = match (queue, ErrorClass::of(&error)) {
            (Unasked::InTopology(_), _) | (_, ErrorClass::Refused | ErrorClass::Locked) => true,
            // Outside of the topology, nothing would tell the client that the queue is back.
            (_, ErrorClass::Gone | ErrorClass::Unavailable | ErrorClass::Expired) => false,
        };
        (lasts && error.kind() == ErrorKind::ChannelClosed).then_some(TypeAnswer::Withheld)
    }
}
