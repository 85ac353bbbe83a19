//! A node imports generated exports, and tells each queue's type and policies.

use std::ops::Range;

use amqp_broker::{Export, ExportedPolicy, ExportedQueue};
use serde::Deserialize;
use serde_json::{Value as Json, json};

use super::super::fixtures::{definitions, map, read};
use super::super::pattern_syntax::tests::CASES;
use super::super::{Chosen, QueueType, RegexLibrary, Series};
use super::generator::{Generated, generate};
use super::node::Node;

const DEFAULT_SEEDS: Range<u64> = 0..8;

/// Describes each queue, and then deletes all queues and policies.
const DESCRIBE_AND_DELETE: &str = r#"
    Queues = rabbit_amqqueue:list(),
    Name = fun(Text) when is_binary(Text) -> Text; (_) -> null end,
    Described = [
        #{name => element(4, amqqueue:get_name(Queue)),
          module => atom_to_binary(amqqueue:get_type(Queue)),
          policy => Name(rabbit_policy:name(Queue)),
          operator_policy => Name(rabbit_policy:name_op(Queue)),
          effective_policy => case rabbit_policy:effective_definition(Queue) of
              undefined -> #{};
              Definition -> rabbit_data_coercion:to_map(Definition)
          end}
        || Queue <- Queues],
    [{ok, _} = rabbit_amqqueue:delete(Queue, false, false, <<"test">>) || Queue <- Queues],
    Field = fun proplists:get_value/2,
    [ok = rabbit_policy:delete(Field(vhost, Policy), Field(name, Policy), <<"test">>)
        || Policy <- rabbit_policy:list()],
    [ok = rabbit_policy:delete_op(Field(vhost, Policy), Field(name, Policy), <<"test">>)
        || Policy <- rabbit_policy:list_op()],
    Described"#;

/// What the node says about a queue.
#[derive(Debug, Deserialize)]
struct ImportedQueue {
    name: String,
    module: String,
    policy: Option<String>,
    operator_policy: Option<String>,
    effective_policy: Json,
}

/// How much a run has compared.
#[derive(Debug, Default)]
struct Counts {
    refused_policies: usize,
    accepted_policies: usize,
    queues: usize,
    queues_with_a_policy: usize,
    queues_with_both_policies: usize,
    ties: usize,
    ties_that_the_last_won: usize,
}

#[tokio::test]
async fn v4_3_gives_generated_queues_the_policies_that_the_rules_say() {
    let node = Node::start().await;
    let mut counts = Counts::default();
    let mut mismatches = Vec::new();
    for seed in seeds() {
        let found = compare_export(&node, generate(seed, node.series), &mut counts).await;
        mismatches.extend(found.iter().map(|text| format!("seed {seed}: {text}")));
    }

    mismatches.extend(compare_patterns(&node).await);
    mismatches.extend(compare_limits(&node).await);

    eprintln!("RabbitMQ {}: {counts:?}", node.series);
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));

    if node.series >= Series::V4_3 && seeds() == DEFAULT_SEEDS {
        assert!(
            counts.refused_policies >= 20
                && counts.accepted_policies >= 20
                && counts.queues_with_a_policy >= 10
                && counts.queues_with_both_policies >= 3
                && counts.ties >= 1,
            "the exports reach too little: {counts:?}"
        );
    }
}

/// Returns a line for each pattern of which the node's Erlang thinks otherwise.
async fn compare_patterns(node: &Node) -> Vec<String> {
    const RELEASE: &str = "list_to_integer(erlang:system_info(otp_release))";
    let release = serde_json::from_value(node.call(RELEASE, &json!({})).await);
    let library = RegexLibrary::of_erlang(release.expect("a number"));

    let mut mismatches = Vec::new();
    for (refusing, patterns) in CASES {
        let files = patterns.iter().map(|pattern| {
            let definition = json!({"expires": 1});
            json!({"policies": [{"vhost": "/", "name": "p", "pattern": pattern, "definition": definition}]})
        });
        let outcomes = node.import(&Vec::from_iter(files)).await;
        for (pattern, outcome) in patterns.iter().zip(outcomes) {
            if outcome.is_err() != (refusing == Some(library)) {
                mismatches.push(format!("{library} gives {outcome:?} for {pattern}"));
            }
        }
    }
    mismatches
}

/// Returns a line for each policy at a limit of which the node thinks otherwise.
async fn compare_limits(node: &Node) -> Vec<String> {
    let text = |bytes: usize| "a".repeat(bytes);
    let expiring = || json!({"expires": 1});
    let mut cases = Vec::new();
    for excess in [0, 1] {
        let segments = json!({"stream-max-segment-size-bytes": 4096 - excess});
        let tag = json!({"member-placement-tag": text(1 - excess)});
        // With its key, this text fills 64 KiB.
        let large = json!({"alternate-exchange": text(65_499 + excess)});
        cases.extend([
            (text(1024 + excess), expiring()),
            (text(4096 + excess), expiring()),
            (text(1), segments),
            (text(1), tag),
            (text(1), large),
        ]);
    }

    let mut mismatches = Vec::new();
    for (index, (pattern, definition)) in cases.into_iter().enumerate() {
        for is_operator in [false, true] {
            let policy = json!({
                "vhost": "/", "name": "p", "pattern": pattern, "apply-to": "all", "priority": 0,
                "definition": definition, "operator": is_operator,
            });
            let file = definitions(&[], &[policy], &[]);
            let refused = node.series.refused_keys(&read(&file).policies[0]);
            if node.import(&[file]).await[0].is_ok() != refused.is_empty() {
                mismatches.push(format!(
                    "limit {index}, operator policy {is_operator}: the rules refuse {refused:?}"
                ));
            }
        }
    }
    mismatches
}

fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("AMQP_RULES_SEEDS") else {
        return DEFAULT_SEEDS;
    };
    text.split_once("..")
        .and_then(|(start, end)| Some(start.parse().ok()?..end.parse().ok()?))
        .expect("AMQP_RULES_SEEDS is a range such as 0..300")
}

/// Returns a line for each mismatch between the node and the rules.
async fn compare_export(node: &Node, generated: Generated, counts: &mut Counts) -> Vec<String> {
    let hosts = &generated.virtual_hosts;
    let (accepted, refused) = sort_policies(node.series, hosts, generated.policies);
    counts.accepted_policies += accepted.len();
    counts.refused_policies += refused.len();

    // One refusal ends an import, so each policy that we expect to be refused has its own file.
    let file = definitions(hosts, &accepted, &generated.queues);
    let mut files = vec![file.clone()];
    files.extend(refused.chunks(1).map(|one| definitions(&[], one, &[])));
    let outcomes = node.import(&files).await;
    let queues = node.call(DESCRIBE_AND_DELETE, &json!({})).await;
    let queues: Vec<ImportedQueue> = serde_json::from_value(queues).expect("a list of queues");

    if let Err(reason) = &outcomes[0] {
        return vec![format!("the node refuses {file}: {reason}")];
    }
    let mut mismatches = Vec::new();
    for (policy, outcome) in refused.iter().zip(&outcomes[1..]) {
        if outcome.is_ok() {
            mismatches.push(format!("the node accepts {policy}"));
        }
    }

    let export = read(&file);
    for queue in &export.queues {
        let imported = queues
            .iter()
            .find(|imported| queue.declaration.queue == imported.name.as_str())
            .expect("the node has each queue of an accepted file");
        if let Err(expected) = compare_queue(node.series, &export, queue, imported, counts) {
            mismatches.push(format!("expected {expected}, found {imported:?} in {file}"));
        }
    }
    mismatches
}

/// Sorts policies into those that the rules accept and those that they refuse. A refused policy is
/// tried again without its first refused key, so that the node also judges which keys we name.
fn sort_policies(series: Series, hosts: &[Json], policies: Vec<Json>) -> (Vec<Json>, Vec<Json>) {
    let mut accepted = Vec::new();
    let mut refused = Vec::new();
    for mut policy in policies {
        loop {
            let export = read(&definitions(hosts, std::slice::from_ref(&policy), &[]));
            let refused_keys = series.refused_keys(&export.policies[0]);
            let Some(key) = refused_keys.first() else {
                accepted.push(policy);
                break;
            };

            let mut copy = policy.clone();
            copy["name"] = json!(format!("refused-{}", refused.len()));
            refused.push(copy);
            let definition = policy["definition"].as_object_mut().expect("an object");
            if definition.remove(key).is_none() || definition.is_empty() {
                break;
            }
        }
    }
    (accepted, refused)
}

/// Returns what the rules expect, if the node says something else.
fn compare_queue(
    series: Series,
    export: &Export,
    queue: &ExportedQueue,
    imported: &ImportedQueue,
    counts: &mut Counts,
) -> Result<(), String> {
    let queue_type = type_of(export, queue);
    if QueueType::named(&imported.module) != Some(queue_type) {
        return Err(format!("the type {queue_type:?}"));
    }

    let matches = export.policies_matching(&queue.virtual_host, &imported.name);
    if !matches.undecided.is_empty() {
        return Err(format!("a decision on {:?}", matches.undecided));
    }
    let chosen = series.choose(queue_type, &matches.matching);
    let picked = Chosen {
        policies: find_pick(&chosen.policies, &imported.policy, counts)?,
        operator_policies: find_pick(&chosen.operator_policies, &imported.operator_policy, counts)?,
    };
    let policy_count = picked.policies.len() + picked.operator_policies.len();
    counts.queues += 1;
    counts.queues_with_a_policy += usize::from(policy_count > 0);
    counts.queues_with_both_policies += usize::from(policy_count == 2);

    let effective_policy = series.effective_policy(&picked);
    match effective_policy == map(&imported.effective_policy) {
        true => Ok(()),
        false => Err(format!("the effective policy {effective_policy:?}")),
    }
}

fn type_of(export: &Export, queue: &ExportedQueue) -> QueueType {
    let named = |name: &str| QueueType::named(name).expect("the generator uses known types");
    if let Some(stated) = queue.written_arguments.get_str("x-queue-type") {
        return named(stated);
    }
    let default = export.default_queue_types.get(&queue.virtual_host);
    default
        .map_or(QueueType::Classic, |name| named(name))
        .for_declaration(&queue.declaration)
}

/// Narrows our candidates to the one that the node has picked.
fn find_pick<'p>(
    candidates: &[&'p ExportedPolicy],
    pick: &Option<String>,
    counts: &mut Counts,
) -> Result<Vec<&'p ExportedPolicy>, String> {
    let names = Vec::from_iter(candidates.iter().map(|policy| &policy.name));
    let Some(index) = names.iter().position(|name| Some(*name) == pick.as_ref()) else {
        return match names.is_empty() && pick.is_none() {
            true => Ok(Vec::new()),
            false => Err(format!("one of the policies {names:?}")),
        };
    };

    if names.len() > 1 {
        counts.ties += 1;
        counts.ties_that_the_last_won += usize::from(index + 1 == names.len());
    }
    Ok(vec![candidates[index]])
}
