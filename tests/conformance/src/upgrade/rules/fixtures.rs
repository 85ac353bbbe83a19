//! Policies and tables for tests, written as JSON.

use std::collections::BTreeMap;

use amqp_broker::{Export, ExportedPolicy};
use amqp_codec::{Table, Value};
use serde_json::{Value as Json, json};

pub(super) fn read(definitions: &Json) -> Export {
    Export::read(definitions.to_string()).expect("a test writes well-formed definitions")
}

/// A policy of priority 0 for all queues and exchanges.
pub(super) fn policy(definition: &Json) -> ExportedPolicy {
    let mut export = read(&json!({
        "vhosts": [{"name": "/"}],
        "policies": [{"vhost": "/", "name": "policy", "pattern": "", "definition": {"expires": 1}}],
    }));
    let mut policy = export.policies.remove(0);
    policy.definition = table(definition);
    policy
}

pub(super) fn operator_policy(definition: &Json) -> ExportedPolicy {
    let mut policy = policy(definition);
    policy.is_operator_policy = true;
    policy
}

pub(super) fn table(object: &Json) -> Table<'static> {
    Table::try_from_iter(map(object)).expect("a test has short keys")
}

pub(super) fn map(object: &Json) -> BTreeMap<String, Value<'static>> {
    let entries = object.as_object().expect("a table is a JSON object");
    entries
        .iter()
        .map(|(key, json)| (key.clone(), value(json)))
        .collect()
}

pub(super) fn value(json: &Json) -> Value<'static> {
    match json {
        Json::Null => Value::Void,
        Json::Bool(flag) => Value::Bool(*flag),
        Json::Number(number) => match number.as_i64() {
            Some(integer) => Value::I64(integer),
            None => Value::F64(number.as_f64().expect("each JSON number has a double")),
        },
        Json::String(text) => Value::from(text.as_str()).into_owned(),
        Json::Array(items) => Value::Array(items.iter().map(value).collect()),
        Json::Object(_) => Value::Table(table(json)),
    }
}

/// A definitions file. Each policy has the fields of an ordinary one, and `"operator": true` if it
/// is an operator policy.
pub(super) fn definitions(virtual_hosts: &[Json], policies: &[Json], queues: &[Json]) -> Json {
    let (operator_policies, policies): (Vec<_>, Vec<_>) = policies
        .iter()
        .partition(|policy| policy["operator"] == true);
    let parameters = operator_policies.iter().map(|policy| {
        json!({
            "component": "operator_policy",
            "vhost": policy["vhost"],
            "name": policy["name"],
            "value": {
                "pattern": policy["pattern"],
                "apply-to": policy["apply-to"],
                "priority": policy["priority"],
                "definition": policy["definition"],
            },
        })
    });
    json!({
        "vhosts": virtual_hosts,
        "policies": policies,
        "parameters": Vec::from_iter(parameters),
        "queues": queues,
    })
}
