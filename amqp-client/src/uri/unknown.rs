//! Decides which unknown parameters can be ignored.
//!
//! URIs come from other clients' documents, with those clients' parameters. Most do no harm. But
//! without one for TLS or for the login, the client would trust another server, or be another user.

use super::spelling::{letters, resembles};
use super::{Scheme, UriError, secrets};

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
const ENDINGS: &[&str] = &["", "s", "file", "path", "dir", "bundle", "data"];
/// Names in which a typing error can destroy each stem.
#[rustfmt::skip]
const NAMES: &[&str] = &[
    "cacertfile", "certfile", "keyfile", "verify", "depth", "servernameindication",
    "failifnopeercert", "customizehostnamecheck", "authmechanism", "username", "password",
];

/// Names of the parameters by which other clients choose between TCP and TLS.
const TRANSPORTS: &[&str] = &["protocol", "scheme", "transport"];
/// Endings of the names of parameters whose value is the user's own word.
const LABELS: &[&str] = &["name", "id", "tag", "queue", "exchange", "key"];
/// Values, without their punctuation, that ask for no more than `amqps` does.
#[rustfmt::skip]
const USUAL_TLS: &[&str] = &[
    "amqps", "amqpssl", "amqptls", "ssl", "tls", "tls12", "tlsv1", "tlsv11", "tlsv12",
    "verifyca", "verifyfull", "verifypeer",
];
/// Values that ask for more.
const STRICTER_TLS: &[&str] = &["mtls", "tls13", "tlsv13"];
const TLS_FILES: &[&str] = &[".pem", ".crt", ".cer", ".der", ".p12", ".pfx", ".jks"];
/// How certificates and keys begin: in PEM, in PEM in base64, and in DER in base64.
const TLS_DATA: &[&str] = &["-----BEGIN", "LS0tLS1CRUdJTi", "MII"];

/// Whether the parameter means the same as the scheme `amqps`, as `transport=tls` does.
pub(super) fn selects_tls(name: &str, value: &str) -> bool {
    TRANSPORTS.contains(&letters(name).as_str()) && is_one_of(value, USUAL_TLS)
}

pub(super) fn is_harmless(name: &str, value: &str, scheme: Scheme) -> bool {
    // After a wrong separator, the value holds further parameters or URIs.
    let (swallowed, _) = value.rsplit_once('=').unwrap_or_default();
    let has_uri: bool = value.contains("amqp://") || value.contains("amqps://");
    name.is_ascii()
        && !is_about_security(name)
        && !is_about_security(swallowed)
        && !secrets::is_in(&format!("&{name}="))
        && !has_uri
        && !asks_for_more_tls(name, value, scheme)
}

pub(super) fn warn(name: &str) {
    let name: &str = secrets::without_value(name);
    tracing::warn!("unknown URI parameter `{name:.64}` is ignored");
}

pub(super) fn error(name: &str) -> UriError {
    let name: String = match secrets::without_value(name) {
        whole if whole == name => whole.to_owned(),
        start => format!("{start}..."),
    };
    UriError::UnknownParameter { name }
}

fn asks_for_more_tls(name: &str, value: &str, scheme: Scheme) -> bool {
    let (name, lowercase): (String, String) = (letters(name), value.to_ascii_lowercase());
    if LABELS.iter().any(|label| name.ends_with(label)) {
        return false;
    }
    scheme == Scheme::Amqp && is_one_of(value, USUAL_TLS)
        || is_one_of(value, STRICTER_TLS)
        || TLS_FILES.iter().any(|ending| lowercase.ends_with(ending))
        || TLS_DATA.iter().any(|start| value.starts_with(start))
}

fn is_one_of(value: &str, words: &[&str]) -> bool {
    let value: String = value.replace(|next: char| !next.is_alphanumeric(), "");
    words.iter().any(|word| word.eq_ignore_ascii_case(&value))
}

fn is_about_security(name: &str) -> bool {
    let name: String = name.to_ascii_lowercase();
    let mut words = name.split(|next: char| !next.is_ascii_alphabetic());
    let mut letters: String = letters(&name);
    for exception in EXCEPTIONS {
        letters = letters.replace(exception, "");
    }
    let is_listed = |word: &str| {
        let mut starts = ENDINGS
            .iter()
            .filter_map(|ending| word.strip_suffix(ending));
        starts.any(|start| WORDS.contains(&start))
    };
    words.any(is_listed)
        || STEMS.iter().any(|stem| letters.contains(stem))
        || NAMES.iter().any(|known| resembles(&letters, known))
}
