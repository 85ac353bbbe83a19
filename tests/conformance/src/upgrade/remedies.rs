//! What to do about a change that a scenario has shown.

use super::argument::{Argument, SMALL_SEGMENT};
use super::change::{LIFT_LIMIT, SPLIT_BINDING};
use super::rules::QueueType;
use super::scenario::On;
use super::shape::{Flag, Setting};
use super::trial::Trial;

pub(super) const FOR_MISSING_MESSAGE: &str =
    "do not upgrade yet; look for the cause in the new broker's log and policies";
pub(super) const FOR_OTHER_REFUSAL: &str =
    "check the code that handles this error, since it gets another one";
pub(super) const FOR_ENDED_REFUSAL: &str = "nothing, unless an application relies on the refusal";
const OWN_PREFETCH: &str = "set a prefetch for each consumer, with global = false, and consume \
    anew to change it";

/// If both brokers take each step, with different results.
pub(super) fn for_result(trial: &Trial<'_>) -> String {
    let remedy = match trial.topic.name {
        "delivery-limit" => return format!("to keep such a message, {LIFT_LIMIT}"),
        "repeated-nacks" => {
            "requeue with basic.reject where a failure should count towards the limit"
        }
        "dead-letters" | "expiry" | "overflow" => {
            "check the applications that rely on these expiries or read these dead letters"
        }
        "length-limit" | "byte-limit" => {
            "treat the limit as approximate, leave room below it, and publish nacked messages again"
        }
        "requeue" => {
            "to send a message to the back of its queue, publish a copy and ack the message"
        }
        "priorities" => {
            "where order matters, publish all messages with one priority, or use a queue for each"
        }
        "consumers" | "consumer-priority" => {
            "let no application rely on which consumer gets a message"
        }
        "global-prefetch" | "raised-prefetch" => OWN_PREFETCH,
        "direct-reply-to" => "do not take basic.return as a sign of whether a direct reply arrived",
        "channel-max" => {
            "if an application needs more, raise channel_max in the new node's rabbitmq.conf, or \
             spread its channels over several connections"
        }
        "x-opt-delivery-time" => {
            "remove this header from each message that should not wait, also from a copy for a \
             retry; a dead letter keeps the header, and waits in a quorum queue too"
        }
        "purge" => "do not rely on the count, and stop the consumers before a purge",
        "stream-offset" => "store the last offset in the application, and resume at that number",
        _ => "test the applications that do this against the new broker before you upgrade",
    };
    remedy.to_owned()
}

/// If only the new broker drops a message.
pub(super) fn for_drop(trial: &Trial<'_>) -> String {
    let remedy = match trial.topic.name {
        "delivery-limit" | "repeated-nacks" => {
            return format!("to keep such a message, {LIFT_LIMIT}");
        }
        "length-limit" | "byte-limit" | "requeue" => {
            "set overflow to reject-publish, or give these queues a dead letter exchange"
        }
        "dead-letters" | "expiry" => {
            "see to it that these queues keep their dead letter exchange and their TTL"
        }
        _ => FOR_MISSING_MESSAGE,
    };
    remedy.to_owned()
}

/// If only the new broker refuses a step.
pub(super) fn for_refusal(trial: &Trial<'_>) -> String {
    let remedy = match (trial.setting, trial.topic.name) {
        (Some(Setting::Argument(Argument::StreamMaxSegmentSizeBytes, SMALL_SEGMENT)), _)
            if trial.shapes.new.is(QueueType::Stream) =>
        {
            "declare these streams with an x-stream-max-segment-size-bytes of 4,096 or more, in \
             the export and in your applications"
        }
        (Some(Setting::Argument(argument, _)), _) => {
            let name = argument.name();
            return format!(
                "remove {name} from these queues, in the export and in your applications"
            );
        }
        (Some(Setting::Flag(Flag::AutoDelete)), _) => {
            "declare these queues without auto-delete, and with x-expires if they should go"
        }
        (Some(Setting::Flag(Flag::Transient)), _) | (_, "durable") => {
            "declare such a queue as durable, with x-expires if it should go, or as exclusive"
        }
        _ if matches!(trial.scenario.on, On::PlainQueueForBindings) => SPLIT_BINDING,
        (_, "global-prefetch" | "raised-prefetch") => OWN_PREFETCH,
        (_, "message-size") => "raise max_message_size in the new node's rabbitmq.conf",
        (_, "frame-max") => "let your clients ask for a frame_max of 8192 or more",
        (_, "cc-keys") => {
            "put at most 64 keys into each of CC and BCC, and publish again for the others"
        }
        (_, "empty-body-frame") => "use a client library that sends no empty body frames",
        (_, "transaction-size") => {
            "commit more often, or raise channel_tx_message_max in the new node's rabbitmq.conf"
        }
        (_, "x-consumer-timeout") => "consume from these queues without x-consumer-timeout",
        (_, "passive-declare") => "give the user a permission on each exchange that it checks",
        (_, "exclusive+x-queue-master-locator") => {
            "declare exclusive queues without x-queue-master-locator"
        }
        _ => "allow this on the new broker, or change the applications that do it",
    };
    remedy.to_owned()
}

/// If a message arrives with another value in this property, header or field.
pub(super) fn for_detail(name: &str) -> String {
    format!("check that each consumer that reads {name} copes with both forms")
}
