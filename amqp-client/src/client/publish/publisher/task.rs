//! The task that sends the publishes of one lane of the [queue](super::queue).
//!
//! On a shared channel, it sends a message and hands the confirm to the caller. On a channel of its
//! own, it sends in [rounds](super::round).

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;

use super::publish::Placement;
use super::queue::{Entry, LaneKey, Queue};
use super::round::Round;
use super::sender::Sender;
use crate::driver::Unwritten;

/// tokio lets a task use 128 units of its budget in a row. If each publish took one, the lane would
/// never catch up with a program on the same thread, and no publish would get the fast path again.
const PUBLISHES_PER_BUDGET: u64 = 8;

/// Adds a publish to a lane, and starts the task of a new lane.
pub(super) fn enqueue(queue: &Arc<Queue>, key: LaneKey, entry: Entry) {
    if let Some((runtime, changed)) = queue.add(&key, entry) {
        runtime.spawn(run(Sender {
            queue: queue.clone(),
            key,
            changed,
            unwritten: Mutex::new(None),
            has_ended: false,
        }));
    }
}

/// Wakes the connection's task once for each poll. On another thread, it would otherwise write each
/// message by itself.
async fn run(mut sender: Sender) {
    {
        let mut sending = pin!(send_all(&sender));
        let poll = |cx: &mut Context<'_>| {
            let polled: Poll<()> = sending.as_mut().poll(cx);
            let unwritten: Option<Unwritten> = sender.unwritten.lock().take();
            drop(unwritten);
            polled
        };
        poll_fn(poll).await;
    }
    sender.has_ended = true;
}

async fn send_all(sender: &Sender) {
    let mut taken: u64 = 0;
    while let Some(mut entry) = sender.queue.take_or_end(&sender.key) {
        let placement: Placement = entry.publish.placement();
        if let Some(other) = sender.queue.other_lane(&sender.key, &entry.publish) {
            if let Some(entry) = sender.unless_expired(entry) {
                enqueue(&sender.queue, other, entry);
            }
        } else {
            match sender.open(&entry, placement).await {
                Ok(channel) if placement.window.is_some() => {
                    Round::run(sender, &channel, placement, entry).await;
                }
                Ok(channel) => match sender.send(&channel, &mut entry).await {
                    Ok(confirm) => entry.publish.hand_over(channel, confirm),
                    Err(setback) => _ = sender.set_back(entry, setback),
                },
                Err(setback) => _ = sender.set_back(entry, setback),
            }
        }
        taken += 1;
        if taken.is_multiple_of(PUBLISHES_PER_BUDGET) {
            tokio::task::consume_budget().await;
        }
    }
}
