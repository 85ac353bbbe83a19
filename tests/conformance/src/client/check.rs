//! A check of clients: a rule, and what the server plays to test it.

use futures_util::future::LocalBoxFuture;

use super::session::Session;
use super::stop::Stop;
use crate::judge::check::{Builder, Check};

/// The document of RabbitMQ that most rules on extensions cite.
pub(super) const CONFIRMS: &str = "Consumer Acknowledgements and Publisher Confirms";

pub(crate) struct ClientCheck {
    pub(crate) rule: Check,
    body: Box<dyn Play>,
}

impl ClientCheck {
    pub(super) async fn play(&self, session: &mut Session<'_>) -> Result<(), Stop> {
        self.body.play(session).await
    }
}

impl Builder {
    /// What it does to a client.
    pub(super) fn play<F>(self, play: F) -> ClientCheck
    where
        F: AsyncFn(&mut Session<'_>) -> Result<(), Stop> + 'static,
    {
        ClientCheck {
            rule: self.without_body(),
            body: Box::new(play),
        }
    }
}

/// An async closure behind a pointer.
trait Play {
    fn play<'a>(&'a self, session: &'a mut Session<'_>) -> LocalBoxFuture<'a, Result<(), Stop>>;
}

impl<F: AsyncFn(&mut Session<'_>) -> Result<(), Stop>> Play for F {
    fn play<'a>(&'a self, session: &'a mut Session<'_>) -> LocalBoxFuture<'a, Result<(), Stop>> {
        Box::pin(self(session))
    }
}
