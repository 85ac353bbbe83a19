//! What is no broker to check is said in one sentence, with an exit status of its own.

use std::net::{Ipv4Addr, SocketAddr};

use amqp_conformance::Target;
use amqp_conformance::preflight::{Unfit, preflight};
use amqp_tests::{Broker, Version};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::support::START;

async fn unfit(uri: &str) -> Unfit {
    unfit_within(uri, 1.0).await
}

/// Of a server that is silent, which need not be waited for long.
async fn unfit_soon(uri: &str) -> Unfit {
    unfit_within(uri, 0.1).await
}

async fn unfit_within(uri: &str, factor: f64) -> Unfit {
    let target = Target::parse(uri).expect("a URI");
    preflight(&target, factor)
        .await
        .expect_err("no broker to check")
}

/// A server that does this with every connection.
async fn server<F: Future<Output = ()> + Send + 'static>(
    serve: impl Fn(TcpStream) -> F + Send + Sync + 'static,
) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .expect("a free port");
    let address = listener
        .local_addr()
        .expect("a bound socket has an address");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    address
}

#[tokio::test]
async fn closed_port() {
    let address = amqp_tests::address::reserved();
    let unfit = unfit(&format!("amqp://{address}")).await;
    assert!(matches!(unfit, Unfit::NoConnection(_)), "{unfit}");
}

#[tokio::test]
async fn silent() {
    let address = server(|mut stream| async move {
        let mut bytes = Vec::new();
        let _ = stream.read_to_end(&mut bytes).await;
    })
    .await;
    assert_eq!(
        unfit_soon(&format!("amqp://{address}")).await,
        Unfit::Silent
    );
}

#[tokio::test]
async fn ends_the_connection() {
    let address = server(|mut stream| async move {
        let _ = stream.read_exact(&mut [0; 8]).await;
    })
    .await;
    assert_eq!(unfit(&format!("amqp://{address}")).await, Unfit::Hangs);
}

const BAD_REQUEST: &[u8] = b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\n";

#[tokio::test]
async fn http_that_answers_at_once() {
    let address = server(|mut stream| async move {
        let _ = stream.read_exact(&mut [0; 8]).await;
        let _ = stream.write_all(BAD_REQUEST).await;
    })
    .await;
    let unfit = unfit(&format!("amqp://{address}")).await;
    assert_eq!(unfit, Unfit::Http("HTTP/1.1 400 Bad Request".to_owned()));
}

/// Most servers wait for the end of a line.
#[tokio::test]
async fn http_that_waits_for_a_line() {
    let address = server(|mut stream| async move {
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            match stream.read_u8().await {
                Ok(byte) => request.push(byte),
                Err(_) => return,
            }
        }
        let _ = stream.write_all(BAD_REQUEST).await;
    })
    .await;
    let unfit = unfit_soon(&format!("amqp://{address}")).await;
    assert_eq!(unfit, Unfit::Http("HTTP/1.1 400 Bad Request".to_owned()));
}

#[tokio::test]
async fn another_protocol() {
    let address = server(|mut stream| async move {
        let _ = stream.read_exact(&mut [0; 8]).await;
        let _ = stream.write_all(b"AMQP\x03\x01\x00\x00").await;
    })
    .await;
    let unfit = unfit(&format!("amqp://{address}")).await;
    assert_eq!(
        unfit,
        Unfit::OtherProtocol("AMQP 1.0 with SASL (header AMQP 3 1 0 0)".to_owned())
    );
}

/// The port with TLS of a node.
pub(crate) async fn assert_tls_is_told(address: SocketAddr) {
    assert_eq!(unfit(&format!("amqp://{address}")).await, Unfit::Tls);
}

/// Silence, and an end, after connection.start are nobody's lack of rights.
#[tokio::test]
async fn stops_after_the_start() {
    for (ends, found) in [(false, "silence"), (true, "end of stream")] {
        let address = server(move |mut stream| async move {
            let _ = stream.read_exact(&mut [0; 8]).await;
            let _ = stream.write_all(START).await;
            let _ = stream.read(&mut [0; 4096]).await;
            if !ends {
                let _ = stream.read_to_end(&mut Vec::new()).await;
            }
        })
        .await;
        let unfit = unfit_soon(&format!("amqp://{address}")).await;
        assert!(
            matches!(&unfit, Unfit::Stuck { step: "the login", failure } if failure.contains(found)),
            "{unfit}"
        );
    }
}

