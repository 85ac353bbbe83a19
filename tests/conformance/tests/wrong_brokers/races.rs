use amqp_codec::{MethodId, ReplyCode, ShortStr, basic, connection, exchange, queue, short};

use amqp_tests::wrong::{
    Unit, WrongBroker, answers, drops, ends_at, misreads, rewrites, rewrites_body, server, wrong,
};

const MISSING: ShortStr<'static> = short!("amqp-conformance.missing");

pub(crate) fn brokers() -> Vec<WrongBroker> {
    [endings(), impossible_results(), thousands()].concat()
}

fn endings() -> Vec<WrongBroker> {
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

/// Each breaks one rule of a strict race.
fn impossible_results() -> Vec<WrongBroker> {
    vec![
        wrong("races/purges-a-missing-queue", {
            answers(|_: queue::Purge<'static>| queue::PurgeOk::default())
        })
        .caught_by(["queue.classic/races", "queue.quorum/races"]),
        wrong("races/refuses-too-early", {
            misreads(|purge: &mut queue::Purge<'static>| purge.queue = MISSING)
        })
        .caught_by(["queue.classic/races"]),
        wrong("races/hands-out-twice", {
            rewrites_body(MethodId::BASIC_GET_OK, |body| body.fill(b'0'))
        })
        .caught_by(["queue.classic/races"]),
        wrong("races/invents-a-message", {
            rewrites_body(MethodId::BASIC_DELIVER, |body| body.fill(b'x'))
        })
        .caught_by(["queue.stream/races"]),
        wrong("races/purges-too-many", {
            rewrites(|ok: &mut queue::PurgeOk| ok.message_count += 1)
        })
        .caught_by(["queue.classic/races"]),
        wrong("races/deletes-too-many", {
            rewrites(|ok: &mut queue::DeleteOk| ok.message_count += 1)
        })
        .caught_by([
            "queue.classic/races",
            "queue.classic/large-backlog-deleted",
            "queue.quorum/large-backlog-deleted",
        ]),
        wrong("races/nacks-without-cause", {
            server(MethodId::BASIC_ACK, |unit, out| {
                let ack = unit.typed::<basic::Ack>().expect("it has this id");
                let nack = basic::Nack {
                    delivery_tag: ack.delivery_tag,
                    multiple: ack.multiple,
                    ..Default::default()
                };
                out.tell_client(&Unit::method(unit.channel, &nack));
            })
        })
        .caught_by(["queue.stream/races"]),
        // The new queue then gets what the old one was bound to.
        wrong("races/ignores-routing-keys", {
            misreads(|declare: &mut exchange::Declare<'static>| declare.kind = short!("fanout"))
        })
        .caught_by(["queue.classic/races", "queue.stream/races"]),
    ]
}

fn thousands() -> Vec<WrongBroker> {
    vec![
        wrong("scale/counts-in-one-octet", {
            rewrites(|ok: &mut queue::DeclareOk<'static>| ok.consumer_count %= 256)
        })
        .caught_by([
            "queue.classic/scale-consumers",
            "queue.quorum/scale-consumers",
        ]),
        wrong(
            "scale/has-1024-channels",
            ends_at(|frame| frame.channel > 1024),
        )
        .caught_by(["queue.classic/scale-channels"]),
        wrong("scale/keeps-bindings", {
            answers(|_: queue::Unbind<'static>| queue::UnbindOk::default())
        })
        .caught_by(["queue.classic/scale-bindings"]),
        // Only the bystander gets messages in this way.
        wrong("scale/starves-the-bystander", drops(MethodId::BASIC_GET_OK))
            .caught_by(["queue.classic/scale-bindings"]),
    ]
}
