//! Builds a rustls configuration from the TLS options.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::client::Resumption;
#[cfg(any(feature = "ring", feature = "aws-lc"))]
use tokio_rustls::rustls::crypto;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::version::{TLS12, TLS13};

use super::certificate::Certificate;
use super::identity::client_certificate;
use super::pem::{Contents, malformed};
use super::roots::Roots;
use super::verifier::{Trust, Verifier, verify_own_name};
use super::{CertificateRequest, Connector, Name};
use crate::config::{self, Pem, Tls, TlsConfigError, TlsVersion, Verify};

/// How long the platform's root certificates are cached before they are read again, so that a
/// running program sees changes to them. No call waits for this time.
const ROOTS_MAX_AGE: Duration = Duration::from_secs(60);

pub(super) fn connector(tls: &Tls, hosts: &[String]) -> Result<Connector, TlsConfigError> {
    let name = match &tls.server_name {
        Some(config::ServerName::Name(name)) => Some(name.clone()),
        Some(config::ServerName::Disabled) | None => None,
    };
    let names: Vec<Name> = hosts
        .iter()
        .filter_map(|host| Name::try_from(name.as_ref().unwrap_or(host).clone()).ok())
        .collect();
    let provider = match &tls.rustls_config {
        Some(rustls_config) => rustls_config.crypto_provider().clone(),
        None => provider()?,
    };
    let request = Arc::new(CertificateRequest {
        certificate: client_certificate(tls, &provider)?,
        asked: AtomicBool::new(false),
    });
    let mut config = match &tls.rustls_config {
        Some(rustls_config) => rustls_config.clone(),
        None => Arc::new(client_config(tls, &names, provider, request.clone())?),
    };
    if let Some(config::ServerName::Disabled) = tls.server_name {
        Arc::make_mut(&mut config).enable_sni = false;
    }
    Ok(Connector {
        config,
        name,
        request,
    })
}

/// Returns the cryptography provider that the program has installed for rustls. Falls back to the provider of the Cargo
/// feature `aws-lc` or `ring`.
fn provider() -> Result<Arc<CryptoProvider>, TlsConfigError> {
    let installed = CryptoProvider::get_default().cloned();
    installed
        .or_else(built_in_provider)
        .ok_or(TlsConfigError::NoProvider)
}

#[cfg(feature = "aws-lc")]
fn built_in_provider() -> Option<Arc<CryptoProvider>> {
    Some(Arc::new(crypto::aws_lc_rs::default_provider()))
}

#[cfg(all(feature = "ring", not(feature = "aws-lc")))]
#[allow(
    deprecated,
    reason = "rustls advises against ring from 0.23.48 on, because it is not post-quantum"
)]
fn built_in_provider() -> Option<Arc<CryptoProvider>> {
    Some(Arc::new(crypto::ring::default_provider()))
}

#[cfg(not(any(feature = "ring", feature = "aws-lc")))]
fn built_in_provider() -> Option<Arc<CryptoProvider>> {
    None
}

fn client_config(
    tls: &Tls,
    names: &[Name],
    provider: Arc<CryptoProvider>,
    request: Arc<CertificateRequest>,
) -> Result<ClientConfig, TlsConfigError> {
    let versions: &[_] = match tls.min_version {
        TlsVersion::V1_2 => &[&TLS12, &TLS13],
        TlsVersion::V1_3 => &[&TLS13],
    };
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(versions)
        .map_err(|error| TlsConfigError::Provider {
            text: error.to_string(),
        })?;
    let builder = match trust(tls)? {
        Trust::Roots(roots) if !has_server_certificate(tls, &roots, names) => {
            builder.with_root_certificates(roots.authorities.clone())
        }
        trust => {
            let verifier: Verifier = Verifier {
                trust,
                algorithms: provider.signature_verification_algorithms,
            };
            builder
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(verifier))
        }
    };
    let mut config: ClientConfig = builder.with_client_cert_resolver(request);
    // Each connection builds its own configuration in order to pick up renewed certificates and keys, so there is never
    // a TLS session to resume. Disabling resumption saves the memory of the large default session cache.
    config.resumption = Resumption::disabled();
    Ok(config)
}

// ----- trusted certificates -----

fn trust(tls: &Tls) -> Result<Trust, TlsConfigError> {
    match tls.verify {
        _ if !tls.pins.is_empty() => pins(tls).map(Trust::Pins),
        Verify::Peer => roots(tls).map(Trust::Roots),
        Verify::None => {
            tracing::warn!(
                "the server's certificate is not verified: an attacker can impersonate the server"
            );
            Ok(Trust::Any)
        }
    }
}

