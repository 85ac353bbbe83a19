//! Decides which unknown parameters can be ignored.
//!
//! URIs come from other clients' documents, with those clients' parameters. Most do no harm. But
//! without one for TLS or for the login, the client would trust another server, or be another user.

/// Parts of the names that clients give to such settings.
#[rustfmt::skip]
const STEMS: &[&str] = &[
    "tls", "ssl", "cert", "verif", "trust", "secur", "cipher", "crypt", "pkcs", "key",
    "servername", "hostname", "fingerprint", "auth", "sasl", "mech", "login", "user",
    "pass", "credential", "secret", "token", "vhost", "virtualhost", "thumbprint", "rootca",
    "pinn", "pinsha", "serverpin", "cafile", "capath",
];
/// Words that contain a stem by chance.
const EXCEPTIONS: &[&str] = &["routingkey", "bindingkey", "passive"];
/// These count only as whole words of a name, with one of the `ENDINGS`.
const WORDS: &[&str] = &[
    "ca", "crl", "crt", "pem", "pfx", "pin", "pw", "pwd", "sni", "usr",
];
const ENDINGS: &[&str] = &["", "s", "file", "path", "dir", "bundle"];
/// Names in which a typing error can destroy each stem.
#[rustfmt::skip]
const NAMES: &[&str] = &[
    "cacertfile", "certfile", "keyfile", "verify", "depth", "servernameindication",
    "failifnopeercert", "customizehostnamecheck", "authmechanism", "username", "password",
];
/// Two swapped letters count as two errors.
const MAX_TYPING_ERRORS: u8 = 2;

pub(super) fn is_harmless(name: &str, value: &str) -> bool {
    // After a wrong separator, the value holds further parameters or URIs.
    let (swallowed, _) = value.rsplit_once('=').unwrap_or_default();
    let has_uri: bool = value.contains("amqp://") || value.contains("amqps://");
    name.is_ascii() && !is_about_security(name) && !is_about_security(swallowed) && !has_uri
}

pub(super) fn warn(name: &str) {
    let ends_name = |next: char| !next.is_ascii_alphanumeric() && !"_-.".contains(next);
    // In `name:value`, the value has become a part of the name.
    let name: &str = name.split(ends_name).next().unwrap_or_default();
    tracing::warn!("unknown URI parameter `{name:.64}` is ignored");
}

fn is_about_security(name: &str) -> bool {
    let name: String = name.to_ascii_lowercase();
    let mut words = name.split(|next: char| !next.is_ascii_alphabetic());
    let mut letters: String = words.clone().collect();
    for exception in EXCEPTIONS {
        letters = letters.replace(exception, "");
    }
    let is_mistyped =
        |known: &&str| is_near(letters.as_bytes(), known.as_bytes(), MAX_TYPING_ERRORS);
    let is_listed = |word: &str| {
        let mut starts = ENDINGS
            .iter()
            .filter_map(|ending| word.strip_suffix(ending));
        starts.any(|start| WORDS.contains(&start))
    };
    words.any(is_listed)
        || STEMS.iter().any(|stem| letters.contains(stem))
        || NAMES.iter().any(is_mistyped)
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
