//! Takes one message from a queue.

use std::sync::Arc;

use amqp_codec::MethodId;

use super::delivery::Delivery;
use super::ending;
use super::life::{Life, Phase};
use super::source::Source;
use super::state::ConsumeState;
use crate::api::Consume;
use crate::client::session::pool::Pool;
use crate::error::{Error, UsageError};

pub(in crate::client) async fn get(
    shared: &Arc<ConsumeState>,
    queue: &str,
) -> Result<Option<Delivery>, Error> {
    let consume = Consume::new(queue);
    let queue = &consume.method()?.queue;
    let _use = shared.topology.use_queue(queue);
    let facts = shared.topology.facts(queue);
    if facts.is_stream == Some(true) {
        return Err(UsageError::NotForStreams(MethodId::BASIC_GET).into());
    }
    ending::wait_for_dropped(shared, queue).await;
    let reading = &(MethodId::BASIC_GET, queue.clone());
    let attempt = |pool: Arc<Pool>| async move {
        if !*shared.connections.consuming.borrow() {
            return Err(shared.connections.why_closed());
        }
        let (name, channel) = (shared.topology.name(queue)?, pool.channel().await?);
        let get = channel.get(name.clone());
        let got = shared
            .connections
            .quarantine
            .watch(reading.clone(), name, &pool.connection, get)
            .await?;
        Ok((channel, got))
    };
    let (channel, got) = shared.read_queue(reading, attempt).await?;
    Ok(got.map(|got| {
        let source = Source::new(consume, channel, None, None);
        source.advance(Phase::Active);
        source.life(Life::hold);
        ending::end_in_background(shared, source.clone(), facts);
        Delivery::new(shared.clone(), source, (got.delivery, None))
    }))
}
