//! The client's readers of PEM and X.509. They are private, so their sources are compiled here too.
#![allow(dead_code, reason = "the client has more callers")]

#[path = "../../../amqp-client/src/driver/tls/base64.rs"]
mod base64;
#[path = "../../../amqp-client/src/driver/tls/certificate.rs"]
mod certificate;
mod file;
pub(crate) mod host;
#[path = "../../../amqp-client/src/driver/tls/pem.rs"]
mod pem;

use std::hint::black_box;
use std::sync::Arc;

use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use certificate::Certificate;
use host::config::{Pem, TlsConfigError};
use pem::Contents;

type Found = (Vec<CertificateDer<'static>>, Option<PrivateKeyDer<'static>>);

/// Reads any bytes as the certificate of a server, and as a file of certificates and keys.
pub fn certificates(data: &[u8]) {
    if let Some(certificate) = Certificate::parse(data) {
        read_fields(&certificate);
    }
    let found: Result<Found, TlsConfigError> = read(data);
    // DER begins with the byte of "0".
    let is_text: bool = data.is_ascii() && !data.starts_with(b"0");
    if is_text {
        let utf16: Vec<u8> = data.iter().flat_map(|byte| [*byte, 0]).collect();
        assert_eq!(read(&[b"\xff\xfe", &utf16[..]].concat()), found);
    }
    let Ok((certificates, _)) = found else {
        return;
    };
    for der in &certificates {
        read_fields(&Certificate::parse(der).expect("a damaged certificate is an error"));
    }
    if is_text {
        for der in CertificateDer::pem_slice_iter(data).map_while(Result::ok) {
            assert!(certificates.contains(&der), "a certificate is skipped");
        }
    }
}

fn read(data: &[u8]) -> Result<Found, TlsConfigError> {
    let origin: Pem = Pem::Memory(Arc::new(data.to_vec().into()), "input");
    let contents: Contents<'_> = Contents::read(&origin, None)?;
    let key: Option<PrivateKeyDer<'static>> = contents.clone().key().ok();
    Ok((contents.certificates().unwrap_or_default(), key))
}

/// Each field is decoded only on demand.
fn read_fields(certificate: &Certificate<'_>) {
    black_box((
        certificate.key_parts(),
        certificate.validity(),
        certificate.common_names().count(),
        certificate.has_alt_host(),
        certificate.is_for_servers(),
        certificate.is_authority(),
    ));
}
