//! The client uses no more channels and connections than it needs, and waits for one that is taken.

use std::sync::Mutex;
use std::time::Duration;

use amqp_client::codec::{MethodId, basic};
use amqp_client::error::ErrorKind;
use amqp_client::{Binding, ConnectOptions, Connection, ExchangeDeclare, ExchangeKind, Topology};
use amqp_tests::peer::Greeting;
use amqp_tests::{Peer, Proxy};
use tokio::time::sleep;

use crate::fixtures::scripted_server::{connected, scripted};
use crate::support::*;

#[tokio::test]
async fn each_exchange_has_its_own_channel_until_there_are_64() {
    let (broker, _) = stage().await;
    let proxy = Proxy::start(broker.address()).await;
    let client = connect(options(proxy.address())).await;
    let names: Vec<_> = (0..70).map(|number| format!("x{number}")).collect();
    let topology = names.iter().fold(Topology::new(), |topology, name| {
        let exchange = ExchangeDeclare::new(name, ExchangeKind::Fanout);
        let binding = Binding::queue("work").to(name);
        topology.exchange(exchange).binding(binding)
    });
    client.declare(topology).await.unwrap();
    let publisher = client.publisher();
    for (exchanges, channels) in [(3, 3), (70, 64)] {
        for name in &names[..exchanges] {
            publisher.publish(name, "", message("tea")).await.unwrap();
        }
        assert_eq!(proxy.count(MethodId::CONFIRM_SELECT), channels);
    }
}

#[tokio::test(start_paused = true)]
async fn a_nacked_publish_is_repeated_on_its_channel() {
    let (client, mut peer, _servers) = connected().await;
    let server = async {
        let channel = peer.open_confirm_channel().await;
        peer.expect_publish().await;
        peer.send_nack(channel, 1, false).await;
        peer.expect_content::<basic::Publish>(channel).await;
        peer.send_ack(channel, 2, false).await;
    };
    let publisher = client.publisher();
    let publish = publisher.publish("", "work", message("tea"));
    tokio::join!(publish, server).0.unwrap();
}

#[tokio::test(start_paused = true)]
async fn callers_wait_for_the_only_channel_and_health_tells_of_publishers_alone() {
    for publishes in [false, true] {
        let (mut peer, stream) = Peer::in_memory(64 * 1024);
        let stream = Mutex::new(Some(stream));
        let options = quick(ConnectOptions::new().channel_max(1)).open_with(move |options| {
            Connection::open_over(stream.lock().unwrap().take().unwrap(), options)
        });
        let (client, _) = tokio::join!(connect(options), peer.handshake(Greeting::default()));
        let second = async {
            sleep(Duration::from_secs(1)).await;
            if publishes {
                let publisher = client.publisher();
                publisher.publish("", "work", message("tea")).await.unwrap();
            } else {
                client.get("other").await.unwrap();
            }
        };
        let server = async {
            let channel = peer.open_channel().await;
            sleep(Duration::from_secs(2)).await;
            assert_eq!(client.health().is_ready(), !publishes);
            let empty = basic::GetEmpty::default;
            peer.reply::<basic::Get>(channel, empty()).await;
            peer.accept_channel_close(channel).await;
            if publishes {
                peer.open_confirm_channel().await;
                peer.expect_publish().await;
                peer.send_ack(channel, 1, false).await;
            } else {
                peer.open_channel().await;
                peer.reply::<basic::Get>(channel, empty()).await;
            }
        };
        tokio::join!(client.get("work"), second, server).0.unwrap();
        assert_eq!(client.metrics().retries, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn the_spare_connection_is_closed_when_nobody_uses_it() {
    let (client, mut main, mut servers) = connected().await;
    let (unanswered, _) = tokio::join!(client.get("work"), main.open_channel());
    assert_eq!(unanswered.unwrap_err().kind(), ErrorKind::Timeout);
    let server = async {
        let mut spare = servers.accept().await;
        let channel = spare.open_channel().await;
        let empty = basic::GetEmpty::default();
        spare.reply::<basic::Get>(channel, empty).await;
        spare.accept_channel_close(channel).await;
        spare.accept_close().await;
    };
    assert!(
        tokio::join!(client.get("work"), server)
            .0
            .unwrap()
            .is_none()
    );
}

#[tokio::test(start_paused = true)]
async fn a_spare_connection_that_failed_is_not_the_cause_of_a_later_outage() {
    let (options, mut servers) = scripted();
    let both = async { (servers.accept().await, servers.accept().await) };
    let (client, (mut main, _second)) = tokio::join!(connect(options.separate_connections()), both);
    let (unanswered, _) = tokio::join!(client.get("work"), main.open_channel());
    unanswered.unwrap_err();
    // From now on, each attempt to connect fails at once.
    drop(servers);
    client.get("work").await.unwrap_err();
    let mut state = client.state();
    drop(main);
    state.wait_for(|it| !it.is_ready()).await.map(drop).unwrap();
    let health = format!("{:?}", client.health().not_ready());
    assert!(!health.contains("the test is over"), "{health}");
    until("the real cause", || {
        format!("{:?}", client.health().not_ready()).contains("the test is over")
    })
    .await;
}
