//! Requests, their replies, and what happens if there is none.

use std::sync::Arc;
use std::time::Duration;

use amqp_client::client::{
    Client, Delivery, FailureReason, NotSentReason, RequestFailure, Requester,
};
use amqp_client::{ConnectOptions, Consume, Message, QueueDeclare, Topology};
use amqp_codec::{MethodId, ReplyCode};
use amqp_tests::{Log, Version};
use futures_util::future::join_all;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::Level;

use crate::support::*;

/// Squares numbers until the returned sender is dropped or used. "panic" makes it panic.
async fn serve(client: &Client) -> (oneshot::Sender<()>, JoinHandle<()>) {
    let (stop, stopped) = oneshot::channel();
    let server = client.server("square").concurrency(20);
    let stopped = async { _ = stopped.await };
    let running = tokio::spawn(async move { server.run(square, stopped).await.unwrap() });
    // The server may not have declared its queue yet.
    let topology = Topology::new().queue(QueueDeclare::new("square").passive());
    soon("the server", async {
        while client.declare(topology.clone()).await.is_err() {}
    })
    .await;
    (stop, running)
}

async fn square(request: Arc<Delivery>) -> Result<Message, String> {
    let number = String::from_utf8_lossy(request.body()).into_owned();
    assert_ne!(number, "panic");
    let number: u64 = number
        .parse()
        .map_err(|_| format!("'{number}' is no number"))?;
    Ok(Message::new(number.pow(2).to_string()))
}

async fn ask(requester: &Requester, number: &str) -> Result<String, RequestFailure> {
    let request = requester.request("square", Message::new(number.to_owned()));
    let reply = soon("a reply", request).await?;
    Ok(String::from_utf8_lossy(reply.body()).into_owned())
}

/// Requests at the same time get their own replies. Errors are returned as errors.
async fn replies(client: &Client) {
    let (stop, running) = serve(client).await;
    let requester = client.requester();
    let replies = join_all((0_u64..200).map(|number| {
        let requester = requester.clone();
        async move { ask(&requester, &number.to_string()).await }
    }));
    for (number, reply) in (0_u64..).zip(replies.await) {
        assert_eq!(reply.unwrap(), number.pow(2).to_string());
    }
    let failed = ask(&requester, "many").await.unwrap_err();
    assert!(
        matches!(&failed, RequestFailure::Failed(text) if text == "'many' is no number"),
        "{failed}"
    );
    let failed = ask(&requester, "panic").await.unwrap_err();
    assert!(matches!(failed, RequestFailure::Failed(_)), "{failed}");
    assert_eq!(ask(&requester, "3").await.unwrap(), "9");
    drop(stop);
    soon("the server", running).await.unwrap();
}

#[tokio::test]
async fn each_request_gets_its_own_reply_or_the_error_of_the_server() {
    let (_broker, client) = stage().await;
    replies(&client).await;
}

