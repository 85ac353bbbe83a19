//! Each way to settle meets each way to end, on each type of queue.
//!
//! Of five messages, the application has acked message 0 and holds message 1. Then the consumer begins to end, and the
//! application settles message 1.

use std::sync::Arc;

use amqp_client::QueueType::{self, Classic, Quorum, Stream};
use amqp_client::client::{Client, Delivery, Interruption, Item, Settled};
use amqp_client::codec::ReplyCode;
use amqp_tests::Version;
use futures_util::future::join_all;
use tokio::sync::{mpsc, oneshot};

use crate::fixtures::queue::*;
use crate::support::*;

on_each_stage!(classic, quorum, stream);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Settle {
    Ack,
    Requeue,
    RequeueAsFailed,
    Reject,
    Never,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum End {
    Drop,
    Stop,
    Close,
    Cancel,
    ChannelError,
    LostConnection,
}

#[derive(Debug, Default, PartialEq)]
struct Truth {
    result: Option<Settled>,
    /// What the subscription gets after its interruption.
    resumed: Vec<u32>,
    queued: Vec<u32>,
    dead: Vec<u32>,
}

fn contract(stage: Stage, kind: QueueType, settle: Settle, end: End) -> Truth {
    let is_graceful = matches!(end, End::Drop | End::Stop | End::Close);
    let is_valid = is_graceful || (end == End::Cancel && stage.version != Version::V4_3);
    // A worker acks what its handler has not settled.
    let is_removed = matches!(
        (settle, end),
        (Settle::Ack | Settle::Reject, _) | (Settle::Never, End::Stop)
    );
    Truth {
        result: match settle {
            Settle::Never => None,
            _ if kind == Stream && settle != Settle::Ack => Some(Settled::Unsupported),
            _ if is_valid => Some(Settled::Sent),
            _ => Some(Settled::ComesAgain),
        },
        resumed: match end {
            End::Drop | End::Stop | End::Close => vec![],
            End::Cancel => vec![5, 6, 7, 8],
            End::ChannelError | End::LostConnection => vec![1, 2, 3, 4],
        },
        queued: match kind {
            Stream if end == End::Cancel => vec![5, 6, 7, 8],
            Stream => vec![0, 1, 2, 3, 4],
            _ if !is_graceful => vec![],
            _ if is_removed => vec![2, 3, 4],
            _ => vec![1, 2, 3, 4],
        },
        dead: Vec::from_iter(
            (is_graceful && kind != Stream && settle == Settle::Reject).then_some(1),
        ),
    }
}

async fn classic(stage: Stage) {
    all_cases(stage, Classic).await;
}

async fn quorum(stage: Stage) {
    all_cases(stage, Quorum).await;
}

async fn stream(stage: Stage) {
    all_cases(stage, Stream).await;
}

async fn all_cases(stage: Stage, kind: QueueType) {
    use {End::*, Settle::*};
    for end in [Drop, Stop, Close, Cancel, ChannelError, LostConnection] {
        let ways = [Ack, Requeue, RequeueAsFailed, Reject, Never];
        join_all(ways.map(|settle| case(stage, kind, settle, end))).await;
    }
}

async fn case(stage: Stage, kind: QueueType, settle: Settle, end: End) {
    let dead = Queue::new(stage, Classic).await;
    let queue = Queue::with(stage, kind, |it| match kind {
        Stream => it,
        _ => it
            .dead_letter_exchange("")
            .dead_letter_routing_key(&dead.name),
    })
    .await;
    let client = queue.client().await;
    let mut truth = match end {
        End::Stop => with_worker(&queue, &client, settle).await,
        _ => with_subscription(stage, &queue, kind, &client, settle, end).await,
    };
    soon("the end", client.close()).await.unwrap();
    let expected = contract(stage, kind, settle, end);
    if kind != Stream {
        queue.until_ready(expected.queued.len() as u32).await;
        dead.until_ready(expected.dead.len() as u32).await;
    }
    (truth.queued, truth.dead) = (queue.rest().await, dead.rest().await);
    if kind != Stream {
        // Requeued messages may be in any order.
        truth.queued.sort();
    }
    assert_eq!(truth, expected, "{settle:?}, {end:?}");
    assert_eq!(client.metrics().unacked, 0, "{settle:?}, {end:?}");
    assert_eq!(
        client.metrics().reconnects,
        u64::from(end == End::LostConnection)
    );
}

fn apply(settle: Settle, delivery: Arc<Delivery>) -> Option<Settled> {
    assert_eq!(delivery.body(), b"1");
    match settle {
        Settle::Ack => Some(delivery.ack()),
        Settle::Requeue => Some(delivery.requeue()),
        Settle::RequeueAsFailed => Some(delivery.requeue_as_failed()),
        Settle::Reject => Some(delivery.reject()),
        Settle::Never => None,
    }
}

async fn with_worker(queue: &Queue, client: &Client, settle: Settle) -> Truth {
    let (send, mut handled) = mpsc::unbounded_channel();
    let running = Running::start(client.worker(&queue.name).concurrency(1), move |delivery| {
        let (finish, finished) = oneshot::channel::<()>();
        send.send((delivery, finish)).unwrap();
        async { finished.await.or(Ok(())) }
    })
    .await;
    queue.fill(0..5).await;
    soon("message 0", handled.recv()).await;
    let (held, finish) = soon("message 1", handled.recv()).await.unwrap();
    let stopped = running.stop();
    tokio::task::yield_now().await;
    let result = apply(settle, held);
    drop(finish);
    stopped.await;
    Truth {
        result,
        ..Truth::default()
    }
}

async fn with_subscription(
    stage: Stage,
    queue: &Queue,
    kind: QueueType,
    client: &Client,
    settle: Settle,
    end: End,
) -> Truth {
    let mut subscription = client.consume(queue.consume().prefetch(3)).await.unwrap();
    queue.fill(0..5).await;
    assert_eq!(ack(&mut subscription, 1).await, [0]);
    let held = Arc::new(next(&mut subscription).await);
    if kind != Stream {
        // The ack is in effect, and messages 2 and 3 are unread.
        queue.until_ready(1).await;
    }
    let mut truth = Truth::default();
    match end {
        End::Drop | End::Stop => drop(subscription),
        End::Close => {
            let client = client.clone();
            let mut closing = Box::pin(async move { client.close().await });
            assert!(futures_util::FutureExt::now_or_never(&mut closing).is_none());
            tokio::spawn(closing);
            assert!(subscription.next().await.is_none());
        }
        End::Cancel | End::ChannelError | End::LostConnection => {
            match stage.in_memory {
                Some(broker) => interrupt_in_memory(broker, queue, client, end).await,
                None => interrupt(queue, client, end).await,
            }
            until("health", || client.health().is_ready()).await;
            let item = soon("the interruption", subscription.next_item()).await;
            let cause = match item.unwrap() {
                Item::Interrupted(Interruption::Cancelled) => End::Cancel,
                Item::Interrupted(Interruption::Channel(_)) => End::ChannelError,
                Item::Interrupted(Interruption::Connection(_)) => End::LostConnection,
                item => panic!("{item:?} after {end:?}"),
            };
            assert_eq!(cause, end);
            truth.result = apply(settle, held);
            truth.resumed = sorted(ack(&mut subscription, 4).await);
            return truth;
        }
    }
    truth.result = apply(settle, held);
    truth
}

/// Returns when the client has started another consumer, although the application has not polled.
async fn interrupt(queue: &Queue, client: &Client, end: End) {
    let channels = format!(
        "[Pid || Row <- ets:tab2list(consumer_created), {{{{_, _, _, <<\"{}\">>}}, Pid, _}} <- [element(1, Row)], \
         is_process_alive(Pid)]",
        queue.name
    );
    let list = async || queue.node().eval(&channels).await;
    let old = soon("the consumer", async {
        loop {
            let pids = list().await;
            if pids.matches('<').count() == 1 {
                break pids;
            }
        }
    })
    .await;
    match end {
        End::Cancel => {
            // RabbitMQ ends a connection that consumes from a quorum queue while that is being deleted.
            let link = queue.proxy.link(0).await;
            link.to_server().hold();
            queue.replace(client).await;
            link.to_server().release();
            queue.fill(5..9).await;
        }
        End::ChannelError => {
            let wrong_ack =
                format!("rabbit_channel_common:do(hd({channels}), {{'basic.ack', 999, false}})");
            queue.node().eval(&wrong_ack).await;
        }
        _ => queue.while_disconnected(async {}).await,
    }
    let has_new = async {
        while list()
            .await
            .replace(old.trim_matches(['[', ']']), "")
            .matches('<')
            .count()
            == 0
        {}
    };
    soon("the next consumer", has_new).await;
}

async fn interrupt_in_memory(
    broker: &amqp_broker::Broker,
    queue: &Queue,
    client: &Client,
    end: End,
) {
    let seen = broker.queue(&queue.name);
    let consumers = |count| {
        let seen = &seen;
        until("the consumers", move || seen.consumers() == count)
    };
    match end {
        End::Cancel | End::ChannelError => {
            let link = queue.proxy.link(0).await;
            link.to_server().hold();
            if end == End::Cancel {
                queue.replace(client).await;
            } else {
                let connection = broker.client(&queue.name).unwrap();
                (1..10).for_each(|it| {
                    connection.close_channel(it, ReplyCode::PRECONDITION_FAILED, "unknown tag")
                });
            }
            consumers(0).await;
            link.to_server().release();
        }
        _ => queue.while_disconnected(consumers(0)).await,
    }
    if end == End::Cancel {
        queue.fill(5..9).await;
    }
    consumers(1).await;
}
