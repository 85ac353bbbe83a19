//! Reads certificates and keys as people save them.
//!
//! The parser of rustls needs each marker at the start of a line, and skips what it does not recognise. This one finds
//! the markers anywhere, and fails on the remains of a section. No error quotes the input, which may be a key.

use std::sync::Arc;

use der::asn1::AnyRef;
use der::{Decode, Tag, Tagged};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use zeroize::Zeroizing;

use super::base64::{decode, is_base64};
use super::certificate::{Certificate, first_fields};
#[cfg(feature = "encrypted-keys")]
use super::encrypted::{Encrypted, first_key};
use super::file::bytes_of;
use crate::auth::Secret;
use crate::config::{Pem, TlsConfigError};

const INTEGER: u8 = 0x02;
const OBJECT_IDENTIFIER: u8 = 0x06;
const SEQUENCE: u8 = 0x30;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

/// The name of a format that is not read, and a command that converts it.
type Format = (&'static str, &'static str);

const PKCS_12: Format = (
    "PKCS#12",
    "openssl base64 -d -in FILE | openssl pkcs12 -nodes -out client.pem",
);
const PKCS_12_DER: Format = ("PKCS#12", "openssl pkcs12 -in FILE -nodes -out client.pem");
const PKCS_7: Format = (
    "PKCS#7",
    "openssl pkcs7 -in FILE -print_certs -out certs.pem",
);
const PKCS_7_DER: Format = (
    "PKCS#7",
    "openssl pkcs7 -inform DER -in FILE -print_certs -out certs.pem",
);
/// Its settings can forbid the use of the certificate, so they must not be ignored.
const TRUSTED: Format = (
    "OpenSSL's format with trust settings",
    "openssl x509 -in FILE -out cert.pem",
);
const JKS: Format = (
    "the format of a Java key store",
    "keytool -importkeystore -srckeystore FILE -destkeystore store.p12 -deststoretype PKCS12",
);

/// What one file, or one value in memory, contains.
#[derive(Clone)]
pub(super) struct Contents<'p> {
    pub(super) origin: &'p Pem,
    passphrase: Option<&'p Secret>,
    certificates: Vec<CertificateDer<'static>>,
    /// The first key that is not encrypted.
    key: Option<Secret>,
    /// The first encrypted PKCS #8 key. It is decrypted only if it is needed.
    encrypted_key: Option<Secret>,
    /// The text of the first key in OpenSSL's traditional encrypted format.
    traditional_key: Option<Secret>,
    pub(super) is_pkcs12: bool,
}

