//! Bodies in JSON, with errors that are safe to log.

mod discreet;

use serde::de::Error as _;
use serde_json::Error;

use super::delivery::Delivery;
use discreet::{DOES_NOT_FIT, Discreet, DiscreetError, NO_VARIANT_FITS};

const BYTE_ORDER_MARK: &[u8] = b"\xEF\xBB\xBF";

/// The beginnings of serde's messages that name only parts of the program's type.
const HARMLESS: [&str; 3] = ["missing field `", "duplicate field `", NO_VARIANT_FITS];

/// The beginnings of serde's messages that go on with what was found, and then what was expected.
const KINDS: [&str; 4] = [
    "invalid type",
    "invalid value",
    "invalid length",
    "unknown variant",
];

/// What serde calls the values of JSON.
const TYPES: [&str; 7] = [
    "null",
    "boolean",
    "integer",
    "floating point",
    "string",
    "sequence",
    "map",
];

/// Support for JSON bodies.
impl Delivery {
    /// Decodes the body as JSON in UTF-8, with or without a byte order mark. The content type is ignored.
    ///
    /// # Errors
    /// The body is not JSON in UTF-8, or does not match the type `T`. This method does not
    /// decompress. If the body is not UTF-8, the error names its `content_encoding`, such as gzip.
    ///
    /// The error has the kind of the mistake, its position and what was expected, but nothing of
    /// the body, so it is safe to log. For that reason it leaves out each text that your own
    /// `Deserialize` gives to `Error::custom`, as `try_from` does. It keeps what your type says
    /// that it expects, so put no value there. To see all, pass [`body`](Self::body) to
    /// `serde_json::from_slice`.
    pub fn json<'a, T: serde::Deserialize<'a>>(&'a self) -> Result<T, Error> {
        let body = self.body();
        let json = body.strip_prefix(BYTE_ORDER_MARK).unwrap_or(body);
        decode(json).map_err(|error| match error.is_data() {
            true => without_body(&error),
            // These errors have fixed texts.
            false => self.name_encoding(error),
        })
    }

    /// Adds the likely cause to the error for a body that is not JSON in UTF-8.
    fn name_encoding(&self, error: Error) -> Error {
        // ASCII in UTF-16 is valid UTF-8, but has zeros.
        let is_text = || str::from_utf8(self.body()).is_ok_and(|text| !text.contains('\0'));
        if !error.is_syntax() || is_text() {
            return error;
        }

        let encoding = self.properties().content_encoding.unwrap_or_default();
        let encoding = encoding.to_string_lossy();
        match &*encoding.to_ascii_lowercase() {
            "" | "identity" | "utf-8" | "utf8" => error,
            _ => Error::custom(format_args!(
                "the body has the encoding {encoding:?}, so decode it first: {error}"
            )),
        }
    }
}

/// Like `serde_json::from_slice`, but the text of each error has one of serde's own forms.
fn decode<'a, T: serde::Deserialize<'a>>(json: &'a [u8]) -> Result<T, Error> {
    let mut deserializer = serde_json::Deserializer::from_slice(json);
    let value = T::deserialize(Discreet(&mut deserializer));
    let value = value.map_err(|DiscreetError(error)| error)?;
    deserializer.end()?;
    Ok(value)
}

/// serde_json keeps only the text of such an error, and reads the position from the end of a text.
fn without_body(error: &Error) -> Error {
    let position = match error.line() {
        0 => String::new(),
        line => format!(" at line {line} column {}", error.column()),
    };
    let text = error.to_string();
    let message = safe_parts(text.strip_suffix(&position).unwrap_or(&text));
    let message = message.as_deref().unwrap_or(DOES_NOT_FIT);
    Error::custom(format_args!("{message}{position}"))
}

/// The parts of a message that are not from the body. `None` if its form is unknown.
fn safe_parts(message: &str) -> Option<String> {
    if HARMLESS.iter().any(|start| message.starts_with(start)) {
        return Some(message.to_owned());
    }
    // The quoted text can contain the separator, so only the last one is serde's. But serde has
    // none for a type without variants, or for a field beside `flatten`.
    if message.starts_with("unknown field") {
        return Some("unknown field".to_owned());
    }
    if message.ends_with("there are no variants") {
        return None;
    }
    let (found, expected) = message.rsplit_once(", expected ")?;

    let kind = KINDS.iter().find(|kind| found.starts_with(*kind))?;
    let value = found.strip_prefix(kind)?.strip_prefix(": ").unwrap_or("");
    Some(match TYPES.iter().find(|name| value.starts_with(*name)) {
        Some(name) => format!("{kind}: {name}, expected {expected}"),
        None => format!("{kind}, expected {expected}"),
    })
}
