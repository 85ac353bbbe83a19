//! Whether a message matches a binding of a topic or headers exchange, by RabbitMQ's rules.
//!
//! ```
//! use amqp_codec::{Table, routing, short};
//!
//! assert!(routing::topic_matches("order.*.#", "order.created"));
//!
//! let binding = Table::from([(short!("x-match"), "any"), (short!("format"), "pdf")]);
//! let headers = Table::from([(short!("format"), "pdf"), (short!("language"), "en")]);
//! routing::check_headers_binding(&binding)?;
//! assert!(routing::headers_match(&binding, &headers));
//! # Ok::<(), routing::InvalidMatch>(())
//! ```

use alloc::collections::BTreeMap;

use crate::{ShortStr, Table, Value};

/// Whether a routing key matches the pattern of a topic binding. Dots separate words. In the
/// pattern, `*` stands for one word and `#` for any number of words. The empty key has no words.
///
/// Allocates nothing. The time is at most proportional to the product of the two lengths.
pub fn topic_matches(pattern: impl AsRef<[u8]>, routing_key: impl AsRef<[u8]>) -> bool {
    let (mut pattern, mut key) = (words(pattern.as_ref()), words(routing_key.as_ref()));
    // After a mismatch, only the last `#` has to take another word.
    let mut after_hash = None;
    loop {
        let wanted: Option<&[u8]> = pattern.next();
        if wanted == Some(b"#") {
            after_hash = Some((pattern.clone(), key.clone()));
            continue;
        }
        match (wanted, key.next(), &mut after_hash) {
            (_, None, _) => return wanted.is_none(),
            (Some(wanted), Some(word), _) if wanted == b"*" || wanted == word => {}
            (_, Some(_), None) => return false,
            (_, Some(_), Some((rest_of_pattern, rest_of_key))) => {
                rest_of_key.next();
                (pattern, key) = (rest_of_pattern.clone(), rest_of_key.clone());
            }
        }
    }
}

fn words(key: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    key.split(|byte| *byte == b'.').filter(|_| !key.is_empty())
}

/// Whether a message's headers match the arguments of a binding to a headers exchange.
///
/// | `x-match` | which of the other arguments must match a header |
/// |---|---|
/// | `all`, absent or [invalid](check_headers_binding) | all that do not begin with `x-` |
/// | `any` | one that does not begin with `x-` |
/// | `all-with-x` | all |
/// | `any-with-x` | one |
///
/// A void argument matches any value. Integers of all widths are compared by value, and so are
/// floats; strings and byte arrays by their bytes. If a header repeats, its last value counts.
///
/// Equal timestamps match. RabbitMQ 4 differs here: it converts only the header to milliseconds.
pub fn headers_match(arguments: &Table<'_>, headers: &Table<'_>) -> bool {
    let mode: Mode = Mode::of(arguments).unwrap_or_default();
    // Searching the table for each argument would take quadratic time.
    let mut by_name: BTreeMap<ShortStr<'_>, Value<'_>> = BTreeMap::new();
    by_name.extend(headers);
    let conditions = arguments.iter().filter(|(name, _)| mode.compares(name));
    let mut results = conditions.map(|(name, wanted)| {
        let found: Option<&Value<'_>> = by_name.get(name.as_bytes());
        found.is_some_and(|found| value_matches(&wanted, found))
    });
    match mode {
        Mode::All | Mode::AllWithX => results.all(|matches| matches),
        Mode::Any | Mode::AnyWithX => results.any(|matches| matches),
    }
}

fn value_matches(wanted: &Value<'_>, found: &Value<'_>) -> bool {
    *wanted == Value::Void
        || wanted == found
        || wanted.as_i64().is_some() && wanted.as_i64() == found.as_i64()
        || wanted.as_f64().is_some() && wanted.as_f64() == found.as_f64()
        || wanted.as_bytes().is_some() && wanted.as_bytes() == found.as_bytes()
}

/// Checks the arguments of a new binding to a headers exchange.
///
/// # Errors
/// `x-match` is present, but is none of the four strings. RabbitMQ closes the channel with 406.
pub fn check_headers_binding(arguments: &Table<'_>) -> Result<(), InvalidMatch> {
    Mode::of(arguments).map(|_| ())
}

/// The argument `x-match` of a binding has an unknown value or a wrong type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("x-match must be one of the strings all, any, all-with-x and any-with-x")]
#[non_exhaustive]
pub struct InvalidMatch;

/// The value of `x-match`.
#[derive(Clone, Copy, Default)]
enum Mode {
    #[default]
    All,
    Any,
    AllWithX,
    AnyWithX,
}

impl Mode {
    fn of(arguments: &Table<'_>) -> Result<Self, InvalidMatch> {
        match arguments.get("x-match").as_ref().map(Value::as_str) {
            None | Some(Some("all")) => Ok(Self::All),
            Some(Some("any")) => Ok(Self::Any),
            Some(Some("all-with-x")) => Ok(Self::AllWithX),
            Some(Some("any-with-x")) => Ok(Self::AnyWithX),
            Some(_) => Err(InvalidMatch),
        }
    }

    fn compares(self, argument: &ShortStr<'_>) -> bool {
        match self {
            Self::All | Self::Any => !argument.as_bytes().starts_with(b"x-"),
            Self::AllWithX | Self::AnyWithX => *argument != "x-match",
        }
    }
}
