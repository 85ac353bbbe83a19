use super::Occasion::*;
use super::RequeueOrCopy::*;
use super::*;
use crate::client::consume::state::test_fixtures::*;

#[test]
fn each_occasion_has_its_way() {
    let single = || quorum().single_active_consumer();
    let dead_lettering = || quorum().dead_letter_exchange("dead");
    let rows = [
        (Unhandled, v4_0(quorum()), 19, Requeue),
        (Unhandled, v4_0(unknown()), 20, Copy),
        (Unhandled, v4_0(quorum()), 21, Requeue),
        (Unhandled, v4_0(dead_lettering()), 20, Requeue),
        (Unhandled, v4_0(classic()), 20, Requeue),
        (Unhandled, v4_3(quorum()), 20, Requeue),
        (HandOver, v4_3(single()), 0, Close),
        (HandOver, v4_3(single()), 1, Requeue),
        (HandOver, v4_3(single().delivery_limit(0)), 0, Requeue),
        (HandOver, v4_3(unknown()), 0, Requeue),
        (Isolation, v4_3(quorum()), 20, Requeue),
        (Isolation, v4_0(quorum()), 13, Requeue),
        (Isolation, v4_0(quorum()), 14, Keep),
        (Isolation, v4_0(quorum()), 20, Copy),
        (Isolation, v4_0(quorum().delivery_limit(1)), 1, Copy),
        (Isolation, v4_0(dead_lettering()), 20, Keep),
        (Outage, v4_3(quorum()), 1, Keep),
        (Outage, v4_3(quorum()), 2, Copy),
        (Outage, v4_3(single()), 9, Keep),
        (Outage, v4_3(single()), 10, Copy),
        (Outage, v4_3(single().delivery_limit(20)), 18, Keep),
        (Outage, v4_3(single().delivery_limit(20)), 19, Copy),
        (Outage, v4_3(single().dead_letter_exchange("d")), 19, Keep),
        (Outage, v4_3(single().dead_letter_exchange("d")), 20, Copy),
        (Outage, v4_3(single().delivery_limit(0)), 0, Keep),
        (Outage, v4_3(quorum().delivery_limit(20)), 9, Keep),
        (Outage, v4_3(dead_lettering().delivery_limit(20)), 10, Copy),
        (Listing, v4_0(unknown()), 0, Requeue),
        (Listing, v4_0(dead_lettering()), 1, Copy),
        (Listing, v4_0(quorum().delivery_limit(0)), 0, Copy),
        (Listing, v4_3(unknown()), 1, Requeue),
        (Listing, v4_3(quorum().delivery_limit(0)), 1, Copy),
        (Listing, v4_3(unknown()), 2, Copy),
        (Listing, v4_3(quorum().max_length_bytes(9)), 20, Requeue),
        (Listing, v4_3(classic()), 2, Requeue),
        (Failed, v4_3(quorum()), 19, Requeue),
        (Failed, v4_3(quorum()), 20, Copy),
        (Failed, v4_3(quorum().delivery_limit(0)), 0, Copy),
        (Failed, v4_3(dead_lettering()), 20, Requeue),
    ];
    for (index, (occasion, limit, count, expected)) in rows.into_iter().enumerate() {
        let mut message = Returning::with_count(count);
        assert_eq!(
            limit.requeue_or_copy(occasion, message),
            expected,
            "row {index}"
        );
        message.is_too_large = true;
        assert_ne!(
            limit.requeue_or_copy(occasion, message),
            Copy,
            "row {index}"
        );
    }
}

#[test]
fn only_a_new_dead_letter_is_dropped_above_the_limit() {
    for (is_new_dead_letter, expected) in [(true, Copy), (false, Requeue)] {
        let message = Returning {
            is_new_dead_letter,
            ..Returning::with_count(21)
        };
        for occasion in [Unhandled, Failed] {
            assert_eq!(v4_3(quorum()).requeue_or_copy(occasion, message), expected);
        }
    }
}
