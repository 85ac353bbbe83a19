//! The brokers that the tests run against.

use std::net::SocketAddr;
use std::sync::LazyLock;

use amqp_broker::Permissions;
use amqp_client::codec::ReplyCode;
use amqp_tests::Version;
use amqp_tests::rabbitmq::Vhost;
use tokio::runtime::Runtime;

/// The runtime of the brokers in memory, because tests count the tasks of their own runtime.
static BROKERS: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());

/// The name of a virtual host that needs percent-encoding in a URI.
pub const ODD_VHOST: &str = "a/b %";
/// A virtual host that guest may not use, in memory.
const FORBIDDEN: &str = "forbidden";
/// A user without permissions, in memory.
const NOBODY: &str = "nobody";

/// The broker of a test, with the operations of an operator.
pub enum Broker {
    /// A RabbitMQ node.
    Node(amqp_tests::Broker),
    /// The broker in memory. Each test has its own.
    Memory(amqp_broker::Broker),
}

impl Broker {
    /// The node of this version that all tests share.
    pub async fn shared(version: Version) -> Self {
        Self::Node(amqp_tests::Broker::shared(version).await)
    }

    /// Starts a broker in memory.
    pub async fn in_memory() -> Self {
        let mut builder = amqp_broker::Broker::builder()
            .virtual_host(FORBIDDEN)
            .user(NOBODY, "p")
            .permissions(NOBODY, "test", Permissions::new("^$", "^$", "^$").unwrap())
            // Without the default permissions of guest.
            .user("guest", "guest");
        for vhost in ["/", "test", ODD_VHOST] {
            builder = builder
                .virtual_host(vhost)
                .permissions("guest", vhost, Permissions::all());
        }
        let starting = BROKERS.spawn(builder.start());
        Self::Memory(starting.await.unwrap().unwrap())
    }

    /// Its version of RabbitMQ, or the version whose behaviour it has.
    pub fn version(&self) -> Version {
        match self {
            Self::Node(node) => node.version(),
            Self::Memory(_) => Version::V4_0,
        }
    }

    /// Its series of RabbitMQ, for what differs among those that count as [`Version::V4_0`].
    pub fn series(&self) -> &'static str {
        match self {
            Self::Node(node) => node.series(),
            Self::Memory(_) => "4.0",
        }
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        match self {
            Self::Node(node) => node.address(),
            Self::Memory(broker) => broker.address(),
        }
    }

    /// The URI of the user guest on the default virtual host.
    pub fn uri(&self) -> String {
        match self {
            Self::Node(node) => node.uri(),
            Self::Memory(broker) => broker.url(),
        }
    }

    /// A new virtual host for one test.
    pub async fn vhost(&self, purpose: &str) -> Vhost {
        match self {
            Self::Node(node) => node.vhost(purpose).await,
            Self::Memory(_) => self.vhost_in_memory("test"),
        }
    }

    fn vhost_in_memory(&self, name: &str) -> Vhost {
        Vhost {
            name: name.to_owned(),
            uri: format!("amqp://guest:guest@{}/{name}", self.address()),
        }
    }

    /// A virtual host that guest may not use.
    pub async fn forbidden_vhost(&self) -> Vhost {
        let Self::Node(node) = self else {
            return self.vhost_in_memory(FORBIDDEN);
        };
        let vhost = node.vhost("forbidden").await;
        node.eval(&format!(
            "rabbit_auth_backend_internal:clear_permissions(<<\"guest\">>, <<\"{}\">>, <<\"harness\">>)",
            vhost.name
        ))
        .await;
        vhost
    }

    /// Adds [`ODD_VHOST`].
    pub async fn add_odd_vhost(&self) {
        // In memory this virtual host always exists.
        if let Self::Node(node) = self {
            node.eval(&format!(
                "ok = rabbit_vhost:add(<<\"{ODD_VHOST}\">>, <<\"test\">>), \
                 rabbit_auth_backend_internal:set_permissions(<<\"guest\">>, <<\"{ODD_VHOST}\">>, <<\".*\">>, \
                 <<\".*\">>, <<\".*\">>, <<\"test\">>)"
            ))
            .await;
        }
    }

    /// Adds a user with the password `p` who may connect to the virtual host, and has no other permissions.
    pub async fn user_without_rights(&self, vhost: &Vhost) -> String {
        let Self::Node(node) = self else {
            return NOBODY.to_owned();
        };
        let user = format!("nobody-{}", vhost.name);
        node.eval(&format!(
            "ok = rabbit_auth_backend_internal:add_user(<<\"{user}\">>, <<\"p\">>, <<\"test\">>), \
             ok = rabbit_auth_backend_internal:set_permissions(<<\"{user}\">>, <<\"{}\">>, <<\"^$\">>, <<\"^$\">>, \
             <<\"^$\">>, <<\"test\">>)",
            vhost.name
        ))
        .await;
        user
    }

    /// Whether the queue exists.
    pub async fn has_queue(&self, vhost: &Vhost, queue: &str) -> bool {
        match self {
            Self::Node(node) => {
                let lookup = format!(
                    "rabbit_amqqueue:lookup(rabbit_misc:r(<<\"{}\">>, queue, <<\"{queue}\">>))",
                    vhost.name
                );
                node.eval(&lookup).await != "{error,not_found}"
            }
            Self::Memory(broker) => broker.queue_in(&vhost.name, queue).exists(),
        }
    }

    /// Whether the virtual host has a connection.
    pub async fn has_connections(&self, vhost: &Vhost) -> bool {
        match self {
            Self::Node(_) => self.connections(vhost, "pid").await != "[]",
            Self::Memory(broker) => !broker.clients().is_empty(),
        }
    }

    /// One item of `rabbitmqctl list_connections` for the connections of a virtual host, in Erlang's notation.
    pub async fn connections(&self, vhost: &Vhost, item: &str) -> String {
        self.eval(&format!(
            "[V || [{{vhost, <<\"{}\">>}}, {{_, V}}] <- rabbit_networking:connection_info_all([vhost, {item}])]",
            vhost.name
        ))
        .await
    }

    /// Closes the connections of a virtual host with this text.
    pub async fn close_connections(&self, vhost: &str, reason: &str) {
        match self {
            Self::Node(node) => node.close_connections(vhost, reason).await,
            Self::Memory(broker) => {
                for client in broker.clients() {
                    client.close(ReplyCode::CONNECTION_FORCED, reason);
                }
            }
        }
    }

    /// Evaluates an Erlang expression in the node.
    pub async fn eval(&self, expression: &str) -> String {
        match self {
            Self::Node(node) => node.eval(expression).await,
            Self::Memory(_) => panic!("the broker in memory does not speak Erlang: {expression}"),
        }
    }
}
