//! A broker that goes down, stops serving, or never did: whose doing it was, and that the run ends.

use std::cell::Cell;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use amqp_conformance::control::Control;
use amqp_conformance::runner::{self, Options};
use amqp_conformance::{Target, Verdict};
use amqp_tests::{Broker, Version};
use tokio::io::{AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, watch};
use tokio::task::{JoinHandle, JoinSet};

use crate::runner::{made_up, run_with, verdicts};

/// The broker dies of one check while others run: they run again once it is back, and only that one fails.
#[tokio::test]
async fn a_broker_that_crashes_costs_one_check() {
    let (target, operator) = behind(Port::Closed).await;
    let (killed, kill) = watch::channel(false);
    let bystander = |name| {
        let kill = kill.clone();
        made_up(name, async move |cx| {
            let mut client = cx.open_channel().await?;
            let _ = kill.clone().wait_for(|killed| *killed).await;
            client.barrier(1).await
        })
    };
    let checks = vec![
        bystander("x/before"),
        made_up("x/kills", async move |cx| {
            let mut client = cx.open_channel().await?;
            cx.control("kill").await?;
            killed.send_replace(true);
            client.barrier(1).await
        }),
        bystander("x/beside"),
        bystander("x/after"),
    ];
    let options = Options {
        jobs: 3,
        control: Some(operator.clone()),
        restart: Some(operator),
        ..Options::default()
    };
    let found = run_with(checks, &target, None, &options).await;
    let went_down = Some("the broker went down");
    assert_eq!(
        verdicts(&found.results),
        [
            ("x/before", Verdict::Passed, None),
            ("x/kills", Verdict::Failed, went_down),
            ("x/beside", Verdict::Passed, None),
            ("x/after", Verdict::Passed, None),
        ]
    );
    assert_eq!(found.incidents.len(), 1);
    assert_eq!(found.incidents[0].culprits, ["x/kills"]);
    let under_way = &found.incidents[0].under_way;
    assert!(under_way.contains(&"x/kills".to_owned()), "{under_way:?}");
}

/// A port forwarder accepts connections for a broker that is gone: the check that did it is named all the same.
#[tokio::test]
async fn a_connection_is_no_sign_of_life() {
    let (target, operator) = behind(Port::Forwarded).await;
    let (killed, kill) = watch::channel(false);
    let checks = vec![
        made_up("x/kills", async move |cx| {
            let mut client = cx.open_channel().await?;
            cx.control("kill").await?;
            killed.send_replace(true);
            client.barrier(1).await
        }),
        made_up("x/connects-later", async move |cx| {
            let _ = kill.clone().wait_for(|killed| *killed).await;
            // Longer than the time that may pass between an answer and the end of its check.
            tokio::time::sleep(Duration::from_millis(300)).await;
            cx.connect().await?.greet().await.map(drop)
        }),
    ];
    let options = Options {
        jobs: 2,
        control: Some(operator.clone()),
        restart: Some(operator),
        ..Options::default()
    };
    let found = run_with(checks, &target, None, &options).await;
    let went_down = Some("the broker went down");
    assert_eq!(
        verdicts(&found.results),
        [
            ("x/kills", Verdict::Failed, went_down),
            ("x/connects-later", Verdict::Passed, None),
        ]
    );
}

/// A broker that does not come back is waited for once, and the run ends.
#[tokio::test]
async fn a_broker_that_is_gone_ends_the_run() {
    let (target, operator) = behind(Port::Closed).await;
    let kills = made_up("x/kills", async |cx| {
        cx.open().await?;
        cx.control("kill").await
    });
    let others = (0..50).map(|_| made_up("x/other", async |cx| cx.open().await.map(drop)));
    let checks = std::iter::once(kills).chain(others).collect();
    let options = Options {
        jobs: 1,
        control: Some(operator),
        patience: Some(Duration::from_millis(300)),
        ..Options::default()
    };
    let began = std::time::Instant::now();
    let found = run_with(checks, &target, None, &options).await;
    assert_eq!(found.results.len(), 51);
    // Nobody is blamed where nothing can be found out, but what is known is told.
    assert!(found.results.iter().all(|it| it.verdict == Verdict::NotRun));
    assert_eq!(found.results[0].found.as_deref(), Some(runner::UNDER_WAY));
    assert_eq!(
        found.results[50].found.as_deref(),
        Some(runner::BROKER_GONE)
    );
    assert_eq!(found.incidents[0].under_way, ["x/kills"]);
    assert!(
        began.elapsed() < Duration::from_secs(10),
        "{:?}",
        began.elapsed()
    );
}