/// Whether a server's own certificate is among `roots`. `openssl req -x509` marks such a certificate
/// as an authority, so often only its name tells.
fn has_server_certificate(tls: &Tls, roots: &Roots, names: &[Name]) -> bool {
    // In the program's own files, one for another name counts too, so that the error blames the name.
    let is_for_any_server = |der: &[u8]| {
        Certificate::parse(der)
            .is_some_and(|parsed| !parsed.is_authority() || parsed.has_alt_host())
    };
    roots.certificates.iter().any(|der| {
        names.iter().any(|name| verify_own_name(der, name).is_ok())
            || !tls.roots.is_empty() && is_for_any_server(der)
    })
}

fn pins(tls: &Tls) -> Result<Vec<CertificateDer<'static>>, TlsConfigError> {
    let mut pins: Vec<CertificateDer<'static>> = Vec::new();
    for pem in &tls.pins {
        pins.extend(Contents::read(pem, tls.passphrase.as_ref())?.certificates()?);
    }
    Ok(pins)
}

fn roots(tls: &Tls) -> Result<Arc<Roots>, TlsConfigError> {
    if tls.roots.is_empty() {
        return platform_roots();
    }
    let mut roots: Roots = Roots::new();
    for pem in &tls.roots {
        let contents: Contents<'_> = Contents::read(pem, tls.passphrase.as_ref())?;
        for (number, certificate) in (1..).zip(contents.certificates()?) {
            let damaged = |_| malformed(pem, format!("certificate {number} is damaged"));
            roots.add(certificate).map_err(damaged)?;
        }
    }
    Ok(Arc::new(roots))
}

/// Returns the platform's root certificates. Connections share a cached copy, because the
/// certificates take a few hundred kilobytes.
fn platform_roots() -> Result<Arc<Roots>, TlsConfigError> {
    static ROOTS: Mutex<Option<(Instant, Arc<Roots>)>> = Mutex::new(None);
    let mut cache = ROOTS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((loaded_at, roots)) = &*cache
        && loaded_at.elapsed() < ROOTS_MAX_AGE
    {
        return Ok(roots.clone());
    }
    // This variable names a user's file, of which the crate may miss a part, such as a certificate after a BOM.
    // The crate has no limit either, so it reads the file second.
    let named: Option<Result<Vec<CertificateDer<'static>>, TlsConfigError>> =
        std::env::var_os("SSL_CERT_FILE")
            .map(|path| Contents::read(&Pem::file(path), None)?.certificates());
    if let Some(Err(error)) = &named
        && super::file::is_too_large(error)
    {
        return Err(error.clone());
    }
    let mut found = rustls_native_certs::load_native_certs();
    if let Some(Ok(mut more)) = named {
        more.retain(|certificate| !found.certs.contains(certificate));
        found.certs.append(&mut more);
    }
    let mut roots: Roots = Roots::new();
    // Skips the platform certificates that rustls cannot parse.
    let results = found.certs.into_iter().map(|der| roots.add(der));
    let unusable: usize = results.filter(Result::is_err).count();
    let roots: Arc<Roots> = Arc::new(roots);
    *cache = (!roots.certificates.is_empty()).then(|| (Instant::now(), roots.clone()));
    // Unlocks before logging, because the program's `tracing` subscriber may open a connection and need this lock.
    drop(cache);
    let errors = found.errors;
    if unusable > 0 || !errors.is_empty() {
        tracing::debug!(
            unusable,
            ?errors,
            "some of the platform's authorities cannot be used"
        );
    }
    if roots.certificates.is_empty() {
        let errors: Vec<_> = errors.iter().map(|error| format!(": {error}")).collect();
        return Err(TlsConfigError::PlatformRoots {
            text: errors.concat(),
        });
    }
    Ok(roots)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(any(feature = "ring", feature = "aws-lc"))]
    fn ordinary_authorities_get_the_verifier_of_rustls() {
        let sample = |name: &str| format!("../tests/tests/secure/samples/{name}.pem");
        let trusting = |name: &str| Tls::new().ca_file(sample(name));
        // The common name of `p521` is "P-521", and that of the others "localhost".
        for (tls, host, is_of_rustls) in [
            (Tls::new(), "mq2", true),
            (trusting("p521"), "mq2", true),
            (trusting("v1"), "mq2", true),
            (trusting("v1"), "localhost", false),
            (trusting("p521").server_name("p-521"), "mq2", false),
            (trusting("own-ca"), "mq2", false),
            (trusting("common-name-only"), "mq2", false),
            (Tls::new().pin_file(sample("p521")), "mq2", false),
            (Tls::new().verify(Verify::None), "mq2", false),
        ] {
            let connector = connector(&tls, &["mq1".into(), host.into()]).unwrap();
            let shown = format!("{:?}", connector.config);
            assert_eq!(
                shown.contains("WebPkiServerVerifier"),
                is_of_rustls,
                "{tls:?}"
            );
        }
    }

    #[test]
    #[cfg(not(any(feature = "ring", feature = "aws-lc")))]
    fn a_missing_crypto_provider_is_reported() {
        assert_eq!(provider().unwrap_err(), TlsConfigError::NoProvider);
    }
}
