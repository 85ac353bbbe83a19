//! What the sequences of a run reach.

mod pinned;

use std::collections::{BTreeMap, BTreeSet};

use amqp_codec::Method;

use super::super::features::{self, Features, QueueTypes};
use super::super::names::{Made, Names};
use super::super::sequence::{Action, Sequence, Settlement, Step, short};
use super::{generate, pool};

/// The shortest default run, from some seeds. Each is a list of sequences.
fn runs(names: &Names) -> [Vec<Sequence>; 2] {
    [3, u64::from(u32::MAX)].map(|seed| {
        (seed..seed + 72)
            .map(|seed| generate(seed, names))
            .collect()
    })
}

fn verb(step: &Step) -> String {
    match &step.action {
        Action::Send(method) => method.id().to_string(),
        Action::Publish(_) | Action::Republish { .. } => "basic.publish".into(),
        Action::Cancel { .. } => "basic.cancel".into(),
        Action::Settle { how, .. } => match how {
            Settlement::Ack { .. } => "ack".into(),
            Settlement::Nack { requeue, .. } | Settlement::Reject { requeue } => {
                if *requeue { "requeue" } else { "reject" }.into()
            }
        },
    }
}

fn words(text: &str) -> Vec<&str> {
    text.split_whitespace().collect()
}

#[test]
fn each_ending_is_followed_by_each_verb() {
    let endings = words(
        "basic.cancel channel.close connection.close basic.ack ack requeue reject basic.recover \
         queue.delete",
    );
    let verbs = words(
        "basic.publish basic.get basic.consume basic.cancel settle basic.recover close queue.purge \
         queue.delete queue.declare queue.bind",
    );

    let (mut pairs, names) = (BTreeSet::new(), Names::default());
    for sequence in (0..3 * 72).map(|seed| generate(seed, &names)) {
        let steps = sequence.steps.iter().filter(|step| step.trial.is_none());
        let sent = Vec::from_iter(steps.map(verb).filter(|verb| verb != "basic.qos"));
        pairs.extend(sent.windows(2).map(|pair| {
            let next = match &*pair[1] {
                "ack" | "requeue" | "reject" => "settle",
                "channel.close" | "connection.close" => "close",
                other => other,
            };
            format!("{} {next}", pair[0])
        }));
    }

    let followed = |ending| verbs.iter().map(move |verb| format!("{ending} {verb}"));
    let wanted = endings.iter().flat_map(followed);
    let missing = Vec::from_iter(wanted.filter(|pair| !pairs.contains(pair)));
    assert_eq!(missing, [""; 0]);
}

#[test]
fn some_clients_only_get_or_publish_or_consume() {
    for run in runs(&Names::default()) {
        let with_roles = run.iter().filter(|sequence| {
            let mut own = vec![BTreeSet::new(); sequence.clients.len()];
            for step in &sequence.steps {
                let verb = verb(step);
                if words("basic.publish basic.get basic.consume queue.declare").contains(&&*verb) {
                    own[step.client].insert(verb);
                }
            }
            own.iter().filter(|verbs| verbs.len() == 1).count() == 4
        });
        assert!(with_roles.count() >= 5);
    }
}

#[test]
fn each_value_is_bound_and_each_made_name_is_in_each_field() {
    let names = Names::default();
    let made = [Made::Queue, Made::Tag, Made::ReplyAddress].map(|sort| {
        names.learn(sort, &short(&format!("made {sort:?}")));
        format!("\"made {sort:?}\"")
    });
    let fields = [
        ("queue.declare", "queue: "),
        ("queue.declare", "\"x-dead-letter-exchange\": "),
        ("queue.declare", "\"x-dead-letter-routing-key\": "),
        ("queue.bind", "queue: "),
        ("queue.bind", "exchange: "),
        ("queue.bind", "routing_key: "),
        ("queue.unbind", "queue: "),
        ("queue.purge", "queue: "),
        ("queue.delete", "queue: "),
        ("exchange.declare", "exchange: "),
        ("exchange.declare", "\"alternate-exchange\": "),
        ("exchange.delete", "exchange: "),
        ("exchange.bind", "source: "),
        ("exchange.bind", "destination: "),
        ("basic.get", "queue: "),
        ("basic.consume", "queue: "),
        ("basic.consume", "consumer_tag: "),
        ("basic.cancel", "consumer_tag: "),
        ("basic.publish", "exchange: "),
        ("basic.publish", "routing_key: "),
        ("basic.publish", "reply_to: "),
    ];

    for run in runs(&names) {
        let steps = Vec::from_iter(run.iter().flat_map(|sequence| &sequence.steps));
        for value in pool::values(&names) {
            let is_bound = |step: &&Step| {
                matches!(&step.action, Action::Send(Method::QueueBind(bind))
                    if bind.arguments.iter().any(|(_, bound)| bound == value))
            };
            assert!(steps.iter().any(is_bound), "{value:?}");
        }

        let trials = steps
            .iter()
            .filter(|step| step.trial.is_some_and(|trial| !trial.features.is_empty()));
        let texts = Vec::from_iter(trials.map(|step| {
            (
                verb(step),
                format!("{:?}", step.action).replace("Some(", ""),
            )
        }));
        for (method, field) in fields {
            for name in &made {
                let wanted = format!("{field}{name}");
                let is_harmful = field.contains("dead-letter") && name.contains("ReplyAddress");
                let is_sent =
                    |(verb, text): &(String, String)| verb == method && text.contains(&wanted);
                assert_eq!(texts.iter().any(is_sent), !is_harmful, "{method} {wanted}");
            }
        }
    }
}

