//! The certificates that the client trusts: authorities, and the own certificates of servers.

use std::sync::Arc;

use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::{Error, RootCertStore};

use super::certificate::Certificate;

#[derive(Debug)]
pub(super) struct Roots {
    /// Those that vouch for the certificates that they have issued.
    pub(super) authorities: Arc<RootCertStore>,
    /// All of them. Each vouches for itself.
    pub(super) certificates: Vec<CertificateDer<'static>>,
}

impl Roots {
    pub(super) fn new() -> Self {
        Roots {
            authorities: Arc::new(RootCertStore::empty()),
            certificates: Vec::new(),
        }
    }

    /// Fails if rustls cannot parse the certificate.
    pub(super) fn add(&mut self, der: CertificateDer<'static>) -> Result<(), Error> {
        let mut parsed: RootCertStore = RootCertStore::empty();
        parsed.add(der.clone())?;
        // rustls lets everything in its store issue certificates.
        if Certificate::parse(&der).is_some_and(|certificate| certificate.is_authority()) {
            Arc::make_mut(&mut self.authorities).extend(parsed.roots);
        }
        self.certificates.push(der);
        Ok(())
    }
}
