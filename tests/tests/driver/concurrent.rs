//! Many calls at once. Each caller gets its own reply, even if others give up.

use std::sync::Arc;
use std::time::Duration;

use amqp_client::codec::{MethodId, ReplyCode, ShortStr, Table, channel, queue, short};
use amqp_client::error::ErrorKind;
use amqp_client::{Binding, Channel, Consume, ExchangeDelete, QueueDeclare, QueueDelete};
use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::broker::{AutoBroker, Rules};
use super::support::{
    DropAt, connected, connected_with_channels, drop_at, no_task_left, plain_channel, settle,
};

fn name(prefix: &str, number: u32) -> ShortStr<'static> {
    ShortStr::try_from(format!("{prefix}-{number}")).unwrap()
}

/// One call by its number, and whether it got its own reply.
async fn one_call(channel: &Channel, number: u32) {
    match number % 8 {
        0 => {
            let declare = QueueDeclare::new(name("declare", number));
            let info = channel.queue_declare(declare).await.unwrap();
            assert_eq!(info.name, name("declare", number));
            assert_eq!(info.message_count, number);
        }
        1 => {
            let delete = QueueDelete::new(name("delete", number));
            assert_eq!(channel.queue_delete(delete).await.unwrap(), number);
        }
        2 => {
            let purged = channel.queue_purge(name("purge", number)).await.unwrap();
            assert_eq!(purged, number);
        }
        3 => {
            let (queue, arguments) = (name("bind", number), Table::default());
            channel
                .bind(Binding::queue(queue).to("e").key("k").arguments(arguments))
                .await
                .unwrap();
        }
        4 => {
            let got = channel.get(name("get", number)).await.unwrap().unwrap();
            assert_eq!(got.message_count, number);
            assert_eq!(got.delivery.body(), name("get", number).as_bytes());
            got.delivery.ack().unwrap();
        }
        5 => {
            let consumer = channel.consume(Consume::new(name("consume", number))).await;
            assert_eq!(*consumer.unwrap().tag(), name("consume", number));
        }
        6 => channel
            .exchange_delete(ExchangeDelete::new(name("e", number)))
            .await
            .unwrap(),
        _ => channel.shared_prefetch(10).await.unwrap(),
    }
}

/// Makes 200 calls on the channels in turn. Some are dropped at some point.
async fn calls(channels: usize, seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let (peer, connection) = connected().await;
    let rules = Rules {
        delay: Duration::from_millis(2),
        deliver: 1,
        ..Rules::default()
    };
    let broker = AutoBroker::start(peer, rules);
    let mut open = Vec::new();
    for _ in 0..channels {
        open.push(Arc::new(connection.open_channel().await.unwrap()));
    }
    let tasks: Vec<_> = (0..200)
        .map(|number| {
            let channel = open[number as usize % channels].clone();
            let at = match random.random_range(0..4) {
                0 => DropAt::Polled(random.random_range(0..3)),
                1 => DropAt::Woken(random.random_range(0..3)),
                // It is never dropped.
                _ => DropAt::Polled(usize::MAX),
            };
            let start = Duration::from_millis(random.random_range(0..100));
            tokio::spawn(async move {
                tokio::time::sleep(start).await;
                let done = drop_at(one_call(&channel, number), at).await.is_some();
                assert!(done || at != DropAt::Polled(usize::MAX));
                done
            })
        })
        .collect();
    let done = join_all(tasks).await;
    let done = done
        .into_iter()
        .filter(|done| *done.as_ref().unwrap())
        .count();
    assert!(
        (90..200).contains(&done),
        "{done} of 200 were to be answered"
    );
    for channel in &open {
        // And a last call after all of them.
        one_call(channel, 1000).await;
        channel.close().await.unwrap();
    }
    drop(open);
    connection.close().await.unwrap();
    drop(connection);
    let record = broker.ended().await;
    // The effects of dropped calls are undone, and all received messages are settled.
    assert_eq!(
        record.count(MethodId::BASIC_CONSUME),
        record.count(MethodId::BASIC_CANCEL)
    );
    let settled = record.count(MethodId::BASIC_ACK) + record.count(MethodId::BASIC_NACK);
    let delivered = record.count(MethodId::BASIC_GET) + record.count(MethodId::BASIC_CONSUME);
    assert_eq!(settled, delivered);
    no_task_left().await;
}

#[tokio::test(start_paused = true)]
async fn two_hundred_calls_over_one_channel() {
    for seed in 0..20 {
        calls(1, seed).await;
    }
}

#[tokio::test(start_paused = true)]
async fn two_hundred_calls_over_many_channels() {
    for seed in 0..20 {
        calls(17, seed).await;
    }
}

/// On several threads, where futures are dropped at any moment.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn two_hundred_calls_in_parallel() {
    for seed in 0..2 {
        calls(1, seed).await;
    }
    calls(17, 5).await;
}

/// The number of a channel is used again. The new channel gets no frame of the old one.
#[tokio::test(start_paused = true)]
async fn replies_do_not_outlive_their_channel() {
    let reply = |queue| queue::DeclareOk {
        queue,
        ..Default::default()
    };
    // A late reply follows a close of the server that has crossed the client's.
    for is_late in [false, true] {
        let (mut peer, connection) = connected_with_channels(1).await;
        let (old, on) = plain_channel(&mut peer, &connection).await;
        let declare = old.queue_declare(QueueDeclare::new("old"));
        assert!(drop_at(declare, DropAt::Polled(1)).await.is_none());
        drop(old);
        peer.expect::<queue::Declare>(on).await;
        peer.expect::<channel::Close>(on).await;
        let error = connection.open_channel().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Usage, "no number is free: {error}");
        if is_late {
            peer.close_channel(on, ReplyCode::NOT_FOUND, "gone").await;
            peer.expect::<channel::CloseOk>(on).await;
        } else {
            peer.send(on, reply(short!("old"))).await;
            peer.send(on, channel::CloseOk {}).await;
        }
        settle().await;

        let client = async {
            let next = connection.open_channel().await.unwrap();
            next.queue_declare(QueueDeclare::new("new")).await.unwrap()
        };
        let server = async {
            let (again, _) = peer.expect_any::<channel::Open>().await;
            assert_eq!(again, on);
            if is_late {
                peer.send(on, reply(short!("old"))).await;
            }
            peer.send(on, channel::OpenOk::default()).await;
            peer.reply::<queue::Declare>(on, reply(short!("new"))).await;
        };
        let (info, ()) = tokio::join!(client, server);
        assert_eq!(info.name, "new");
    }
}
