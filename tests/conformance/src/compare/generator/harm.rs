//! Takes out of a sequence what would make a process of RabbitMQ crash again and again.
//!
//! Harmful values of single arguments are left out where they are chosen. The test here looks for
//! all known shapes.

use amqp_codec::{Limits, Method, Table, Value, queue};

use super::super::sequence::{Action, QueueType, Sequence, Step};

/// RabbitMQ cannot store a decimal in a stream. For a publish, that costs only the publisher's
/// connection. For a dead letter, it crashes the source queue, or the worker for at-least-once
/// dead letters, whose supervisor serves the whole node.
pub(super) fn keep_decimals_from_dead_letter_streams(sequence: &mut Sequence) {
    let takes_dead_letters = |declare: &queue::Declare<'static>| {
        let queue = sequence.queue_named(&declare.queue);
        queue.is_some_and(|queue| sequence.queues[queue].source.is_some())
    };
    let is_at_risk = (sequence.steps.iter().flat_map(declarations))
        .any(|declare| QueueType::of(declare) == QueueType::Stream && takes_dead_letters(declare));
    if !is_at_risk {
        return;
    }

    for step in &mut sequence.steps {
        if let Action::Publish(message) = &mut step.action
            && let Some(raw) = &mut message.properties.headers
            && let Ok(headers) = raw.clone().into_table(&Limits::default())
        {
            let harmless = headers
                .iter()
                .filter(|(_, value)| !matches!(value, Value::Decimal(_)));
            *raw = harmless.collect::<Table<'static>>().into();
        }
    }
}

fn declarations(step: &Step) -> impl Iterator<Item = &queue::Declare<'static>> {
    let own = match &step.action {
        Action::Send(Method::QueueDeclare(declare)) => Some(declare),
        _ => None,
    };
    step.needs.iter().chain(own)
}

#[cfg(test)]
mod tests {
    use super::super::super::case::Case;
    use super::super::super::features::{self, QueueTypes};
    use super::super::super::names::Names;
    use super::super::dice::Chance::{Always, Mostly};
    use super::super::dice::Dice;
    use super::*;

    fn has_decimal(value: &Value<'_>) -> bool {
        match value {
            Value::Decimal(_) => true,
            Value::Array(items) => items.iter().any(|item| has_decimal(&item)),
            Value::Table(entries) => entries.iter().any(|(_, entry)| has_decimal(&entry)),
            _ => false,
        }
    }

    fn publishes_decimals(sequence: &Sequence) -> bool {
        sequence.steps.iter().any(|step| match &step.action {
            Action::Publish(message) => {
                message.properties.headers.iter().any(|raw| {
                    has_decimal(&raw.decode(&Limits::default()).expect("a table").into())
                })
            }
            _ => false,
        })
    }

    /// Reads the methods, as a broker would, and not the generator's record of sources.
    fn dead_letters_reach_a_stream(sequence: &Sequence) -> bool {
        let queues: Vec<_> = sequence.steps.iter().flat_map(declarations).collect();
        let is_named = |key: &str, name: &str| {
            queues
                .iter()
                .any(|queue| queue.arguments.get_str(key) == Some(name))
        };
        let is_bound = |stream: &queue::Declare<'_>| {
            sequence.steps.iter().any(|step| match &step.action {
                Action::Send(Method::QueueBind(bind)) => {
                    bind.queue == stream.queue
                        && is_named("x-dead-letter-exchange", &bind.exchange.to_string_lossy())
                }
                _ => false,
            })
        };
        let mut streams = queues
            .iter()
            .filter(|queue| QueueType::of(queue) == QueueType::Stream);
        streams.any(|stream| {
            is_named("x-dead-letter-routing-key", &stream.queue.to_string_lossy())
                || is_bound(stream)
        })
    }

    fn harm_in_arguments(step: &Step) -> Option<&'static str> {
        let mut tables: Vec<&Table<'_>> =
            declarations(step).map(|queue| &queue.arguments).collect();
        if let Action::Send(Method::BasicConsume(consume)) = &step.action {
            tables.push(&consume.arguments);
        }
        for table in tables {
            if matches!(
                table.get_i64("x-stream-max-segment-size-bytes"),
                Some(0..1000)
            ) {
                return Some("a tiny segment");
            } else if table.get_i64("x-consumer-timeout") > Some(1 << 40) {
                return Some("a huge consumer timeout");
            }
        }

        // Another declaration of the same name is only compared with this one.
        let table = &step.needs.as_ref()?.arguments;
        let is_limited =
            table.contains_key("x-max-length") || table.contains_key("x-max-length-bytes");
        (is_limited && table.contains_key("x-delayed-retry-min"))
            .then_some("retries beyond a limit")
    }

    #[test]
    fn no_sequence_has_a_harmful_shape() {
        let names = Names {
            prefix: "p-".into(),
            ..Names::default()
        };
        let (mut with_decimals, mut with_dead_letter_streams) = (0, 0);
        for seed in [37526, 3558, 9531, 25954, 29309].into_iter().chain(0..1500) {
            let mut dice = Dice::new(seed);
            let share = if seed < 1500 {
                dice.pick(&[Always, Always, Mostly])
            } else {
                Always
            };
            let case = Case {
                seed,
                steps: None,
                features: features::all().filter(|_| dice.roll(share)).collect(),
                queue_types: QueueTypes::Named,
            };

            let (sequence, _) = case.sequence(&names);
            let parts = [
                publishes_decimals(&sequence),
                dead_letters_reach_a_stream(&sequence),
            ];
            assert_ne!(
                parts,
                [true, true],
                "seed {seed} can dead-letter a decimal into a stream"
            );
            assert_eq!(
                sequence.steps.iter().find_map(harm_in_arguments),
                None,
                "seed {seed}"
            );
            with_decimals += usize::from(parts[0]);
            with_dead_letter_streams += usize::from(parts[1]);
        }
        assert!(
            with_decimals > 0 && with_dead_letter_streams > 0,
            "each part alone is still tried"
        );
    }
}
