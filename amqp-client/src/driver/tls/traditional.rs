//! Decrypts a key in OpenSSL's traditional format, whose header `DEK-Info` names the cipher and the
//! initialisation vector (RFC 1421, section 4.6.1.3).

use aes::{Aes128, Aes192, Aes256};
use cbc::Decryptor;
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockModeDecrypt, Iv, KeyIvInit};
use der::asn1::AnyRef;
use der::{Decode, Tag, Tagged};
use des::TdesEde3;
use md5::{Digest, Md5};
use zeroize::Zeroizing;

use super::base64::decode;
use crate::auth::Secret;

/// The salt is the start of the initialisation vector.
const SALT_SIZE: usize = 8;

pub(super) enum Failure {
    Damaged,
    UnknownCipher,
    WrongPassphrase,
}

/// Takes the text between the markers, and returns the key in DER.
pub(super) fn decrypt(section: &[u8], passphrase: &[u8]) -> Result<Secret, Failure> {
    let section: &str = str::from_utf8(section).map_err(|_| Failure::Damaged)?;
    let (_, header) = section.split_once("DEK-Info:").ok_or(Failure::Damaged)?;
    let (cipher, rest) = header.split_once(',').ok_or(Failure::Damaged)?;
    match cipher.trim().to_ascii_uppercase().as_str() {
        "AES-128-CBC" => decrypt_with::<Decryptor<Aes128>>(rest, passphrase),
        "AES-192-CBC" => decrypt_with::<Decryptor<Aes192>>(rest, passphrase),
        "AES-256-CBC" => decrypt_with::<Decryptor<Aes256>>(rest, passphrase),
        "DES-EDE3-CBC" => decrypt_with::<Decryptor<TdesEde3>>(rest, passphrase),
        _ => Err(Failure::UnknownCipher),
    }
}

fn decrypt_with<C>(text: &str, passphrase: &[u8]) -> Result<Secret, Failure>
where
    C: KeyIvInit + BlockModeDecrypt,
{
    // The line breaks may be lost, so only its length tells where the vector ends.
    let mut iv: Iv<C> = Iv::<C>::default();
    let (digits, body) = text
        .trim_start()
        .split_at_checked(iv.len().saturating_mul(2))
        .ok_or(Failure::Damaged)?;
    hex::decode_to_slice(digits, &mut iv).map_err(|_| Failure::Damaged)?;
    let salt: &[u8] = iv.get(..SALT_SIZE).ok_or(Failure::Damaged)?;
    let body: Secret = decode(body).ok_or(Failure::Damaged)?;

    let key: Zeroizing<Vec<u8>> = derive_key(passphrase, salt, C::key_size());
    let cipher: C = C::new_from_slices(&key, &iv).map_err(|_| Failure::Damaged)?;
    let mut buffer: Zeroizing<Vec<u8>> = body.reveal().to_vec().into();
    // The format has no checksum, and one wrong passphrase in 256 gives valid padding.
    let is_der = |der: &[u8]| AnyRef::from_der(der).is_ok_and(|value| value.tag() == Tag::Sequence);
    match cipher.decrypt_padded::<Pkcs7>(&mut buffer) {
        Ok(der) if is_der(der) => Ok(der.to_vec().into()),
        _ => Err(Failure::WrongPassphrase),
    }
}

/// OpenSSL's `EVP_BytesToKey` with MD5 and one iteration, for a key of up to 32 bytes.
fn derive_key(passphrase: &[u8], salt: &[u8], size: usize) -> Zeroizing<Vec<u8>> {
    let mut key: Zeroizing<Vec<u8>> = Vec::with_capacity(32).into();
    while key.len() < size {
        let hash: Md5 = Md5::new_with_prefix(key.as_slice());
        key.extend(hash.chain_update(passphrase).chain_update(salt).finalize());
    }
    key.truncate(size);
    key
}
