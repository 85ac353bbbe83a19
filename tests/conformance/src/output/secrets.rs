//! Keeps passwords and the content of files out of errors. An argument in the wrong place may be a
//! URL, and a wrong file may be an export with the hashes of passwords.

/// An argument as an error may show it. A URL, with or without its scheme, loses all but its start.
pub(crate) fn masked(argument: &str) -> String {
    match argument.split_once(':') {
        Some((scheme, rest)) if rest.starts_with("//") => format!("{scheme}://***"),
        Some((start, rest)) if rest.contains("://") => format!("{start}:***"),
        // A backslash follows the letter of a drive.
        Some((start, rest)) if rest.contains(['@', '=']) && !rest.starts_with('\\') => {
            format!("{start}:***")
        }
        _ => argument.to_owned(),
    }
}

/// Where a file is no valid JSON of its kind, and why.
pub(crate) fn json_error(error: &serde_json::Error) -> String {
    let line = error.line();
    let column = error.column();
    let message = error.to_string();
    let message = message.trim_end_matches(&format!(" at line {line} column {column}"));
    format!("line {line}, column {column}: {}", without_content(message))
}

/// Where `text` is no valid TOML of its kind, and why.
pub(crate) fn toml_error(error: &toml::de::Error, text: &str) -> String {
    let start = error.span().map_or(0, |span| span.start);
    let before = text.get(..start).unwrap_or(text);
    let line = before.split('\n').count();
    let column = before.chars().rev().take_while(|char| *char != '\n');
    let column = column.count() + 1;
    let message = without_content(error.message());
    format!("line {line}, column {column}: {message}")
}

/// serde writes the kind of an error, then what it has found, and last what our types expect.
fn without_content(message: &str) -> String {
    if message.starts_with("missing field `") {
        return message.to_owned();
    }

    let kind = message.split([':', ',', '`', '"']).next();
    let kind = kind.unwrap_or_default().trim_end();
    match message.rsplit_once(", expected ") {
        Some((_, expected)) => format!("{kind}, expected {expected}"),
        None => kind.to_owned(),
    }
}
