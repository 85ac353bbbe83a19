//! Resident memory, at its peak, of whole processes.

use super::{AMQP_CLIENT, AMQPRS, Job, LAPIN, NULL_BROKER, RABBITMQ_C, SHORT_RUN};
use crate::load::{Failure, Work};
use crate::side_by_side::contest::{Contest, Counts};
use crate::side_by_side::results::Measured;
use crate::side_by_side::{Context, table};

const QUESTION: &str = "How much memory does a client take when the protocol does not slow the \
    sender down? Each program publishes to the null broker without confirms, or consumes from it \
    without acks, as fast as it can. The answer is in the column *peak MB*. It includes the \
    program's code and up to 1 MiB of prepared bodies.";

const METHOD: &str = "A client that limits its buffers stays small however many messages pass. \
    Without a limit, the peak depends on the number of messages, which is in the column *count*. \
    A faster program gets more of them. amqp-client uses a `Channel` on one thread, without \
    `Client`. Its consumer is set to buffer at most 1 MiB, and no limit is set for the others.";

pub(super) fn run(context: &Context) -> Result<Measured, Failure> {
    let broker = context.programs.null_broker(1)?;
    let clients = [AMQP_CLIENT, RABBITMQ_C, AMQPRS, LAPIN];
    let mut measured = Measured::default();
    for (work, what, size, count) in [
        (
            "publish without confirms, 1 KiB",
            Work::Unconfirmed,
            1 << 10,
            20_000,
        ),
        (
            "publish without confirms, 64 KiB",
            Work::Unconfirmed,
            64 << 10,
            5_000,
        ),
        (
            "consume without acks, 1 KiB",
            Work::Consume,
            1 << 10,
            50_000,
        ),
    ] {
        let mut job = Job::new(what, broker.address(), size, context.count(count));
        job.args = vec!["--ack-every".into(), "0".into()];
        let contest = Contest {
            work: work.into(),
            entries: job.entries(context, &clients),
            least_time: SHORT_RUN,
            counts: Counts::Separate,
        };
        measured.rows.extend(contest.hold(context)?);
    }
    measured.notes = vec![
        QUESTION.into(),
        METHOD.into(),
        NULL_BROKER.into(),
        table::details(&measured.rows),
    ];
    Ok(measured)
}
