mod similar;

use std::collections::BTreeMap;

use amqp_codec::{Limits, Table, routing};
use arbitrary::{Result, Unstructured};

use crate::model::{self, Entries, Plain};

/// A pattern with a routing key, and two similar tables. They match, or are equal as maps, exactly
/// when the documented rules say so.
pub fn matching(data: &[u8]) {
    // When the bytes run out, the remaining choices are zero, so this does not fail.
    check_choices(&mut Unstructured::new(data)).expect("there are choices for any input");
}

fn check_choices(choices: &mut Unstructured<'_>) -> Result<()> {
    if choices.arbitrary()? {
        let (pattern, key) = similar::pattern_and_key(choices)?;
        let expected: bool = topic_matches(&words(&pattern), &words(&key));
        assert_eq!(
            routing::topic_matches(&pattern, &key),
            expected,
            "{pattern:?} and {key:?}"
        );
    } else {
        let (first, second) = similar::tables(choices)?;
        check_tables(&first, &second);
        check_tables(&second, &first);
    }
    Ok(())
}

fn words(key: &str) -> Vec<&str> {
    match key {
        "" => Vec::new(),
        _ => key.split('.').collect(),
    }
}

fn topic_matches(pattern: &[&str], key: &[&str]) -> bool {
    // For each number of the key's words, whether the pattern so far can match that many.
    let mut reached: Vec<bool> = (0..=key.len()).map(|count| count == 0).collect();
    for wanted in pattern {
        let reaches = |count: usize| match *wanted {
            "#" => reached[..=count].contains(&true),
            _ => count > 0 && reached[count - 1] && ["*", key[count - 1]].contains(wanted),
        };
        reached = (0..=key.len()).map(reaches).collect();
    }
    reached[key.len()]
}

fn check_tables(first: &Entries, second: &Entries) {
    let bytes: [Vec<u8>; 2] = [model::write_table(first), model::write_table(second)];
    let decode = |content| Table::decode(content, &Limits::default()).expect("a valid table");
    let (left, right): (Table<'_>, Table<'_>) = (decode(&bytes[0]), decode(&bytes[1]));

    assert_eq!(
        routing::check_headers_binding(&left).is_ok(),
        mode(first).is_some(),
        "{left:?}"
    );
    let matches: bool = headers_match(first, second);
    assert_eq!(
        routing::headers_match(&left, &right),
        matches,
        "{left:?} and {right:?}"
    );

    assert_eq!(
        left.eq_as_map(&right),
        same_maps(first, second),
        "{left:?} and {right:?}"
    );
    for except in [&[][..], &["a"], &["b", "x-a"]] {
        let extra: Option<usize> = extra_keys(first, second, except);
        let found = (
            left.to_map().count_extra_keys(&right, except),
            left.contains_as_map(&right, except),
        );
        assert_eq!(
            found,
            (extra, extra.is_some()),
            "{left:?} and {right:?} except {except:?}"
        );
    }
}

/// The valid value of `x-match`, which is `all` if it is absent.
fn mode(arguments: &Entries) -> Option<&'static str> {
    let Some(value) = as_map(arguments).remove(&b"x-match"[..]) else {
        return Some("all");
    };
    let mut modes = ["all", "any", "all-with-x", "any-with-x"].into_iter();
    modes.find(|mode| *value == Plain::Text(mode.as_bytes().to_vec()))
}

fn headers_match(arguments: &Entries, headers: &Entries) -> bool {
    let mode: &str = mode(arguments).unwrap_or("all");
    let mut results: Vec<bool> = Vec::new();
    for (name, wanted) in arguments {
        if name != b"x-match" && (mode.ends_with("-with-x") || !name.starts_with(b"x-")) {
            let last = headers.iter().rfind(|(header, _)| header == name);
            results.push(last.is_some_and(|(_, found)| value_matches(wanted, found)));
        }
    }
    match mode.starts_with("any") {
        true => results.contains(&true),
        false => !results.contains(&false),
    }
}

fn value_matches(wanted: &Plain, found: &Plain) -> bool {
    match wanted {
        Plain::Void => true,
        Plain::Integer(..) => wanted.integer() == found.integer(),
        Plain::F32(_) | Plain::F64(_) => wanted.float() == found.float(),
        Plain::Text(_) | Plain::Bytes(_) => wanted.bytes() == found.bytes(),
        _ => wanted == found,
    }
}

/// The first entry of a key counts.
fn as_map(entries: &Entries) -> BTreeMap<&[u8], &Plain> {
    let mut map: BTreeMap<&[u8], &Plain> = BTreeMap::new();
    for (key, value) in entries {
        map.entry(key).or_insert(value);
    }
    map
}

/// The number of keys that only `table` has, if it contains `subset`.
fn extra_keys(table: &Entries, subset: &Entries, except: &[&str]) -> Option<usize> {
    let (mut table, mut subset) = (as_map(table), as_map(subset));
    let extra: usize = table
        .keys()
        .filter(|key| !subset.contains_key(*key))
        .count();
    subset.retain(|key, _| !except.iter().any(|name| name.as_bytes() == *key));
    let mut wanted = subset.into_iter();
    let contains: bool =
        wanted.all(|(key, value)| table.remove(key).is_some_and(|own| same(own, value)));
    contains.then_some(extra)
}

fn same_maps(first: &Entries, second: &Entries) -> bool {
    extra_keys(first, second, &[]) == Some(0)
}

fn same(first: &Plain, second: &Plain) -> bool {
    match (first, second) {
        (Plain::Table(first), Plain::Table(second)) => same_maps(first, second),
        (Plain::Array(first), Plain::Array(second)) => {
            first.len() == second.len()
                && first
                    .iter()
                    .zip(second)
                    .all(|(one, other)| same(one, other))
        }
        (Plain::Integer(_, first), Plain::Integer(_, second)) => first == second,
        _ => first == second,
    }
}
