//! What the client declares by itself, and who waits for that. The server is scripted, and time is virtual.

use amqp_client::QueueType;
use amqp_client::client::{FailureReason, NotSentReason, TopologyError};
use amqp_client::codec::{Method, MethodId, ReplyCode, channel, queue};
use amqp_client::error::Operation;
use amqp_tests::Peer;
use amqp_tests::wire::Event;
use tokio::io::DuplexStream;
use tokio::time::{Instant, sleep};

use super::*;
use crate::fixtures::scripted_server::{
    RPC_DEADLINE, accept_declare, connected, next_declare, next_method, ready,
};

const NO_EXCHANGE: &str = "NOT_FOUND - no exchange 'x' in vhost '/'";
const QUEUE_DOWN: &str =
    "NOT_FOUND - failed to perform operation on queue 'q' in vhost '/' due to timeout";

/// Answers each method until `work` is done. If `refuse` returns a text, the answer is a 403 or a
/// 404, as that text says.
pub(super) async fn serve<T>(
    peer: &mut Peer<DuplexStream>,
    work: impl Future<Output = T>,
    mut refuse: impl FnMut(&Method<'_>) -> Option<&'static str>,
) -> T {
    let server = async {
        loop {
            let Event::Frame(frame) = peer.next().await else {
                continue;
            };
            let Some(method) = frame.method() else {
                continue;
            };
            let Some(text) = refuse(&method) else {
                peer.answer(frame.channel, &method).await;
                continue;
            };
            let reply_code = match text.starts_with("ACCESS_REFUSED") {
                true => ReplyCode::ACCESS_REFUSED,
                false => ReplyCode::NOT_FOUND,
            };
            let close = channel::Close {
                reply_code,
                reply_text: text.try_into().unwrap(),
                class_id: method.id().class,
                method_id: method.id().method,
            };
            peer.send(frame.channel, close).await;
        }
    };
    tokio::select! {
        done = work => done,
        never = server => never,
    }
}

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

#[tokio::test(start_paused = true)]
async fn a_publish_waits_for_the_bindings_behind_its_exchange() {
    let (down, gone) = (QUEUE_DOWN, "NOT_FOUND - no queue 'q' in vhost '/'");
    for (exchange, error) in [("x", down), ("front", down), ("x", gone)] {
        let (client, mut peer, _servers) = connected().await;
        let topology = Topology::new()
            .exchange(fanout("front"))
            .exchange(fanout("x"))
            .binding(Binding::exchange("x").to("front"))
            .binding(Binding::queue("q").to("x"));
        let declared = serve(&mut peer, client.declare(topology), |_| None);
        declared.await.unwrap();
        let work = async {
            let missed = client.fire_and_forget();
            missed.publish("x", "missed", message("")).await.unwrap();
            sleep(seconds(1)).await;
            let publisher = client.publisher().deadline(seconds(25));
            drop(publisher.publish(exchange, "", message("")).await);
        };
        let (back_at, mut is_bound, mut sent) = (Instant::now() + seconds(10), false, Vec::new());
        serve(&mut peer, work, |method| {
            match method {
                Method::BasicPublish(it) if it.routing_key == "missed" => return Some(NO_EXCHANGE),
                Method::BasicPublish(_) => sent.push(is_bound),
                Method::QueueBind(_) if Instant::now() < back_at => return Some(error),
                Method::QueueBind(_) => is_bound = true,
                _ => {}
            }
            None
        })
        .await;
        assert_eq!(sent, [true], "{exchange}: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_reconnect_a_publish_waits_for_the_bindings_that_may_be_lost() {
    let lasting = fanout("x").durable();
    // The exchange, the publisher's attempts, and whether the message waits.
    let cases = [
        (fanout("x"), 1, true),
        (lasting.clone().auto_delete(), 1, true),
        (lasting.clone(), 1, false),
        (lasting, 8, true),
    ];
    for (exchange, attempts, waits) in cases {
        let (client, mut peer, mut servers) = connected().await;
        let topology = Topology::new()
            .exchange(exchange)
            .binding(Binding::queue("q").to("x"));
        serve(&mut peer, client.declare(topology), |_| None)
            .await
            .unwrap();
        drop(peer);
        let mut peer = servers.accept().await;
        let publisher = client.publisher().attempts(attempts).deadline(seconds(20));
        let mut is_sent = false;
        let publish = publisher.publish("x", "", message(""));
        let published = serve(&mut peer, publish, |method| {
            is_sent |= method.id() == MethodId::BASIC_PUBLISH;
            (method.id() == MethodId::QUEUE_BIND).then_some(QUEUE_DOWN)
        });
        published.await.unwrap_err();
        assert_eq!(is_sent, !waits);
    }
}

#[tokio::test(start_paused = true)]
async fn a_publish_to_a_stream_that_never_starts_fails_as_not_restored() {
    let not_started =
        "NOT_FOUND - home node 'a@b' of durable queue 'q' in vhost '/' is down or inaccessible";
    let (client, mut peer, mut servers) = connected().await;
    let stream = QueueDeclare::new("q")
        .durable()
        .queue_type(QueueType::Stream);
    let declare = client.declare(Topology::new().queue(stream));
    serve(&mut peer, declare, |_| None).await.unwrap();
    drop(peer);
    let mut peer = servers.accept().await;
    let publisher = client.publisher().deadline(seconds(20));
    let publish = publisher.publish("", "q", message(""));
    let published = serve(&mut peer, publish, |method| {
        assert_ne!(method.id(), MethodId::BASIC_PUBLISH);
        (method.id() == MethodId::QUEUE_DECLARE).then_some(not_started)
    });
    let reason = published.await.unwrap_err().reason;
    assert!(
        matches!(reason, FailureReason::NotSent(NotSentReason::NotRestored)),
        "{reason:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_dropped_declaration_makes_the_binding_whose_exchange_was_gone() {
    for is_deleted in [false, true] {
        let (client, mut peer, _servers) = connected().await;
        let declare = client.declare(Topology::new().exchange(fanout("x")));
        serve(&mut peer, declare, |_| None).await.unwrap();
        let binding = || Topology::new().binding(Binding::queue("q").to("x"));
        let work = async {
            assert!(futures_util::poll!(Box::pin(client.declare(binding()))).is_pending());
            if is_deleted {
                client.delete(binding()).await.unwrap();
            }
            sleep(seconds(20)).await;
        };
        let (mut has_exchange, mut changes) = (false, Vec::new());
        serve(&mut peer, work, |method| {
            match method {
                Method::ExchangeDeclare(_) => has_exchange = true,
                Method::QueueBind(_) if !has_exchange => return Some(NO_EXCHANGE),
                Method::QueueBind(_) | Method::QueueUnbind(_) => changes.push(method.id()),
                _ => {}
            }
            None
        })
        .await;
        let both = [MethodId::QUEUE_BIND, MethodId::QUEUE_UNBIND];
        assert_eq!(changes, both[..=usize::from(is_deleted)]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_expiring_queue_is_restored_only_if_it_was_used_in_time() {
    let (client, mut peer, mut servers) = connected().await;
    let expiring = |name: &str| QueueDeclare::new(name).durable().expires(seconds(100));
    let work = async {
        let used = ["checked", "consumed", "declared", "left", "polled"];
        let unused = (0..200).map(|number| format!("unused {number}"));
        let mut topology = durable("lasting");
        for name in unused.chain(used.map(String::from)) {
            let binding = Binding::queue(&name).to("amq.fanout");
            topology = topology.queue(expiring(&name)).binding(binding);
        }
        client.declare(topology).await.unwrap();
        let (kept, left) = (consume(&client, "consumed"), consume(&client, "left"));
        let (kept, left) = (kept.await, left.await);
        drop(consume(&client, "unused 0").await);
        sleep(seconds(60)).await;
        let again = Topology::new().queue(expiring("declared"));
        let again = again.queue(QueueDeclare::new("checked").passive());
        client.declare(again).await.unwrap();
        client.get("polled").await.unwrap();
        sleep(seconds(50)).await;
        drop(left);
        sleep(seconds(10)).await;
        kept
    };
    let _kept = serve(&mut peer, work, |_| None).await;
    // The second outage is longer than the queues last.
    let all = [
        "checked", "consumed", "declared", "lasting", "left", "polled",
    ];
    for (outage, expected) in [(0, &all[..]), (200, &["consumed", "lasting"][..])] {
        drop(peer);
        let until = Instant::now() + seconds(outage);
        while Instant::now() < until {
            servers.refuse().await;
        }
        peer = servers.accept().await;
        let (mut queues, mut bindings) = (Vec::new(), 0);
        serve(&mut peer, sleep(seconds(1)), |method| {
            match method {
                Method::QueueDeclare(it) if !it.passive => queues.push(it.queue.to_string()),
                Method::QueueBind(_) => bindings += 1,
                _ => {}
            }
            None
        })
        .await;
        queues.sort();
        assert_eq!(queues, expected);
        assert_eq!(bindings, expected.len() - 1);
        assert!(client.health().is_ready());
    }
}

#[tokio::test(start_paused = true)]
async fn declaring_an_exchange_again_repeats_no_bindings() {
    let (client, mut peer, _servers) = connected().await;
    let work = async {
        for key in 0..50 {
            let binding = Binding::queue("q").to("x").key(key.to_string());
            client
                .declare(durable("q").exchange(fanout("x")).binding(binding))
                .await
                .unwrap();
        }
    };
    let mut bindings = 0;
    serve(&mut peer, work, |method| {
        bindings += usize::from(method.id() == MethodId::QUEUE_BIND);
        None
    })
    .await;
    assert_eq!(bindings, 50);
}

fn queues(names: &[&'static str]) -> Topology {
    let queues = names.iter().map(|name| QueueDeclare::new(*name));
    queues.fold(Topology::new(), Topology::queue)
}

#[tokio::test(start_paused = true)]
async fn a_declare_without_an_answer_does_not_stop_the_others() {
    let (client, mut peer, _servers) = connected().await;
    let server = async {
        let (_, declare) = next_declare(&mut peer).await.unwrap();
        assert_eq!(declare.queue, "stuck");
        [
            accept_declare(&mut peer).await,
            accept_declare(&mut peer).await,
        ]
    };
    let topology = queues(&["stuck", "second", "third"]);
    let (error, others) = tokio::join!(client.declare(topology), server);
    assert_eq!(others, ["second", "third"]);
    let Err(TopologyError::Parts(failures)) = error else {
        panic!("{error:?}");
    };
    assert_eq!(failures.len(), 1);
    assert_eq!(failures[0].what, "the queue 'stuck'");
    let operation = failures[0].error.operation();
    assert_eq!(operation, Some(Operation::Reply(MethodId::QUEUE_DECLARE)));
}

#[tokio::test(start_paused = true)]
async fn queues_without_an_answer_delay_the_recovery_by_one_deadline_together() {
    let (client, mut peer, mut servers) = connected().await;
    let names = ["a", "b", "c", "d", "e", "f"];
    let accept = async |peer: &mut Peer<DuplexStream>| {
        let mut declared = Vec::new();
        for _ in names {
            declared.push(accept_declare(peer).await);
        }
        declared.sort();
        assert_eq!(declared, names);
    };
    let (declared, ()) = tokio::join!(client.declare(queues(&names)), accept(&mut peer));
    declared.unwrap();
    drop(peer);
    let mut peer = servers.accept().await;
    let began = Instant::now();
    for name in names {
        let (_, declare) = next_declare(&mut peer).await.unwrap();
        assert_eq!(declare.queue, name);
    }
    ready(&client).await;
    assert!(began.elapsed() < RPC_DEADLINE, "{:?}", began.elapsed());
    // The client tries them again later.
    assert_eq!(client.health().not_ready().len(), names.len());
    accept(&mut peer).await;
    until("the repair", || client.health().is_ready()).await;
}

/// A client whose queue `work` was refused after a reconnect, because it exists with other arguments.
async fn refused() -> (Client, Peer<DuplexStream>) {
    let (client, mut peer, mut servers) = connected().await;
    let declare = client.declare(queues(&["work"]));
    tokio::join!(declare, accept_declare(&mut peer)).0.unwrap();
    drop(peer);
    let mut peer = servers.accept().await;
    let (channel, _) = next_declare(&mut peer).await.unwrap();
    peer.close_channel(channel, ReplyCode::PRECONDITION_FAILED, "other arguments")
        .await;
    ready(&client).await;
    assert!(!client.health().is_ready());
    (client, peer)
}

#[tokio::test(start_paused = true)]
async fn a_queue_that_was_declared_anew_is_not_repaired() {
    let (client, mut peer) = refused().await;
    let corrected = Topology::new().queue(QueueDeclare::new("work").durable());
    let declare = client.declare(corrected);
    tokio::join!(declare, accept_declare(&mut peer)).0.unwrap();
    assert!(client.health().is_ready());
    assert_eq!(next_declare(&mut peer).await, None);
    assert!(client.health().is_ready());
}

#[tokio::test(start_paused = true)]
async fn the_repair_goes_on_after_a_channel_could_not_be_opened() {
    let (client, mut peer) = refused().await;
    let _unanswered = next_method::<channel::Open>(&mut peer).await;
    assert_eq!(accept_declare(&mut peer).await, "work");
    until("the repair", || client.health().is_ready()).await;
}

/// The repair has the old arguments. The application's call must not end it, unless it succeeds.
#[tokio::test(start_paused = true)]
async fn a_queue_that_could_not_be_declared_anew_is_still_repaired() {
    let (client, mut peer) = refused().await;
    let server = async {
        let (channel, _) = next_declare(&mut peer).await.unwrap();
        peer.close_channel(channel, ReplyCode::PRECONDITION_FAILED, "other arguments")
            .await;
    };
    let (error, ()) = tokio::join!(client.declare(queues(&["work"])), server);
    error.unwrap_err();
    assert!(!client.health().is_ready());
    assert_eq!(accept_declare(&mut peer).await, "work");
    until("the repair", || client.health().is_ready()).await;
}

#[tokio::test(start_paused = true)]
async fn a_queue_is_not_deleted_while_the_repair_declares_it() {
    let (client, mut peer) = refused().await;
    let (repair, declare) = next_declare(&mut peer).await.unwrap();
    let server = async {
        // The broker could handle the two methods in any order.
        peer.expect_silence(Duration::from_secs(1)).await;
        let queue = declare.queue;
        let ok = queue::DeclareOk {
            queue,
            ..Default::default()
        };
        peer.send(repair, ok).await;
        peer.reply::<queue::Delete>(repair, queue::DeleteOk::default())
            .await;
    };
    let (deleted, ()) = tokio::join!(client.delete(queues(&["work"])), server);
    deleted.unwrap();
    assert!(client.health().is_ready());
    assert_eq!(next_declare(&mut peer).await, None);
}

#[tokio::test(start_paused = true)]
async fn queues_without_an_answer_do_not_prevent_the_repair_of_a_later_queue() {
    let (client, mut peer, mut servers) = connected().await;
    let names = ["a", "b", "c", "slow"];
    let server = async {
        for _ in names {
            accept_declare(&mut peer).await;
        }
    };
    let (declared, ()) = tokio::join!(client.declare(queues(&names)), server);
    declared.unwrap();
    drop(peer);
    let mut peer = servers.accept().await;
    let mut next_slow = async || loop {
        let (channel, declare) = next_declare(&mut peer).await.unwrap();
        if declare.queue == "slow" {
            return (channel, declare);
        }
    };
    next_slow().await;
    let (channel, declare) = next_slow().await;
    tokio::time::sleep(RPC_DEADLINE / 2).await;
    let ok = queue::DeclareOk {
        queue: declare.queue,
        ..Default::default()
    };
    peer.send(channel, ok).await;
    until("the repair", || client.health().not_ready().len() == 3).await;
}
