use std::time::Duration;

use amqp_client::prelude::*;
use tokio::time::sleep;

use super::actor::{Actor, MESSAGES};
use crate::plan::Role;

/// Without a fault, a client that has been ready stays ready, whatever the other actors do.
pub(super) async fn watch(actor: Actor, client: Client) -> Option<()> {
    let plan = &actor.world.plan;
    let must_stay_ready = plan.is_calm() && !plan.roles.contains(&Role::OutliveDeletion);
    let mut was_ready = false;
    for _ in 0..3 * MESSAGES {
        let health = client.health();
        if was_ready && must_stay_ready {
            assert!(health.is_ready() || actor.world.is_closing(), "{health}");
        }
        was_ready = health.is_ready();

        drop((client.metrics(), format!("{client:?}")));
        sleep(Duration::from_millis(1)).await;
    }
    Some(())
}
