use super::{Compiler, Matcher, PatternError, Verdict};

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
];

#[test]
fn patterns_match_as_on_rabbitmq() {
    for (pattern, matching, other) in AS_ON_RABBITMQ {
        let verdicts = [matching, other].map(|name| verdict(pattern, name));
        assert_eq!(verdicts, [Verdict::Match, Verdict::NoMatch], "{pattern}");
    }
}

#[test]
fn what_only_regex_lite_reads_still_matches() {
    for (pattern, name) in [
        (r"^\u00e9$", "é"),
        (r"\x{20AC}", "€"),
        ("^a{2}{2}$", "aaaa"),
    ] {
        let verdicts = [name, "aaa"].map(|name| verdict(pattern, name));
        assert_eq!(verdicts, [Verdict::Match, Verdict::NoMatch], "{pattern}");
    }
}

#[test]
fn a_pattern_that_cannot_be_matched_faithfully_is_unsupported() {
    let deep = format!("{}{}", "(".repeat(10_000), ")".repeat(10_000));
    for pattern in [
        "(",
        "[a",
        "*",
        "\\",
        r"(a)(?1)",
        r"\p{L}",
        "(*ACCEPT)",
        "a{,2}",
        &deep,
    ] {
        let error = Compiler::default().policy(pattern).unwrap_err();
        assert!(matches!(error, PatternError::Unsupported(_)), "{pattern}");
    }
}

#[test]
fn only_a_match_that_must_backtrack_can_be_undecided() {
    let name = format!("{}!", "a".repeat(200));
    for (pattern, expected) in [
        (r"^(a+)+$", Verdict::NoMatch),
        (r"^(a|(?=a)a)+$", Verdict::Undecided),
        // This one hardly backtracks, and scans the name for each byte of each scan.
        (
            r"(?:(?=(?:(?=(?:(?=.*!).)*+).)*+).)*+\d",
            Verdict::Undecided,
        ),
    ] {
        assert_eq!(verdict(pattern, &name), expected, "{pattern}");
    }
}
