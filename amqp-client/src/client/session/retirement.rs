//! Lets consumers end before the client closes a connection that is still good. The close would
//! count against the delivery limit of their messages.

use tokio::sync::watch;

use super::watched::Watched;

#[derive(Default)]
pub(in crate::client) struct Retirement {
    is_due: Watched<bool>,
    /// Each consumer holds a receiver.
    consumers: watch::Sender<()>,
}

impl Retirement {
    /// The close waits until the result is dropped.
    pub(in crate::client) fn delay(&self) -> watch::Receiver<()> {
        self.consumers.subscribe()
    }

    pub(in crate::client) async fn due(&self) {
        self.is_due.wait_for(|is_due| *is_due).await;
    }

    /// Tells the consumers, and waits until they have ended.
    pub(in crate::client) async fn announce(&self) {
        self.is_due.replace(true);
        self.consumers.closed().await;
    }
}