const ONLY_CLASSIC: &str = "x-max-priority transient-queues";
const ONLY_QUORUM: &str = "quorum x-delivery-limit x-dead-letter-strategy x-delayed-retry";
const NOT_OF_STREAMS: &str =
    "dead-letters x-max-length x-overflow x-message-ttl x-expires x-single-active-consumer";

/// No feature on the left meets one on the right in one queue, for this reason.
const APART: &[(&str, &str, &str)] = &[
    (ONLY_CLASSIC, ONLY_QUORUM, "a queue has one type"),
    ("stream", ONLY_CLASSIC, "a queue has one type"),
    ("stream", ONLY_QUORUM, "a queue has one type"),
    ("stream", NOT_OF_STREAMS, "a stream refuses these arguments"),
    (
        "x-delayed-retry",
        "x-max-length x-max-length-bytes",
        "RabbitMQ 4.3 can hang",
    ),
];
/// These meet no feature outside their trials, for this reason.
const ALONE: &[(&str, &str)] = &[
    (
        "direct-reply-to",
        "before RabbitMQ 4.2 a reply shares the tag of another delivery",
    ),
    ("amq-names", "it only says that the user may try such names"),
    (
        "new-type",
        "it takes two queues of one name, which count apart here",
    ),
];

/// The features that meet in each queue of the sequence, without those of a refused declaration.
fn meetings(sequence: &Sequence) -> Vec<Features> {
    let mut queues = BTreeMap::<usize, Vec<Step>>::new();
    let (mut declared, mut exchanges) = (BTreeMap::new(), Vec::new());
    for step in sequence.steps.iter().filter(|step| step.trial.is_none()) {
        if let Action::Send(Method::QueueDeclare(declare)) = &step.action {
            if step.needs.is_some() || declare.passive {
                continue;
            } else if !declare.queue.is_empty() {
                declared.insert(step.queue, step.number);
            }
        }
        match declared.get(&step.queue) {
            Some(number) => queues
                .entry(*number)
                .or_insert_with(|| exchanges.clone())
                .push(step.clone()),
            None => exchanges.push(step.clone()),
        }
    }

    let all = features::all().collect();
    let used = queues.into_values().map(|steps| {
        let (clients, queues) = (sequence.clients.clone(), Vec::new());
        features::keep(
            &all,
            QueueTypes::Named,
            &mut Sequence {
                clients,
                queues,
                steps,
            },
        )
    });
    used.collect()
}

#[test]
fn each_pair_of_features_that_no_run_combines_has_a_reason() {
    let all =
        Vec::from_iter(features::all().filter(|name| ALONE.iter().all(|(alone, _)| alone != name)));
    let pairs = |left: &[&'static str], right: &[&'static str]| {
        let pairs = left.iter().flat_map(|one| {
            right
                .iter()
                .map(move |other| (*one.min(other), *one.max(other)))
        });
        BTreeSet::from_iter(pairs)
    };

    let explained = APART
        .iter()
        .flat_map(|(left, right, _)| pairs(&words(left), &words(right)));
    let explained = BTreeSet::from_iter(explained);

    let (mut apart, names) = (pairs(&all, &all), Names::default());
    for seed in (0..3000).filter(|seed| seed % super::EDGES_EVERY != super::EDGES_AT) {
        for used in meetings(&generate(seed, &names)) {
            assert!(
                ALONE.iter().all(|(alone, _)| !used.contains(alone)),
                "seed {seed}"
            );
            apart.retain(|(one, other)| !used.contains(one) || !used.contains(other));
        }
        if apart.is_subset(&explained) {
            break;
        }
    }

    let wrong = Vec::from_iter(apart.symmetric_difference(&explained));
    assert!(
        wrong.is_empty(),
        "combined, or apart without a reason: {wrong:?}"
    );
}
