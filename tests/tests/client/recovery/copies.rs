//! The copies that a worker and a replay make of a message.

use std::future::ready;

use super::*;

#[tokio::test]
async fn the_copies_of_a_transient_message_are_persistent() {
    let (broker, client) = stage().await;
    let (publisher, tea) = (client.publisher(), message("tea").transient());
    publisher.publish("", "work", tea).await.unwrap();
    let mode = |it: &amqp_broker::protocol::Message| it.properties().delivery_mode;
    let stop = async { drop(broker.queue("work.parked").wait_for(1).await) };
    let worker = client.worker("work").retries(0, Duration::ZERO);
    worker.run(|_| ready(Err("no")), stop).await.unwrap();
    assert_eq!(mode(&broker.queue("work.parked").messages()[0]), Some(2));

    // An earlier release has parked this one.
    let old = message("milk").transient();
    publisher.publish("", "work.parked", old).await.unwrap();
    assert_eq!(client.replay_parked("work").await.unwrap(), 2);
    let replayed = broker.queue("work").messages();
    assert_eq!(Vec::from_iter(replayed.iter().map(mode)), [Some(2); 2]);
}
