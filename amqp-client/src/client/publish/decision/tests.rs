use std::sync::Arc;

use amqp_codec::short;

use super::Decision::{Done, Fail, Isolate, Repair, SendAgain};
use super::*;

const ORDERED: Policy = Policy {
    keeps_order: true,
    ..Policy::UNTIL_CONFIRMED
};

fn closed(code: u16, text: &str) -> Arc<Closed> {
    let text = text.try_into().unwrap();
    Arc::new(Closed::by_server(
        ReplyCode(code),
        &text,
        MethodId::BASIC_PUBLISH,
    ))
}

fn refused(code: u16, text: &str) -> FailureReason {
    FailureReason::Unknown(UnknownReason::Refused(closed(code, text)))
}

fn cut_off(code: u16) -> FailureReason {
    FailureReason::Unknown(UnknownReason::ChannelClosed(closed(code, "")))
}

fn returned() -> FailureReason {
    FailureReason::Unroutable {
        code: ReplyCode::NO_ROUTE,
        text: short!("NO_ROUTE"),
    }
}

fn among(unconfirmed: usize) -> Neighbours {
    Neighbours {
        unconfirmed,
        has_successor: unconfirmed > 1,
        is_alone_on_connection: unconfirmed == 1,
    }
}

#[test]
fn the_policy_decides_only_whether_a_message_is_sent_again() {
    let policies = [
        Policy::UNTIL_CONFIRMED,
        ORDERED,
        Policy::AT_MOST_ONCE,
        Policy::UNCONFIRMED,
        Policy::IN_TRANSACTION,
    ];
    let unsent = FailureReason::NotSent;
    let plain: fn(Then) -> Decision = |then| if then == Then::Fail { Fail } else { SendAgain };
    // The number says how many of the policies, from the first on, send the message again.
    #[rustfmt::skip]
    let rows = [
        (unsent(NotSentReason::Disconnected), plain, 4),
        (unsent(NotSentReason::Full), plain, 3),
        (unsent(NotSentReason::ClientClosed), plain, 0),
        (refused(406, "PRECONDITION_FAILED - Server low on disk space"), plain, 3),
        (refused(406, "PRECONDITION_FAILED - invalid expiration"), plain, 0),
        (FailureReason::Rejected, plain, 1),
        (FailureReason::Unknown(UnknownReason::TimedOut), plain, 2),
        (cut_off(320), plain, 2),
        (returned(), |then| Repair(Missing::QueueOrBinding, then), 0),
        (refused(404, "NOT_FOUND - no exchange 'x'"), |then| Repair(Missing::Exchange, then), 2),
        (cut_off(406), |then| Isolate(Scope::Channel, then), 2),
        (cut_off(541), |then| Isolate(Scope::Connection, then), 2),
        (refused(540, "NOT_IMPLEMENTED"), |then| Isolate(Scope::Connection, then), 0),
    ];
    for (reason, expected, repeating) in rows {
        for (index, policy) in policies.iter().enumerate() {
            let then = if index < repeating {
                Then::SendAgain
            } else {
                Then::Fail
            };
            let decision = History::default().decide(policy, Err(reason.clone()), among(5));
            assert_eq!(decision, expected(then), "{reason:?} with {policy:?}");
        }
    }
}

#[test]
fn an_exchange_is_repaired_once_for_a_message() {
    let mut history = History::default();
    let missing = || Err(refused(404, "NOT_FOUND - no exchange 'x'"));
    let decisions = [missing(), Err(cut_off(320)), missing(), Ok(())]
        .map(|outcome| history.decide(&ORDERED, outcome, among(1)));
    let repair = |then| Repair(Missing::Exchange, then);
    assert_eq!(
        decisions,
        [repair(Then::SendAgain), SendAgain, repair(Then::Fail), Done]
    );
}

#[test]
fn the_window_shrinks_until_the_bad_message_is_alone() {
    let scope = Scope::Connection;
    for (attempts, windows) in [(u32::MAX, &[1000, 125, 16, 2, 1][..]), (3, &[1000, 125, 1])] {
        let (mut history, policy) = (
            History::default(),
            Policy {
                attempts,
                ..ORDERED
            },
        );
        for pair in windows.windows(2) {
            let decision = history.decide(&policy, Err(cut_off(541)), among(pair[0]));
            assert_eq!(decision, Isolate(scope, Then::SendAgain));
            assert_eq!(
                history.phase,
                RetryPhase::Isolated {
                    scope,
                    window: pair[1]
                }
            );
        }
        let decision = history.decide(&policy, Err(cut_off(541)), among(1));
        assert_eq!(decision, Isolate(scope, Then::Fail));
    }
}

#[test]
fn a_later_failure_does_not_hide_a_possible_copy() {
    for (first, second, expected) in [
        (cut_off(320), returned(), "Unknown"),
        (cut_off(320), FailureReason::Rejected, "Unknown"),
        (cut_off(320), refused(404, ""), "Unknown"),
        (FailureReason::Rejected, returned(), "Rejected"),
        (cut_off(406), refused(406, ""), "Invalid"),
    ] {
        let mut history = History::default();
        for reason in [first, second] {
            history.decide(&ORDERED, Err(reason), among(1));
        }
        let overall = history.overall(history.last.clone().unwrap());
        assert!(format!("{overall:?}").starts_with(expected), "{overall:?}");
    }
}
