//! Queues with all the arguments that keep RabbitMQ from dropping their messages.
//!
//! The names and arguments are stored data: the broker refuses to declare a queue with others.

use std::time::Duration;

use super::{Role, Topology};
use crate::declare::{DeadLetterStrategy, QueueDeclare, QueueOverflow, QueueType};

/// A message that kills its consumers does not come back for ever.
const WORK_DELIVERY_LIMIT: u32 = 20;

/// Each look at a message can count against the limit. RabbitMQ 3.10 takes -1 for a limit that is
/// exceeded.
const KEEPING_DELIVERY_LIMIT: u32 = 1_000_000;

impl Topology {
    /// Adds a queue for a [`Worker`](crate::client::Worker), and `NAME.dead` for its dead letters.
    ///
    /// Both are durable quorum queues. A message goes to `NAME.dead` if it is rejected, expires,
    /// or has been delivered 21 times without a result, as when it crashes the process.
    ///
    /// | queue | argument | why |
    /// |---|---|---|
    /// | `NAME` | `delivery_limit(20)` | A message that kills the process does not come back for ever. |
    /// | | `dead_letter_exchange("")`, `dead_letter_routing_key("NAME.dead")` | Each dead letter is kept, whatever its routing key, and without a binding. |
    /// | | `dead_letter_strategy(AtLeastOnce)` | The broker keeps a dead letter while `NAME.dead` is missing or down. |
    /// | | `overflow(RejectPublish)` | With any other overflow, RabbitMQ ignores that strategy. |
    /// | `NAME.dead` | `delivery_limit(1_000_000)` | With the default limit, one look at a dead letter can drop it. |
    /// | | `overflow(RejectPublish)` | Under a policy with a length limit, further dead letters wait in `NAME`, and do not push out the oldest. |
    ///
    /// If `NAME.dead` exists without that overflow, it stays as it is. The broker then logs one refused
    /// declaration for each connection.
    ///
    /// `queue` is a name, or a declaration with further arguments for `NAME`. **An argument that is
    /// also in the table replaces the value there.** Only `delivery_limit` is safe to replace.
    ///
    /// ```
    /// use amqp_client::{Binding, QueueDeclare, Topology};
    ///
    /// let topology = Topology::new()
    ///     .work_queue("shipments")
    ///     .binding(Binding::queue("shipments").to("amq.topic").key("shipment.*"))
    ///     .work_queue(QueueDeclare::new("invoices").max_length(100_000));
    /// ```
    pub fn work_queue(self, queue: impl Into<QueueDeclare>) -> Self {
        let queue: QueueDeclare = queue.into();
        let dead = format!("{}.dead", queue.method.queue);
        let own_arguments = queue.method.arguments.clone();
        let mut work = dead_lettering_to(&dead, queue).delivery_limit(WORK_DELIVERY_LIMIT);
        for (name, value) in &own_arguments {
            work = work.argument(name, value);
        }

        let dead = keeping_failed_messages(quorum(QueueDeclare::new(dead)))
            .overflow(QueueOverflow::RejectPublish);
        self.queue(work).queue_for(Role::DeadLetters, dead)
    }

    /// Adds a queue that keeps each message for `delay`, and then until the queue `target` has
    /// taken it. Also returns the name of that queue, which is the routing key for a publish to the
    /// default exchange. The [guide](crate::guide::delays) has the limits.
    ///
    /// The name is `delay.MILLISECONDSms.TARGET`, so a new delay is a new queue. The delay counts
    /// in whole milliseconds, up to ten years. **Add `target` to the same topology**, because no
    /// publish fails if it is missing. [`Client::declare`](crate::client::Client::declare) refuses
    /// a longer delay, and a `target` that is [server-named](Self::server_named_queue).
    ///
    /// Before RabbitMQ 4.0, **remove `x-death` before you delay a dead letter**:
    /// `Message::from(&delivery).without_header("x-death")`. If the message has expired in the
    /// target, or exceeded its delivery limit there, the broker otherwise sees a cycle, and the
    /// message stays in the delay queue. A message that was only delayed or retried before can keep
    /// the header.
    ///
    /// Since RabbitMQ 4.0, messages with different priorities do not always keep their order.
    ///
    /// ```
    /// use std::time::Duration;
    /// use amqp_client::Topology;
    ///
    /// let (topology, in_an_hour) = Topology::new()
    ///     .work_queue("reminders")
    ///     .delay_queue("reminders", Duration::from_secs(3600));
    /// assert_eq!(in_an_hour, "delay.3600000ms.reminders");
    /// ```
    pub fn delay_queue(self, target: &str, delay: Duration) -> (Self, String) {
        let name = delay_queue_name(target, delay.as_millis());
        let queue = dead_lettering_to(target, QueueDeclare::new(&name)).message_ttl(delay);
        (self.queue(queue), name)
    }
}

pub(in crate::client) fn delay_queue_name(target: &str, milliseconds: u128) -> String {
    format!("delay.{milliseconds}ms.{target}")
}

fn quorum(queue: QueueDeclare) -> QueueDeclare {
    queue.durable().queue_type(QueueType::Quorum)
}

/// Keeps a quorum queue from dropping a message that is looked at often.
pub(in crate::client) fn keeping_failed_messages(queue: QueueDeclare) -> QueueDeclare {
    queue.delivery_limit(KEEPING_DELIVERY_LIMIT)
}

/// Makes `queue` keep each of its dead letters until the queue `target` has taken it.
pub(in crate::client) fn dead_lettering_to(target: &str, queue: QueueDeclare) -> QueueDeclare {
    keeping_dead_letters(queue)
        .dead_letter_exchange("")
        .dead_letter_routing_key(target)
}

/// Without all three arguments, RabbitMQ drops a dead letter whose target is missing or full.
pub(in crate::client) fn keeping_dead_letters(queue: QueueDeclare) -> QueueDeclare {
    quorum(queue)
        .dead_letter_strategy(DeadLetterStrategy::AtLeastOnce)
        .overflow(QueueOverflow::RejectPublish)
}
