//! Verifies what the verifier of rustls cannot: a pin, a server's own certificate, or nothing.
//!
//! A certificate that the user has named, byte for byte, needs no chain. rustls verifies the chain
//! of any other. In every case the server must sign the handshake with the key of its certificate.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::{
    CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, Error, OtherError, SignatureScheme,
};

use super::certificate::Certificate;
use super::roots::Roots;

#[derive(Debug)]
pub(super) struct Verifier {
    pub(super) trust: Trust,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

/// Which certificates are accepted.
#[derive(Debug)]
pub(super) enum Trust {
    /// These and what the authorities among them have issued, if they are for the server's name.
    Roots(Arc<Roots>),
    /// Only these, for any name.
    Pins(Vec<CertificateDer<'static>>),
    Any,
}

#[derive(Debug, thiserror::Error)]
#[error("the certificate is not pinned")]
pub(super) struct NotPinned;

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match &self.trust {
            Trust::Roots(roots) if roots.certificates.contains(end_entity) => {
                verify_trusted(end_entity, name, now)?;
            }
            Trust::Roots(roots) => {
                let parsed: ParsedCertificate<'_> = end_entity.try_into()?;
                verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    &roots.authorities,
                    intermediates,
                    now,
                    self.algorithms.all,
                )?;
                verify_server_name(&parsed, name)?;
            }
            Trust::Pins(pins) if pins.contains(end_entity) => {
                verify_dates(&parse(end_entity)?, now)?;
            }
            Trust::Pins(_) => {
                return Err(CertificateError::Other(OtherError(Arc::new(NotPinned))).into());
            }
            Trust::Any => {}
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if ParsedCertificate::try_from(certificate).is_ok() {
            return crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms);
        }
        // rustls takes a bare key only for TLS 1.3. In TLS 1.2 a scheme does not name the curve, so
        // the key selects one of the scheme's algorithms.
        let (key_algorithm, key) = parse(certificate)?
            .key_parts()
            .ok_or(CertificateError::BadEncoding)?;
        self.algorithms
            .mapping
            .iter()
            .filter(|(scheme, _)| *scheme == signed.scheme)
            .flat_map(|(_, algorithms)| *algorithms)
            .find(|algorithm| *algorithm.public_key_alg_id() == *key_algorithm)
            .ok_or(CertificateError::BadSignature)?
            .verify_signature(key, message, signed.signature())
            .map_err(|_| CertificateError::BadSignature)?;
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if ParsedCertificate::try_from(certificate).is_ok() {
            return crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms);
        }
        let key: SubjectPublicKeyInfoDer<'_> = parse(certificate)?.public_key.into();
        crypto::verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Checks a certificate that is itself trusted, so that its issuer does not matter.
fn verify_trusted(
    der: &CertificateDer<'_>,
    name: &ServerName<'_>,
    now: UnixTime,
) -> Result<(), Error> {
    let certificate: Certificate<'_> = parse(der)?;
    verify_dates(&certificate, now)?;
    if certificate.has_extensions() {
        // This refuses an extension that is damaged, or critical and unknown.
        ParsedCertificate::try_from(der)?;
    }
    if !certificate.is_for_servers() {
        return Err(CertificateError::InvalidPurpose.into());
    }
    verify_own_name(der, name)
}

/// Checks the name in a certificate that is itself trusted.
pub(super) fn verify_own_name(
    der: &CertificateDer<'_>,
    name: &ServerName<'_>,
) -> Result<(), Error> {
    let certificate: Certificate<'_> = parse(der)?;
    if certificate.has_alt_names() {
        return verify_server_name(&der.try_into()?, name);
    }
    // In a chain, a common name would escape the name constraints of the issuers. Here are none.
    let is_expected = |common_name: &[u8]| {
        ServerName::try_from(common_name).is_ok_and(|common_name| common_name == *name)
    };
    match certificate.common_names().any(is_expected) {
        true => Ok(()),
        false => Err(CertificateError::NotValidForName.into()),
    }
}

fn verify_dates(certificate: &Certificate<'_>, time: UnixTime) -> Result<(), CertificateError> {
    match certificate.validity() {
        None => Err(CertificateError::BadEncoding),
        Some((_, not_after)) if time > not_after => {
            Err(CertificateError::ExpiredContext { time, not_after })
        }
        Some((not_before, _)) if time < not_before => {
            Err(CertificateError::NotValidYetContext { time, not_before })
        }
        Some(_) => Ok(()),
    }
}

fn parse(der: &[u8]) -> Result<Certificate<'_>, CertificateError> {
    Certificate::parse(der).ok_or(CertificateError::BadEncoding)
}
