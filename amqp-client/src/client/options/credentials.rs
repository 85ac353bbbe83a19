//! Secrets that expire.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::short;
use tokio::time::{Instant, sleep, timeout};

use crate::api::Connection;
use crate::auth::Secret;
use crate::client::backoff::Backoff;
use crate::client::user_code;
use crate::config::NEVER;
use crate::error::Error;

/// The shortest time between two renewals, whatever the lifetime.
const MIN_INTERVAL: Duration = Duration::from_millis(250);

type Fetching = Pin<Box<dyn Future<Output = Result<(Secret, Duration), Error>> + Send>>;

/// The application's function that returns a secret and its lifetime.
#[derive(Clone)]
pub(in crate::client) struct Provider(
    pub(in crate::client) Arc<dyn Fn() -> Fetching + Send + Sync>,
);

impl Provider {
    /// Returns a secret, and the time at which it expires.
    pub(in crate::client) async fn fetch(
        &self,
        within: Duration,
    ) -> Result<(Secret, Instant), Error> {
        let (provide, asked) = (self.0.clone(), Instant::now());
        let fetching = user_code::run(async move { provide().await });
        let late = |_| Error::other(format!("the secret provider took longer than {within:?}"));
        let (secret, lifetime) = timeout(within, fetching).await.map_err(late)??;
        Ok((secret, asked + lifetime.min(NEVER)))
    }

    /// Renews the secret of a connection whenever half of its lifetime is over.
    pub(in crate::client) async fn keep_fresh(
        &self,
        connection: &Connection,
        mut expires: Instant,
        within: Duration,
        report: impl Fn(Error),
    ) -> ! {
        let halfway = |expires: Instant| {
            (expires.saturating_duration_since(Instant::now()) / 2).max(MIN_INTERVAL)
        };
        loop {
            sleep(halfway(expires)).await;
            let mut backoff = Backoff::quick();
            let renew = async || {
                let (secret, expires) = self.fetch(within).await?;
                let renewed = connection.update_secret(secret, short!("renewal")).await;
                renewed.map(|()| expires)
            };
            expires = loop {
                match renew().await {
                    Ok(expires) => break expires,
                    Err(error) => report(error),
                }
                // While the old secret is valid, no delay outlasts it.
                let is_valid = Instant::now() < expires;
                let longest = if is_valid { halfway(expires) } else { NEVER };
                sleep(backoff.next().min(longest)).await;
            };
        }
    }
}
