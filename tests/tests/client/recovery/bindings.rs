//! An exchange that has just come back confirms every message, but routes none until it has its bindings.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use amqp_client::client::FailureReason;
use amqp_client::codec::MethodId;
use amqp_client::{Connection, ExchangeDelete};
use amqp_tests::proxy::Passing;
use tokio::sync::Notify;

use super::*;

/// Makes the proxy keep back each queue.bind while `is_holding` is set. It goes on with the client's next frame.
fn hold_bindings(proxy: &Proxy, is_holding: Arc<AtomicBool>, has_held: Arc<Notify>) {
    proxy.hook(move || {
        let (is_holding, has_held, mut held) = (is_holding.clone(), has_held.clone(), Vec::new());
        Box::new(move |passing, out| {
            let is_binding = matches!(&passing, Passing::Client(frame)
                if frame.method().is_some_and(|it| it.id() == MethodId::QUEUE_BIND));
            if !is_holding.load(Ordering::SeqCst) {
                held.drain(..).for_each(|it| out.pass(it));
            } else if is_binding {
                held.push(passing);
                return has_held.notify_one();
            }
            out.pass(passing);
        })
    });
}

#[tokio::test]
async fn every_way_to_publish_waits_for_the_bindings_of_a_repaired_exchange() {
    let broker = restartable().await;
    broker.queue("work").declare();
    let proxy = Proxy::start(broker.address()).await;
    let (is_holding, has_held) = (Arc::<AtomicBool>::default(), Arc::<Notify>::default());
    hold_bindings(&proxy, is_holding.clone(), has_held.clone());
    let client = connect(options(proxy.address())).await;
    client.declare(exchanges(1)).await.unwrap();
    let (publisher, tea) = (client.publisher().not_mandatory(), || message("tea"));
    let impatient = publisher.clone().deadline(Duration::from_millis(50));
    // This channel stays in the cache, because another one finds the exchange missing.
    publisher.publish("x0", "", tea()).await.unwrap();
    broker.queue("work").purge();

    let operator = Connection::open(broker.url()).await.unwrap();
    let channel = operator.open_channel().await.unwrap();
    let delete = ExchangeDelete::new("x0");
    channel.exchange_delete(delete).await.unwrap();
    is_holding.store(true, Ordering::SeqCst);
    let finder = client.fire_and_forget();
    finder.publish("x0", "", tea()).await.unwrap();
    soon("the repair", has_held.notified()).await;

    let (mut batch, mut transaction) = (publisher.batch(), client.transaction());
    batch.add("x0", "", tea());
    let requester = client.requester().exchange("x0");
    let ways = async {
        tokio::join!(
            async { drop(publisher.publish("x0", "", tea()).await.unwrap()) },
            async { drop(batch.finish().await.remove(0).unwrap()) },
            async { finder.publish("x0", "", tea()).await.unwrap() },
            async {
                transaction.publish("x0", "", tea()).await.unwrap();
                drop(transaction.commit().await.unwrap());
            },
            async { requester.request("", tea()).await.unwrap() },
        )
    };
    let repair = async {
        let late = impatient.publish("x0", "", tea()).await.unwrap_err();
        assert!(matches!(late.reason, FailureReason::NotSent(_)), "{late}");
        is_holding.store(false, Ordering::SeqCst);
        client.declare(durable("other")).await.unwrap();
        broker.queue("work").wait_for(5).await.unwrap();
    };
    tokio::select! {
        _ = ways => panic!("nobody answers the request"),
        () = repair => {}
    }
}
