use amqp_codec::{MethodId, ReplyCode, basic, connection, queue};

use amqp_tests::wrong::{Unit, WrongBroker, drops, misreads, server, wrong};

pub(crate) fn brokers() -> Vec<WrongBroker> {
    let crash = connection::Close::new(ReplyCode::INTERNAL_ERROR, "");
    vec![
        wrong("queue.race/crashes-at-a-missing-queue", {
            server(MethodId::CHANNEL_CLOSE, move |_, out| {
                out.tell_client(&Unit::method(0, &crash));
            })
        })
        .caught_by([
            "queue.race/get",
            "queue.race/consume",
            "queue.race/purge",
            "queue.race/bind",
            "queue.race/stalled-consumer-was-the-last",
        ]),
        wrong("queue.race/loses-the-new-binding", {
            misreads(|it: &mut queue::Bind<'static>| it.routing_key = Default::default())
        })
        .caught_by([
            "queue.race/successor-of-an-exclusive-queue",
            "queue.race/successor-of-an-auto-delete-queue",
        ]),
        wrong("queue.race/refuses-a-reject", {
            misreads(|it: &mut basic::Reject| it.delivery_tag += 100)
        })
        .caught_by(["queue.race/settle"]),
        wrong("queue.race/hangs", drops(MethodId::QUEUE_DELETE_OK))
            .caught_by(["queue.race/stalled-consumer-loses-its-queue"]),
    ]
}
