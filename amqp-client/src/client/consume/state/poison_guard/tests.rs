use super::Decision::*;
use super::Treatment::*;
use super::*;
use crate::client::consume::state::test_fixtures::*;

#[derive(Clone, Copy, PartialEq)]
enum Consumer {
    Full,
    /// It has started with the guard's prefetch of 1.
    Guarded,
}

fn decide(
    guard: &mut PoisonGuard,
    consumer: Consumer,
    limit: &DeliveryLimit,
    count: u64,
) -> Decision {
    let message = Redelivery {
        tag: DeliveryTag::OFFLINE,
        counts: Counts {
            total: count,
            own: count,
        },
        is_guarded: consumer == Consumer::Guarded,
        can_isolate: consumer == Consumer::Full,
        joins_others: false,
    };
    let decision = guard.redelivered(&message, limit, Instant::now());
    guard.released(message.tag);
    decision
}

#[test]
fn a_count_decides_how_a_worker_gets_its_message() {
    use Consumer::*;
    let single = || quorum().single_active_consumer();
    let rows = [
        (v4_3(unknown()), Full, 2, HandOut(Ordinary)),
        (v4_3(unknown()), Full, 3, Isolate),
        (v4_3(unknown()), Full, 21, HandOut(Ordinary)),
        (v4_3(classic()), Full, 3, HandOut(Ordinary)),
        (v4_3(single()), Full, 10, HandOut(Ordinary)),
        (v4_3(single()), Full, 11, Isolate),
        (v4_3(quorum()), Guarded, 3, HandOut(EndsBatch)),
        (v4_3(quorum()), Guarded, 10, HandOut(Alone)),
        (v4_3(quorum()), Guarded, 20, HandOut(Park)),
        (
            v4_3(quorum().dead_letter_exchange("dead")),
            Guarded,
            20,
            HandOut(Alone),
        ),
        (v4_3(quorum().delivery_limit(1)), Guarded, 1, HandOut(Alone)),
        (v4_0(quorum()), Full, 5, HandOut(Ordinary)),
        (v4_0(quorum()), Full, 6, Isolate),
        (v4_0(quorum().delivery_limit(1)), Full, 1, Isolate),
    ];
    for (index, (limit, consumer, count, expected)) in rows.into_iter().enumerate() {
        let mut guard = PoisonGuard::new(WhoAcks::ByWorker);
        assert_eq!(
            decide(&mut guard, consumer, &limit, count),
            expected,
            "row {index}"
        );
        assert_eq!(
            guard.prefetch(),
            (expected == Isolate).then_some(1),
            "row {index}"
        );
    }
}

#[test]
fn a_count_that_the_process_has_survived_starts_no_second_isolation() {
    let limit = v4_3(quorum());
    let mut guard = PoisonGuard::new(WhoAcks::Plain);
    for (count, expected) in [(3, Isolate), (3, HandOut(Ordinary)), (4, Isolate)] {
        assert_eq!(decide(&mut guard, Consumer::Full, &limit, count), expected);
        guard.delivered_fresh();
    }

    guard.consumer_ended(None, &limit);
    assert_eq!(decide(&mut guard, Consumer::Full, &limit, 3), Isolate);
}

#[test]
fn only_batches_or_a_low_limit_start_low() {
    let rows = [
        (WhoAcks::InBatches, v4_0(quorum()), Some(1)),
        (WhoAcks::InBatches, v4_0(quorum().delivery_limit(0)), None),
        (
            WhoAcks::InBatches,
            v4_0(quorum().single_active_consumer()),
            None,
        ),
        (WhoAcks::InBatches, v4_0(unknown()), None),
        (WhoAcks::InBatches, v4_3(quorum()), None),
        (WhoAcks::Plain, v4_0(quorum()), None),
        (WhoAcks::Plain, v4_0(quorum().delivery_limit(2)), None),
        (WhoAcks::Plain, v4_0(quorum().delivery_limit(3)), Some(1)),
    ];
    for (index, (acks, limit, expected)) in rows.into_iter().enumerate() {
        let mut guard = PoisonGuard::new(acks);
        guard.starting(&limit);
        assert_eq!(guard.prefetch(), expected, "row {index}");
    }
}
