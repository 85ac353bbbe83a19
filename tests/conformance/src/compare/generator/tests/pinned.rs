//! The steps of each seed are stored data: people keep `repeat:` lines, and seeds in their CI.
//!
//! Other steps need an option that selects them. Only a step that harms a broker may be taken out,
//! and the remaining steps then keep their numbers.

use std::ops::RangeInclusive;

use amqp_codec::Method;

use crate::compare::case::Case;
use crate::compare::features::{self, Features, QueueTypes};
use crate::compare::names::{Made, Names};
use crate::compare::sequence::{Action, Mode, Sequence, Settlement, Step, short};
use crate::output::digest::Digest;

/// The first range has each edge value of each argument, and the second is that of the manual's
/// recipe for CI. The others lie at the limits of 32 and 64 bits.
#[rustfmt::skip]
const DIGESTS: [(RangeInclusive<u64>, u64); 4] = [
    (0..=299, 0x652b_6e07_4fd5_e2a7),
    (1000..=1071, 0x4c7d_54da_2d72_6b21),
    (0xffff_ffe0..=0x1_0000_001f, 0x2b92_ae89_2579_af37),
    (u64::MAX - 31..=u64::MAX, 0x3bcd_439c_5dac_8f9b),
];

#[test]
fn seeds_play_the_steps_of_0_1_7() {
    let names = Names {
        prefix: "p-".into(),
        user: "user".into(),
        ..Names::default()
    };
    names.learn(Made::Queue, &short("made-queue"));
    names.learn(Made::Tag, &short("made-tag"));
    names.learn(Made::ReplyAddress, &short("made-address"));

    let found = DIGESTS.map(|(seeds, _)| {
        let mut digest = Digest::new();
        for case in seeds.clone().flat_map(cases) {
            let (sequence, used) = case.sequence(&names);
            add_sequence(&mut digest, &sequence);
            digest.add(Vec::from_iter(used).join(","));
        }
        (seeds, digest.0)
    });
    assert_eq!(found, DIGESTS, "{found:#x?}");
}

/// The whole sequence, and a part of it. `--steps`, `--only` and `--without` change steps too.
fn cases(seed: u64) -> [Case; 2] {
    let whole = Case {
        seed,
        steps: None,
        features: features::all().collect(),
        queue_types: QueueTypes::Named,
    };

    let is_chosen = |feature: &&str| {
        let mut digest = Digest::new();
        digest.add(feature);
        digest.add(seed.to_be_bytes());
        !digest.0.is_multiple_of(3)
    };
    let part = Case {
        seed,
        steps: Some((1..400).filter(|number| number % 4 != 0).collect()),
        features: Features::from_iter(features::all().filter(is_chosen)),
        queue_types: match seed % 5 {
            0 => QueueTypes::Unnamed,
            _ => QueueTypes::Named,
        },
    };
    [whole, part]
}

fn add_sequence(digest: &mut Digest, sequence: &Sequence) {
    for mode in &sequence.clients {
        digest.add(match mode {
            Mode::Plain => "plain",
            Mode::Confirms => "confirms",
            Mode::Transactions => "transactions",
        });
    }
    for queue in &sequence.queues {
        digest.add(queue.name.as_bytes());
        digest.add(format!("{} {}", queue.home, queue.getter));
        digest.add(queue.source.map_or(String::new(), |from| from.to_string()));
    }
    for step in &sequence.steps {
        add_step(digest, step);
    }
}

/// Methods count as their bytes on the wire, since a `Debug` text may change.
fn add_step(digest: &mut Digest, step: &Step) {
    digest.add(format!("{} {} {}", step.number, step.client, step.queue));
    if let Some(trial) = step.trial {
        digest.add(format!("trial {} of {}", trial.number, trial.subject));
    }
    if let Some(declare) = &step.needs {
        digest.add("needs");
        digest.add(encoded(&declare.clone().into()));
    }

    match &step.action {
        Action::Send(method) => digest.add(encoded(method)),
        Action::Publish(message) => {
            let mut head = encoded(&message.publish.clone().into());
            message.properties.encode(&mut head).expect("they fit");
            digest.add(head);
            digest.add(&message.body);
        }
        Action::Republish { queue } => digest.add(format!("republish {queue}")),
        Action::Cancel { pick } => digest.add(format!("cancel {pick}")),
        Action::Settle { pick, how } => digest.add(match how {
            Settlement::Ack { multiple } => format!("ack {pick} {multiple}"),
            Settlement::Nack { multiple, requeue } => format!("nack {pick} {multiple} {requeue}"),
            Settlement::Reject { requeue } => format!("reject {pick} {requeue}"),
        }),
    }
}

fn encoded(method: &Method<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    method.encode(&mut bytes).expect("it fits");
    bytes
}
