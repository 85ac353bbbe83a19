//! Attempts to connect: their delays, addresses, credentials and events.

use std::collections::HashSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use amqp_broker::Permissions;
use amqp_client::client::{
    ClientEvent, ClientOptions, FailureReason, NotSentReason, TopologyError,
};
use amqp_client::error::{Error, ErrorKind};
use amqp_client::{ConnectOptions, Connection};
use amqp_tests::Peer;
use futures_util::future::join_all;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::*;
use crate::fixtures::scripted_server::{RPC_DEADLINE, Servers, connected, ready, scripted};

/// Options whose attempts all fail, and the times of the attempts.
fn failing() -> (ClientOptions, Arc<Mutex<Vec<Instant>>>) {
    let attempts = Arc::new(Mutex::new(Vec::new()));
    let seen = attempts.clone();
    let options = ClientOptions::new(ConnectOptions::new()).open_with(move |_| {
        seen.lock().unwrap().push(Instant::now());
        async { Err(Error::other("no broker")) }
    });
    (options, attempts)
}

#[tokio::test(start_paused = true)]
async fn backoff_is_exponential_with_full_jitter() {
    let mut first_delays = HashSet::new();
    for _ in 0..20 {
        let (options, attempts) = failing();
        let ms = Duration::from_millis;
        let client = Client::start(options.backoff(ms(1000), ms(8000))).unwrap();
        tokio::time::sleep(Duration::from_secs(60)).await;
        drop(client);
        let attempts = attempts.lock().unwrap().clone();
        let delays: Vec<_> = attempts.windows(2).map(|pair| pair[1] - pair[0]).collect();
        // Timers have a resolution of a millisecond.
        let spans = [1000, 2000, 4000, 8000, 8000].map(|span| ms(span + 2));
        assert!(
            delays.iter().zip(spans).all(|(delay, span)| *delay <= span),
            "{delays:?}"
        );
        assert!(
            attempts.len() < 40,
            "{} attempts in a minute",
            attempts.len()
        );
        first_delays.insert(delays[0]);
    }
    assert!(
        first_delays.len() > 10,
        "clients come back in step: {first_delays:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn the_first_connect_is_tried_again_within_its_budget() {
    let (options, attempts) = failing();
    let budget = Duration::from_secs(20);
    let began = Instant::now();
    let error = Client::connect(options.first_connect(budget))
        .await
        .unwrap_err();
    assert_eq!(error.to_string(), "no broker");
    assert!(began.elapsed() <= budget);
    assert!(attempts.lock().unwrap().len() > 2);
}

#[tokio::test]
async fn the_first_connect_succeeds_when_the_broker_is_there() {
    let broker = Broker::start().await.unwrap();
    let refused = broker.on_connect().cut_after(0).times(3);
    connect(options(broker.address())).await;
    assert_eq!(refused.times_applied(), 3);
}

#[tokio::test]
async fn the_budget_and_the_delays_may_be_as_long_as_a_duration() {
    let broker = Broker::start().await.unwrap();
    broker.on_connect().cut_after(0).once();
    let options = options(broker.address())
        .first_connect(Duration::MAX)
        .backoff(Duration::from_millis(10), Duration::MAX)
        .give_up_consuming(Duration::MAX);
    connect(options).await;
}

#[tokio::test]
async fn events_are_seen_from_the_first_attempt_on() {
    let broker = Broker::start().await.unwrap();
    broker.on_connect().cut_after(0).once();
    let options = options(broker.address());
    let mut events = options.events();
    let client = connect(options).await;
    reconnected(&client, || cut(&broker)).await;
    client.close().await.unwrap();
    let mut seen = Vec::new();
    while !matches!(seen.last(), Some(ClientEvent::Closed)) {
        seen.push(soon("an event", events.recv()).await.unwrap());
    }
    let names = seen.iter().map(|event| match event {
        ClientEvent::AttemptFailed { .. } => "failed",
        ClientEvent::Connected => "connected",
        ClientEvent::Ready => "ready",
        ClientEvent::Disconnected(_) => "disconnected",
        ClientEvent::Closed => "closed",
        other => panic!("{other:?}"),
    });
    let names = names.collect::<Vec<_>>();
    let expected = [
        "failed",
        "connected",
        "ready",
        "disconnected",
        "connected",
        "ready",
        "closed",
    ];
    assert_eq!(names, expected);
}

#[tokio::test(start_paused = true)]
async fn all_addresses_are_tried_in_shuffled_order() {
    let orders = |in_order: bool| async move {
        let orders = Arc::new(Mutex::new(HashSet::new()));
        let seen = orders.clone();
        let connect = ConnectOptions::new()
            .address("a", 1)
            .address("b", 1)
            .address("c", 1);
        let options = ClientOptions::new(connect).open_with(move |options| {
            let hosts = options
                .addresses_or_default()
                .into_iter()
                .map(|(host, _)| host);
            seen.lock().unwrap().insert(hosts.collect::<String>());
            async { Err(Error::other("no broker")) }
        });
        let options = if in_order {
            options.addresses_in_order()
        } else {
            options
        };
        let client = Client::start(options).unwrap();
        tokio::time::sleep(Duration::from_secs(3600)).await;
        drop(client);
        let mut orders: Vec<_> = orders.lock().unwrap().drain().collect();
        orders.sort();
        orders
    };
    assert_eq!(
        orders(false).await,
        ["abc", "acb", "bac", "bca", "cab", "cba"]
    );
    assert_eq!(orders(true).await, ["abc"]);
}

#[tokio::test]
async fn each_attempt_asks_for_fresh_credentials() {
    let broker = Broker::builder()
        .user("service", "token-2")
        .permissions("service", "/", Permissions::all())
        .start()
        .await
        .unwrap();
    let connect = ConnectOptions::new().address("127.0.0.1", broker.address().port());
    let asked = Arc::new(AtomicUsize::new(0));
    let count = asked.clone();
    let options = quick(connect).open_with(move |options| {
        let token = format!("token-{}", count.fetch_add(1, Ordering::SeqCst));
        async move {
            // The first two have expired.
            Connection::open(options.credentials("service", token)).await
        }
    });
    // Refused credentials end `connect`, not `start`.
    let client = Client::start(options).unwrap();
    soon(
        "the client",
        client.state().wait_for(|state| state.is_ready()),
    )
    .await
    .unwrap();
    assert_eq!(asked.load(Ordering::SeqCst), 3);
}

#[tokio::test]
async fn a_panic_of_the_function_that_connects_is_a_failed_attempt() {
    let (broker, _) = stage().await;
    let attempts = AtomicUsize::new(0);
    let options = options(broker.address()).open_with(move |options| {
        let attempt = attempts.fetch_add(1, Ordering::SeqCst);
        async move {
            assert_ne!(attempt, 1, "there is no token");
            Connection::open(options).await
        }
    });
    let client = connect(options).await;
    reconnected(&client, || cut(&broker)).await;
}

#[tokio::test]
async fn closing_ends_a_recovery_that_is_under_way() {
    let (broker, client) = stage().await;
    let mut subscription = consume(&client, "work").await;
    let publisher = client.publisher().deadline(Duration::from_secs(3600));
    stop(broker, &client).await;
    let publish = publisher.publish("", "work", message("tea"));
    // In a task of its own, only the subscription can wake its reader.
    let reader = tokio::spawn(async move { subscription.next().await });
    tokio::task::yield_now().await;
    let both = async { tokio::join!(publish, client.close()) };
    let (published, closed) = soon("the end", both).await;
    let delivery = soon("the reader", reader).await.unwrap();
    let failure = published.unwrap_err();
    let FailureReason::NotSent(NotSentReason::ClientClosed) = failure.reason else {
        panic!("{failure}");
    };
    assert!(delivery.is_none());
    closed.unwrap();
}

#[tokio::test(start_paused = true)]
async fn each_declaration_in_an_outage_fails_at_its_own_deadline() {
    let (client, peer, servers) = connected().await;
    drop((peer, servers));
    until("the outage", || !client.health().is_ready()).await;

    let declare = async |start: Duration| {
        tokio::time::sleep(start).await;
        let began = Instant::now();
        let declared = soon("the declaration", client.declare(durable("work"))).await;
        let error = declared.unwrap_err();
        assert!(matches!(error, TopologyError::Connection(_)), "{error}");
        began.elapsed()
    };
    // Three calls overlap, and the last one begins after their end.
    let starts = [0, 1, 2, 9].map(|quarters| RPC_DEADLINE / 4 * quarters);
    assert_eq!(join_all(starts.map(declare)).await, [RPC_DEADLINE; 4]);
}

/// Without heartbeats nothing else would tell.
#[tokio::test(start_paused = true)]
async fn a_server_that_does_not_answer_during_recovery_is_given_up() {
    let (client, mut peer, mut servers) = connected().await;
    let topology = Topology::new().queue(QueueDeclare::new("work"));
    let accept = async |peer: &mut Peer<DuplexStream>| {
        let channel = peer.open_channel().await;
        peer.accept_queue(channel).await;
    };
    let (declared, ()) = tokio::join!(client.declare(topology), accept(&mut peer));
    declared.unwrap();
    drop(peer);
    let _silent = servers.accept().await;
    let mut peer = servers.accept().await;
    accept(&mut peer).await;
    soon(
        "the client",
        client.state().wait_for(|state| state.is_ready()),
    )
    .await
    .unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_attempt_to_connect_that_never_ends_is_given_up() {
    let (peers, servers) = mpsc::unbounded_channel();
    let attempts = AtomicUsize::new(0);
    let connect_options = ConnectOptions::new().connect_deadline(Duration::from_secs(5));
    let options = quick(connect_options).open_with(move |options| {
        let hangs = attempts.fetch_add(1, Ordering::Relaxed) == 1;
        let peers = peers.clone();
        async move {
            if hangs {
                std::future::pending::<()>().await;
            }
            let (peer, stream) = Peer::in_memory(64 * 1024);
            peers
                .send(peer)
                .map_err(|_| Error::other("the test is over"))?;
            Connection::open_over(stream, options).await
        }
    });
    let mut servers = Servers(servers);
    let (client, peer) = tokio::join!(connect(options), servers.accept());
    drop(peer);
    let _peer = servers.accept().await;
    ready(&client).await;
}

#[tokio::test(start_paused = true)]
async fn a_backoff_of_zero_has_a_floor() {
    for (longest, most) in [(Duration::from_secs(10), 20), (Duration::ZERO, 100)] {
        let attempts = Arc::<AtomicUsize>::default();
        let counter = attempts.clone();
        let options = ClientOptions::new(ConnectOptions::new()).open_with(move |_| {
            assert!(counter.fetch_add(1, Ordering::SeqCst) < 10_000);
            async {
                tokio::time::sleep(Duration::from_millis(1)).await;
                Err(Error::other("no broker"))
            }
        });
        let _client = Client::start(options.backoff(Duration::ZERO, longest)).unwrap();
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert!(
            (2..most).contains(&attempts.load(Ordering::SeqCst)),
            "{attempts:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_backoff_without_an_upper_limit_starts_again() {
    let (options, mut servers) = scripted();
    let options = options.backoff(Duration::from_millis(100), Duration::MAX);
    let (_client, mut peer) = tokio::join!(connect(options), servers.accept());
    for _ in 0..20 {
        tokio::time::sleep(Duration::from_secs(11)).await;
        drop(peer);
        let lost = Instant::now();
        peer = servers.accept().await;
        assert!(
            lost.elapsed() <= Duration::from_millis(110),
            "{:?}",
            lost.elapsed()
        );
    }
}

#[tokio::test]
async fn no_time_for_the_first_connection_means_one_attempt() {
    let (broker, proxy, _) = proxied(Duration::from_millis(20)).await;
    let options = options(proxy.address()).first_connect(Duration::ZERO);
    let cut = broker.on_connect().cut_after(0).once();
    Client::connect(options.clone()).await.unwrap_err();
    Client::connect(options).await.unwrap();
    assert_eq!(cut.times_applied(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_first_connect_makes_its_last_attempt_shortly_before_the_limit() {
    let ms = Duration::from_millis;
    // The limit, the longest delay, and the earliest start of the last attempt.
    for (limit, longest, earliest) in [
        (ms(60_000), ms(10_000), ms(58_000)),
        (ms(60_000), ms(300_000), ms(58_000)),
        (ms(5_000), ms(10_000), ms(4_000)),
    ] {
        let mut last_attempts = HashSet::new();
        for _ in 0..50 {
            let (options, attempts) = failing();
            let options = options.first_connect(limit).backoff(longest / 10, longest);
            let mut events = options.events();
            let began = Instant::now();
            Client::connect(options).await.unwrap_err();
            // Each attempt but the first is announced.
            let announced = std::iter::from_fn(|| events.try_recv().ok()).count();
            assert_eq!(announced + 1, attempts.lock().unwrap().len());
            assert!(began.elapsed() <= limit);
            let last = *attempts.lock().unwrap().last().unwrap() - began;
            assert!(last >= earliest, "{last:?} of {limit:?}");
            last_attempts.insert(last);
        }
        assert!(last_attempts.len() > 25, "in step: {last_attempts:?}");
    }
}

/// With such short delays, about one call in a hundred has one that ends at the limit.
#[tokio::test(start_paused = true)]
async fn the_first_connect_announces_no_attempt_that_the_limit_prevents() {
    let ms = Duration::from_millis;
    for _ in 0..1000 {
        let (options, attempts) = failing();
        let options = options.first_connect(ms(200)).backoff(ms(10), ms(100));
        let mut events = options.events();
        Client::connect(options).await.unwrap_err();
        let announced = std::iter::from_fn(|| events.try_recv().ok()).count();
        assert_eq!(announced + 1, attempts.lock().unwrap().len());
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_connect_finds_a_broker_that_is_up_for_its_last_two_seconds() {
    let limit = Duration::from_secs(20);
    let broker = Arc::new(Broker::start().await.unwrap());
    // The delays are random, and about one call in ten would else begin its only attempt too late.
    for _ in 0..200 {
        let broker = broker.clone();
        let up_at = Instant::now() + limit - Duration::from_secs(2);
        let open = move |options| {
            let broker = broker.clone();
            async move {
                if Instant::now() < up_at {
                    return Err(Error::other("no broker"));
                }
                tokio::time::sleep(Duration::from_millis(900)).await;
                let (near, far) = tokio::io::duplex(1 << 16);
                broker.serve(far);
                Connection::open_over(near, options).await
            }
        };
        let options = ClientOptions::new(ConnectOptions::new()).open_with(open);
        Client::connect(options.first_connect(limit)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_attempt_can_connect_and_its_silence_hides_no_error() {
    let limit = Duration::from_secs(60);
    // This delay practically always passes the limit.
    let year = Duration::from_secs(365 * 24 * 3600);
    for is_answered in [true, false] {
        let broker = Arc::new(Broker::start().await.unwrap());
        let began = Instant::now();
        let open = move |options| {
            let broker = broker.clone();
            async move {
                if began.elapsed() < limit / 2 {
                    return Connection::open_over(tokio::io::empty(), options).await;
                }
                if !is_answered {
                    std::future::pending::<()>().await;
                }
                let (near, far) = tokio::io::duplex(1 << 16);
                broker.serve(far);
                Connection::open_over(near, options).await
            }
        };
        let options = ClientOptions::new(ConnectOptions::new()).open_with(open);
        let connected = Client::connect(options.backoff(year, year)).await;
        assert_eq!(connected.is_ok(), is_answered);
        if let Err(error) = connected {
            assert_eq!(error.kind(), ErrorKind::Handshake);
            assert!(error.handshake().is_some());
        }
        assert_eq!(began.elapsed() == limit, !is_answered);
    }
}
