//! What the delivery of a basic.get shares with the task that keeps its channel.
//!
//! ```text
//!         settled, or dropped and requeued
//!  Held ------------------------------------> Over
//!    |   dropped at its last delivery          ^
//!    +-----------> Saving ---------------------+
//! ```

use amqp_codec::ShortStr;
use tokio::sync::watch;

use crate::api::Channel;
use crate::client::metrics::labels::Label;
use crate::proto::Behaviour;

pub(super) struct Got {
    pub(super) queue: ShortStr<'static>,
    pub(super) label: Label,
    pub(super) broker: Behaviour,
    pub(super) channel: Channel,
    /// Whether the queue would drop the message if the application did.
    pub(super) needs_copy: bool,
    pub(super) stage: watch::Sender<Stage>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Held,
    Saving,
    Over,
}

impl Got {
    pub(super) fn enter(&self, stage: Stage) {
        self.stage.send_replace(stage);
    }

    /// Returns the first stage for which `holds` is true.
    pub(super) async fn wait_for(&self, holds: fn(&Stage) -> bool) -> Stage {
        let mut stages = self.stage.subscribe();
        let stage = stages.wait_for(holds).await;
        stage.map_or(Stage::Over, |stage| *stage)
    }
}
