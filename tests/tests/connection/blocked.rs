//! A broker with an alarm. It accepts no publishes, and answers nothing on connections that publish.

use std::time::{Duration, Instant};

use amqp_client::error::{CloseCause, ErrorKind, NotSent};
use amqp_client::{ConfirmOptions, Connection, Event, Message, Outcome};
use amqp_client::{ConnectOptions, QueueDeclare};

use crate::broker::Broker;
use crate::support::{channel, confirm_channel_with, connect, declare, name, next_event, soon};

on_each_broker!(publishes_wait_and_every_call_ends);

/// On its own broker, because an alarm concerns all connections.
async fn publishes_wait_and_every_call_ends(shared: &'static Broker) {
    let broker = shared.alone().await;
    let uri = broker.uri();
    let connection = connect(&uri).await;
    declare(&connection, "q").await;
    let options = ConfirmOptions::default().wait(Duration::from_millis(200));
    let impatient = confirm_channel_with(&connection, options).await;
    let patient = confirm_channel_with(&connection, ConfirmOptions::default()).await;
    let mut events = connection.events();
    broker.raise_alarm().await;

    // The broker reports the block after it has read the first publish.
    let first = impatient.publish("", "q", Message::new("1")).await.unwrap();
    match next_event(&mut events).await {
        Event::Blocked(reason) => assert_eq!(connection.blocked(), Some(reason)),
        event => panic!("{event:?}"),
    }
    let refused = impatient.try_publish("", "q", Message::new("2"));
    assert_eq!(refused.unwrap_err().reason, NotSent::Blocked);
    let began = Instant::now();
    let refused = impatient.publish("", "q", Message::new("2")).await;
    let refused = refused.unwrap_err();
    assert_eq!(refused.reason, NotSent::Blocked);
    assert_eq!(refused.publication.message.body(), "2");
    assert!(began.elapsed() >= Duration::from_millis(200));
    assert!(connection.is_open());

    // Calls and closes get no answer, and end at their deadlines. The channel must be opened within the deadline for
    // calls.
    let hasty = ConnectOptions::try_from(uri.as_str())
        .unwrap()
        .rpc_deadline(Duration::from_secs(3))
        .close_deadline(Duration::from_millis(300));
    let other = Connection::open(hasty).await.unwrap();
    let plain = channel(&other).await;
    let mut others = other.events();
    let publish = plain.publish("", "q", Message::new("3")).await;
    publish.unwrap();
    assert!(matches!(next_event(&mut others).await, Event::Blocked(_)));
    let passive = || QueueDeclare::new(name("q")).passive();
    let declared = plain.queue_declare(passive()).await;
    assert_eq!(declared.unwrap_err().kind(), ErrorKind::Timeout);
    let error = soon("an end", other.close()).await.unwrap_err();
    let cause = &error.closed().expect("how it ended").cause;
    assert_eq!(*cause, Some(CloseCause::CloseTimeout));

    // Waiting publishes continue after the alarm, and nothing is lost.
    let waiting = {
        let patient = patient.clone();
        tokio::spawn(async move { patient.publish("", "q", Message::new("4")).await })
    };
    tokio::task::yield_now().await;
    assert!(!waiting.is_finished());
    broker.clear_alarm().await;
    assert!(matches!(next_event(&mut events).await, Event::Unblocked));
    assert_eq!(connection.blocked(), None);
    let fourth = soon("room", waiting).await.unwrap().unwrap();
    assert_eq!(soon("an ack", fourth).await, Outcome::Acked);
    assert_eq!(soon("an ack", first).await, Outcome::Acked);
    let counted = impatient.queue_declare(passive()).await.unwrap();
    // The broker may have read the third publish before the client gave up its connection.
    assert!([2, 3].contains(&counted.message_count), "{counted:?}");
    connection.close().await.unwrap();
}
