//! How the client reaches the broker, and logs in.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use amqp_client::Connection;
use amqp_client::codec::MethodId;
use amqp_client::prelude::*;
use amqp_test_support::account::Account;
use amqp_tests::Proxy;
use amqp_tests::proxy::{self, Faults};

use crate::plan::{Access, Ending};
use crate::world::World;

/// The client renews a token at most this often, however short its lifetime is.
pub(crate) const RENEWAL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct Network {
    world: Arc<World>,
    proxy: Proxy,
    /// Takes the place of the proxy if the user's channels are limited.
    account: Option<Account>,
    /// A connection that `close` has missed would close at the drop of its last handle. These
    /// handles keep it open, so that it is noticed.
    kept: Mutex<Vec<Connection>>,
    /// Each token is its number.
    tokens_issued: AtomicUsize,
}

impl Network {
    pub(crate) async fn start(world: &Arc<World>) -> Arc<Self> {
        let proxy = Proxy::start(world.broker.address()).await;
        if world.plan.has_latency {
            proxy.plan_every(|_| proxy::Plan {
                to_server: Faults::default().delay(Duration::from_millis(1)),
                ..Default::default()
            });
        }
        let account = match world.plan.access {
            Access::LimitOnChannels(limit) => Some(Account::at(world.broker.clone(), limit)),
            Access::Password | Access::Tokens => None,
        };
        Arc::new(Network {
            world: world.clone(),
            proxy,
            account,
            kept: Mutex::default(),
            tokens_issued: AtomicUsize::new(0),
        })
    }

    pub(crate) fn options(self: &Arc<Self>) -> ClientOptions {
        let plan = &self.world.plan;
        let mut connect = ConnectOptions::try_from(self.proxy.uri("%2f")).unwrap();
        if let Some(bytes) = plan.outgoing_buffer {
            connect = connect.outgoing_buffer(bytes);
        }
        if let Some(channels) = plan.channel_max {
            connect = connect.channel_max(channels);
        }

        let network = self.clone();
        let mut options = ClientOptions::new(connect)
            .backoff(Duration::from_millis(2), Duration::from_millis(10))
            .open_with(move |options| network.clone().open(options));
        if plan.separates_connections {
            options = options.separate_connections();
        }
        if plan.access == Access::Tokens {
            let network = self.clone();
            options = options.secret_provider(move || {
                let token = network.issue_token();
                async move { Ok::<_, Error>((token, RENEWAL_INTERVAL)) }
            });
        }
        options
    }

    async fn open(self: Arc<Self>, options: ConnectOptions) -> Result<Connection, Error> {
        if let Some(account) = &self.account {
            let stream = self.world.at_broker(|| account.accept())?;
            return Connection::open_over(stream, options).await;
        }

        let connection = Connection::open(options).await?;
        let plan = &self.world.plan;
        if plan.is_strict() && plan.ending != Ending::DropHandles {
            self.kept.lock().unwrap().push(connection.clone());
        }
        Ok(connection)
    }

    pub(crate) fn drop_kept_connections(&self) {
        drop(std::mem::take(&mut *self.kept.lock().unwrap()));
    }

    /// The number of a connection that has had a channel, and whose close has not reached the proxy.
    pub(crate) fn used_but_unclosed(&self) -> Option<usize> {
        self.proxy.links().iter().position(|link| {
            let sent = link.to_server();
            sent.count_method(MethodId::CHANNEL_OPEN) > 0
                && sent.count_method(MethodId::CONNECTION_CLOSE) == 0
        })
    }

    pub(crate) fn has_connections(&self) -> bool {
        let links = self.proxy.links();
        links.iter().any(|link| !link.has_ended()) || !self.world.broker.clients().is_empty()
    }

    pub(crate) fn has_refused_a_channel(&self) -> bool {
        let has_refused = |account: &Account| account.counts().refusals > 0;
        self.account.as_ref().is_some_and(has_refused)
    }

    fn issue_token(&self) -> String {
        let token = self
            .tokens_issued
            .fetch_add(1, Ordering::SeqCst)
            .to_string();
        self.world.broker.add_password("guest", &token);
        token
    }

    pub(crate) fn expire_all_tokens(&self) {
        for token in 0..self.tokens_issued.load(Ordering::SeqCst) {
            self.world
                .broker
                .expire_password("guest", &token.to_string());
        }
    }

    /// Lets the first token expire as soon as its connection has another. That is no fault.
    pub(crate) async fn expire_first_token_when_renewed(self: Arc<Self>) {
        let first = self.proxy.link(0).await;
        let received = first.to_client();
        while received.count_method(MethodId::CONNECTION_UPDATE_SECRET_OK) == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        self.world.broker.expire_password("guest", "0");
        self.world.reach("a renewed token");
    }
}