impl<'p> Contents<'p> {
    pub(super) fn read(
        origin: &'p Pem,
        passphrase: Option<&'p Secret>,
    ) -> Result<Self, TlsConfigError> {
        let mut contents: Contents<'p> = Contents {
            origin,
            passphrase,
            certificates: Vec::new(),
            key: None,
            encrypted_key: None,
            traditional_key: None,
            is_pkcs12: false,
        };
        let bytes: Arc<Secret> = bytes_of(origin)?;
        let text: Zeroizing<String> = plain_text(bytes.reveal());
        // Kubernetes keeps a whole file in base64, and a web form often has a section without its markers.
        match decode(&text) {
            Some(decoded) => contents.add(decoded.reveal(), &plain_text(decoded.reveal()))?,
            None => contents.add(bytes.reveal(), &text)?,
        }
        Ok(contents)
    }

    pub(super) fn has_certificate(&self) -> bool {
        !self.certificates.is_empty()
    }

    pub(super) fn certificates(self) -> Result<Vec<CertificateDer<'static>>, TlsConfigError> {
        let origin: String = self.origin.to_string();
        match self.has_certificate() {
            true => Ok(self.certificates),
            false => Err(TlsConfigError::NoCertificate { origin }),
        }
    }

    pub(super) fn key(self) -> Result<PrivateKeyDer<'static>, TlsConfigError> {
        let key: Secret = match &self.key {
            Some(key) => key.clone(),
            None => self.decrypt_key()?.ok_or_else(|| self.why_no_key())?,
        };
        let key = PrivateKeyDer::try_from(key.reveal()).map(|key| key.clone_key());
        key.map_err(|_| malformed(self.origin, "the key is damaged"))
    }

    fn why_no_key(&self) -> TlsConfigError {
        let origin: String = self.origin.to_string();
        if self.passphrase.is_none() && !self.is_pkcs12 {
            TlsConfigError::NoKey { origin }
        } else {
            let text: String = format!("there is no private key in {origin}");
            TlsConfigError::ClientCertificate { text }
        }
    }

    fn add(&mut self, bytes: &[u8], text: &str) -> Result<(), TlsConfigError> {
        match bytes {
            [0xfe, 0xed, 0xfe, 0xed, ..] | [0xce, 0xce, 0xce, 0xce, ..] => {
                Err(self.needs_converting(JKS))
            }
            // What tells DER from a text that begins with "0": a long length, the version of a
            // short key, or the cipher of a short encrypted key.
            [SEQUENCE, 0x80..=0x83, ..]
            | [SEQUENCE, _, INTEGER, ..]
            | [SEQUENCE, _, SEQUENCE, _, OBJECT_IDENTIFIER, ..] => self.add_der(bytes),
            _ => self.add_pem(text),
        }
    }

    fn add_der(&mut self, mut rest: &[u8]) -> Result<(), TlsConfigError> {
        // These two formats may have an indefinite length, so only their first field is read.
        let header: usize = 2 + rest.get(1).map_or(0, |it| it.saturating_sub(0x80).into());
        match rest.get(header..).unwrap_or_default() {
            [INTEGER, 1, 3, ..] => return self.add_pkcs12(rest, PKCS_12_DER),
            [6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, ..] => {
                return Err(self.needs_converting(PKCS_7_DER));
            }
            _ => {}
        }
        while !rest.trim_ascii().is_empty() {
            let damaged = || {
                malformed(
                    self.origin,
                    "its DER is damaged, or is neither a certificate nor a key",
                )
            };
            let (value, after) = AnyRef::from_der_partial(rest).map_err(|_| damaged())?;
            let whole: &[u8] = rest.get(..rest.len() - after.len()).ok_or_else(damaged)?;
            match first_fields(value).map(|fields| fields.map(|field| field.tag())) {
                Some([Tag::Integer, _]) => _ = self.key.get_or_insert(whole.to_vec().into()),
                Some([Tag::Sequence, Tag::OctetString]) => {
                    self.encrypted_key.get_or_insert(whole.to_vec().into());
                }
                _ if Certificate::parse(whole).is_some() => {
                    self.certificates.push(whole.to_vec().into());
                }
                _ => return Err(damaged()),
            }
            rest = after;
        }
        Ok(())
    }

    fn add_pem(&mut self, text: &str) -> Result<(), TlsConfigError> {
        let origin: &Pem = self.origin;
        let mut pieces = text.split(BEGIN);
        let mut gap: &str = pieces.next().unwrap_or_default();
        let mut pkcs12: Option<&str> = None;
        for (number, piece) in (1_usize..).zip(pieces) {
            let damaged = |problem: &str| malformed(origin, format!("section {number} {problem}"));
            // A word in front of the marker may be meant to disable the section.
            if has_remains(gap) || gap.ends_with(|it: char| it.is_ascii_alphanumeric()) {
                return Err(damaged(
                    "has a damaged BEGIN line, or follows a damaged section",
                ));
            }
            let (label, body, rest) = section(piece)
                .ok_or_else(|| damaged("has no END line that fits its BEGIN line"))?;
            let decoded = || decode(body).ok_or_else(|| damaged("is not in base64"));
            match label {
                "CERTIFICATE" | "X509 CERTIFICATE" => {
                    let der: Secret = decoded()?;
                    Certificate::parse(der.reveal())
                        .ok_or_else(|| damaged("is a damaged certificate"))?;
                    self.certificates.push(der.reveal().to_vec().into());
                }
                // RFC 1421 marks an encrypted key with a header.
                _ if body.contains(",ENCRYPTED") => {
                    self.traditional_key.get_or_insert_with(|| body.into());
                }
                "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" if self.key.is_none() => {
                    self.key = Some(decoded()?);
                }
                "ENCRYPTED PRIVATE KEY" if self.key.is_none() && self.encrypted_key.is_none() => {
                    self.encrypted_key = Some(decoded()?);
                }
                "PKCS12" => pkcs12 = pkcs12.or(Some(body)),
                "PKCS7" => return Err(self.needs_converting(PKCS_7)),
                "TRUSTED CERTIFICATE" => return Err(self.needs_converting(TRUSTED)),
                _ if decode(body).is_some_and(|it| is_certificate(it.reveal(), label)) => {
                    return Err(damaged(
                        "is a certificate, but its label is not CERTIFICATE",
                    ));
                }
                // Parameters, requests, revocation lists, and further keys.
                _ => {}
            }
            gap = rest;
        }
        if has_remains(gap) {
            return Err(malformed(
                origin,
                "the last section has a damaged BEGIN line, or none",
            ));
        }
        pkcs12.map_or(Ok(()), |body| self.add_pkcs12_section(body))
    }

    /// Ignores the store if the file has a certificate or key beside it, as OpenSSL does.
    fn add_pkcs12_section(&mut self, body: &str) -> Result<(), TlsConfigError> {
        if self.has_certificate() || self.key.is_some() || self.encrypted_key.is_some() {
            return Ok(());
        }
        let damaged = || malformed(self.origin, "its section PKCS12 is not in base64");
        let der: Secret = decode(body).ok_or_else(damaged)?;
        self.add_pkcs12(der.reveal(), PKCS_12)
    }

    fn needs_converting(&self, (format, command): Format) -> TlsConfigError {
        let origin: String = self.origin.to_string();
        TlsConfigError::Format {
            origin,
            format,
            command,
        }
    }
}

