//! Decodes the base64 of certificates and keys.

use tokio_rustls::rustls::pki_types::pem::{PemObject, SectionKind};
use zeroize::Zeroizing;

use crate::auth::Secret;

pub(super) fn is_base64(char: char) -> bool {
    char.is_ascii_alphanumeric() || matches!(char, '+' | '/' | '=')
}

/// rustls has a decoder whose time does not depend on a key, but offers it only for PEM.
pub(super) fn decode(body: &str) -> Option<Secret> {
    let digits = || body.chars().filter(|it| !it.is_ascii_whitespace());
    if !digits().all(is_base64) {
        return None;
    }
    let mut pem: Zeroizing<String> = Zeroizing::new(String::with_capacity(body.len() + 64));
    pem.push_str("-----BEGIN PRIVATE KEY-----\n");
    pem.extend(digits());
    pem.push_str("\n-----END PRIVATE KEY-----\n");
    let (_, bytes) = <(SectionKind, Vec<u8>)>::from_pem_slice(pem.as_bytes()).ok()?;
    Some(bytes.into())
}
