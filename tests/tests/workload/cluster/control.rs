//! The control: a fresh bare connection to the client's node, which uses the queue of a lane.

use std::time::{Duration, Instant};

use amqp_client::{Consume, Error, Message, Outcome, QueueDeclare};
use tokio::time::{sleep, timeout};

use super::lane::{Lane, Task};
use crate::queues::Kind;
use crate::verdict::ensure;

/// The client may take this much longer than the control.
const MARGIN: Duration = Duration::from_secs(2);
/// The broker can be silent about a classic queue on a lost node. The client waits up to this long
/// before it replaces an auto-delete queue, or goes around a parked queue. The control has neither.
const ASKING: Duration = Duration::from_secs(6);
/// The pause before each attempt. Only these pauses use up the margin, and the time of the attempts
/// does not. So whatever slows down the machine gives the client more time too.
const PAUSE: Duration = Duration::from_millis(250);
const ATTEMPT: Duration = Duration::from_secs(3);

/// Runs beside one lap of the lane. Notes in `stopped` for how long the control has not succeeded.
pub(super) async fn judge(lane: &Lane, stopped: &mut Option<Duration>) -> ! {
    let began = Instant::now();
    // The control's lead, and the further lead that a known fault explains.
    let (mut lead, mut known) = (Duration::ZERO, Duration::ZERO);
    let margin = match lane.task {
        Task::AutoDelete | Task::Park => MARGIN + ASKING,
        _ => MARGIN,
    };
    loop {
        sleep(PAUSE).await;
        let was_excused = lane.is_excused();
        if !matches!(timeout(ATTEMPT, attempt(lane)).await, Ok(Ok(()))) {
            (lead, known, *stopped) = (Duration::ZERO, Duration::ZERO, None);
            continue;
        }
        let stopped = stopped.get_or_insert(began.elapsed());
        if !was_excused && !lane.is_excused() {
            match lane.pauses_after_timeout() {
                true => known += PAUSE,
                false => lead += PAUSE,
            }
        }
        if lead > margin {
            let waited = began.elapsed();
            lane.fault(format!(
                "has waited {waited:.1?}, the control {stopped:.1?}"
            ));
        } else if lead + known > margin {
            lane.state().has_resumed_late = true;
        }
    }
}

/// It reads only a stream, because it would take the messages of another queue from the client.
pub(super) async fn attempt(lane: &Lane) -> Result<(), Error> {
    let outage = lane.seed.outage();
    let node = outage.node_of_client(lane.first_node);
    let connection = outage.connect(node, &lane.seed.vhost).await?;
    let channel = connection.open_channel().await?.confirm_select().await?;
    let declare = match lane.task {
        Task::Exclusive | Task::AutoDelete => QueueDeclare::new("").exclusive(),
        _ => lane.queue.declaration(),
    };
    let queue = channel.queue_declare(declare).await?.name.to_string();
    let confirm = channel.publish("", &queue, Message::new("").persistent().mandatory());
    let outcome = confirm.await?.await;
    ensure(matches!(outcome, Outcome::Acked), || outcome.to_string())?;
    if lane.queue.kind == Kind::Stream {
        channel.consume(Consume::new(&queue).prefetch(1)).await?;
    }
    connection.close().await
}
