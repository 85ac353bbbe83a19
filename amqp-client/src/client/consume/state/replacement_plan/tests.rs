use super::Reason::*;
use super::*;
use crate::client::consume::state::test_fixtures::*;

fn plan_for(
    reason: Reason,
    limit: DeliveryLimit,
    consume: &Consume,
    count: u64,
) -> Option<ReplacementPlan> {
    let old = Situation {
        consume,
        limit,
        is_stream: false,
        is_lowered: false,
        highest_read: 0,
        highest_waiting: count,
    };
    plan(reason, &old)
}

#[test]
fn a_queue_that_may_be_auto_delete_always_has_a_consumer() {
    let unlimited = Consume::new("q").prefetch(0);
    let bridge = |reason, queue| plan_for(reason, v4_3(queue), &unlimited, 0).map(|it| it.bridge);
    for (reason, expected) in [
        (Prefetch, Some(Bridge::Successor)),
        (Stall, Some(Bridge::Placeholder)),
        (Suspect, Some(Bridge::Placeholder)),
        (SlowCalls, None),
        (TimedOut(0), None),
    ] {
        for queue in [unknown(), classic().passive(), classic().auto_delete()] {
            assert_eq!(
                bridge(reason, queue.clone()),
                expected,
                "{reason:?} {queue:?}"
            );
            let exclusive = unlimited.clone().exclusive();
            assert_eq!(plan_for(reason, v4_3(queue), &exclusive, 0), None);
        }
        for queue in [classic(), quorum()] {
            assert_eq!(bridge(reason, queue), Some(Bridge::None), "{reason:?}");
        }
    }
}

#[test]
fn unread_messages_go_back_only_if_they_can_afford_it() {
    use Unread::*;
    let single = || quorum().single_active_consumer();
    let rows = [
        (Prefetch, v4_0(quorum()), 20, Some(Read)),
        (Stall, v4_3(quorum()), 5, Some(RequeueOverflow)),
        (Stall, v4_3(quorum()), 21, None),
        (Stall, v4_3(single()), 0, None),
        (Stall, v4_0(classic()), 0, Some(RequeueOverflow)),
        (Stall, v4_0(quorum()), 0, Some(Read)),
        (Stall, v4_0(quorum()), 1, None),
        (Stall, v4_0(quorum().delivery_limit(0)), 0, None),
        (Stall, v4_0(unknown()), 0, None),
        (Suspect, v4_3(quorum()), 3, Some(RequeueBehindSuspect)),
        (SlowCalls, v4_0(quorum()), 13, Some(Requeue)),
        (SlowCalls, v4_0(quorum()), 14, None),
        (SlowCalls, v4_0(quorum().delivery_limit(0)), 0, None),
        (
            SlowCalls,
            v4_0(quorum().delivery_limit(1)),
            0,
            Some(Requeue),
        ),
        (SlowCalls, v4_3(quorum().passive()), 0, None),
        (SlowCalls, v4_3(single()), 0, None),
        (TimedOut(0), v4_3(quorum().passive()), 0, Some(Requeue)),
        (TimedOut(0), v4_3(single()), 0, Some(Requeue)),
        (TimedOut(0), v4_0(quorum()), 1, Some(Requeue)),
        (TimedOut(1), v4_0(quorum()), 1, None),
        (
            TimedOut(1),
            v4_0(quorum().delivery_limit(20)),
            1,
            Some(Requeue),
        ),
    ];
    let consume = Consume::new("q").prefetch(0);
    for (index, (reason, limit, count, expected)) in rows.into_iter().enumerate() {
        let unread = plan_for(reason, limit, &consume, count).map(|plan| plan.unread);
        assert_eq!(unread, expected, "row {index}");
    }
}

#[test]
fn no_delivery_crosses_a_cancel_that_would_drop_it() {
    let consume = Consume::new("q");
    for (limit, count, expected) in [
        (v4_0(quorum()), 19, CancelTime::AtOnce),
        (v4_0(quorum()), 20, CancelTime::WhenFull),
        (v4_3(quorum()), 20, CancelTime::AtOnce),
        (v4_3(quorum()), 21, CancelTime::WhenFull),
    ] {
        let cancel = plan_for(Prefetch, limit, &consume, count).map(|plan| plan.cancel);
        assert_eq!(cancel, Some(expected), "{count}");
    }
}
