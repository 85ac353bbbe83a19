//! The values that a program builds without a connection.

use amqp_client::client::HandlerError;
use amqp_client::error::{ErrorKind, UsageError};
use amqp_client::proto::Settle;
use amqp_client::{
    Binding, Bytes, ConnectOptions, Delivery, Error, Message, Property, QueueDeclare, Topology,
};
use amqp_tests::Log;
use tracing::Level;

#[test]
fn a_built_delivery_is_settled_once() {
    let ways: [(fn(&Delivery) -> _, _); 4] = [
        (Delivery::ack, Settle::Ack),
        (
            Delivery::requeue_as_failed,
            Settle::Reject { requeue: true },
        ),
        (Delivery::reject_multiple, Settle::Nack { requeue: false }),
        (
            |delivery| delivery.acker().requeue(),
            Settle::Nack { requeue: true },
        ),
    ];
    for (settle, expected) in ways {
        let (delivery, probe) = Delivery::builder(Message::new("m")).build().unwrap();
        assert_eq!(probe.settlement(), None);
        settle(&delivery).unwrap();
        assert_eq!(delivery.ack(), Err(UsageError::UnknownDeliveryTag(1)));
        drop(delivery);
        // Printing the probe does not use up the settlement.
        assert!(format!("{probe:?}").contains(&format!("{expected:?}")));
        assert_eq!(
            [probe.settlement(), probe.settlement()],
            [Some(expected); 2]
        );
    }
}

#[test]
fn a_delivery_lends_its_texts() -> Result<(), Error> {
    let message = Message::new(Bytes::new());
    let message = message.message_id("7").reply_to("").correlation_id([0xff]);
    let (delivery, _) = Delivery::builder(message)
        .exchange("x")
        .routing_key("tea")
        .build()?;
    let route = (delivery.exchange_str()?, delivery.routing_key_str()?);
    assert_eq!(route, ("x", "tea"));
    assert_eq!(delivery.property_str(Property::MessageId)?, Some("7"));
    assert_eq!(delivery.property_str(Property::ReplyTo)?, Some(""));
    assert_eq!(delivery.property_str(Property::AppId)?, None);
    let binary = delivery.property_str(Property::CorrelationId).unwrap_err();
    assert_eq!(Error::from(binary).kind(), ErrorKind::Decode);
    assert!(delivery.headers()?.is_empty());
    Ok(())
}

#[test]
fn a_delivery_tells_its_type() -> Result<(), Error> {
    let tea = || Message::new("tea").message_id("7");
    let (typed, _) = Delivery::builder(tea().kind("order.placed")).build()?;
    assert!(typed.kind().is_some_and(|kind| kind == "order.placed"));
    let (untyped, _) = Delivery::builder(tea()).build()?;
    assert_eq!(untyped.kind(), None);
    Ok(())
}

#[test]
fn a_message_loses_only_the_named_header() {
    let tea = || Message::new("tea").header("cups", 2);
    for message in [tea(), tea().header("milk", true)] {
        let message = message.without_header("milk");
        assert_eq!(message.properties(), tea().properties());
    }
}

#[test]
fn the_error_of_a_handler_tells_how_it_was_made() {
    for (error, expected) in [
        (HandlerError::from("no"), (false, false)),
        (HandlerError::permanent("no"), (true, false)),
        (HandlerError::unavailable("no"), (false, true)),
    ] {
        assert_eq!((error.is_permanent(), error.is_unavailable()), expected);
    }
}

#[test]
fn the_last_delivery_mode_applies() {
    let mode = |message: Message| message.properties().delivery_mode;
    let tea = || Message::new("tea");
    assert_eq!(mode(tea()), None);
    assert_eq!(mode(tea().transient().persistent()), Some(2));
    assert_eq!(mode(tea().persistent().transient()), Some(1));
}

#[test]
fn declarations_are_equal_if_they_ask_the_same() {
    let queue = || QueueDeclare::new("q");
    assert_eq!(queue().when(true, QueueDeclare::durable), queue().durable());
    assert_ne!(
        queue().when(false, QueueDeclare::durable),
        queue().durable()
    );
    assert_eq!(queue().lazy().max_length(1), queue().max_length(1).lazy());
    assert_ne!(queue().max_length(1), queue().max_length(2));
    assert_ne!(queue().max_priority(0), queue());
    assert_ne!(Binding::queue("q"), Binding::exchange("q"));
    let topology = Topology::new().queue(queue()).binding(Binding::queue("q"));
    assert_eq!(
        topology,
        Topology::new().binding(Binding::queue("q")).queue(queue())
    );
    assert_ne!(topology.clone().queue(queue().durable()), topology);
}

#[test]
fn an_ignored_parameter_is_logged_without_its_value() {
    let log = Log::of_this_thread(Level::WARN);
    let uri = "amqp://mq//?timeout=hunter2&timeout:hunter2&timeout%0Ahunter2";
    let options: ConnectOptions = uri.parse().unwrap();
    assert_eq!(options.addresses_or_default(), [("mq".to_owned(), 5672)]);
    assert_eq!(log.count("unknown URI parameter `timeout` is ignored"), 3);
    assert_eq!(log.count("hunter2"), 0);
}
