use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use amqp_client::prelude::*;
use futures_util::FutureExt;
use tokio::sync::oneshot;

use super::actor::{Actor, Handled, MESSAGES, NEVER, message};
use crate::world::{Number, number};

/// Runs a server that echoes, and sends it requests from two futures at once.
pub(super) async fn request(mut actor: Actor, client: Client) -> Option<()> {
    actor.declare(&client, QueueType::Classic).await?;
    let served = Handled::default();
    let record = served.clone();
    let echo = move |request: Arc<Delivery>| {
        let number = number(request.body());
        record.add(number);
        async move { Ok::<_, String>(message(number)) }
    };
    let (asking, asked) = oneshot::channel::<()>();
    let serve = client.server(&actor.queue).run(echo, asked.map(drop));

    // A fault can cost a reply.
    let requester = client
        .requester()
        .deadline(match actor.world.plan.is_calm() {
            true => NEVER,
            false => Duration::from_millis(300),
        });
    let first = ask(actor.fork(), &requester, 0..MESSAGES / 4, &served);
    let second = ask(
        actor.fork(),
        &requester,
        MESSAGES / 4..MESSAGES / 2,
        &served,
    );
    let ask_all = async {
        tokio::join!(first, second);
        drop(asking);
    };

    let (stopped, ()) = tokio::join!(serve, ask_all);
    actor.world.accept(stopped)
}

async fn ask(mut actor: Actor, requester: &Requester, numbers: Range<Number>, served: &Handled) {
    for asked in numbers {
        match requester.request(&actor.queue, message(asked)).await {
            Ok(reply) => assert_eq!(number(reply.body()), asked),
            Err(RequestFailure::NotPublished(reason)) => {
                actor.check_reason(&reason);
                if let FailureReason::NotSent(_) = reason {
                    let served = served.clone();
                    actor.world.check_last(move |_| {
                        assert!(
                            !served.numbers().contains(&asked),
                            "{asked} was not sent, but served"
                        );
                    });
                }
                actor.check_copies(asked, Some(reason));
            }
            failed => drop(actor.world.accept(failed)),
        }
        actor.world.step();
        actor.dawdle().await;
    }
}
