//! One publish, one confirm, in turn.

use super::{AMQP_CLIENT, AMQPRS, Job, LAPIN, NULL_BROKER, RABBITMQ_C, SHORT_RUN, SOCKET};
use crate::load::{Failure, Work};
use crate::measure::{self, CallCounter};
use crate::side_by_side::contest::{Contest, Counts};
use crate::side_by_side::results::{Measured, Row};
use crate::side_by_side::{Context, table};

const QUESTION: &str = "How long does a publish take when nothing else is in flight? Each program \
    publishes a body of 16 bytes to the null broker, and awaits the confirm before it publishes \
    the next. The columns p50 and p99 have the time from the call to the confirm. amqp-client uses \
    a `Channel` on one thread, without `Client`.";

const BASELINE: &str = "The *blocking socket* is not a client: it only writes prepared frames and \
    reads the answer. Its time is what the kernel and the broker need, so the rest of a client's \
    time is what that client adds. A real network and a real broker add their own time.";

pub(super) fn run(context: &Context) -> Result<Measured, Failure> {
    let counter = CallCounter::find()?;
    let broker = context.programs.null_broker(1)?;
    let job = Job {
        window: 1,
        ..Job::new(Work::InTurn, broker.address(), 16, context.count(4_000))
    };
    let contest = Contest {
        work: "one publish, one confirm, in turn, 16 B".into(),
        entries: job.entries(context, &[AMQP_CLIENT, SOCKET, RABBITMQ_C, AMQPRS, LAPIN]),
        least_time: SHORT_RUN,
        counts: Counts::Separate,
    };
    let mut rows: Vec<Row> = contest.hold(context)?;
    for (row, entry) in rows.iter_mut().zip(&contest.entries) {
        row.instructions = Some(entry.instructions(1_000)?);
        let system_calls = |count: u64| entry.load.system_calls(count, counter);
        row.system_calls = Some(measure::per_message_between(100, 2_000, system_calls)?);
        // The programs of the others have an allocator that does not count.
        if row.is_ours() {
            row.allocations = Some(entry.allocations(1_000)?);
        }
    }
    Ok(Measured {
        notes: vec![
            QUESTION.into(),
            format!("{NULL_BROKER} {BASELINE}"),
            table::details(&rows),
        ],
        rows,
        ..Measured::default()
    })
}
