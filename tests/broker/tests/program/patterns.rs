//! The policies of a definitions file, and the limits on its patterns.

use amqp_broker::{Broker, DefinitionsError, Export, ExportedPolicy};
use amqp_client::codec::{ReplyCode, Table, Value as Field, table};
use amqp_client::{Connection, QueueDeclare};
use serde_json::{Value, json};

/// It backtracks without end on a name that has many `a` and then another letter.
const ENDLESS: &str = "^(a|(?=a)a)+$";

fn policy(name: &str, pattern: &str, priority: i64) -> Value {
    json!({"name": name, "pattern": pattern, "priority": priority, "definition": {"max-length": priority}})
}

fn names<'e>(policies: impl IntoIterator<Item = &'e ExportedPolicy>) -> Vec<&'e str> {
    policies.into_iter().map(|policy| &*policy.name).collect()
}

/// The reply code, if the broker refuses the declaration.
async fn declare(url: &str, queue: &str) -> Option<ReplyCode> {
    let connection = Connection::open(url).await.unwrap();
    let channel = connection.open_channel().await.unwrap();
    let declared = channel.queue_declare(QueueDeclare::new(queue).durable());
    declared
        .await
        .err()
        .map(|error| error.closed().unwrap().code)
}

#[test]
fn an_export_has_what_the_file_says() {
    let file = json!({
        "vhosts": [{"name": "/", "metadata": {"default_queue_type": "quorum"}}],
        "parameters": [{"component": "operator_policy", "name": "twice", "value": {"pattern": "^x", "definition": {}}}],
        "policies": [
            policy("twice", "^old", 1),
            {"name": "invalid", "pattern": "", "apply-to": "exchanges", "definition": {"overflow": 1}},
            policy("twice", r"^(?!amq\.)", 2),
            policy("malformed", "(a", 3),
        ],
        "exchanges": [{"name": "later", "type": "x-delayed-message"}],
        "queues": [{"name": "q", "type": "classic", "arguments": {"x-expires": 1.8e6}}],
        "bindings": [
            {"source": "later", "destination": "q", "destination_type": "queue", "routing_key": "#"},
            {"source": "amq.topic", "destination": "later", "destination_type": "exchange"},
        ],
    });
    let export = Export::read(file.to_string()).unwrap();

    assert_eq!(
        names(&export.policies),
        ["twice", "invalid", "twice", "malformed"]
    );
    assert!(export.policies[0].is_operator_policy);
    let matches = export.policies_matching("/", "q");
    assert_eq!(names(matches.matching), ["invalid", "twice"]);
    assert_eq!(names(matches.undecided), ["malformed"]);
    assert!(export.policies_matching("other", "q").matching.is_empty());

    let queue = &export.queues[0];
    assert_eq!(queue.policy.get_i64("max-length"), Some(2));
    assert_eq!(queue.written_type.as_deref(), Some("classic"));
    assert_eq!(
        queue.written_arguments,
        table! { "x-expires" => Field::F64(1.8e6) }
    );
    assert_eq!(export.default_queue_types["/"], "quorum");
    assert_eq!(export.exchanges[0].declaration.kind, "x-delayed-message");
    let bindings = export.bindings.iter().map(|binding| {
        (
            &*binding.source,
            &*binding.destination,
            binding.is_to_queue,
            &*binding.routing_key,
        )
    });
    assert!(bindings.eq([("later", "q", true, "#"), ("amq.topic", "later", false, "")]));
}

#[test]
fn thousands_of_policies_all_apply() {
    let pattern = |number| match number % 3 {
        0 => format!(r"^svc-{number}\."),
        1 => format!(r"^(svc|job)-{number}\.q$"),
        _ => format!(r"^(?!amq\.)svc-{number}\."),
    };
    let policies = (0..2500).map(|number| policy(&number.to_string(), &pattern(number), number));
    let numbers = [0, 1, 2, 2497, 2498, 2499];
    let queues = numbers.map(|number| json!({"name": format!("svc-{number}.q")}));
    let file = json!({"policies": Vec::from_iter(policies), "queues": queues});

    let export = Export::read(file.to_string()).unwrap();
    let lengths = export
        .queues
        .iter()
        .map(|queue| queue.policy.get_i64("max-length"));
    assert!(lengths.eq(numbers.map(Some)));
}

