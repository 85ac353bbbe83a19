use std::time::{Duration, Instant};

use super::{Budget, Compiler, Matcher, PatternError, Verdict, Work, cost};

fn verdict(pattern: &str, name: &str) -> Verdict {
    let pattern = Compiler::default().policy(pattern).unwrap();
    Matcher::new(name.as_bytes()).test(&pattern)
}

/// A pattern, a name that it matches, and one that it does not. `re:run` of RabbitMQ 4.0 and 4.3
/// gives the same answers.
const AS_ON_RABBITMQ: &[(&str, &str, &str)] = &[
    (r"^(?!amq\.)", "orders", "amq.gen"),
    (r"(?<!\.dlq)$", "orders", "orders.dlq"),
    (r"^((?!tmp).)*$", "orders.eu", "orders.tmp.eu"),
    (r"(?<=a|bc)d", "bcd", "cd"),
    (r"^(a|b)-\1$", "b-b", "a-b"),
    (r"^a*+(?>b|bc)d", "aabd", "abcd"),
    (r"^(orders|billing)(-eu)?\.", "billing.1", "billing-us.1"),
    (r"^a$", "a\n", "a\n\n"),
    (r"^a\Z", "a\n", "a\n\n"),
    (r"^a\z", "a", "a\n"),
    (r"(?m)^b$", "a\nb\nc", "ab"),
    (r"^..$", "é", "éé"),
    (r"^(?=.)[é]{2}$", "é", "éé"),
    (r"^\xC3\xA9", "é", "Ã©"),
    (r"(?i)^Caf(?!É)", "cAFé", "cafÉ"),
    (r"(?i)^(?!amq)[a-c]", "B", "AMQ"),
    (r"(?i)^[a-c]$", "B\n", "d"),
    (r"^\w\s\d", "_\u{b}1", "é 1"),
    (r"\beu\b", "éeu.", "neu"),
    (r"^{id}a{1,x}", "{id}a{1,x}", "ida"),
    (r"^[]a[&&~-]+$", "]a[&~-", "b"),
    (r"^[^[:upper:]\d]", "a", "A"),
    (r"\<a\>", "<a>", "a"),
    (r"^\Qa.b\E+$", "a.bb", "axb"),
    (r"(?x) ^ a \  b # c", "a b", "ab"),
    (r"^(?<n>a(?i)b)c(?#d)", "aBc", "aBC"),
    (r"^(a|b)(?1)$", "ab", "ac"),
    (r"^(<)?a(?(1)>)$", "<a>", "<a"),
    (r"^\p{Lu}", "A", "a"),
    (r"^a\{,2}[{,2}]\Q{,2}", "a{,2}2{,2}", "aa"),
];

#[test]
fn patterns_match_as_on_rabbitmq() {
    for (pattern, matching, other) in AS_ON_RABBITMQ {
        let verdicts = [matching, other].map(|name| verdict(pattern, name));
        assert_eq!(verdicts, [Verdict::Match, Verdict::NoMatch], "{pattern}");
    }
}

/// The answers are those of RabbitMQ 4.0.
#[test]
fn a_hyphen_after_a_set_is_a_plain_hyphen() {
    for (pattern, matching, other) in [
        (r"^orders[\w-.]+$", "orders-eu.1", "orders,"),
        (r"^é[a-c\d-z][[:alpha:]-_]$", "é--", "éy-"),
        (r"^[^]\d-z]", "y", "-"),
        (r"^[\d-\s]\Q[\w-.]", r"-[\w-.]", "-a"),
    ] {
        let verdicts = [matching, other].map(|name| verdict(pattern, name));
        assert_eq!(verdicts, [Verdict::Match, Verdict::NoMatch], "{pattern}");
    }
}

#[test]
fn a_pattern_that_cannot_be_matched_faithfully_is_unsupported() {
    let deep = format!("{}{}", "(".repeat(10_000), ")".repeat(10_000));
    let unlimited = "(*UTF)(*LIMIT_MATCH=9999999)a";
    for pattern in [
        "(", "[a", "*", "\\", r"\u00e9", r"[a-\w-]", "a{,2}", unlimited, &deep,
    ] {
        let error = Compiler::default().policy(pattern).unwrap_err();
        assert!(matches!(error, PatternError::Unsupported(_)), "{pattern}");
    }
}

/// The match takes about 2.5 times 2^length steps.
#[test]
fn a_match_of_more_than_50_000_steps_is_undecided() {
    for (length, expected) in [(13, Verdict::NoMatch), (16, Verdict::Undecided)] {
        let name = format!("{}!", "a".repeat(length));
        assert_eq!(verdict("^(a+)+$", &name), expected, "{length}");
    }
}

