//! Decrypts PKCS #12 files and keys, mostly with the crate `p12-keystore`.

use der::asn1::{AnyRef, ObjectIdentifier};
use der::{Decode, Encode, Tag, TagNumber};
use p12_keystore::error::Error;
use p12_keystore::{Pkcs12Archive, Pkcs12Limits};
use pkcs5::EncryptionScheme;
use pkcs5::pbes2::ScryptParams;

use super::traditional::{self, Failure};
use crate::auth::Secret;
use crate::config::{Pem, TlsConfigError};

/// The largest product of scrypt's `N` and `r`. It takes 64 MiB, twice what OpenSSL allows.
const SCRYPT_MAX_BLOCKS: u64 = 1 << 19;

/// The passphrase of Java's `cacerts`, and by custom of other trust stores.
const JAVA_DEFAULT: &str = "changeit";

const DATA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.7.1");
const KEY_BAG: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.12.10.1.2");

const REWRITE_PKCS_8: &str =
    "openssl pkcs8 -topk8 -provider default -provider legacy -in FILE -out new.key";
const REWRITE_PKCS_12: &str = "openssl pkcs12 -legacy -in FILE -out client.pem";

/// An encrypted file, and the passphrase to try.
pub(super) struct Encrypted<'a> {
    pub(super) data: &'a [u8],
    pub(super) origin: &'a Pem,
    pub(super) passphrase: Option<&'a Secret>,
}

impl Encrypted<'_> {
    /// The program's passphrase may be meant for another file, so the two that are no secret are
    /// tried too. Java's never unlocks a key.
    pub(super) fn pkcs12(&self) -> Result<Pkcs12Archive, TlsConfigError> {
        let given: Result<&str, TlsConfigError> = self.passphrase();
        let first: Result<Pkcs12Archive, TlsConfigError> =
            given.clone().and_then(|given| self.pkcs12_with(given));
        let Err(mut error) = first else {
            return first;
        };
        for other in ["", JAVA_DEFAULT]
            .into_iter()
            .filter(|other| given != Ok(other))
        {
            match self.pkcs12_with(other) {
                Ok(archive) if other.is_empty() || archive.keys.is_empty() => return Ok(archive),
                // Only the right passphrase gets as far as an unsupported cipher.
                Err(format @ TlsConfigError::Format { .. }) => error = format,
                Ok(_) | Err(_) => {}
            }
        }
        Err(error)
    }

    fn pkcs12_with(&self, passphrase: &str) -> Result<Pkcs12Archive, TlsConfigError> {
        // `pkcs5` panics if scrypt's `N` is 0, and we cannot see the parameters inside the file.
        let limits: Pkcs12Limits = Pkcs12Limits::default().allow_scrypt(false);
        Pkcs12Archive::from_pkcs12_with_limits(self.data, passphrase, &limits)
            .map_err(|error| self.error(&error, REWRITE_PKCS_12))
    }

    /// Reads the key as the only entry of a PKCS #12 file. Unlike the crate `pkcs8`, that reader
    /// limits its work, and knows `PBE-SHA1-3DES`, which is common in keys made for Java.
    pub(super) fn pkcs8(&self) -> Result<Pkcs12Archive, TlsConfigError> {
        let is_affordable: bool = scrypt_blocks(self.data)
            .is_some_and(|blocks| (1..=SCRYPT_MAX_BLOCKS).contains(&blocks));
        let limits: Pkcs12Limits = Pkcs12Limits::default().allow_scrypt(is_affordable);
        let passphrase: &str = self.passphrase()?;
        wrap_in_pkcs12(self.data)
            .map_err(Error::from)
            .and_then(|file| Pkcs12Archive::from_pkcs12_with_limits(&file, passphrase, &limits))
            .map_err(|error| self.error(&error, REWRITE_PKCS_8))
    }

    pub(super) fn traditional(&self) -> Result<Secret, TlsConfigError> {
        let passphrase: &[u8] = self.passphrase.map(Secret::reveal).unwrap_or_default();
        traditional::decrypt(self.data, passphrase).map_err(|failure| match failure {
            Failure::Damaged => TlsConfigError::Malformed {
                origin: self.origin.to_string(),
                text: "the encrypted key is damaged".to_owned(),
            },
            Failure::UnknownCipher => TlsConfigError::Format {
                origin: self.origin.to_string(),
                format: "OpenSSL's traditional encrypted format, with an unsupported cipher",
                command: REWRITE_PKCS_8,
            },
            Failure::WrongPassphrase => self.passphrase_error(),
        })
    }

    /// A file that was exported "without a password" has the empty passphrase.
    fn passphrase(&self) -> Result<&str, TlsConfigError> {
        let bytes: &[u8] = self.passphrase.map(Secret::reveal).unwrap_or_default();
        str::from_utf8(bytes).map_err(|_| self.passphrase_error())
    }

    fn passphrase_error(&self) -> TlsConfigError {
        let origin: String = self.origin.to_string();
        match self.passphrase {
            Some(_) => TlsConfigError::WrongPassphrase { origin },
            None => TlsConfigError::NoPassphrase { origin },
        }
    }

    /// The text of `error` is left out, because it may quote decrypted bytes.
    fn error(&self, error: &Error, command: &'static str) -> TlsConfigError {
        let format: &str = match error {
            Error::MacError(_)
            | Error::UnpadError
            | Error::Pkcs5Error(_)
            | Error::InvalidPrivateKey => {
                return self.passphrase_error();
            }
            Error::InvalidParameters => {
                "a format that takes too much work to decrypt, such as over 1,000,000 iterations"
            }
            _ => "an unsupported encrypted format, or is damaged",
        };
        TlsConfigError::Format {
            origin: self.origin.to_string(),
            format,
            command,
        }
    }
}

pub(super) fn first_key(archive: &Pkcs12Archive) -> Option<Secret> {
    Some(archive.keys.first()?.key.as_der().to_vec().into())
}

/// Returns `N * r`, if the key is protected with scrypt.
fn scrypt_blocks(key: &[u8]) -> Option<u64> {
    let key: AnyRef<'_> = AnyRef::from_der(key).ok()?;
    let (scheme, _) = EncryptionScheme::from_der_partial(key.value()).ok()?;
    let scrypt: &ScryptParams = scheme.pbes2()?.kdf.scrypt()?;
    scrypt.cost_parameter.checked_mul(scrypt.block_size.into())
}

/// Builds a `PFX` without a MAC around an `EncryptedPrivateKeyInfo` (RFC 7292, section 4).
fn wrap_in_pkcs12(key: &[u8]) -> der::Result<Vec<u8>> {
    let encode = |tag: Tag, content: &[u8]| AnyRef::new(tag, content)?.to_der();
    let typed = |id: ObjectIdentifier, content: &[u8]| {
        let content: Vec<u8> = encode(TagNumber(0).context_specific(true), content)?;
        encode(Tag::Sequence, &[id.to_der()?, content].concat())
    };
    let list_of = |item: &[u8]| {
        let list: Vec<u8> = encode(Tag::Sequence, item)?;
        typed(DATA, &encode(Tag::OctetString, &list)?)
    };
    let bags: Vec<u8> = list_of(&typed(KEY_BAG, key)?)?;
    let version: Vec<u8> = 3_u8.to_der()?;
    encode(Tag::Sequence, &[version, list_of(&bags)?].concat())
}
