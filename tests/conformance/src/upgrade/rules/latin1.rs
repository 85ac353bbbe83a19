//! The patterns whose match depends on the tables of characters.
//!
//! RabbitMQ matches bytes. The tables of Erlang's PCRE are those of Latin-1, so `\w` matches both
//! bytes of `ê`. Those of its PCRE2, and of our own matcher, are ASCII.

const CLASSES: [&str; 5] = [r"\w", r"\W", r"\b", r"\B", "[:"];

/// What each name begins with that this pattern matches. `None` if the tables do not matter to it.
pub(crate) fn latin1_prefix(pattern: &str) -> Option<String> {
    let mut parts = pattern.split(r"\\");
    let has_class = parts.any(|part| CLASSES.iter().any(|class| part.contains(class)));
    let has_high_byte =
        !pattern.is_ascii() || [r"\x", r"\3"].iter().any(|code| pattern.contains(code));
    let folds_case = pattern.contains("(?i") && has_high_byte;
    (has_class || folds_case).then(|| literal_prefix(pattern))
}

fn literal_prefix(pattern: &str) -> String {
    let mut prefix = String::new();
    let anchored = pattern.strip_prefix('^').filter(|rest| !rest.contains('|'));
    let mut characters = anchored.unwrap_or_default().chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => match characters.next().filter(char::is_ascii_punctuation) {
                Some(escaped) => prefix.push(escaped),
                None => break,
            },
            '?' | '*' | '{' => {
                prefix.pop();
                break;
            }
            '.' | '[' | '(' | ')' | '+' | '^' | '$' => break,
            _ => prefix.push(character),
        }
    }
    prefix
}