#[tokio::test]
async fn each_request_gets_its_own_reply_on_v4_3() {
    let node = amqp_tests::Broker::shared(Version::V4_3).await;
    let client = connect(options(node.address())).await;
    replies(&client).await;
    let unserved = client.requester().request("nobody", message("1")).await;
    let failure = unserved.unwrap_err();
    assert!(
        matches!(
            failure,
            RequestFailure::NotPublished(FailureReason::Unroutable { .. })
        ),
        "{failure}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_request_ends_at_its_deadline_and_its_late_reply_is_nobodys() {
    let broker = amqp_broker::Broker::start().await.unwrap();
    assert!(broker.queue("square").declare());
    let options = over_pipes(quick(ConnectOptions::new()), Arc::new(broker));
    let client = connect(options).await;
    let mut requests = consume(&client, "square").await;
    let requester = client.requester().deadline(Duration::from_secs(3));

    let began = Instant::now();
    let failure = ask(&requester, "2").await.unwrap_err();
    assert!(
        matches!(failure, RequestFailure::NoReply(None)),
        "{failure}"
    );
    assert_eq!(began.elapsed().as_secs(), 3);

    // The late reply comes while the next request waits on the same channel.
    let server = async {
        let expired = next(&mut requests).await;
        let waiting = next(&mut requests).await;
        assert_eq!(expired.properties().reply_to, waiting.properties().reply_to);
        for (request, body) in [(expired, "4"), (waiting, "9")] {
            let properties = request.properties();
            let reply = message(body).correlation_id(properties.correlation_id.unwrap());
            let address = properties.reply_to.unwrap();
            client
                .publisher()
                .publish("", &address, reply)
                .await
                .unwrap();
            request.ack();
        }
    };
    let (reply, ()) = tokio::join!(ask(&requester, "3"), server);
    assert_eq!(reply.unwrap(), "9");
}

#[tokio::test]
async fn a_lost_connection_ends_a_request_and_the_next_one_is_sent_behind_the_reply_consumer() {
    let (broker, client) = stage().await;
    let (_stop, _running) = serve(&client).await;
    let other = connect(options(broker.address())).await;
    let requester = other.requester();
    assert_eq!(ask(&requester, "2").await.unwrap(), "4");
    broker.on_connect().cut_at(MethodId::BASIC_CONSUME).once();
    let lost = broker.on_deliver("amq.rabbitmq.reply-to").lose().once();
    let cut = async {
        assert!(lost.wait_until_applied(1).await);
        broker.clients().last().unwrap().cut();
    };
    let (failure, ()) = tokio::join!(ask(&requester, "3"), cut);
    let failure = failure.unwrap_err();
    assert!(
        matches!(failure, RequestFailure::NoReply(Some(_))),
        "{failure}"
    );
    // The broker refuses a request before its reply consumer exists (406).
    assert_eq!(ask(&requester, "4").await.unwrap(), "16");
}

#[tokio::test]
async fn a_request_waits_for_the_connection_and_not_longer_than_its_deadline() {
    let (broker, client) = stage().await;
    let address = stop(broker, &client).await;
    let short = client.requester().deadline(Duration::from_secs(3));
    tokio::time::pause();
    let began = Instant::now();
    let failure = ask(&short, "2").await.unwrap_err();
    assert_eq!(began.elapsed().as_secs(), 3);
    tokio::time::resume();
    let RequestFailure::NotPublished(FailureReason::NotSent(NotSentReason::Disconnected)) = failure
    else {
        panic!("{failure}");
    };

    let requester = client.requester();
    let restart = async {
        let broker = start(address).await;
        // The request may be there before the server.
        broker.queue("square").declare();
        (broker, serve(&client).await)
    };
    let (reply, (_broker, server)) = tokio::join!(biased; ask(&requester, "2"), restart);
    assert_eq!(reply.unwrap(), "4");
    drop(server);

    client.close().await.unwrap();
    let failure = ask(&client.requester(), "2").await.unwrap_err();
    let RequestFailure::NotPublished(FailureReason::NotSent(NotSentReason::ClientClosed)) = failure
    else {
        panic!("{failure}");
    };
}

#[tokio::test]
async fn a_server_that_stops_answers_what_it_has_and_leaves_the_rest_to_the_next_one() {
    let (broker, client) = stage().await;
    let (began, go_on) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let (began_, go_on_) = (began.clone(), go_on.clone());
    let (stop, stopped) = oneshot::channel::<()>();
    let slow = move |request| {
        let (began, go_on) = (began_.clone(), go_on_.clone());
        async move {
            began.notify_one();
            go_on.notified().await;
            square(request).await
        }
    };
    let server = client.server("square").concurrency(1);
    let running = tokio::spawn(async move { server.run(slow, async { _ = stopped.await }).await });
    until("the queue", || broker.queue("square").consumers() == 1).await;
    let requester = client.requester();
    let requests = async { tokio::join!(ask(&requester, "2"), ask(&requester, "3")) };
    let servers = async {
        soon("a request", began.notified()).await;
        until("the other request", || broker.queue("square").ready() == 1).await;
        stop.send(()).unwrap();
        tokio::task::yield_now().await;
        go_on.notify_one();
        soon("the server", running).await.unwrap().unwrap();
        until("the ack", || broker.queue("square").unacked() == 0).await;
        assert_eq!(broker.queue("square").ready(), 1);
        serve(&client).await
    };
    let ((one, other), _server) = tokio::join!(requests, servers);
    assert_eq!([one.unwrap(), other.unwrap()], ["4", "9"]);
}

#[tokio::test]
async fn the_consumer_of_a_server_has_its_options_and_a_prefetch_of_its_own() {
    let (broker, client) = stage().await;
    let work = broker.queue("work");
    for _ in 0..10 {
        work.put("2");
    }
    let endless = |_| std::future::pending::<Result<Message, String>>();
    let server = client.server("work").concurrency(2).prefetch(7);
    let server = server.consume_options(Consume::exclusive);
    let look = async {
        until("the handlers", || client.metrics().unacked >= 2).await;
        assert_eq!(work.unacked(), 7);
        let refused = client.consume(Consume::new("work")).await.unwrap_err();
        assert_eq!(client.metrics().unacked, 2);
        refused
    };
    let refused = tokio::select! {
        ended = server.run(endless, std::future::pending()) => panic!("{ended:?}"),
        refused = look => refused,
    };
    assert_eq!(refused.closed().unwrap().code, ReplyCode::ACCESS_REFUSED);
}

#[tokio::test]
async fn a_handler_that_takes_too_long_causes_an_error_reply() {
    let (broker, client) = stage().await;
    let endless = |_| std::future::pending::<Result<Message, String>>();
    let server = client.server("square").time_limit(Duration::from_millis(1));
    let ask = async {
        until("the server", || broker.queue("square").consumers() == 1).await;
        ask(&client.requester(), "2").await.unwrap_err()
    };
    let failure = tokio::select! {
        ended = server.run(endless, std::future::pending()) => panic!("{ended:?}"),
        failure = ask => failure,
    };
    let RequestFailure::Failed(error) = failure else {
        panic!("{failure}");
    };
    assert_eq!(error, "the handler took longer than 1ms");
}

/// Otherwise the requester would wait in vain until its deadline.
#[tokio::test]
async fn an_invalid_reply_is_replaced_by_its_error() {
    let (broker, client) = stage().await;
    let invalid = |_| async {
        let header = "x".repeat(1 << 20);
        Ok::<_, String>(message("4").header("long", header))
    };
    let stop = Notify::new();
    let server = client.server("square").run(invalid, stop.notified());
    let ask = async {
        until("the server", || broker.queue("square").consumers() == 1).await;
        let failure = ask(&client.requester(), "2").await.unwrap_err();
        stop.notify_one();
        failure
    };
    let (ended, failure) = tokio::join!(server, ask);
    ended.unwrap();
    assert!(matches!(failure, RequestFailure::Failed(_)), "{failure:?}");
    println!("{failure}");
    until("the ack", || broker.queue("square").unacked() == 0).await;
}

#[tokio::test]
async fn replies_without_a_correlation_id_cause_one_warning_a_minute() {
    const WARNING: &str = "no correlation id";
    let log = Log::of_this_thread(Level::WARN);
    let (broker, client) = stage().await;
    let mut requests = client.consume(Consume::new("work")).await.unwrap();
    let publisher = client.publisher();
    // Sends a stray reply and then the right one, which shows that the first has been read.
    let mut answer = async |stray: Message| {
        let request = next(&mut requests).await;
        let properties = request.properties();
        let (to, id) = (properties.reply_to.unwrap(), properties.correlation_id);
        for reply in [stray, message("right").correlation_id(id.unwrap())] {
            publisher.publish("", &to, reply).await.unwrap();
        }
        request.ack();
    };
    for (seconds_later, stray, warnings) in [
        (
            0,
            message("late").correlation_id("of an earlier request"),
            0,
        ),
        (0, message("bare"), 1),
        (0, message("bare"), 1),
        (0, message("empty").correlation_id(""), 1),
        (61, message("empty").correlation_id(""), 2),
    ] {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(seconds_later)).await;
        tokio::time::resume();
        // The requesters of one client share a channel, so each row has a client of its own.
        let requester = connect(options(broker.address())).await.requester();
        let (reply, ()) = tokio::join!(requester.request("work", message("1")), answer(stray));
        assert_eq!(reply.unwrap().body(), b"right");
        assert_eq!(log.count(WARNING), warnings, "{}", log.text());
    }
}

