//! The task that sends the publishes of one lane of the [queue](super::queue).
//!
//! On a shared channel, it sends a message and hands the confirm to the caller. On a channel of its
//! own, it sends in [rounds](super::round).

use std::pin::pin;
use std::sync::Arc;

use super::publish::{AttemptChannel, Placement};
use super::queue::{Entry, LaneKey, Queue};
use super::round::Round;
use super::sender::{Sender, Setback};

/// Adds a publish to a lane, and starts the task of a new lane.
pub(super) fn enqueue(queue: &Arc<Queue>, key: LaneKey, entry: Entry) {
    if let Some((runtime, changed)) = queue.add(&key, entry) {
        runtime.spawn(run(Sender {
            queue: queue.clone(),
            key,
            changed,
            has_ended: false,
        }));
    }
}

async fn run(mut sender: Sender) {
    while let Some(entry) = sender.queue.take_or_end(&sender.key) {
        let placement: Placement = entry.publish.placement();
        if let Some(other) = sender.queue.other_lane(&sender.key, &entry.publish) {
            if let Some(entry) = sender.unless_expired(entry) {
                enqueue(&sender.queue, other, entry);
            }
        } else {
            let opened: Result<AttemptChannel, Setback> = sender
                .in_turn(&entry, pin!(sender.open(&entry.publish, placement)))
                .await;
            match opened {
                Ok(channel) if placement.window.is_some() => {
                    Round::run(&sender, &channel, placement, entry).await;
                }
                Ok(channel) => match sender.send(&channel, &entry).await {
                    Ok(confirm) => entry.reply.hand_over(entry.publish, channel, confirm),
                    Err(setback) => _ = sender.set_back(entry, setback),
                },
                Err(setback) => _ = sender.set_back(entry, setback),
            }
        }
        tokio::task::consume_budget().await;
    }
    sender.has_ended = true;
}