/// RabbitMQ refuses 730 of these names.
#[test]
fn a_long_list_of_names_is_within_the_limits() {
    let names = Vec::from_iter((0..700).map(|number| format!("{number}-{}", "x".repeat(40))));
    let pattern = format!("^({})$", names.join("|"));
    let queues = names.iter().take(200).map(|name| json!({"name": name}));
    let file = json!({"policies": [policy("p", &pattern, 1)], "queues": Vec::from_iter(queues)});
    let export = Export::read(file.to_string()).unwrap();
    assert!(export.queues.iter().all(|queue| !queue.policy.is_empty()));
}

#[tokio::test]
async fn an_export_lists_an_undecided_match_and_a_broker_loads_it() {
    let hard = format!("{}b", "a".repeat(40));
    let outranked = format!("{}c", "a".repeat(40));
    let file = json!({
        "policies": [
            {"name": "low", "pattern": "", "definition": {"alternate-exchange": "amq.fanout"}},
            policy("endless", ENDLESS, 2),
            policy("high", "c$", 3),
        ],
        "exchanges": [{"name": hard, "type": "direct"}],
        "queues": [{"name": hard}, {"name": outranked}],
    });

    let export = Export::read(file.to_string()).unwrap();
    assert_eq!(
        names(export.policies_matching("/", &hard).undecided),
        ["endless"]
    );
    assert_eq!(export.queues[0].policy, Table::EMPTY);
    assert!(
        export.ignored_policies[0].starts_with(r#"policy "endless" in "/": it takes too long"#)
    );

    let builder = Broker::builder().definitions(file.to_string()).unwrap();
    let broker = builder.start().await.unwrap();
    assert!(broker.queue(&hard).exists() && broker.queue(&outranked).exists());
}

/// The match of the first policy in `backtracking.json` is undecided for this name.
const LONG_NAME: &str = "Company.Product.Billing.InvoiceCreated-subscription";

#[tokio::test]
async fn a_broker_skips_an_undecided_policy() {
    let builder = Broker::builder().definitions(include_str!("backtracking.json"));
    let broker = builder.unwrap().start().await.unwrap();

    assert_eq!(declare(&broker.url(), LONG_NAME).await, None);
    let queue = broker.queue(LONG_NAME);
    for body in ["1", "2", "3"] {
        queue.put(body);
    }
    assert_eq!(queue.ready(), 2, "the next policy applies");
}

#[tokio::test]
async fn the_program_warns_of_a_policy_that_it_skips() {
    let program = crate::Program::start("0 --control --definitions ../backtracking.json").await;
    assert_eq!(declare(&program.url, LONG_NAME).await, None);

    let (_, _, said) = crate::end(program.child).await;
    let warning = format!("policy 'dotted' against '{LONG_NAME}', so that policy is skipped");
    assert!(said.contains(&warning), "{said}");
}

#[test]
fn patterns_that_are_too_large_are_refused() {
    // Each compiles to more than 2 KiB, and so counts for 64.
    let large = |number| format!("(ab){{300}}{number}");
    for (patterns, as_policies, as_permissions, as_exported_permissions) in [
        (vec!["(ab){7000}".to_owned()], true, true, false),
        (vec![format!("[{}]", "a".repeat(200_000))], true, true, true),
        (Vec::from_iter((0..4096).map(large)), true, false, false),
        (vec![large(0); 4096], false, false, false),
    ] {
        let policies = patterns.iter().map(|pattern| policy("p", pattern, 0));
        let policies = json!({"policies": Vec::from_iter(policies)}).to_string();
        let permissions = patterns
            .iter()
            .map(|pattern| json!({"user": "guest", "configure": "", "write": "", "read": pattern}));
        let permissions = json!({"permissions": Vec::from_iter(permissions)}).to_string();
        let refusal = |is_refused: bool, label: &str| {
            is_refused.then(|| DefinitionsError::PatternTooLarge(label.to_owned()))
        };

        let expected = refusal(as_policies, r#"policy "p" in "/""#);
        assert_eq!(Export::read(&policies).err(), expected);
        assert_eq!(Broker::builder().definitions(&policies).err(), expected);
        let expected = refusal(as_permissions, r#"permissions of "guest" in "/""#);
        assert_eq!(Broker::builder().definitions(&permissions).err(), expected);
        let expected = expected.filter(|_| as_exported_permissions);
        assert_eq!(Export::read(&permissions).err(), expected);
    }
}

/// The error of an export, which must also be that of a broker.
async fn refusal(file: &Value) -> Option<DefinitionsError> {
    let builder = Broker::builder().definitions(file.to_string()).unwrap();
    let error = builder.start_partial().await.err();
    let error = error.map(|error| error.downcast().unwrap());
    assert_eq!(Export::read(file.to_string()).err(), error);
    error
}

#[tokio::test]
async fn a_pattern_with_many_long_steps_is_refused() {
    let slow = |boundaries| format!(r"(?:a|\w){{13}}{}\d", r"\B".repeat(boundaries));
    let name = "a".repeat(20);
    let binding = json!({"source": name, "destination": "q", "destination_type": "queue"});
    for (pattern, mut file) in [
        (slow(490), json!({"queues": [{"name": name}]})),
        (slow(19_500), json!({"queues": [{"name": name}]})),
        (slow(490), json!({"queues": [{"name": "aaaaaaa\naaaaaaa"}]})),
        (
            slow(490),
            json!({"exchanges": [{"name": name, "type": "direct"}]}),
        ),
        (slow(490), json!({"bindings": [binding]})),
        // `amq.rabbitmq.trace` is long enough.
        (slow(490).replace(r"a|\w", ".|."), json!({})),
    ] {
        file["policies"] = json!([policy("quick", "^a", 2), policy("slow", &pattern, 1)]);
        let expected = DefinitionsError::PatternTooSlow(r#"policy "slow" in "/""#.to_owned());
        assert_eq!(refusal(&file).await, Some(expected), "{file:.100}");
    }
}

/// Each policy counts 500 times for each of 10,007 names, so the 60th exceeds 300 million.
#[tokio::test]
async fn too_many_pairs_of_a_policy_and_a_name_are_refused() {
    let unsupported = format!("){}", "a".repeat(499 * 256));
    let policies = (1..=60).map(|number| policy(&number.to_string(), &unsupported, 0));
    let queues = vec![json!({"name": "q"}); 10_000];
    let file = json!({"policies": Vec::from_iter(policies), "queues": queues});
    let expected = DefinitionsError::PatternTooSlow(r#"policy "60" in "/""#.to_owned());
    assert_eq!(refusal(&file).await, Some(expected));
}

#[tokio::test]
async fn each_of_many_users_has_permissions_of_its_own() {
    let users = (0..1000).map(|number| {
        let pattern = format!(r"^device-{number}\.(?!admin)");
        let permissions = json!({"/": {"configure": pattern, "write": "", "read": ""}});
        json!({"name": format!("u{number}"), "password": "p", "permissions": permissions})
    });
    let file = json!({"users": Vec::from_iter(users)});
    let builder = Broker::builder().definitions(file.to_string()).unwrap();
    let broker = builder.start().await.unwrap();

    let url = format!("amqp://u999:p@{}", broker.address());
    assert_eq!(declare(&url, "device-999.state").await, None);
    for queue in ["device-998.state", "device-999.admin"] {
        let refusal = declare(&url, queue).await;
        assert_eq!(refusal, Some(ReplyCode::ACCESS_REFUSED), "{queue}");
    }
}

#[test]
fn a_policy_has_at_most_100_keys() {
    for (count, is_read) in [(100, true), (101, false)] {
        let keys = serde_json::Map::from_iter((0..count).map(|key| (key.to_string(), json!(1))));
        let file = json!({"policies": [{"name": "p", "pattern": "", "definition": keys}]});
        assert_eq!(Export::read(file.to_string()).is_ok(), is_read);
    }
}