#[cfg(feature = "encrypted-keys")]
impl Contents<'_> {
    fn add_pkcs12(&mut self, der: &[u8], _format: Format) -> Result<(), TlsConfigError> {
        // An editor or a shell may have added a line break.
        let der: &[u8] = match AnyRef::from_der_partial(der) {
            Ok((_, after)) if after.trim_ascii().is_empty() => {
                der.strip_suffix(after).unwrap_or(der)
            }
            _ => der,
        };
        let archive: p12_keystore::Pkcs12Archive = self.encrypted(der).pkcs12()?;
        self.key = first_key(&archive);
        for bag in &archive.certs {
            self.certificates.push(bag.cert.as_der().to_vec().into());
        }
        self.is_pkcs12 = true;
        Ok(())
    }

    fn decrypt_key(&self) -> Result<Option<Secret>, TlsConfigError> {
        match (&self.encrypted_key, &self.traditional_key) {
            (Some(der), _) => Ok(first_key(&self.encrypted(der.reveal()).pkcs8()?)),
            (None, Some(text)) => self.encrypted(text.reveal()).traditional().map(Some),
            (None, None) => Ok(None),
        }
    }

    fn encrypted<'a>(&'a self, data: &'a [u8]) -> Encrypted<'a> {
        Encrypted {
            data,
            origin: self.origin,
            passphrase: self.passphrase,
        }
    }
}

#[cfg(not(feature = "encrypted-keys"))]
impl Contents<'_> {
    fn add_pkcs12(&mut self, _der: &[u8], format: Format) -> Result<(), TlsConfigError> {
        Err(self.needs_converting(format))
    }

    fn decrypt_key(&self) -> Result<Option<Secret>, TlsConfigError> {
        Ok(None)
    }
}

/// A revocation list can have the outline of a certificate.
fn is_certificate(der: &[u8], label: &str) -> bool {
    !label.ends_with("CRL") && Certificate::parse(der).is_some()
}

/// Returns the ASCII of `bytes`, without escapes and without the lines that begin with `#`. Leaving out all other bytes
/// also decodes UTF-16, and removes byte order marks.
fn plain_text(bytes: &[u8]) -> Zeroizing<String> {
    // The text never outgrows its buffer, so no copy of a key is left behind.
    let mut text: Zeroizing<String> = Zeroizing::new(String::with_capacity(bytes.len()));
    let (mut is_escaped, mut is_blank, mut is_comment) = (false, true, false);
    for byte in bytes {
        let char: char = match byte {
            b'\\' => {
                is_escaped = true;
                continue;
            }
            b'n' | b'r' if is_escaped => '\n',
            b't' if is_escaped => ' ',
            // The end of a no-break space, in UTF-8 too.
            0xa0 => ' ',
            0 | 0x80.. => continue,
            ascii => char::from(*ascii),
        };
        let ends_line: bool = matches!(char, '\n' | '\r');
        is_comment = !ends_line && (is_comment || is_blank && char == '#');
        is_blank = ends_line || is_blank && char.is_ascii_whitespace();
        is_escaped = false;
        if !is_comment {
            text.push(char);
        }
    }
    text
}

/// Splits the text after a `BEGIN` into the label, the body, and what follows the section.
fn section(piece: &str) -> Option<(&str, &str, &str)> {
    let (label, rest) = piece.split_once(DASHES)?;
    let (body, rest) = rest.split_once(END)?;
    Some((label, body, rest.strip_prefix(label)?.strip_prefix(DASHES)?))
}

/// Whether the text between two sections has a piece of a marker, or the first line of a body.
fn has_remains(gap: &str) -> bool {
    let is_body = |word: &str| word.starts_with("MI") && word.len() >= 60;
    let markers: [&str; 4] = [
        "-----BEG",
        "-----END",
        "BEGIN CERTIFICATE",
        "END CERTIFICATE",
    ];
    markers.iter().any(|it| gap.contains(it)) || gap.split(|it| !is_base64(it)).any(is_body)
}

pub(super) fn malformed(origin: &Pem, text: impl Into<String>) -> TlsConfigError {
    TlsConfigError::Malformed {
        origin: origin.to_string(),
        text: text.into(),
    }
}
