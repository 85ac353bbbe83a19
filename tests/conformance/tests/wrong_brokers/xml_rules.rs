use amqp_codec::{MethodId, ReplyCode, basic, channel, queue};

use amqp_tests::wrong::{
    Fault, Out, Passing, Unit, WrongBroker, answers, client, fault, method_frame, replaces,
    rewrites, typed, wrong,
};

pub(crate) fn brokers() -> Vec<WrongBroker> {
    vec![
        wrong(
            "basic/persistent-messages-fall-behind",
            first_falls_behind(),
        )
        .caught_by(["basic/order-holds-across-delivery-modes"]),
        wrong(
            "basic.deliver/counts-its-tags-from-zero",
            rewrites(|it: &mut basic::Deliver<'static>| it.delivery_tag -= 1),
        )
        .caught_by(["basic.deliver/tag-is-not-zero"]),
        wrong(
            "basic.cancel/misses-the-queue",
            refuses_instead_of(MethodId::BASIC_CANCEL_OK),
        )
        .caught_by(["basic.cancel/after-the-queue-is-gone"]),
        wrong(
            "basic.cancel/looks-on-all-channels",
            client(|channel, cancel: basic::Cancel<'static>, out| {
                let unanswered = basic::Cancel {
                    no_wait: true,
                    ..cancel.clone()
                };
                out.tell_server(&method_frame(1, &unanswered));
                out.tell_server(&method_frame(channel, &cancel));
            }),
        )
        .caught_by(["basic.cancel/on-another-channel-leaves-the-consumer"]),
        wrong(
            "queue.bind/pretends-to-bind",
            answers(|_: queue::Bind<'static>| queue::BindOk {}),
        )
        .caught_by([
            "queue.bind/durable-queue-to-transient-exchange",
            "queue.bind/empty-name-without-any-refused",
        ]),
        wrong(
            "queue.delete/takes-no-name-for-a-missing-queue",
            client(
                |channel, delete: queue::Delete<'static>, out| match delete.queue.is_empty() {
                    true => out.tell_client(&Unit::method(channel, &queue::DeleteOk::default())),
                    false => out.tell_server(&method_frame(channel, &delete)),
                },
            ),
        )
        .caught_by(["queue.delete/empty-name-without-any-refused"]),
        wrong(
            "queue.unbind/pretends-to-unbind",
            answers(|_: queue::Unbind<'static>| queue::UnbindOk {}),
        )
        .caught_by([
            "queue.unbind/empty-name-is-the-last-declared",
            "queue.unbind/empty-name-without-any-refused",
        ]),
    ]
}

fn refuses_instead_of(id: MethodId) -> Fault {
    replaces(id, || channel::Close {
        reply_code: ReplyCode::NOT_FOUND,
        ..Default::default()
    })
}

/// The three frames of the first message reach the broker after those of the second.
fn first_falls_behind() -> Fault {
    fault(|| {
        let (mut publishes, mut held) = (0, Vec::new());
        move |passing, out: &mut Out| {
            let Passing::Client(frame) = passing else {
                return out.pass(passing);
            };
            publishes += usize::from(typed::<basic::Publish<'static>>(&frame).is_some());
            match publishes {
                1 => return held.push(frame),
                3 => held.drain(..).for_each(|late| out.tell_server(&late)),
                _ => {}
            }
            out.tell_server(&frame);
        }
    })
}
