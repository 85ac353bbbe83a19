use std::path::PathBuf;

use tempfile::TempDir;

use crate::pki::{Authority, Certified, Validity};

/// The PEM files for a node with TLS.
#[derive(Debug, Clone)]
pub struct Tls {
    /// The authority that certifies clients.
    pub ca: PathBuf,
    /// The node's certificate.
    pub certificate: PathBuf,
    /// The key of that certificate.
    pub key: PathBuf,
    /// Whether clients must have a certificate.
    pub client_certificates: bool,
}

/// A new certificate authority, in PEM files that are deleted with this value. It has certified a server `localhost`
/// and 127.0.0.1, and a client with the common name `guest`.
#[derive(Debug)]
pub struct Certificates {
    _directory: TempDir,
    ca: PathBuf,
    server: Certified,
    client: Certified,
}

impl Certificates {
    /// Makes an authority that differs from all others.
    ///
    /// # Panics
    /// The temporary directory cannot be written.
    pub fn generate() -> Self {
        let directory = tempfile::Builder::new()
            .prefix("amqp-certificates-")
            .tempdir()
            .expect("a temporary directory");
        let authority = Authority::new("Test authority", directory.path());
        Self {
            _directory: directory,
            ca: authority.ca(),
            server: authority.server(&["localhost", "127.0.0.1"], Validity::Now),
            client: authority.client("guest"),
        }
    }

    /// The authority's certificate.
    pub fn ca(&self) -> PathBuf {
        self.ca.clone()
    }

    /// The client's certificate.
    pub fn client_certificate(&self) -> PathBuf {
        self.client.certificate.clone()
    }

    /// The client's key.
    pub fn client_key(&self) -> PathBuf {
        self.client.key.clone()
    }

    /// The files for a node that has the server's certificate and trusts this authority's clients.
    pub fn node(&self, client_certificates: bool) -> Tls {
        Tls {
            ca: self.ca(),
            certificate: self.server.certificate.clone(),
            key: self.server.key.clone(),
            client_certificates,
        }
    }
}
