#![allow(clippy::unwrap_used, reason = "tests")]

use std::net::{Ipv4Addr, Ipv6Addr};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::error::{ErrorKind, Step};

/// Starts a server that closes the stream after the client's first bytes, and returns its address.
async fn closing_server() -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read_exact(&mut [0; 8]).await;
            let _ = stream.shutdown().await;
        }
    });
    address
}

async fn refusing_address() -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    listener.local_addr().unwrap()
}

async fn connect_error(
    options: ConnectOptions,
    resolve: impl Fn(&str) -> io::Result<Vec<SocketAddr>>,
) -> Error {
    let resolve = |host: String, _| std::future::ready(resolve(&host));
    match connect_with_resolver(options, resolve).await {
        Ok(_) => panic!("connected, although no test server speaks AMQP"),
        Err(error) => error,
    }
}

#[tokio::test]
async fn each_address_of_a_name_is_tried() {
    let addresses = [
        refusing_address().await,
        closing_server().await,
        refusing_address().await,
    ];
    let options = ConnectOptions::new()
        .address("several", 1)
        .address("none", 2);
    let options = options.address("unknown", 3).address("::1", 4);
    let error = connect_error(options, |host| match host {
        "several" => Ok(addresses.to_vec()),
        "none" => Ok(Vec::new()),
        "unknown" => Err(io::ErrorKind::NotFound.into()),
        _ => Ok(vec![addresses[0]]),
    })
    .await;
    let (attempts, text) = (error.attempts(), format!("{error:#}"));
    let tried = attempts
        .iter()
        .map(|attempt| (attempt.host.as_str(), attempt.port, attempt.address));
    let [refused, ended, refused_too] = addresses;
    assert_eq!(
        tried.collect::<Vec<_>>(),
        [
            ("several", 1, Some(refused)),
            ("several", 1, Some(ended)),
            ("several", 1, Some(refused_too)),
            ("none", 2, None),
            ("unknown", 3, None),
            ("::1", 4, Some(refused)),
        ]
    );
    assert!(
        matches!(attempts[3].error, AttemptError::NoAddress),
        "{text}"
    );
    assert!(
        matches!(attempts[4].error, AttemptError::Resolve(_)),
        "{text}"
    );
    for part in [
        format!("several ({refused}): "),
        format!("several ({ended}): the connection ended before connection.start: "),
        "none:2: the name has no address".to_owned(),
        "unknown:3: the name cannot be resolved: ".to_owned(),
        format!("::1 ({refused}): "),
    ] {
        assert!(text.contains(&part), "no {part:?} in {text}");
    }
    assert_eq!(error.kind(), ErrorKind::Handshake);
    assert!(matches!(
        error.handshake(),
        Some(HandshakeError::Closed {
            step: Step::Start,
            ..
        })
    ));
}

#[tokio::test]
async fn an_address_is_shown_once() {
    let attempt = |host: &str, address| Attempt {
        host: host.to_owned(),
        port: 5672,
        address,
        error: AttemptError::NoAddress,
    };
    let v6 = SocketAddr::from((Ipv6Addr::LOCALHOST, 5672));
    let v4 = SocketAddr::from((Ipv4Addr::LOCALHOST, 5672));
    for (attempt, shown) in [
        (attempt("::1", Some(v6)), "[::1]:5672: "),
        (attempt("::1", None), "[::1]:5672: "),
        (attempt("127.0.0.1", Some(v4)), "127.0.0.1:5672: "),
        (
            attempt("localhost", Some(v4)),
            "localhost (127.0.0.1:5672): ",
        ),
        (attempt("localhost", None), "localhost:5672: "),
    ] {
        assert_eq!(
            attempt.to_string(),
            format!("{shown}the name has no address")
        );
    }
}

/// The resolver never answers for one name. Like a connection attempt, the lookup may use only a part of the time until
/// the deadline. The test has no socket, because a paused clock does not wait for the system.
#[tokio::test(start_paused = true)]
async fn a_slow_resolver_has_only_a_part_of_the_deadline() {
    let options = ConnectOptions::new().address("slow", 1).address("quick", 2);
    let options = options.connect_deadline(Duration::from_secs(10));
    let resolve = |host: String, _| async move {
        if host == "slow" {
            std::future::pending::<()>().await;
        }
        Ok(Vec::new())
    };
    let began = Instant::now();
    let connect = tokio::time::timeout(
        Duration::from_secs(60),
        connect_with_resolver(options, resolve),
    );
    let error = connect.await.unwrap().err().unwrap();
    let took = began.elapsed();
    assert!(
        took >= Duration::from_secs(5) && took < Duration::from_secs(6),
        "{took:?}"
    );
    match error.attempts() {
        [slow, quick] => {
            let share = Duration::from_secs(5);
            assert!(
                matches!(slow.error, AttemptError::Timeout { phase: Phase::Resolve, after } if after == share),
                "{slow}"
            );
            assert!(matches!(quick.error, AttemptError::NoAddress), "{quick}");
        }
        attempts => panic!("{attempts:?}"),
    }
}

/// Tests a deadline of zero, and a deadline that would overflow an `Instant`.
#[tokio::test]
async fn extreme_deadlines() {
    let base_options = || ConnectOptions::new().address("there", 1);
    let address = closing_server().await;
    let options = base_options().connect_deadline(Duration::ZERO);
    let error = connect_error(options, |_| Ok(vec![address])).await;
    assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
    let never = Duration::MAX;
    let options = base_options()
        .connect_deadline(never)
        .handshake_deadline(never)
        .rpc_deadline(never)
        .close_deadline(never)
        .confirm_deadline(never);
    let error = connect_error(options, |_| Ok(vec![address])).await;
    assert_eq!(error.kind(), ErrorKind::Handshake, "{error}");
}

/// The PEM file is a named pipe, so reading the file blocks until the test writes to it.
#[cfg(all(unix, feature = "rustls"))]
#[tokio::test]
async fn a_pem_file_that_cannot_be_read_does_not_outlast_the_deadline() {
    let name = format!("amqp-client-pipe-{}", std::process::id());
    let pipe = std::env::temp_dir().join(name);
    let made = std::process::Command::new("mkfifo").arg(&pipe).status();
    assert!(made.unwrap().success());
    let options = ConnectOptions::new()
        .tls(crate::config::Tls::new().ca_file(&pipe))
        .handshake_deadline(Duration::from_millis(10));
    let (stream, _peer) = tokio::io::duplex(100);
    let opened = tokio::time::timeout(Duration::from_secs(60), open_over(stream, options)).await;
    // Ends the thread that reads the pipe.
    std::fs::write(&pipe, "").unwrap();
    std::fs::remove_file(&pipe).unwrap();
    let error = opened.unwrap().err().unwrap();
    assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
}
