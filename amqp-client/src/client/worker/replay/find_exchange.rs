//! Declares or finds the exchange through which a replayed message keeps its routing keys.

use std::sync::Arc;

use crate::client::broker_errors::ErrorClass;
use crate::client::session::pool::Pool;
use crate::client::worker::retries::retry_exchanges;
use crate::error::Error;

/// Returns the exchange through which a message can keep its routing keys, if the user may use it.
pub(super) async fn find_fanout(pool: &Arc<Pool>, queue: &str) -> Result<Option<String>, Error> {
    if !pool.connection.broker().keeps_dead_letters {
        return Ok(None);
    }
    let exchange = retry_exchanges::exchange(queue);
    let declare = async {
        let channel = pool.channel().await?;
        channel
            .exchange_declare(retry_exchanges::declaration(&exchange))
            .await?;
        channel.bind(retry_exchanges::binding(queue)).await
    };
    // If the broker refuses that, an operator may have made the exchange.
    is_accepted(declare.await)?;

    let may_publish = is_accepted(retry_exchanges::try_publish(pool, &exchange).await)?;
    Ok(may_publish.then_some(exchange))
}

/// Fails if the answer is unknown.
fn is_accepted(result: Result<(), Error>) -> Result<bool, Error> {
    match result {
        Err(error) if ErrorClass::of(&error).is_temporary() => Err(error),
        result => Ok(result.is_ok()),
    }
}
