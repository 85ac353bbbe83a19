//! Makes the shape of a queue's private copy. The command cannot set a policy, so the copy gets
//! arguments in place of the policy's keys.

use amqp_broker::ExportedQueue;

use super::argument::{Argument, SMALL_SEGMENT, Value};
use super::rules::{SEGMENT_BYTES_MIN, Series, Source};
use super::shape::{Flag, Shape, TYPE};
use super::side::Effective;

/// Tells in words what the copy leaves out. `exporter` has the rules of the node that the queue
/// was declared on.
pub(super) fn shape(
    queue: &ExportedQueue,
    effective: &Effective<'_>,
    exporter: Series,
    mut leave_out: impl FnMut(String),
) -> Shape {
    let mut shape = Shape {
        queue_type: Some(effective.queue_type),
        ..Shape::default()
    };
    if !queue.declaration.durable {
        shape.flags.insert(Flag::Transient);
    }
    if queue.declaration.auto_delete {
        shape.flags.insert(Flag::AutoDelete);
    }

    for (key, value) in &queue.declaration.arguments {
        let key = key.to_string_lossy();
        if key == TYPE || !is_set(&value) {
            continue;
        }
        let Some(argument) = Argument::named(&key) else {
            leave_out(format!("the argument {key}"));
            continue;
        };
        // An unknown value has an entry in the report.
        if let Some(value) = self::value(queue, argument, exporter) {
            shape.arguments.insert(argument, value);
        }
    }

    for (key, value) in &effective.policy {
        let argument = Argument::for_policy_key(key);
        let Some((argument, value)) = argument.zip(argument.and_then(|known| known.copy(value)))
        else {
            leave_out(format!("the policy key {key}"));
            continue;
        };
        let setting = effective.settings.get(key);
        if setting.is_some_and(|setting| setting.source == Source::Policy) {
            shape.arguments.insert(argument, value);
        }
    }
    shape
}

/// An argument that is `false` means the same as none.
pub(super) fn is_set(value: &amqp_codec::Value<'_>) -> bool {
    value.as_bool() != Some(false)
}

/// The value that the copy gets for an argument of the queue, unless we do not know such a value.
///
/// A consumer timeout or a delivery limit can be a double, such as 1.8e6, or a string. The copy
/// keeps that type if the exporter accepts it. If the exporter refuses a double, the file has it
/// from a template, and means an integer.
pub(super) fn value(queue: &ExportedQueue, argument: Argument, exporter: Series) -> Option<Value> {
    let key = argument.name();
    let is_small = |bytes| (0..SEGMENT_BYTES_MIN).contains(&bytes);
    if argument == Argument::StreamMaxSegmentSizeBytes
        && queue
            .declaration
            .arguments
            .get_i64(key)
            .is_some_and(is_small)
    {
        return Some(SMALL_SEGMENT);
    }

    match exporter.checks_type_of(key) {
        true => argument.copy(&queue.declaration.arguments.get(key)?),
        false => argument.copy_with_type(&queue.written_arguments.get(key)?),
    }
}
