use super::*;
use crate::client::consume::state::test_fixtures::{classic, quorum, unknown, v4_0, v4_3};
use crate::client::topology::facts::QueueFacts;

/// A window of ten handlers, with so many calls of so many microseconds, for messages of this size.
fn next(reserve: u16, finished: u64, call: u64, size: u64) -> u16 {
    let work = Work {
        finished,
        busy: Duration::from_micros(finished * call),
    };
    let traffic = Traffic {
        messages: finished,
        bytes: finished * size,
        ..Traffic::default()
    };
    next_size(10, reserve, work, traffic)
}

#[test]
fn the_reserve_is_what_the_handlers_could_finish_in_a_window() {
    const MIB: u64 = 1 << 20;
    for (what, reserve, finished, call, size, expected) in [
        ("instant calls on a slow link", 0, 20, 0, 100, 1000),
        ("calls of 1 ms", 0, 500, 1000, 100, 1000),
        ("calls of 20 ms", 0, 100, 20_000, 100, 125),
        ("calls of 125 ms", 0, 20, 125_000, 100, 20),
        ("calls of 130 ms", 0, 19, 130_000, 100, 0),
        ("too few calls to tell", 0, 9, 0, 100, 0),
        ("messages of 128 KiB", 0, 100, 0, MIB / 8, 128),
        ("messages of 1 MiB", 0, 100, 0, MIB, 0),
        ("less than twice as quick", 125, 200, 10_000, 100, 125),
        ("more than twice as quick", 125, 300, 8000, 100, 312),
        ("a step that is not worth a channel", 900, 2000, 0, 100, 900),
        ("a third as quick", 1000, 300, 8000, 100, 1000),
        ("less than a quarter", 1000, 250, 10_000, 100, 0),
        ("messages have become large", 1000, 300, 0, MIB / 8, 0),
        ("a single quick call", 1000, 1, 0, 100, 1000),
        ("all calls hang, or the queue is empty", 1000, 0, 0, 100, 0),
    ] {
        assert_eq!(next(reserve, finished, call, size), expected, "{what}");
    }
}

#[test]
fn failures_priorities_and_an_overflow_end_the_reserve() {
    let work = Work {
        finished: 5000,
        busy: Duration::ZERO,
    };
    let changes: [fn(&mut Traffic); 3] = [
        |traffic| traffic.has_failures = true,
        |traffic| traffic.has_priorities = true,
        |traffic| traffic.has_overflowed = true,
    ];
    for change in changes {
        let mut traffic = Traffic::default();
        change(&mut traffic);
        assert_eq!(
            [0, 1000].map(|reserve| next_size(10, reserve, work, traffic)),
            [0, 0]
        );
    }
}

#[test]
fn there_is_a_reserve_only_where_it_does_no_harm() {
    use Obstacle::*;

    let plain = Consume::new("q");
    let absent = DeliveryLimit {
        facts: QueueFacts::default(),
        ..v4_3(unknown())
    };
    let mut other_broker = v4_0(classic());
    other_broker.broker.ranks_consumers = false;
    let delayed = quorum().argument("x-delayed-retry-type", "all");
    for (consume, limit, expected) in [
        (plain.clone(), v4_3(quorum()), None),
        (plain.clone(), v4_3(unknown()), None),
        (plain.clone(), v4_3(quorum().delivery_limit(4)), None),
        (plain.clone(), v4_0(classic()), None),
        (plain.clone(), v4_0(classic().passive()), None),
        (plain.clone(), v4_0(quorum()), Some(CostlyRequeue)),
        (plain.clone(), v4_0(unknown()), Some(CostlyRequeue)),
        (plain.clone(), v4_3(delayed), Some(CostlyRequeue)),
        (plain.clone(), v4_3(classic().auto_delete()), None),
        (
            plain.clone(),
            v4_0(classic().auto_delete()),
            Some(AutoDelete),
        ),
        (
            plain.clone(),
            v4_0(classic().passive().consumer_timeout(WINDOW)),
            Some(AutoDelete),
        ),
        (plain.clone(), absent, Some(UnknownQueue)),
        (plain.clone(), other_broker, Some(OtherBroker)),
        (
            plain.clone(),
            v4_3(quorum().delivery_limit(3)),
            Some(LowDeliveryLimit),
        ),
        (
            plain.clone(),
            v4_3(classic().max_priority(5)),
            Some(Priorities),
        ),
        (
            plain.clone(),
            v4_3(quorum().single_active_consumer()),
            Some(RankedConsumer),
        ),
        (
            plain.clone().exclusive(),
            v4_3(classic()),
            Some(RankedConsumer),
        ),
        (
            plain.clone().priority(0),
            v4_3(classic()),
            Some(RankedConsumer),
        ),
    ] {
        assert_eq!(
            Obstacle::find(&consume, &limit, Fact::No),
            expected,
            "{limit:?}"
        );
    }
    let may_be_stream = Obstacle::find(&plain, &v4_3(unknown()), Fact::Unknown);
    assert_eq!(may_be_stream, Some(Stream));
}
