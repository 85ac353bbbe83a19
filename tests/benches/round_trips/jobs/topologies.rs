//! Declaring and restoring a topology. The size of these jobs is a number of queues.
//!
//! The queues exist already, as at each start of a service but the first. Otherwise the time that
//! RabbitMQ takes to create them would hide the round trips. The exchange and the bindings are new.

use std::time::Duration;

use amqp_client::prelude::*;
use amqp_tests::proxy::Ending;
use futures_util::future::try_join_all;

use crate::trial::{Trial, timed};

const DELAY: Duration = Duration::from_secs(3600);

/// Declares an exchange, and queues that are bound to it.
pub(super) async fn declare(trial: &Trial) -> Duration {
    let fanout = Fanout::new(trial);
    declare_bound(trial, &fanout, fanout.plain_queues(trial)).await
}

/// The same with work queues, each with its queue for dead letters and a delay queue.
pub(super) async fn work_queues(trial: &Trial) -> Duration {
    let fanout = Fanout::new(trial);
    let add = |topology: Topology, queue: &String| {
        let (topology, delay_queue) = topology.work_queue(queue).delay_queue(queue, DELAY);
        trial.delete_later(&delay_queue);
        trial.delete_later(&format!("{queue}.dead"));
        topology
    };
    let queues = fanout.queues.iter().fold(Topology::new(), add);
    declare_bound(trial, &fanout, queues).await
}

async fn declare_bound(trial: &Trial, fanout: &Fanout, queues: Topology) -> Duration {
    trial.near.declare(queues.clone()).await.unwrap();
    let topology = fanout.bind(queues);
    let time = timed(async { trial.client.declare(topology).await.unwrap() }).await;

    fanout.publish(trial).await;
    for queue in &fanout.queues {
        trial.expect_length(queue, 1).await;
    }
    time
}

/// From the new connection until the subscription of each queue has a message. The random delay
/// before that connection does not count.
pub(super) async fn reconnect(trial: &Trial) -> Duration {
    let fanout = Fanout::new(trial);
    let topology = fanout.bind(fanout.plain_queues(trial));
    trial.client.declare(topology).await.unwrap();
    let subscribe = |queue| trial.client.consume(Consume::new(queue));
    let starts = fanout.queues.iter().map(subscribe);
    let mut subscriptions = try_join_all(starts).await.unwrap();

    trial.link.refuse(true).await;
    trial.link.cut_all(Ending::Reset);
    for queue in &fanout.queues {
        trial.expect_consumers(queue, 0).await;
    }
    fanout.publish(trial).await;
    trial.delete(std::slice::from_ref(&fanout.exchange)).await;

    let next_connection = trial.link.links().len();
    trial.link.refuse(false).await;
    trial.link.link(next_connection).await;
    let time = timed(ack_one_of_each(&mut subscriptions)).await;

    let mut state = trial.client.state();
    state.wait_for(State::is_ready).await.unwrap();
    // Only a restored exchange with restored bindings can route this message.
    fanout.publish(trial).await;
    ack_one_of_each(&mut subscriptions).await;
    time
}

async fn ack_one_of_each(subscriptions: &mut [Subscription]) {
    for subscription in subscriptions {
        subscription.next().await.unwrap().ack();
    }
}

struct Fanout {
    exchange: String,
    queues: Vec<String>,
}

impl Fanout {
    fn new(trial: &Trial) -> Self {
        let queue = |number: usize| trial.name(&number.to_string());
        Fanout {
            exchange: trial.name("fanout"),
            queues: (0..trial.size).map(queue).collect(),
        }
    }

    fn plain_queues(&self, trial: &Trial) -> Topology {
        let declarations = self.queues.iter().map(|queue| trial.declaration(queue));
        declarations.fold(Topology::new(), Topology::queue)
    }

    /// Adds the exchange and the bindings.
    fn bind(&self, queues: Topology) -> Topology {
        let exchange = ExchangeDeclare::new(&self.exchange, ExchangeKind::Fanout).durable();
        let binding = |queue| Binding::queue(queue).to(&self.exchange);
        let bindings = self.queues.iter().map(binding);
        bindings.fold(queues.exchange(exchange), Topology::binding)
    }

    async fn publish(&self, trial: &Trial) {
        let publisher = trial.near.publisher();
        let published = publisher.publish(&self.exchange, "", Message::new("to all"));
        published.await.unwrap();
    }
}