/// Lets a server answer these requests with the correlation id `own`. Returns the ids of the
/// replies in the queue `replies`.
async fn reply_ids(requests: impl IntoIterator<Item = Message>, replies: &str) -> Vec<String> {
    let (broker, client) = stage().await;
    broker.queue(replies).declare();
    for request in requests {
        let publisher = client.publisher();
        publisher.publish("", "work", request).await.unwrap();
    }
    let answer = async |_| Ok::<_, String>(message("reply").correlation_id("own"));
    let stop = async { broker.queue("work").wait_until_empty().await.unwrap() };
    let server = client.server("work").concurrency(1);
    soon("the server", server.run(answer, stop)).await.unwrap();

    let replies = broker.queue(replies).messages();
    let ids = replies
        .iter()
        .map(|reply| reply.properties().correlation_id);
    ids.map(|id| id.unwrap().to_string()).collect()
}

#[tokio::test]
async fn a_handlers_correlation_id_stays_unless_the_request_has_one() {
    let request = || message("").reply_to("replies");
    let requests = [
        request(),
        request().correlation_id(""),
        request().correlation_id("given"),
    ];
    assert_eq!(
        reply_ids(requests, "replies").await,
        ["own", "own", "given"]
    );
}

#[tokio::test]
async fn a_reply_address_in_springs_form_causes_one_warning() {
    // The address, the number of warnings, and the replies that a queue `team/replies` gets.
    for (address, warnings, replies) in [
        ("amq.direct/key", 1, 0),
        ("team/replies", 1, 3),
        ("gone", 0, 0),
        ("amq.rabbitmq.reply-to.g1h2/AA==", 0, 0),
    ] {
        let log = Log::of_this_thread(Level::WARN);
        let requests = vec![message("").reply_to(address); 3];
        let ids = reply_ids(requests, "team/replies").await;
        assert_eq!(ids.len(), replies, "{address}");
        assert_eq!(log.count("exchange/key"), warnings, "{address}");
    }
}

#[tokio::test]
async fn direct_reply_to_beside_a_subscription_names_the_requester() {
    let log = Log::of_this_thread(Level::WARN);
    let (_broker, client) = stage().await;
    let _replies = client.consume(Consume::direct_reply_to()).await.unwrap();
    assert_eq!(log.count("use a Requester"), 1, "{}", log.text());

    let request = message("1").reply_to(amqp_client::DIRECT_REPLY_TO);
    let failure = client.publisher().publish("", "work", request).await;
    let text = format!("{:#}", failure.unwrap_err());
    assert!(text.contains("on the same channel"), "{text}");
    assert_eq!(text.matches("Client::requester").count(), 1, "{text}");
}
