//! The connections of one process, which a world can break.

use std::future::pending;
use std::sync::Mutex;
use std::time::Duration;

use amqp_client::Connection;
use amqp_client::error::Error;
use tokio_util::sync::CancellationToken;

use crate::node::Node;
use crate::words::Access;

/// The time from the end of a process to the start of the next one.
pub(crate) const RESTART_DELAY: Duration = Duration::from_millis(500);

pub(crate) struct Links {
    /// Ends the process at once, with its connections.
    pub(crate) kill: CancellationToken,
    /// Breaks the connections that are open now.
    cut: Mutex<CancellationToken>,
}

impl Links {
    pub(crate) fn new() -> Self {
        let kill = CancellationToken::new();
        let cut = Mutex::new(kill.child_token());
        Self { kill, cut }
    }

    pub(crate) async fn connect(&self, node: &Node, access: Access) -> Result<Connection, Error> {
        self.stand_still_if_killed().await;
        let cut = self.cut.lock().unwrap().clone();
        node.connect(access, cut).await
    }

    pub(crate) fn cut(&self) {
        let mut cut = self.cut.lock().unwrap();
        cut.cancel();
        *cut = self.kill.child_token();
    }

    /// The tasks that a client has spawned outlive the process, and must have no effect.
    pub(crate) async fn stand_still_if_killed(&self) {
        if self.kill.is_cancelled() {
            pending().await
        }
    }
}
