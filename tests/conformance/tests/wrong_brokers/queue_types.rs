use amqp_codec::{MethodId, ReplyCode, Table, Value, basic, connection, queue, table};

use amqp_tests::wrong::{
    Fault, Out, Passing, Unit, WrongBroker, answers, fault, ignores, misreads, misreads_properties,
    rewrites, wrong,
};

type Declare = queue::Declare<'static>;
type Consume = basic::Consume<'static>;

pub(crate) fn brokers() -> Vec<WrongBroker> {
    [
        declarations(),
        arguments(),
        types(),
        messages(),
        consumers(),
    ]
    .concat()
}

fn declarations() -> Vec<WrongBroker> {
    vec![
        wrong(
            "queue.types/takes-any-declaration",
            answers(|it: Declare| queue::DeclareOk {
                queue: it.queue,
                ..Default::default()
            }),
        )
        .caught_by([
            "queue.classic/bad-mode-refused",
            "queue.classic/bad-values-refused",
            "queue.classic/foreign-arguments-refused",
            "queue.quorum/arguments-are-part-of-equivalence",
            "queue.quorum/bad-values-refused",
            "queue.quorum/empty-name-refused",
            "queue.quorum/flags-refused",
            "queue.quorum/foreign-arguments-refused",
            "queue.quorum/type-is-part-of-equivalence",
            "queue.stream/arguments-are-part-of-equivalence",
            "queue.stream/bad-values-refused",
            "queue.stream/empty-name-refused",
            "queue.stream/filter-size-is-16-to-255",
            "queue.stream/flags-refused",
            "queue.stream/foreign-arguments-refused",
            "queue.stream/type-is-part-of-equivalence",
        ]),
        wrong(
            "queue.types/refuses-arguments",
            declares_with("x-expires", 0),
        )
        .caught_by([
            "queue.classic/leader-locator-accepted",
            "queue.classic/old-arguments-accepted",
            "queue.classic/own-arguments-accepted",
            "queue.quorum/own-arguments-accepted",
            "queue.stream/own-arguments-accepted",
        ]),
        wrong(
            "queue.types/purges-nothing",
            answers(|_: queue::Purge<'static>| queue::PurgeOk::default()),
        )
        .caught_by([
            "queue.classic/purge-and-delete-count-the-ready",
            "queue.quorum/purge-and-delete-count-the-ready",
            "queue.stream/purge-refused",
            "queue.classic/large-backlog",
            "queue.quorum/large-backlog",
            "queue.classic/large-backlog-with-priorities",
        ]),
    ]
}

fn arguments() -> Vec<WrongBroker> {
    vec![
        wrong(
            "queue.types/has-no-limits",
            ignores_arguments(&["x-max-length", "x-max-length-bytes"]),
        )
        .caught_by([
            "queue.classic/max-length-counts-the-ready",
            "queue.classic/max-length-drops-by-priority",
            "queue.classic/max-length-zero-delivers-at-once-or-never",
            "queue.classic/requeue-into-a-full-queue-drops-it",
            "queue.quorum/at-least-once-needs-reject-publish",
            "queue.quorum/drop-head-dead-letters-the-oldest",
            "queue.quorum/max-length-bytes-counts-bodies",
            "queue.quorum/max-length-counts-the-ready",
            "queue.quorum/max-length-drops-by-priority",
            "queue.quorum/max-length-zero-delivers-at-once-or-never",
            "queue.quorum/requeue-into-a-full-queue-drops-it",
        ]),
        wrong(
            "queue.types/always-drops-the-head",
            ignores_arguments(&["x-overflow"]),
        )
        .caught_by([
            "queue.classic/reject-publish-by-bytes",
            "queue.classic/reject-publish-dlx-nacks-and-dead-letters",
            "queue.quorum/reject-publish-overshoots",
        ]),
        wrong(
            "queue.types/has-no-time-to-live",
            ignores_arguments(&["x-message-ttl", "x-expires"]),
        )
        .caught_by([
            "queue.classic/time-to-live-runs-during-a-delivery",
            "queue.classic/timer-after-an-expiry",
            "queue.classic/timer-after-a-requeue",
            "queue.quorum/timer-after-an-expiry",
            "queue.quorum/timer-after-a-requeue",
            "queue.classic/timer-in-the-next-queue",
            "queue.quorum/timer-in-the-next-queue",
            "queue.quorum/expires-anew-after-a-cancel",
            "queue.quorum/expires-deletes-an-unused-queue",
            "queue.quorum/message-ttl-dead-letters",
            "queue.quorum/message-ttl-zero-delivers-at-once",
            "queue.quorum/time-to-live-runs-during-a-delivery",
        ]),
        wrong(
            "queue.types/expires-too-early",
            declares_with("x-expires", 1000),
        )
        .caught_by([
            "queue.classic/expires-anew-after-a-get",
            "queue.classic/expires-anew-after-a-declaration",
            "queue.classic/expires-anew-after-a-cancel",
            "queue.classic/expires-anew-after-a-close",
        ]),
        wrong(
            "queue.types/has-no-dead-letters",
            ignores_arguments(&["x-dead-letter-exchange", "x-dead-letter-routing-key"]),
        )
        .caught_by([
            "queue.quorum/at-least-once-dead-letters",
            "queue.quorum/at-least-once-keeps-what-has-no-route",
            "queue.quorum/rejected-are-dead-lettered",
        ]),
        wrong(
            "queue.types/ignores-the-delivery-limit",
            ignores_arguments(&["x-delivery-limit"]),
        )
        .caught_by([
            "queue.quorum/limit-counts-a-close",
            "queue.quorum/limit-dead-letters",
            "queue.quorum/limit-ends-nacks",
            "queue.quorum/negative-limit-is-none",
            "queue.quorum/requeued-come-last-without-a-limit",
        ]),
        wrong(
            "queue.types/has-no-default-delivery-limit",
            declares_with("x-delivery-limit", -1),
        )
        .caught_by([
            "queue.quorum/limit-is-20-by-default",
            "queue.quorum/requeued-before-higher-priority",
            "queue.quorum/requeued-come-first-as-returned",
            "queue.quorum/requeued-come-first-by-default",
        ]),
        wrong(
            "queue.types/has-no-single-active-consumer",
            ignores_arguments(&["x-single-active-consumer"]),
        )
        .caught_by([
            "queue.classic/single-active-ignores-priority",
            "queue.classic/single-active-refuses-exclusive",
            "queue.quorum/single-active-consumer",
            "queue.quorum/single-active-refuses-get",
            "queue.quorum/waiting-consumers-are-not-counted",
        ]),
        wrong(
            "queue.types/always-has-a-single-active-consumer",
            declares_with("x-single-active-consumer", true),
        )
        .caught_by(["queue.quorum/consumers-take-turns"]),
        wrong(
            "queue.types/always-has-priorities",
            declares_with("x-max-priority", 2),
        )
        .caught_by(["queue.classic/priority-needs-max-priority"]),
    ]
}

fn types() -> Vec<WrongBroker> {
    vec![
        wrong(
            "queue.types/has-classic-queues-alone",
            declares_with("x-queue-type", "classic"),
        )
        .caught_by([
            "queue.quorum/cancel-then-close-is-counted",
            "queue.quorum/close-is-counted",
            "queue.quorum/conditional-delete-refused",
            "queue.quorum/exclusive-consumer-ignored",
            "queue.quorum/global-prefetch-refused",
            "queue.quorum/high-priority-first",
            "queue.quorum/nack-is-counted",
            "queue.quorum/recover-is-counted",
            "queue.quorum/reject-is-counted",
            "queue.quorum/reject-publish-dlx-is-drop-head",
            "queue.quorum/single-active-yields-to-priority",
            "queue.quorum/two-high-for-one-normal",
            "queue.quorum/two-priorities",
            "queue.stream/consumer-needs-prefetch-and-acks",
            "queue.stream/consumer-priority-refused",
            "queue.stream/delete-ignores-conditions",
            "queue.stream/global-prefetch-refused",
        ]),
        wrong(
            "queue.types/has-quorum-queues-alone",
            declares_with("x-queue-type", "quorum"),
        )
        .caught_by([
            "queue.classic/redelivery-is-not-counted",
            "queue.classic/requeued-regain-their-place",
            "queue.classic/single-active-allows-get",
            "queue.classic/waiting-consumers-are-counted",
        ]),
    ]
}

fn messages() -> Vec<WrongBroker> {
    vec![
        wrong(
            "queue.types/ignores-priority-and-expiration",
            misreads_properties(|it| (it.priority, it.expiration) = (None, None)),
        )
        .caught_by([
            "queue.classic/expired-messages-wait-for-the-head",
            "queue.classic/requeued-keep-their-priority",
            "queue.classic/timer-after-a-higher-priority",
            "queue.classic/timer-after-a-get",
            "queue.classic/timer-after-a-delivery",
            "queue.classic/timer-after-a-drop",
            "queue.classic/timer-after-a-purge",
            "queue.quorum/timer-after-a-get",
            "queue.quorum/timer-after-a-delivery",
            "queue.quorum/timer-after-a-drop",
            "queue.quorum/timer-after-a-purge",
            "queue.quorum/expiration-dead-letters",
            "queue.quorum/expired-messages-wait-for-the-head",
        ]),
        wrong(
            "queue.types/takes-all-for-redelivered",
            rewrites(|it: &mut basic::Deliver<'static>| it.redelivered = true),
        )
        .caught_by([
            "queue.quorum/first-delivery-has-no-count",
            "queue.stream/reading-removes-nothing",
        ]),
        wrong(
            "queue.types/rejects-without-requeue",
            misreads(|it: &mut basic::Reject| it.requeue = false),
        )
        .caught_by([
            "queue.classic/cancel-keeps-the-unacknowledged",
            "queue.quorum/cancel-keeps-the-unacknowledged",
            "queue.quorum/delayed-retry-ends",
            "queue.quorum/timer-of-each-retry",
        ]),
        wrong(
            "queue.types/nacks-one-of-many",
            misreads(|it: &mut basic::Nack| it.multiple = false),
        )
        .caught_by([
            "queue.classic/order-after-a-multiple-nack",
            "queue.quorum/order-after-a-multiple-nack",
        ]),
        wrong(
            "queue.types/forgets-redeliveries",
            rewrites(|it: &mut basic::GetOk<'static>| it.redelivered = false),
        )
        .caught_by([
            "queue.classic/order-after-a-close",
            "queue.quorum/order-after-a-close",
        ]),
    ]
}

fn consumers() -> Vec<WrongBroker> {
    vec![
        wrong(
            "queue.types/ignores-consumer-arguments",
            misreads(|it: &mut Consume| it.arguments = Table::EMPTY),
        )
        .caught_by([
            "queue.classic/consumer-priority",
            "queue.classic/consumer-priority-is-a-number",
            "queue.classic/stream-arguments-of-a-consumer-refused",
            "queue.quorum/consumer-priority",
            "queue.quorum/consumer-priority-is-a-number",
            "queue.quorum/stream-arguments-of-a-consumer-refused",
            "queue.stream/exclusive-consumer-ignored",
            "queue.stream/large-backlog",
            "queue.stream/offset-before-the-start",
            "queue.stream/offset-beyond-the-end",
            "queue.stream/offset-header-is-the-servers",
            "queue.stream/offset-interval",
            "queue.stream/offset-last",
            "queue.stream/offset-number",
            "queue.stream/offset-timestamp",
            "queue.stream/priority-and-expiration-ignored",
        ]),
        wrong(
            "queue.types/reads-streams-whole",
            misreads(|it: &mut Consume| it.arguments = table! { "x-stream-offset" => "first" }),
        )
        .caught_by([
            "queue.stream/filter-can-match-the-unfiltered",
            "queue.stream/filter-skips-chunks",
            "queue.stream/offset-next-is-the-default",
        ]),
        wrong(
            "queue.types/has-a-larger-prefetch",
            misreads(|it: &mut basic::Qos| it.prefetch_count = 100),
        )
        .caught_by([
            "queue.quorum/prefetch-limits-each-consumer",
            "queue.stream/acks-give-credit",
        ]),
        wrong(
            "queue.types/wants-acks-of-every-consumer",
            misreads(|it: &mut Consume| it.no_ack = false),
        )
        .caught_by(["queue.quorum/no-ack-ignores-prefetch"]),
        wrong(
            "queue.types/does-not-cancel",
            answers(|it: basic::Cancel<'static>| basic::CancelOk {
                consumer_tag: it.consumer_tag,
            }),
        )
        .caught_by([
            "queue.classic/single-active-ends-with-the-cancel",
            "queue.quorum/single-active-ends-with-the-cancel",
        ]),
        wrong(
            "queue.types/does-not-see-consumers",
            answers(|it: Consume| basic::ConsumeOk {
                consumer_tag: it.consumer_tag,
            }),
        )
        .caught_by(["queue.classic/expires-spares-a-queue-with-a-consumer"]),
        wrong("queue.types/does-not-hear-nacks", ignores::<basic::Nack>())
            .caught_by(["queue.stream/requeue-does-not-redeliver"]),
        wrong(
            "queue.types/does-not-recover",
            answers(|_: basic::Recover| basic::RecoverOk {}),
        )
        .caught_by(["queue.stream/recover-does-not-redeliver"]),
        wrong(
            "queue.types/a-timeout-costs-the-connection",
            times_out_with_541(),
        )
        .caught_by([
            "queue.classic/consumer-timeout",
            "queue.quorum/consumer-timeout",
            "queue.quorum/timeout-of-a-get",
            "queue.quorum/timeout-of-one-consumer",
        ]),
    ]
}

/// Every queue under test gets this argument. The queue for dead letters, which names no type, does not.
fn declares_with(key: &'static str, value: impl Into<Value<'static>>) -> Fault {
    let value = value.into();
    misreads(move |it: &mut Declare| {
        if it.arguments.contains_key("x-queue-type") {
            it.arguments
                .insert(key, value.clone())
                .expect("a short key");
        }
    })
}

fn ignores_arguments(keys: &'static [&str]) -> Fault {
    misreads(move |it: &mut Declare| {
        for key in keys {
            it.arguments.remove(key);
        }
    })
}

/// The time of every delivery is over at once, and that is an internal error.
fn times_out_with_541() -> Fault {
    fault(|| {
        |passing, out: &mut Out| {
            let deliveries = [Some(MethodId::BASIC_DELIVER), Some(MethodId::BASIC_GET_OK)];
            let delivers =
                matches!(&passing, Passing::Server(unit) if deliveries.contains(&unit.id()));
            out.pass(passing);
            if delivers {
                let close = connection::Close {
                    reply_code: ReplyCode::INTERNAL_ERROR,
                    ..Default::default()
                };
                out.tell_client(&Unit::method(0, &close));
            }
        }
    })
}
