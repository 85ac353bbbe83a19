//! The end of a run that an alarm has stopped.

use std::time::Duration;

use amqp_codec::ShortStr;
use tokio::time::timeout;

use crate::broker::context::Context;
use crate::broker::leftovers::{self, delete};
use crate::broker::preflight;
use crate::output::escape;
use crate::wire::connection::BRIEF;
use crate::wire::failure::Failure;
use crate::wire::target::Target;
use crate::wire::transport::Chop;
use crate::wire::transport::record::Leftover;

/// How long the deletion of all queues may take.
const DEADLINE: Duration = Duration::from_secs(60);
/// How a broker refuses to delete an exclusive queue of another connection.
const LOCKED: &str = "channel.close 405";

/// If one of these brokers has had an alarm, names it and the queues that have to stay. Call it
/// after the run's own clean-up.
pub(crate) async fn explain(targets: &[Target], timeout_factor: f64) -> Option<String> {
    let mut lines = Vec::new();
    for target in targets {
        let Some(alarm) = target.alarm.description() else {
            continue;
        };
        let broker = escape::line(&target.to_string());
        lines.push(format!("{broker}: {alarm}, so the run has stopped"));

        let context = preflight::context(target, timeout_factor, Chop::Nothing);
        let asking = locked(&context, target.alarm.queues());
        match timeout(context.scaled(DEADLINE), asking).await {
            Ok(Ok(queues)) if queues.is_empty() => {}
            Ok(Ok(queues)) => {
                lines.push("These exclusive queues stay until the alarm ends:".to_owned());
                let line = |queue| escape::line(&format!("  queue {queue}"));
                lines.extend(queues.iter().map(line));
            }
            Ok(Err(_)) | Err(_) => lines.push(
                "Exclusive queues may stay until the alarm ends. The broker did not tell which."
                    .to_owned(),
            ),
        }
    }
    (!lines.is_empty()).then(|| lines.join("\n"))
}

/// Deletes the queues, and returns those that a blocked connection holds. This connection does not
/// publish, so the broker does not block it.
async fn locked(
    context: &Context,
    queues: Vec<ShortStr<'static>>,
) -> Result<Vec<ShortStr<'static>>, Failure> {
    let mut connection = leftovers::connect(context).await?;
    let mut locked = Vec::new();
    for queue in queues {
        match delete(&mut connection, &Leftover::Queue(queue.clone())).await {
            Err(refusal) if refusal.found == LOCKED => locked.push(queue),
            // The user may lack the right on a name that the broker has made.
            Err(refusal) if refusal.found.starts_with("channel.close ") => {}
            deleted => deleted?,
        }
    }

    let _ = timeout(connection.patience() / BRIEF, connection.close()).await;
    Ok(locked)
}
