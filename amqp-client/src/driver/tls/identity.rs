//! Puts the client's key and certificates together.

use std::sync::Arc;

use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::{CertifiedKey, SigningKey};
use tokio_rustls::rustls::{Error, InconsistentKeys};

use super::der::Certificate;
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
    let (mut chain, mut key) = (Contents::read(chain)?, Contents::read(key)?);
    if !chain.has_certificate() && key.has_certificate() {
        std::mem::swap(&mut chain, &mut key);
    }
    let (chain_file, key_file): (&Pem, &Pem) = (chain.origin, key.origin);
    let chain: Chain = chain.certificates()?;
    let key: Arc<dyn SigningKey> = load(key.key()?, key_file, provider)?;
    let chain: Option<Chain> = match key.public_key() {
        Some(public_key) => in_order(chain, &public_key),
        None => Some(chain),
    };
    let foreign = || format!("no certificate in {chain_file} belongs to the key in {key_file}");
    let chain: Chain = chain.ok_or_else(|| unusable(foreign()))?;
    let own: Option<Certificate<'_>> = chain.first().and_then(|it| Certificate::parse(it));
    if own.is_some_and(|it| it.is_version_1) {
        return Err(unusable(format!(
            "{chain_file} is of X.509 version 1: reissue it as version 3, with an extension such as \
             extendedKeyUsage=clientAuth"
        )));
    }
    let certified: CertifiedKey = CertifiedKey::new(chain, key);
    match certified.keys_match() {
        Ok(()) | Err(Error::InconsistentKeys(InconsistentKeys::Unknown)) => {
            Ok(Some(Arc::new(certified)))
        }
        Err(error) => Err(unusable(error.to_string())),
    }
}

fn load(
    key: PrivateKeyDer<'static>,
    origin: &Pem,
    provider: &CryptoProvider,
) -> Result<Arc<dyn SigningKey>, TlsConfigError> {
    let problem: &str = match key.secret_der().windows(P_521.len()).any(|it| it == P_521) {
        true => {
            "is on the curve P-521: enable the feature `aws-lc` of amqp-client, or reissue it on P-256 or P-384"
        }
        false => {
            "is damaged or of an unsupported type: use RSA with 2048 to 4096 bits, Ed25519, or the named curve P-256 or P-384 with its public key"
        }
    };
    let loaded = provider.key_provider.load_private_key(key);
    loaded.map_err(|_| unusable(format!("the key in {origin} {problem}")))
}

/// Puts the certificate of `public_key` first, and each issuer after what it has issued. Others stay at the end.
fn in_order(mut rest: Chain, public_key: &[u8]) -> Option<Chain> {
    let mut take = |fits: &dyn Fn(Certificate<'_>) -> bool| {
        let at: usize = (rest.iter()).position(|it| Certificate::parse(it).is_some_and(fits))?;
        Some(rest.remove(at))
    };
    let mut chain: Chain = vec![take(&|it| it.public_key == public_key)?];
    while let Some(last) = chain.last().and_then(|it| Certificate::parse(it))
        && let Some(issuer) = take(&|it| it.subject == last.issuer)
    {
        chain.push(issuer);
    }
    chain.append(&mut rest);
    Some(chain)
}

fn unusable(text: String) -> TlsConfigError {
    TlsConfigError::ClientCertificate { text }
}
