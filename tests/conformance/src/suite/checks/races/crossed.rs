//! Each race on each type of queue and in each state, held against its [`Stock`](super::Stock).

use futures_util::future::{FutureExt as _, try_join};

use super::Work::{self, Bind, Commit, Consume, Get, Publish, Purge, Settle};
use super::stock::POSSIBLE;
use super::{BURST, End, Outcome, Round, limit_prefetch};
use crate::judge::edition;
use crate::judge::harm::Harm;
use crate::wire::damage::Damage;
use crate::{Check, Context, check, ensure};

const BACKLOG: u64 = 4 * BURST;
const PREFETCH: u16 = 3;
/// The end begins fewer milliseconds than this after the work.
const DELAYS: u64 = 3;

/// What the connection that ends the queue does until then.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reader {
    Nobody,
    Getter,
    Consumer,
}

/// How many messages a queue begins with, who holds some of them, and how the queue ends.
type State = (u64, Reader, End);

const STATES: [State; 7] = [
    (0, Reader::Nobody, End::Delete),
    (0, Reader::Consumer, End::Delete),
    (BACKLOG, Reader::Nobody, End::Delete),
    (BACKLOG, Reader::Getter, End::Delete),
    (BACKLOG, Reader::Consumer, End::Delete),
    (BACKLOG, Reader::Consumer, End::CancelLastConsumer),
    (BACKLOG, Reader::Consumer, End::CutLastConsumer),
];

pub(in crate::suite::checks) fn checks() -> Vec<Check> {
    let race = |name, kind, changes| {
        check(name)
            .rabbitmq("Queues", "races end in possible results")
            .sends("`queue.race` with each backlog and reader")
            .expects("404 once gone; no extra message or binding")
            .since(9)
            .changed(changes)
            .harm(Harm::Messages)
            .deadline(120)
            .run(async move |cx| play_all(cx, kind).await)
    };
    vec![
        race("queue.classic/races", "classic", &[]),
        race("queue.quorum/races", "quorum", &[]),
        race(
            "queue.stream/races",
            "stream",
            &[edition::COPIES_IN_STREAMS],
        ),
    ]
}

/// Goes on after an unexpected frame, so that a known crash hides no impossible result.
async fn play_all(cx: &Context, kind: &str) -> Outcome {
    let works = [Get, Purge, Settle, Publish, Consume, Bind, Commit].into_iter();
    let rounds = works.flat_map(|work| STATES.map(|state| (work, state)));
    let rounds = rounds.filter(|&(work, (backlog, reader, end))| match kind {
        "stream" if matches!(work, Get | Purge | Settle) || reader == Reader::Getter => false,
        _ => (kind == "classic" || end == End::Delete) && (work != Settle || backlog > 0),
    });

    let mut outcome = Ok(());
    for (number, (work, state)) in (0..).zip(rounds) {
        if let Err(mut failure) = play(cx, kind, work, state, number).await {
            let is_final = failure.expected == POSSIBLE || failure.may_be_the_end();
            failure.expected += &format!(" ({work:?}, state {state:?})");
            if is_final {
                return Err(failure);
            }
            outcome = outcome.and(Err(failure));
        }
    }
    outcome
}

async fn play(cx: &Context, kind: &str, work: Work, state: State, number: u64) -> Outcome {
    let (backlog, reader, end) = state;
    let mut round = Round::new(cx, end);
    round.stock.is_strict = true;
    round.stock.is_stream = kind == "stream";
    round.stock.returning = u32::from(if end == End::Delete { 0 } else { PREFETCH });
    round.arguments.insert("x-queue-type", kind)?;
    if kind == "classic" && number % 2 == 1 {
        round.arguments.insert("x-max-priority", 2)?;
    }

    let mut owner = round.declare(cx).await?;
    let (mut worker, mut watcher) = (cx.open().await?, cx.open_channel().await?);
    if reader == Reader::Consumer {
        round.consume(&mut owner, PREFETCH).await?;
    }
    round.prepare(work, &mut worker, backlog).await?;
    limit_prefetch(&mut worker, PREFETCH).await?;
    if reader == Reader::Getter {
        round.hold(&mut owner).await?;
    }

    // Without a head start, the work may never meet a queue that is certain to be alive.
    let delay = number % DELAYS;
    if delay == DELAYS - 1 {
        round.work_once(work, &mut worker).await?;
    }

    // The queue must end even if the work fails.
    let working = round.keep_working(work, &mut worker).map(Ok);
    let ending = round.end_after(delay, owner, &mut watcher);
    let ((), worked) = try_join(ending, working).await?;
    watcher.close().await?;
    worked?;
    worker.close().await?;
    match work {
        Bind => expect_no_bindings(cx, &round, round.turns.get()).await,
        _ => Ok(()),
    }
}

/// A new queue of the same name must have no binding with a number below `keys`.
pub(super) async fn expect_no_bindings(cx: &Context, round: &Round, keys: u64) -> Outcome {
    let mut owner = round.declare(cx).await?;
    round.consume(&mut owner, 1).await?;
    for key in (0..keys).map(|key| key.to_string()) {
        owner.publish(1, &round.exchange, key, "stray").await?;
    }
    owner.publish(1, "", &round.queue, "last").await?;

    let is_first = owner.expect_delivery(1).await?.body == "last";
    let outcome = ensure(is_first, POSSIBLE, "routing by an ended binding");
    owner.or_damage(Damage::Extra, outcome)?;
    round.end_queue(owner).await
}
