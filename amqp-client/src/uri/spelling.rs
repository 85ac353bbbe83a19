//! Compares the name of a parameter with a known one, whatever its spelling.

/// Two swapped letters count as two errors.
const MAX_TYPING_ERRORS: u8 = 2;

/// Returns only the letters of `name`, in lower case.
pub(super) fn letters(name: &str) -> String {
    name.to_ascii_lowercase()
        .replace(|next: char| !next.is_ascii_alphabetic(), "")
}

pub(super) fn resembles(typed: &str, known: &str) -> bool {
    is_near(typed.as_bytes(), known.as_bytes(), MAX_TYPING_ERRORS)
}

/// Whether at most `errors` wrong, extra or missing letters tell the two apart. The recursion ends
/// with the letters of `known`.
fn is_near(typed: &[u8], known: &[u8], errors: u8) -> bool {
    let ([first, typed_rest @ ..], [expected, known_rest @ ..]) = (typed, known) else {
        return typed.len().max(known.len()) <= errors.into();
    };
    if first == expected {
        return is_near(typed_rest, known_rest, errors);
    }
    errors.checked_sub(1).is_some_and(|errors| {
        is_near(typed_rest, known_rest, errors)
            || is_near(typed_rest, known, errors)
            || is_near(typed, known_rest, errors)
    })
}
