//! Mistakes in TLS end `Client::connect` without a wait, against RabbitMQ.

use std::net::SocketAddr;
use std::time::Duration;

use amqp_client::config::Tls;
use amqp_client::{Client, ClientOptions, ConnectOptions, Error};
use amqp_tests::Version;
use tempfile::TempDir;

use crate::node::{ClientCertificates, Listener, Node, node, soon};
use amqp_tests::pki::{Authority, Validity};

#[tokio::test]
async fn a_mistake_in_tls_ends_the_first_connect_on_v4_3() {
    let node: Node = node(Version::V4_3).await;
    let listener: Listener = Listener::new(node.authority.server(&["127.0.0.1"], Validity::Now));
    let listener: Listener = listener.client_certificates(ClientCertificates::Required);
    let secure: SocketAddr = node.listen(listener).await;
    let directory: TempDir = TempDir::new().unwrap();
    let stranger: Tls = Tls::new().ca_file(Authority::new("Strangers", directory.path()).ca());
    let trusting = || Tls::new().ca_file(node.authority.ca());
    let to = |address: SocketAddr| ConnectOptions::new().address("127.0.0.1", address.port());
    #[rustfmt::skip]
    let mistakes: [(ConnectOptions, &str); 5] = [
        (to(secure), "the connection was not opened (the port needs amqps)"),
        (to(node.broker.address()).tls(trusting()), "cannot connect (the port needs amqp, not amqps)"),
        (to(secure).tls(stranger), "cannot connect (untrusted server certificate)"),
        (to(secure).tls(trusting().server_name("other.example")), "cannot connect (wrong server name)"),
        (to(secure).tls(trusting()), "cannot connect (client certificate missing)"),
    ];
    for (options, expected) in mistakes {
        // A reset may overtake the server's answer, and is retried. Without a limit, only an answer ends the attempts.
        let options: ClientOptions = ClientOptions::new(options)
            .backoff(Duration::ZERO, Duration::ZERO)
            .first_connect(Duration::MAX);
        let error: Error = soon(expected, Client::connect(options)).await.unwrap_err();
        assert_eq!(error.to_string(), expected, "{error:#}");
    }
}
