//! What a restart keeps.

use std::net::SocketAddr;
use std::time::Duration;

use amqp_client::QueueType::{Classic, Quorum, Stream};
use amqp_client::{
    Binding, Connection, Consume, ExchangeDeclare, ExchangeKind, Message, QueueDeclare,
    StreamOffset,
};
use amqp_tests::Version;

/// Fills queues of all sorts, holds messages of each, restarts the broker, and describes what is left.
pub(crate) async fn survivors(
    address: SocketAddr,
    version: Version,
    restart: impl Future<Output = ()>,
) -> Vec<String> {
    let open = async || Connection::open(format!("amqp://{address}")).await.unwrap();
    let mut queues = vec![
        (
            "classic",
            QueueDeclare::new("classic").durable().queue_type(Classic),
        ),
        (
            "quorum",
            QueueDeclare::new("quorum").durable().queue_type(Quorum),
        ),
        (
            "stream",
            QueueDeclare::new("stream").durable().queue_type(Stream),
        ),
        (
            "exclusive",
            QueueDeclare::new("exclusive").durable().exclusive(),
        ),
        (
            "auto-delete",
            QueueDeclare::new("auto-delete").durable().auto_delete(),
        ),
    ];
    queues
        .extend((version == Version::V4_0).then(|| ("transient", QueueDeclare::new("transient"))));

    let connection = open().await;
    let channel = connection
        .open_channel()
        .await
        .unwrap()
        .confirm_select()
        .await
        .unwrap();
    let exchange = |name| ExchangeDeclare::new(name, ExchangeKind::Fanout);
    channel
        .exchange_declare(exchange("durable").durable())
        .await
        .unwrap();
    channel
        .exchange_declare(exchange("transient"))
        .await
        .unwrap();
    for (name, declare) in &queues {
        channel.queue_declare(declare.clone()).await.unwrap();
        channel
            .bind(Binding::queue(*name).to("durable"))
            .await
            .unwrap();
    }
    let messages = ["held", "waiting"].map(|it| {
        [
            Message::new(it).persistent(),
            Message::new(format!("transient {it}")),
        ]
    });
    for message in messages.into_iter().flatten() {
        channel
            .publish("durable", "", message)
            .await
            .unwrap()
            .await
            .into_result()
            .unwrap();
    }
    let mut held = Vec::new();
    for (name, _) in queues.iter().filter(|(name, _)| *name != "stream") {
        let mut consumer = channel
            .consume(Consume::new(*name).prefetch(2))
            .await
            .unwrap();
        held.push((
            consumer.next().await.unwrap(),
            consumer.next().await.unwrap(),
            consumer,
        ));
    }
    restart.await;
    let mut seen = vec![
        connection
            .closed()
            .await
            .to_string()
            .contains("320")
            .to_string(),
    ];

    let channel = async || open().await.open_channel().await.unwrap();
    // For a moment after the node has started, a stream refuses consumers, or ends their connection.
    let from_first = || {
        Consume::new("stream")
            .prefetch(10)
            .stream_offset(StreamOffset::First)
    };
    let (first, mut stream) = loop {
        if let Ok(mut consumer) = channel().await.consume(from_first()).await
            && let Some(Ok(first)) = consumer.next().await
        {
            break (first, consumer);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    // RabbitMQ 4.3 keeps transient exchanges. The broker in memory shows the forgotten `durable`.
    let exchanges = ["durable"]
        .into_iter()
        .chain((version == Version::V4_0).then_some("transient"));
    for name in exchanges {
        let exists = channel()
            .await
            .exchange_declare(exchange(name).passive())
            .await
            .is_ok();
        seen.push(format!("exchange {name}: {exists}"));
    }
    let publisher = channel().await.confirm_select().await.unwrap();
    publisher
        .publish("durable", "", Message::new("new").mandatory())
        .await
        .unwrap()
        .await
        .into_result()
        .unwrap();
    for (name, _) in queues {
        let channel = channel().await;
        if name == "stream" {
            seen.push(format!("stream: {}", first.body().escape_ascii()));
            while seen.last().unwrap() != "stream: new" {
                let delivery = stream.next().await.unwrap().unwrap();
                seen.push(format!("stream: {}", delivery.body().escape_ascii()));
            }
            continue;
        }
        while let Ok(Some(got)) = channel.get(name).await {
            let counts = ["x-delivery-count", "x-acquired-count"]
                .map(|it| got.delivery.headers().unwrap().get_i64(it));
            seen.push(format!(
                "{name}: {} {} {counts:?}",
                got.delivery.body().escape_ascii(),
                got.delivery.redelivered()
            ));
        }
    }
    seen
}
