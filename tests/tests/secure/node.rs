//! A node of each version with all login mechanisms. Each test can open its own TLS listeners.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use amqp_client::Error;
use amqp_client::{ConnectOptions, Connection, Message, Outcome, QueueDeclare};
pub(crate) use amqp_test_support::wait::soon;
use amqp_tests::{Broker, Version};

use amqp_tests::pki::{Authority, Certified, Validity};

/// A node, and the authority that it trusts and whose certificates it has.
pub(crate) struct Node {
    pub(crate) broker: Broker,
    pub(crate) authority: Authority,
}

/// The settings of a TLS listener.
pub(crate) struct Listener {
    certified: Certified,
    client_certificates: ClientCertificates,
    versions: &'static str,
    authority: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientCertificates {
    Ignored,
    Wanted,
    Required,
}

/// The node of this version that all tests of this run share, with an authority for this test.
pub(crate) async fn node(version: Version) -> Node {
    let mut mechanisms = vec!["PLAIN", "AMQPLAIN", "EXTERNAL", "RABBIT-CR-DEMO"];
    if version != Version::V3_10 {
        mechanisms.push("ANONYMOUS");
    }
    let mechanisms = mechanisms.iter().enumerate();
    let mechanisms: Vec<_> = mechanisms
        .map(|(index, name)| format!("auth_mechanisms.{} = {name}", index + 1))
        .collect();
    let broker = Broker::builder(version)
        .plugin("rabbitmq_auth_mechanism_ssl")
        .config(&mechanisms.join("\n"))
        .config("ssl_cert_login_from = common_name")
        // The node refuses EXTERNAL unless its own options require certificates.
        .config("ssl_options.verify = verify_peer\nssl_options.fail_if_no_peer_cert = true")
        .shared("login")
        .await;
    // Listeners start with the options of the application, and need the `ssl` application.
    broker.eval("application:ensure_all_started(ssl)").await;
    // The directory goes with the node's.
    let directory = tempfile::tempdir_in(broker.directory()).unwrap().keep();
    let authority = Authority::new("The tests", &directory);
    Node { broker, authority }
}

impl Node {
    /// A listener with a certificate for localhost and 127.0.0.1, of TLS 1.2 and 1.3.
    pub(crate) async fn usual_listener(&self) -> SocketAddr {
        let names = ["localhost", "127.0.0.1"];
        self.listen(Listener::new(self.authority.server(&names, Validity::Now)))
            .await
    }

    /// Opens a listener.
    pub(crate) async fn listen(&self, listener: Listener) -> SocketAddr {
        let path = |path: &Path| path.display().to_string();
        let Listener {
            certified,
            client_certificates,
            versions,
            authority,
        } = listener;
        let (verify, required) = match client_certificates {
            ClientCertificates::Ignored => ("verify_none", false),
            ClientCertificates::Wanted => ("verify_peer", false),
            ClientCertificates::Required => ("verify_peer", true),
        };
        let port = amqp_tests::address::reserved().port();
        let options = format!(
            "[{{cacertfile, \"{}\"}}, {{certfile, \"{}\"}}, {{keyfile, \"{}\"}}, {{verify, {verify}}}, \
              {{fail_if_no_peer_cert, {required}}}, {{versions, {versions}}}]",
            path(&authority.unwrap_or(self.authority.ca())),
            path(&certified.certificate),
            path(&certified.key),
        );
        self.broker
            .eval(&format!(
                "ok = rabbit_networking:start_ssl_listener({{\"127.0.0.1\", {port}}}, {options}, 1)"
            ))
            .await;
        (Ipv4Addr::LOCALHOST, port).into()
    }

    /// Adds a user with these rights on the virtual host `/`.
    pub(crate) async fn add_user(&self, name: &str, password: &str) {
        self.broker.eval(&format!(
                "ok = rabbit_auth_backend_internal:add_user(<<\"{name}\">>, <<\"{password}\">>, <<\"tests\">>), \
                 ok = rabbit_auth_backend_internal:set_permissions(<<\"{name}\">>, <<\"/\">>, <<\".*\">>, <<\".*\">>, \
                 <<\".*\">>, <<\"tests\">>)"
            ))
            .await;
    }

    /// The user of a connection, by the name of the connection.
    pub(crate) async fn user_of(&self, connection_name: &str) -> String {
        self.broker
            .eval(&format!(
                "[U || [{{user, U}}, {{client_properties, P}}] <- \
                 rabbit_networking:connection_info_all([user, client_properties]), is_list(P), \
                 {{<<\"connection_name\">>, longstr, <<\"{connection_name}\">>}} <- P]"
            ))
            .await
    }
}

impl Listener {
    pub(crate) fn new(certified: Certified) -> Self {
        Listener {
            certified,
            client_certificates: ClientCertificates::Ignored,
            versions: "['tlsv1.2', 'tlsv1.3']",
            authority: None,
        }
    }

    pub(crate) fn client_certificates(mut self, client_certificates: ClientCertificates) -> Self {
        self.client_certificates = client_certificates;
        self
    }

    /// Trusts the clients of this authority instead of the node's.
    pub(crate) fn authority(mut self, file: PathBuf) -> Self {
        self.authority = Some(file);
        self
    }

    /// A list in Erlang's notation.
    pub(crate) fn versions(mut self, versions: &'static str) -> Self {
        self.versions = versions;
        self
    }
}

pub(crate) async fn connect(options: ConnectOptions) -> Result<Connection, Error> {
    soon("a connection or an error", Connection::open(options)).await
}

/// Opens a connection, publishes a message and gets it, so that bytes pass in both directions.
pub(crate) async fn works(options: ConnectOptions) -> Connection {
    let connection = match connect(options).await {
        Ok(connection) => connection,
        Err(error) => panic!("{error}"),
    };
    exchange(&connection).await;
    connection
}

/// Publishes a message of several frames to a new queue, and gets it.
pub(crate) async fn exchange(connection: &Connection) {
    let body: Vec<u8> = (0..400_000_u32).map(|n| n as u8 ^ (n >> 8) as u8).collect();
    let channel = soon("a channel", connection.open_channel()).await.unwrap();
    let channel = soon("confirms", channel.confirm_select()).await.unwrap();
    let declare = QueueDeclare::default().exclusive();
    let queue = soon("a queue", channel.queue_declare(declare))
        .await
        .unwrap()
        .name;
    let message = Message::new(body.clone()).mandatory();
    let confirm = channel.publish("", queue.clone(), message).await.unwrap();
    assert_eq!(soon("the confirm", confirm).await, Outcome::Acked);
    let got = soon("the message", channel.get_no_ack(queue))
        .await
        .unwrap();
    let (got, _) = got.unwrap().delivery.into_parts();
    assert!(got == body, "the body is not what was sent");
}