/// What becomes of a port whose broker is killed.
#[derive(Clone, Copy)]
enum Port {
    Closed,
    /// Somebody accepts connections, and ends them.
    Forwarded,
}

/// A node behind a port, and who kills it with all its connections (`kill`), and starts it again (`restart`).
async fn behind(port: Port) -> (Target, Control) {
    let node = Broker::shared(Version::V4_0).await.address();
    let (address, serves) = serve(amqp_tests::address::reserved(), Some(node)).await;
    let serves = Arc::new(Mutex::new(serves));
    let operator = Control::new(move |what, _| {
        let serves = Arc::clone(&serves);
        async move {
            let mut serves = serves.lock().await;
            match what.as_str() {
                "kill" => {
                    stop(&mut serves).await;
                    if let Port::Forwarded = port {
                        *serves = serve(address, None).await.1;
                    }
                }
                _ => {
                    stop(&mut serves).await;
                    *serves = serve(address, Some(node)).await.1;
                }
            }
            Ok(())
        }
    });
    let target = Target::parse(&format!("amqp://{address}")).expect("a URI");
    (target, operator)
}

async fn stop(serves: &mut JoinHandle<()>) {
    if !serves.is_finished() {
        serves.abort();
        let _ = serves.await;
    }
}

/// Without a node, every connection ends at once.
async fn serve(address: SocketAddr, node: Option<SocketAddr>) -> (SocketAddr, JoinHandle<()>) {
    let listener = amqp_tests::address::when_free(|| TcpListener::bind(address));
    let listener = listener.await.expect("a free port");
    let address = listener
        .local_addr()
        .expect("a bound socket has an address");
    let serves = tokio::spawn(async move {
        let mut links = JoinSet::new();
        while let Ok((mut client, _)) = listener.accept().await {
            let Some(node) = node else {
                continue;
            };
            links.spawn(async move {
                let mut server = TcpStream::connect(node).await?;
                copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    (address, serves)
}

/// An interrupted run does not wait for a broker that is away.
#[tokio::test]
async fn interrupted_while_the_broker_is_away() {
    let target = no_broker(b"").await;
    let interrupted = Rc::new(Cell::new(false));
    let restart = {
        let interrupted = Rc::clone(&interrupted);
        Control::new(move |what, _| {
            assert_eq!(what, "restart");
            interrupted.set(true);
            async { Ok(()) }
        })
    };
    let options = Options {
        jobs: 1,
        timeout_factor: 0.1,
        patience: Some(Duration::from_secs(6000)),
        restart: Some(restart),
        interrupted,
        ..Options::default()
    };
    let opens = |name| made_up(name, async |cx| cx.open().await.map(drop));
    let checks = vec![opens("x/first"), opens("x/second")];
    let run = run_with(checks, &target, None, &options);
    let found = tokio::time::timeout(Duration::from_secs(30), run).await;
    let found = found.expect("the run ends");
    assert!(found.results.iter().all(|it| it.verdict == Verdict::NotRun));
    assert_eq!(found.results[1].found.as_deref(), Some(runner::INTERRUPTED));
}

/// Accepts every connection, and says these bytes on it again and again, slowly: no broker.
async fn no_broker(says: &'static [u8]) -> Target {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .expect("a free port");
    let address = listener
        .local_addr()
        .expect("a bound socket has an address");
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                while stream.write_all(says).await.is_ok() {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            });
        }
    });
    Target::parse(&format!("amqp://{address}")).expect("a URI")
}

/// It is there for TCP, and says nothing, or heartbeats without end.
#[tokio::test]
async fn a_broker_that_hangs_or_drips_ends_the_run() {
    for says in [&b""[..], b"\x08\0\0\0\0\0\0\xce"] {
        let target = no_broker(says).await;
        let check = || made_up("x/opens", async |cx| cx.open().await.map(drop));
        let checks = (0..50).map(|_| check()).collect();
        let options = Options {
            jobs: 4,
            timeout_factor: 0.1,
            patience: Some(Duration::from_secs(5)),
            ..Options::default()
        };
        let run = run_with(checks, &target, None, &options);
        let found = tokio::time::timeout(Duration::from_secs(20), run).await;
        let results = found.expect("the run ends").results;
        assert_eq!(results.len(), 50);
        assert!(results.iter().all(|it| it.verdict == Verdict::NotRun));
    }
}
