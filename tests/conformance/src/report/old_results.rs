//! Tells from the texts of a failure whether its check has found a message missing, doubled,
//! changed or falsely answered. Results of 0.1.8 and older have nothing else.
//!
//! Add no finding here: a step states its [`Damage`](crate::damage::Damage) itself.

use super::CheckResult;
use crate::event::SILENCE;
use crate::failure::{NO_HARM, is_refusal};

/// How `found` begins if a check has compared messages, their number or their answers.
const HARMFUL: &[&str] = &[
    // Missing or doubled.
    "a message twice",
    "an invented message",
    "another message",
    "copies ",
    "keys that arrived ",
    "message count ",
    "messages ",
    "more messages than there were",
    "queue.delete-ok",
    "routed ",
    "routing by an ended binding",
    "unrouted ",
    // Changed.
    "body ",
    "exchange is the same ",
    "key is the same ",
    "message id ",
    "octets ",
    "other properties",
    "properties ",
    // Falsely answered.
    "a nack before or after the end",
    "a new queue of that name",
    "a publish confirmed twice",
    "another confirm",
    "basic.ack",
    "basic.nack",
    "basic.return",
    "confirms of ",
];

/// What separates a step of a script from its result.
const ARROW: &str = " -> ";
/// No step reads more messages than this.
const MOST_BODIES: usize = 10_000;

pub(super) fn shows_harm(result: &CheckResult) -> bool {
    let [expected, found, detail] = [&result.expected, &result.found, &result.detail]
        .map(|text| text.as_deref().unwrap_or_default());
    texts_show_harm(expected, found, detail)
}

fn texts_show_harm(expected: &str, found: &str, detail: &str) -> bool {
    if detail.starts_with(NO_HARM) {
        return false;
    }
    if expected.contains(ARROW) {
        return script_shows_harm(expected, found);
    }

    let expects = |start: &str| expected.starts_with(start);
    match found {
        SILENCE | "basic.cancel" if expects("basic.deliver ") => true,
        SILENCE | "tx.commit-ok" if expects("basic.return ") => true,
        "basic.get-empty" | "basic.get-ok" => expects("basic.get-"),
        // A delivery that comes early, or to another consumer, is no extra one.
        _ if found.starts_with("basic.deliver ") => {
            !expects("basic.consume-ok") && !found.contains(" on channel ")
        }
        // A frame that is too large can have the whole body.
        "no frame" => false,
        _ if expects("the content header of ") || expected.contains(" bytes of ") => true,
        _ if found.starts_with("bodies ") => sorted_items(expected) != sorted_items(found),
        _ => HARMFUL.iter().any(|start| found.starts_with(start)),
    }
}

/// The items of a text such as `bodies ["2", "1"]`.
fn sorted_items(text: &str) -> Vec<&str> {
    let list = text.split_once('[').map_or(text, |(_, list)| list);
    let mut items: Vec<_> = list.trim_end_matches(']').split(", ").collect();
    items.sort_unstable();
    items
}

/// Both texts list the steps that had another result, as in `3. get -> a; 5. ready -> 1`. Once the
/// queue holds other messages than the script assumes, the later steps prove nothing.
fn script_shows_harm(expected: &str, found: &str) -> bool {
    for (expected, found) in steps(expected).zip(steps(found)) {
        match found.verb {
            "get" | "receive" | "drain" | "dead" => {
                let wanted = bodies(expected.result);
                let got = bodies(found.result);
                if wanted != got {
                    return !is_other_choice(found.verb, &wanted, &got);
                }
            }
            // A broker that ignores the prefetch counts only a small part of a backlog as ready.
            "ready" => match (expected.result.parse::<u32>(), found.result.parse::<u32>()) {
                (Ok(wanted), Ok(got)) if got > wanted / 2 => return true,
                _ => {}
            },
            _ => return found.result.starts_with("nacks ") && expected.result == "ok",
        }
    }
    false
}

