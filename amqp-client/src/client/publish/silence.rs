//! Finds a connection that confirms nothing while publishes wait.
//!
//! RabbitMQ stops reading from a connection that keeps sending to a silent queue, and does not say
//! so. Publishes for all other queues then wait too. One destination is not enough for a report,
//! because the rest of the program may still work.
//!
//! The search runs only when health is asked. A publish that waits is in one of these places:
//!
//! | place | it waits for |
//! |---|---|
//! | its channel | the confirm |
//! | the list of those that are [held up](super::held_up) | a channel, or room |
//! | a lane of the [publisher](super::publisher) | its turn |

use std::sync::Arc;
use std::time::Duration;

use amqp_codec::ShortStr;
use tokio::time::Instant;

use super::attempts::Destination;
use super::publisher::Publisher;
use crate::client::session::connections::{Connections, Route};
use crate::client::session::links::Session;
use crate::client::session::pool::Pool;
use crate::message::Publication;

/// Longer than the election of a leader, and half the default deadline of a publish.
const LONG_SILENCE: Duration = Duration::from_secs(15);

/// Has the destination of the oldest publish that waits.
pub(in crate::client) struct Silence {
    pub(in crate::client) exchange: ShortStr<'static>,
    pub(in crate::client) routing_key: ShortStr<'static>,
    pub(in crate::client) time: Duration,
}

/// The older publish sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Age {
    /// At this offset in the outgoing stream.
    Sent(u64),
    HeldUp(Instant),
}

/// Sums up the publishes that wait for one connection.
struct Waiting {
    since: Instant,
    oldest: Option<(Age, ShortStr<'static>, ShortStr<'static>)>,
    has_two_destinations: bool,
}

impl Silence {
    /// Returns one for each connection of the session that is silent.
    pub(in crate::client) fn all(publisher: &Publisher, session: &Session) -> Vec<Silence> {
        let pools = session.publishing_pools().chain(session.spare.pool());
        pools
            .filter_map(|pool| Silence::of(publisher, session, &pool))
            .collect()
    }

    fn of(publisher: &Publisher, session: &Session, pool: &Arc<Pool>) -> Option<Silence> {
        let client = &publisher.client;
        let connection = pool.connection.shared();
        // Each of these has a report of its own, which names the cause.
        let is_explained =
            !pool.connection.is_open() || pool.blocked().is_some() || connection.is_stalled();
        let confirmed_at = || Instant::from_std(connection.confirmed_at());
        if is_explained || confirmed_at().elapsed() < LONG_SILENCE {
            return None;
        }

        let routes = routes_to(pool, &client.connections, session);
        let mut waiting = Waiting::new();
        connection.for_each_awaited_publish(|sent| {
            let since = Instant::from_std(sent.busy_since);
            waiting.add(destination(sent.publication), Age::Sent(sent.start), since);
        });
        client.held_up.for_each(|wait| {
            if routes.contains(&wait.route) {
                let destination = (&wait.exchange, &wait.routing_key);
                waiting.add(destination, Age::HeldUp(wait.since), wait.since);
            }
        });

        // After a publish has expired, the task of its lane needs a moment to list the next one.
        if waiting.oldest.is_none() {
            let next = publisher.find_queued(|route, _| routes.contains(&route));
            let next = next.filter(|next| !client.is_repairing(next))?;
            let now = Instant::now();
            waiting.add(destination(&next), Age::HeldUp(now), now);
        }

        // A confirm may have come during the search.
        let since = client.recorder.waiting_since(waiting.since);
        let time = since.max(confirmed_at()).elapsed();
        let (_, exchange, routing_key) = waiting.oldest.filter(|_| time >= LONG_SILENCE)?;
        let is_for_another = |route, publication: &Publication| {
            routes.contains(&route) && destination(publication) != (&exchange, &routing_key)
        };
        let holds_up_others =
            waiting.has_two_destinations || publisher.find_queued(is_for_another).is_some();
        holds_up_others.then_some(Silence {
            exchange,
            routing_key,
            time,
        })
    }
}

impl Waiting {
    fn new() -> Self {
        Waiting {
            since: Instant::now(),
            oldest: None,
            has_two_destinations: false,
        }
    }

    fn add(&mut self, (exchange, routing_key): Destination<'_>, age: Age, since: Instant) {
        self.since = self.since.min(since);
        if let Some((oldest, other_exchange, other_key)) = &self.oldest {
            self.has_two_destinations |= (exchange, routing_key) != (other_exchange, other_key);
            if *oldest <= age {
                return;
            }
        }
        self.oldest = Some((age, exchange.clone(), routing_key.clone()));
    }
}

fn destination(publication: &Publication) -> Destination<'_> {
    (&publication.exchange, &publication.routing_key)
}

/// The routes whose publishes take the connection of `pool` at present.
fn routes_to(
    pool: &Arc<Pool>,
    connections: &Connections,
    session: &Session,
) -> Vec<Route<'static>> {
    let main = || (!connections.options.publishes_separately()).then(|| session.main.clone());
    let pool_of = |route| match route {
        Route::SpareConnection => session.spare.pool(),
        _ => connections.with_publishing_pool(route, |pool| Some(pool.clone())),
    };
    let mut routes = vec![
        Route::Publishing,
        Route::BesideConsumers,
        Route::SecondConnection,
        Route::SpareConnection,
    ];
    routes.retain(|route| {
        let taken = pool_of(*route).or_else(main);
        taken.is_some_and(|taken| Arc::ptr_eq(&taken, pool))
    });
    routes
}
