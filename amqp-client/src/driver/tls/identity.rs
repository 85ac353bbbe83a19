//! Puts the client's key and certificates together.

use std::sync::Arc;

use der::asn1::{AnyRef, BitStringRef, UintRef};
use der::{Decode, Encode, Tag, TagNumber, Tagged};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::{CertifiedKey, SigningKey};
use zeroize::Zeroizing;

use super::certificate::{Certificate, first_fields};
use super::pem::Contents;
use crate::config::{Pem, Tls, TlsConfigError};

/// The object identifier of the curve P-521, in DER.
const P_521: &[u8] = b"\x06\x05\x2b\x81\x04\x00\x23";

type Chain = Vec<CertificateDer<'static>>;

pub(super) fn client_certificate(
    tls: &Tls,
    provider: &CryptoProvider,
) -> Result<Option<Arc<CertifiedKey>>, TlsConfigError> {
    let (Some(chain), Some(key)) = (&tls.certificate, &tls.key) else {
        return Ok(None);
    };
    let mut chain: Contents<'_> = Contents::read(chain, tls.passphrase.as_ref())?;
    // Decrypting is slow on purpose, so a file that has both is read once.
    let mut key: Contents<'_> = match key == chain.origin {
        true => chain.clone(),
        false => Contents::read(key, tls.passphrase.as_ref())?,
    };
    if !chain.has_certificate() && key.has_certificate() {
        std::mem::swap(&mut chain, &mut key);
    }
    let (chain_file, key_file): (&Pem, &Pem) = (chain.origin, key.origin);
    let is_pkcs12: bool = chain.is_pkcs12;
    let mut rest: Chain = chain.certificates()?;
    let key: Arc<dyn SigningKey> = load(key.key()?, &rest, key_file, provider)?;
    let chain: Option<Chain> = match key.public_key() {
        Some(public_key) => take_chain(&mut rest, &public_key),
        None => Some(std::mem::take(&mut rest)),
    };
    let foreign = || format!("no certificate in {chain_file} belongs to the key in {key_file}");
    let mut chain: Chain = chain.ok_or_else(|| unusable(foreign()))?;
    // A key store also has unrelated certificates, for which RabbitMQ 4.0 would refuse the client.
    if !is_pkcs12 {
        chain.append(&mut rest);
    }
    Ok(Some(Arc::new(CertifiedKey::new(chain, key))))
}

fn load(
    key: PrivateKeyDer<'static>,
    certificates: &Chain,
    origin: &Pem,
    provider: &CryptoProvider,
) -> Result<Arc<dyn SigningKey>, TlsConfigError> {
    let problem: &str = match key.secret_der().windows(P_521.len()).any(|it| it == P_521) {
        true => {
            "is on the curve P-521, which needs `aws-lc` in place of ring, or it is damaged: you can reissue it on P-256 or P-384"
        }
        false => {
            "is damaged or of an unsupported type: use RSA with 2048 to 4096 bits, Ed25519, or the named curve P-256 or P-384, with the key's own certificate"
        }
    };
    let der: Zeroizing<Vec<u8>> = key.secret_der().to_vec().into();
    let completed = certificates
        .iter()
        .filter_map(|certificate| normalize_ec_key(&der, certificate));
    std::iter::once(key)
        .chain(completed)
        .find_map(|key| provider.key_provider.load_private_key(key).ok())
        .ok_or_else(|| unusable(format!("the key in {origin} {problem}")))
}

/// Rewrites an elliptic curve key (RFC 5915, section 3) as ring needs it: with the public key, which
/// Java omits, and with a secret of the curve's size, which certtool 3.7 writes as a signed number.
/// ring checks that the public key, taken from `certificate`, belongs to the secret.
fn normalize_ec_key(der: &[u8], certificate: &[u8]) -> Option<PrivateKeyDer<'static>> {
    let key: AnyRef<'_> = AnyRef::from_der(der).ok()?;
    let [version, secret] = match first_fields(key) {
        // PKCS #8 wraps the key.
        Some([_version, algorithm, inner]) if algorithm.tag() == Tag::Sequence => {
            first_fields(AnyRef::from_der(inner.value()).ok()?)?
        }
        _ => first_fields(key)?,
    };
    let (_, public_key) = Certificate::parse(certificate)?.key_parts()?;
    // The public key has one byte for its form, and two coordinates of the curve's size.
    let padded: Zeroizing<Vec<u8>> = pad_number(secret.value(), public_key.len() / 2)?;
    let private_key: AnyRef<'_> = AnyRef::new(secret.tag(), &padded).ok()?;
    let bits: Vec<u8> = BitStringRef::from_bytes(public_key).ok()?.to_der().ok()?;
    let tag: Tag = TagNumber(1).context_specific(true);
    let fields: Vec<AnyRef<'_>> = vec![version, private_key, AnyRef::new(tag, &bits).ok()?];
    Some(PrivateKeyDer::Sec1(fields.to_der().ok()?.into()))
}

/// Adds or removes leading zeros, so that `number` has `size` bytes.
fn pad_number(number: &[u8], size: usize) -> Option<Zeroizing<Vec<u8>>> {
    let digits: &[u8] = UintRef::new(number).ok()?.as_bytes();
    let zeros: Vec<u8> = vec![0; size.checked_sub(digits.len())?];
    Some([&zeros, digits].concat().into())
}

/// Takes the certificate of `public_key`, and then each issuer after what it has issued.
fn take_chain(rest: &mut Chain, public_key: &[u8]) -> Option<Chain> {
    let mut take = |fits: &dyn Fn(Certificate<'_>) -> bool| {
        let at: usize = (rest.iter()).position(|it| Certificate::parse(it).is_some_and(fits))?;
        Some(rest.remove(at))
    };
    let mut chain: Chain = vec![take(&|it| it.public_key == public_key)?];
    while let Some(last) = chain.last().and_then(|it| Certificate::parse(it))
        && let Some(issuer) = take(&|it| it.subject == last.issuer)
    {
        // keytool stores an authority both in a chain and as an entry of its own.
        if !chain.contains(&issuer) {
            chain.push(issuer);
        }
    }
    Some(chain)
}

fn unusable(text: String) -> TlsConfigError {
    TlsConfigError::ClientCertificate { text }
}
