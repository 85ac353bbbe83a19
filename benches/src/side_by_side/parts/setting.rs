//! Where each client of the main benchmark runs its loop, and how much it may have in flight.

use super::{Client, HOPF, Job, LAPIN, SOCKET};
use crate::load::Work;

/// hopf-amqp drops its connection if more bytes than this wait to be written.
const HOPF_BUFFER: usize = 4 << 20;
/// The bytes that the frames of a publish have besides its body.
const FRAMING: usize = 96;

/// Adapts a job to one client. Returns `None` if the client cannot do that work.
pub(super) fn adapt(job: &Job, client: Client) -> Option<Job> {
    let mut job = job.clone();
    if client == HOPF {
        // This client runs in callbacks on a thread of its own, and needs no workers of tokio.
        match job.work {
            Work::Confirmed => job.window = job.window.min(HOPF_BUFFER / (job.size + FRAMING)),
            Work::Consume => {}
            Work::Tasks | Work::Worker | Work::Fill => return None,
        }
        return Some(job);
    }

    job.args.push("--service".into());
    let is_cheaper_in_main = client == LAPIN && job.work == Work::Confirmed;
    if client != SOCKET && !is_cheaper_in_main {
        job.args.push("--spawn".into());
    }
    Some(job)
}