/// A match has 819,200,000 operations, which are 3,200,000 for each of 256 positions.
#[test]
fn a_pattern_with_long_steps_gets_fewer() {
    let boundaries = |count| r"\B".repeat(count);
    let thousand = boundaries(1000);
    for (pattern, expected) in [
        (r"(\w+\.?)+$".to_owned(), 50_000),
        (r"a\.".repeat(5000), 50_000),
        (thousand.clone(), 3200),
        (format!("^(a|b){thousand}"), 50_000),
        (format!(r"(*UTF8)(?i)\A(a|b){thousand}"), 50_000),
        (format!("(?m)^{}", boundaries(997)), 3200),
        (format!("^a|{thousand}"), 3200),
        // Only the longest alternative counts. These bars and brackets begin none.
        (format!("a|(b|{}|c)$|d", boundaries(998)), 3200),
        (format!(r"{}[|(]\|\Q|\E\c|$", boundaries(999)), 3200),
        (format!("[]|[:alpha:]|]{thousand}"), 3200),
        (format!("(?#[)(*:[){}", boundaries(998)), 3200),
        (format!("(?x)#[\n{}", boundaries(998)), 3200),
        (format!("#{thousand}"), 3200),
        // The group and each copy have four operations: the group, its `?`, and two boundaries.
        (r"(?:\B\B){2,249}".to_owned(), 3200),
        ("(?:\\B\\B)\\E \u{200e}{249}".to_owned(), 3200),
        (r"(a)[0-9]{100}".to_owned(), 50_000),
        // The ninth set of a class counts for 128 operations.
        (format!("[{}[:^digit:]]", r"\pL".repeat(7)), 50_000),
        (format!("[{}[:^digit:]]", r"\pL".repeat(8)), 25_000),
        ("a(*SKIP:b)".to_owned(), 223),
    ] {
        assert_eq!(cost::steps(&pattern), expected, "{pattern:.40}");
    }
}

#[test]
fn a_long_list_or_a_unicode_class_keeps_its_verdict() {
    let last = format!("{}.name-999", "service.".repeat(10));
    let list = |before: &str, after: &str| {
        let names = (0..1000).map(|number| format!("{before}name-{number}{after}"));
        Vec::from_iter(names).join("|")
    };
    for (pattern, name) in [
        (list("^", "$"), "name-999"),
        (list("(^", "$)"), "name-999"),
        (list("^", "$") + "|^größe#1$", "name-999"),
        (format!("(?x) {} # größe", list("^", "$")), "name-999"),
        (list(".*", "$"), "a.name-999"),
        (format!(".*({})$", list("", "")), "a.name-999"),
        (r".*[\p{L}\p{N}_]+.*\.dlq$|999".to_owned(), &last),
        (r".*(.*\.){2}dlq$|999".to_owned(), &last),
    ] {
        assert_eq!(verdict(&pattern, name), Verdict::Match, "{pattern:.40}");
    }
}

#[test]
fn a_text_that_is_too_long_for_a_name_is_undecided() {
    assert_eq!(verdict("a", &"a".repeat(255)), Verdict::Match);
    assert_eq!(verdict("a", &"a".repeat(256)), Verdict::Undecided);
}

#[test]
fn the_budget_grows_with_the_work_up_to_five_minutes() {
    let of = |patterns, bytes| Work::Match { patterns, bytes };
    // The work, the microseconds that each piece takes, and how many pieces succeed.
    for (work, microseconds, expected) in [
        (of(10_000, 0), 1_000_000, 20),
        // A pause of an hour counts for five seconds.
        (of(10_000, 0), 3_600_000_000, 4),
        (of(10_000, 0), 1020, 19_999),
        (of(10_000, 500), 1020, 39_999),
        (of(1, 0), 1000, 299_999),
        (Work::Compile { bytes: 9000 }, 20_000, 1999),
    ] {
        let mut budget = Budget::default();
        let time = Duration::from_micros(microseconds);
        let charged = (0..1_000_000).take_while(|_| budget.charge(work, time).is_ok());
        assert_eq!(charged.count(), expected, "{work:?}");
    }
}

#[test]
fn no_pattern_runs_after_the_time_for_a_name() {
    let pattern = Compiler::default().policy("a").unwrap();
    let (name, deadline) = (b"a", Instant::now());
    assert_eq!(
        Matcher { name, deadline }.test(&pattern),
        Verdict::Undecided
    );
}

/// The library of the system has another version on each machine. The README names this one.
#[test]
fn pcre2_is_the_copy_that_comes_with_the_crate() {
    let pattern = "^(?(VERSION=10.46)same|other)$";
    assert_eq!(verdict(pattern, "same"), Verdict::Match);
}