/// Heartbeats that come faster than they are read are no answer, and no reason to read for ever.
#[tokio::test]
async fn floods_after_the_start() {
    let address = server(|mut stream| async move {
        let _ = stream.read_exact(&mut [0; 8]).await;
        let _ = stream.write_all(START).await;
        let heartbeats = b"\x08\0\0\0\0\0\0\xce".repeat(1000);
        while stream.write_all(&heartbeats).await.is_ok() {}
    })
    .await;
    let uri = format!("amqp://{address}");
    let told = tokio::time::timeout(std::time::Duration::from_secs(60), unfit_soon(&uri)).await;
    let unfit = told.expect("an end");
    assert!(
        matches!(&unfit, Unfit::Stuck { step: "the login", failure } if failure.contains("silence")),
        "{unfit}"
    );
}

#[tokio::test]
async fn wrong_password() {
    let address = Broker::shared(Version::V4_0).await.address();
    let unfit = unfit(&format!("amqp://guest:wrong@{address}")).await;
    assert!(
        matches!(&unfit, Unfit::Credentials { user, .. } if user == "guest"),
        "{unfit}"
    );
    assert!(
        unfit.to_string().contains("connection.close 403"),
        "{unfit}"
    );
}

#[tokio::test]
async fn missing_vhost() {
    let address = Broker::shared(Version::V4_0).await.address();
    let unfit = unfit(&format!("amqp://{address}/nowhere")).await;
    assert!(
        matches!(&unfit, Unfit::Vhost { vhost, .. } if vhost == "nowhere"),
        "{unfit}"
    );
    assert!(
        unfit.to_string().contains("connection.close 530"),
        "{unfit}"
    );
}

#[tokio::test]
async fn user_without_rights() {
    let broker = Broker::shared(Version::V4_0).await;
    let vhost = broker.vhost("rights").await;
    for (user, configure, write, read) in [
        ("nothing", "^$", "^$", "^$"),
        ("declares", ".*", "^$", "^$"),
        ("publishes", ".*", ".*", "^$"),
    ] {
        let name = &vhost.name;
        let add = format!(
            "ok = rabbit_auth_backend_internal:add_user(<<\"{user}\">>, <<\"secret\">>, <<\"test\">>), \
             ok = rabbit_auth_backend_internal:set_permissions(<<\"{user}\">>, <<\"{name}\">>, <<\"{configure}\">>, \
             <<\"{write}\">>, <<\"{read}\">>, <<\"test\">>)"
        );
        broker.eval(&add).await;
        let uri = format!("amqp://{user}:secret@{}/{}", broker.address(), vhost.name);
        let unfit = unfit(&uri).await;
        assert!(
            matches!(&unfit, Unfit::Rights { user: it, .. } if it == user),
            "{unfit}"
        );
        assert!(unfit.to_string().contains("channel.close 403"), "{unfit}");
    }
}

/// The README of the broker in memory lists this difference.
#[tokio::test]
async fn rabbitmq_accepts_the_header_of_0_9_and_the_broker_in_memory_does_not() {
    let memory = amqp_broker::Broker::start().await.expect("a free port");
    let rabbitmq = Broker::shared(Version::V4_0).await;
    // The type of a method frame, and the first letter of a protocol header.
    for (address, first) in [(rabbitmq.address(), 1), (memory.address(), b'A')] {
        let mut stream = TcpStream::connect(address).await.expect("it listens");
        stream
            .write_all(b"AMQP\x01\x01\x00\x09")
            .await
            .expect("it reads");
        assert_eq!(stream.read_u8().await.expect("an answer"), first);
    }
    assert!(include_str!("../../../broker/README.md").contains("`AMQP 1 1 0 9`"));
}