/// A queue that ignores priorities or offsets hands out another message of its numbered backlog.
fn is_other_choice(verb: &str, wanted: &[String], got: &[String]) -> bool {
    let is_numbered = |body: &str| body.parse::<u32>().is_ok();
    match (wanted, got) {
        ([wanted], [got]) => is_numbered(got) && (verb == "receive" || !is_numbered(wanted)),
        _ => false,
    }
}

struct Step<'a> {
    verb: &'a str,
    result: &'a str,
}

/// Ends at the first step that the broker has refused.
fn steps(text: &str) -> impl Iterator<Item = Step<'_>> {
    text.split("; ").map_while(|step| {
        let (label, result) = step.split_once(ARROW)?;
        let verb = label.split(' ').nth(1)?;
        (!is_refusal(result)).then_some(Step { verb, result })
    })
}

/// The sorted bodies in a result such as `a redelivered, 0..499`, without flags and headers.
fn bodies(result: &str) -> Vec<String> {
    let shown = result.split(", ").filter(|shown| *shown != "nothing");
    let named = shown.flat_map(|shown| shown.split(' ').next());
    let mut bodies: Vec<_> = named.flat_map(expand).take(MOST_BODIES).collect();
    bodies.sort_unstable();
    bodies
}

fn expand(name: &str) -> Vec<String> {
    let ends = name.split_once("..");
    match ends.map(|(first, last)| (first.parse::<u32>(), last.parse::<u32>())) {
        Some((Ok(first), Ok(last))) => {
            let numbers = (first..=last).take(MOST_BODIES);
            numbers.map(|number| number.to_string()).collect()
        }
        _ => vec![name.to_owned()],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_all(rows: &[&str], is_harm: bool) {
        for row in rows {
            let (expected, found) = row.split_once(" | ").expect("two columns");
            assert_eq!(texts_show_harm(expected, found, ""), is_harm, "{row}");
        }
    }

    #[test]
    fn a_missing_doubled_changed_or_falsely_answered_message_is_harm() {
        let rows = [
            "basic.deliver on channel 2 | silence",
            "basic.get-ok | basic.get-empty",
            "basic.get-empty | basic.get-ok",
            "basic.cancel-ok on channel 1 | basic.deliver 2",
            "bodies [1, 2] | bodies [1, 1]",
            "3 more bytes of the body of basic.get-ok | silence",
            "basic.return on channel 1 | basic.ack 1",
            "basic.return on channel 1 | tx.commit-ok",
            "basic.qos-ok on channel 1 | basic.return 312",
            "3. get -> a | 3. get -> nothing",
            "3. get -> 0 | 3. get -> damaged",
            "6. drain -> nothing | 6. drain -> a, b",
            "3. get -> 0 | 3. get -> 1",
            "9. drain -> b | 9. drain -> a",
            "3. ready -> 1280 | 3. ready -> 1279",
            "6. receive -> 0..8 | 6. receive -> 0..3, 5..9",
            "2. publish a -> ok | 2. publish a -> nacks a",
        ];
        assert_all(&rows, true);
    }

    #[test]
    fn nothing_else_is_harm() {
        let rows = [
            "redelivered true | redelivered false",
            "channel.close 404 NOT_FOUND on channel 1 | queue.declare-ok",
            "basic.get-ok or basic.get-empty | silence",
            "basic.ack or basic.nack | silence",
            "basic.deliver on channel 1 | end of stream",
            "basic.deliver on channel 3 | basic.deliver 2 on channel 2",
            "basic.consume-ok on channel 1 | basic.deliver 1",
            "bodies [1, 2] | bodies [2, 1]",
            "a possible result | a refusal before the end",
            "4. receive redelivered -> a, b | 4. receive redelivered -> a redelivered, b",
            "5. get -> a; 9. drain -> a, 0 | 5. get -> 1; 9. drain -> 0, 1",
            "6. receive -> 0..8 | 6. receive -> 1, 0, 2..8",
            "7. ready -> 9; 8. purge -> 9; 9. get -> a | 7. ready -> 0; 8. purge -> 0; 9. get -> b",
            "8. publish c -> nacks c | 8. publish c -> ok",
            "3. get -> a | 3. get -> channel.close 404",
        ];
        assert_all(&rows, false);
    }
}
