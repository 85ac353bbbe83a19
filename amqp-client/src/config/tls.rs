//! The TLS options of a connection.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::auth::Secret;
use crate::error::NoControls;

/// The TLS options of a connection. They need the feature `rustls`.
///
/// TLS uses the cryptography provider that the program has installed for [`rustls`](crate::rustls)
/// (`CryptoProvider::install_default`). If none is installed, the feature `aws-lc` or `ring` supplies the provider.
/// `aws-lc` is on by default, and is used if both are on.
///
/// By default, the server must support TLS 1.2 or newer, and must present a certificate for its host name from a
/// certificate authority that the platform trusts. ALPN is not used.
///
/// ```
/// use amqp_client::ConnectOptions;
/// use amqp_client::config::Tls;
///
/// let options = ConnectOptions::new().address("rabbit-1", 5671).tls(
///     Tls::new()
///         .ca_file("/etc/app/ca.pem")
///         .client_certificate_files("/etc/app/client.pem", "/etc/app/client.key"),
/// );
/// ```
///
/// Certificates and keys can be in [PEM or DER](crate::guide::security#certificates-and-keys). Files are read again for
/// each connection, so new connections pick up a renewed certificate. `Debug` shows the file paths, but never a
/// certificate, key or passphrase. Each file, or value in memory, may have up to 32 MiB.
///
/// [PKCS #12 files (`.p12`, `.pfx`) and encrypted keys](crate::guide::security#encrypted-keys) need
/// the feature `encrypted-keys`, which adds `client_pkcs12_file`, `client_pkcs12` and `passphrase`.
///
/// # Files
/// PEM may have a byte order mark, CRLF line endings, UTF-16, indentation, or other text around its
/// sections. Its line breaks may have become `\n` or spaces, and the whole file may be in base64. A
/// damaged certificate is an error, even if the rest of its bundle is sound. To disable one, begin
/// each of its lines with `#`. The size limit also applies to `SSL_CERT_FILE`, but not to
/// `SSL_CERT_DIR` or the platform's own store.
///
/// # Post-quantum key exchange
/// With `aws-lc`, the client offers X25519MLKEM768 last. To put it first, add `rustls` with its
/// feature `prefer-post-quantum` to your dependencies.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Tls {
    pub(crate) roots: Vec<Pem>,
    pub(crate) pins: Vec<Pem>,
    pub(crate) certificate: Option<Pem>,
    pub(crate) key: Option<Pem>,
    #[cfg_attr(not(feature = "rustls"), allow(dead_code))]
    pub(crate) passphrase: Option<Secret>,
    pub(crate) verify: Verify,
    pub(crate) server_name: Option<ServerName>,
    pub(crate) min_version: TlsVersion,
    #[cfg(feature = "rustls")]
    pub(crate) rustls_config: Option<Arc<rustls::ClientConfig>>,
}

#[cfg(feature = "rustls")]
use tokio_rustls::rustls;

/// Whether the server's certificate is verified.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verify {
    /// `verify_peer`: the certificate must be valid and must match the server name.
    #[default]
    Peer,
    /// `verify_none`: **any certificate is accepted.** An attacker between client and server can read and change the
    /// password and every message. Use this setting only for experiments. Each unverified connection is logged.
    ///
    /// If a certificate cannot be verified, [pin it](Tls::pin_file) instead.
    None,
}

/// The name sent to the server in the TLS handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ServerName {
    /// Sends this name, and checks that the certificate matches the name.
    Name(String),
    /// Sends no name. The certificate is still verified for the host. This differs from the Erlang client, where
    /// `server_name_indication=disable` also turns off the host name check.
    Disabled,
}

/// A version of TLS.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum TlsVersion {
    /// TLS 1.2.
    #[default]
    V1_2,
    /// TLS 1.3.
    V1_3,
}

/// The source of certificates or a key.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Pem {
    File(PathBuf),
    /// The data, and what errors call it.
    Memory(Arc<Secret>, &'static str),
}

/// Invalid TLS options, found before connecting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TlsConfigError {
    /// The crate was built without the feature `rustls`.
    #[error("amqps was asked for, but amqp-client was built without its feature `rustls`")]
    FeatureMissing,
    /// A file cannot be read, or has more than 32 MiB ([`io::ErrorKind::FileTooLarge`]).
    #[error("cannot read {}: {text}", NoControls(path.display()))]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The kind of the I/O error.
        kind: io::ErrorKind,
        /// The text of the I/O error.
        text: String,
    },
    /// A certificate or key is not valid PEM.
    #[error("{origin} is malformed: {text}")]
    Malformed {
        /// The file's path, or a description such as "the PEM in memory".
        origin: String,
        /// A description of the problem.
        text: String,
    },
    /// A file is in a format that must be converted first, such as PKCS#7.
    #[error(
        "{origin} is in {format}: convert it with `{command}`{}",
        feature_for(format)
    )]
    #[non_exhaustive]
    Format {
        /// The file's path, or a description such as "the PEM in memory".
        origin: String,
        /// The name of the format.
        format: &'static str,
        /// A command that converts it to PEM.
        command: &'static str,
    },
    /// The PEM has no certificate.
    #[error("there is no certificate in {origin}")]
    NoCertificate {
        /// The file's path, or a description such as "the PEM in memory".
        origin: String,
    },
    /// The PEM has no private key, or only an encrypted one that this build cannot read.
    #[error(
        "there is no unencrypted private key in {origin}: for an encrypted one, use \
         `Tls::passphrase` of the feature `encrypted-keys`, or `openssl pkey -in FILE -out plain.key`"
    )]
    NoKey {
        /// The file's path, or a description such as "the PEM in memory".
        origin: String,
    },
    /// There is a client key, but no certificate.
    #[error("a client key needs a client certificate")]
    KeyWithoutCertificate,
    /// The client certificate and its key cannot be used.
    #[error("the client certificate cannot be used: {text}")]
    ClientCertificate {
        /// A description of the problem.
        text: String,
    },
    /// The platform's root certificates cannot be read, or the platform has no root certificates.
    #[error(
        "the platform has no usable certificate authorities{text}; install them, or give a PEM \
         file with the broker's authority to `Tls::ca_file`, `cacertfile` or `SSL_CERT_FILE`"
    )]
    PlatformRoots {
        /// The reason that the platform gave, if any.
        text: String,
    },
    /// There is no cryptography provider.
    #[error(
        "TLS needs a cryptography provider: enable the feature `ring` or `aws-lc` of amqp-client, or install a \
         provider for rustls"
    )]
    NoProvider,
    /// The cryptography provider that the program has installed for the process cannot be used.
    #[error("the installed cryptography provider cannot be used: {text}")]
    Provider {
        /// A description of the problem.
        text: String,
    },
    /// The name is neither a host name nor an IP address, so no certificate can be valid for it.
    #[error("`{}` is neither a host name nor an IP address", NoControls(name))]
    ServerName {
        /// The name.
        name: String,
    },
    /// A configuration from `Tls::from_rustls` is combined with options that it would override.
    #[error("a custom rustls configuration allows no other TLS option except the server name")]
    RustlsConfigConflict,
    /// A key or a PKCS #12 file is encrypted, and no passphrase is set.
    #[error(
        "{origin} is encrypted: give its passphrase to `Tls::passphrase` or the URI parameter `password`"
    )]
    #[non_exhaustive]
    NoPassphrase {
        /// The file's path, or a description such as "the PEM in memory".
        origin: String,
    },
    /// The passphrase does not decrypt a key or a PKCS #12 file.
    #[error("the passphrase for {origin} is wrong, or the file is damaged")]
    #[non_exhaustive]
    WrongPassphrase {
        /// The file's path, or a description such as "the PEM in memory".
        origin: String,
    },
}

/// Names the feature that reads a format, if there is one.
fn feature_for(format: &str) -> &'static str {
    match format {
        "PKCS#12" => ", or enable the feature `encrypted-keys` of amqp-client",
        _ => "",
    }
}

impl Tls {
    /// Creates the default options, which trust the platform's certificate authorities, use the host as the server
    /// name, and send no client certificate.
    pub fn new() -> Self {
        Tls::default()
    }

    /// Uses an existing rustls configuration. This allows settings that `Tls` does not offer, such as revocation lists,
    /// the operating system's verifier, hardware keys, or another cryptography provider. The only options that can be
    /// combined with such a configuration are [`server_name`](Self::server_name) and
    /// [`without_server_name`](Self::without_server_name).
    ///
    /// This crate re-exports the version of [`rustls`](crate::rustls) that it uses.
    #[cfg(feature = "rustls")]
    pub fn from_rustls(config: Arc<rustls::ClientConfig>) -> Self {
        Tls {
            rustls_config: Some(config),
            ..Tls::default()
        }
    }

    /// Trusts the certificate authorities in this PEM file instead of the platform's authorities. Each further call to
    /// this method or to [`ca_pem`](Self::ca_pem) adds more authorities.
    ///
    /// The file may also have the server's own certificate, such as a self-signed one. Its dates
    /// and its name are still checked. If it has no subjectAltName, its common name counts.
    /// Unless it is marked as an authority, it vouches only for itself.
    ///
    /// `openssl req -x509` marks a certificate as an authority by default, and a self-signed one of
    /// version 1 is an authority too. Its key can sign for any name, so [pin](Self::pin_file) it
    /// instead. Unlike OpenSSL, the client trusts an authority even after it has expired.
    pub fn ca_file(mut self, path: impl AsRef<Path>) -> Self {
        self.roots.push(Pem::file(path));
        self
    }

    /// Like [`ca_file`](Self::ca_file), but takes the PEM data instead of a path.
    pub fn ca_pem(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.roots.push(Pem::memory(pem.into()));
        self
    }

    /// Accepts only a server whose own certificate is in this file. Each further call to this
    /// method or to [`pin_pem`](Self::pin_pem) adds more, for other nodes or for a renewal.
    ///
    /// The certificate must be within its dates, and the server must have its key. Its names,
    /// issuer and X.509 version do not matter. With any other certificate, connecting fails with
    /// [`TlsReason::NotPinned`](crate::error::TlsReason::NotPinned), whatever
    /// [`ca_file`](Self::ca_file) and [`verify`](Self::verify) say.
    ///
    /// You can download the certificate with
    /// `openssl s_client -connect HOST:5671 < /dev/null | openssl x509 -out brokers.pem`. Anyone on
    /// the path could have answered, so compare its fingerprint with the operator's.
    pub fn pin_file(mut self, path: impl AsRef<Path>) -> Self {
        self.pins.push(Pem::file(path));
        self
    }

    /// Like [`pin_file`](Self::pin_file), but takes the PEM data instead of a path.
    pub fn pin_pem(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.pins.push(Pem::memory(pem.into()));
        self
    }

    /// Sets the PEM files that contain the client's certificate and its private key. Any
    /// intermediate certificates belong in the file of the client's certificate, in any order. Both
    /// paths may name the same file. The client sends the certificate whatever its X.509 version
    /// or dates, and the broker decides whether to accept it.
    ///
    /// An [encrypted key](crate::guide::security#encrypted-keys) needs the feature
    /// `encrypted-keys`.
    pub fn client_certificate_files(
        mut self,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Self {
        self.certificate = Some(Pem::file(certificate));
        self.key = Some(Pem::file(key));
        self
    }

    /// Like [`client_certificate_files`](Self::client_certificate_files), but takes the PEM data instead of paths.
    pub fn client_certificate_pem(
        mut self,
        certificate: impl Into<Vec<u8>>,
        key: impl Into<Secret>,
    ) -> Self {
        self.certificate = Some(Pem::memory(certificate.into()));
        self.key = Some(Pem::memory(key));
        self
    }

    /// Sets the PKCS #12 file (`.p12`, `.pfx`) that contains the client's certificates and key. Of
    /// several keys, the first is used. Most such files need a [`passphrase`](Self::passphrase).
    #[cfg(feature = "encrypted-keys")]
    pub fn client_pkcs12_file(self, path: impl AsRef<Path>) -> Self {
        self.client_certificate_files(&path, &path)
    }

    /// Like [`client_pkcs12_file`](Self::client_pkcs12_file), but takes the data instead of a path.
    #[cfg(feature = "encrypted-keys")]
    pub fn client_pkcs12(mut self, data: impl Into<Vec<u8>>) -> Self {
        let data: Secret = Secret::from(data.into());
        self.certificate = Some(Pem::Memory(Arc::new(data), "PKCS #12 data"));
        self.key = self.certificate.clone();
        self
    }

    /// Sets the passphrase, in UTF-8, of an encrypted key and of all PKCS #12 files. It has no
    /// effect on other files. A PKCS #12 file is also read if its passphrase is empty, or if it is
    /// Java's default, `changeit`, and the file has no private key. If you read the passphrase from
    /// a file, remove the line break at its end.
    ///
    /// If it is wrong, connecting fails with [`TlsConfigError::WrongPassphrase`]. The guide has
    /// [examples](crate::guide::security#encrypted-keys).
    ///
    /// The supported ciphers are AES, Triple DES and 40-bit RC2. The file is decrypted for each
    /// connection, and the work for each passphrase is limited to:
    ///
    /// - 1,000,000 iterations for each part of a file, and about ten times that for the whole file.
    ///   certtool uses 600,000, which can exceed the connect deadline in a debug build. Set
    ///   `opt-level = 3` under `[profile.dev.package."*"]` then.
    /// - 64 MiB of memory for scrypt in a PKCS #8 key. In PKCS #12, scrypt is not supported.
    #[cfg(feature = "encrypted-keys")]
    pub fn passphrase(mut self, passphrase: impl Into<Secret>) -> Self {
        self.passphrase = Some(passphrase.into());
        self
    }

    /// Sets the server name to send (SNI) and to expect in the server's certificate. Default: the host of the address.
    /// Use this option if several addresses share a certificate, or if a host is given by its IP address.
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(ServerName::Name(name.into()));
        self
    }

    /// Sends no server name (SNI). See [`ServerName::Disabled`].
    pub fn without_server_name(mut self) -> Self {
        self.server_name = Some(ServerName::Disabled);
        self
    }

    /// The oldest version of TLS to accept. Default: TLS 1.2.
    pub fn min_version(mut self, version: TlsVersion) -> Self {
        self.min_version = version;
        self
    }

    /// Whether to verify the server's certificate. Read the warning at [`Verify::None`].
    pub fn verify(mut self, verify: Verify) -> Self {
        self.verify = verify;
        self
    }

    /// Checks the options, without reading files.
    pub(super) fn validate(&self) -> Result<(), TlsConfigError> {
        if cfg!(not(feature = "rustls")) {
            return Err(TlsConfigError::FeatureMissing);
        }
        if self.key.is_some() && self.certificate.is_none() {
            return Err(TlsConfigError::KeyWithoutCertificate);
        }
        #[cfg(feature = "rustls")]
        if self.rustls_config.is_some()
            && (!self.roots.is_empty()
                || !self.pins.is_empty()
                || self.passphrase.is_some()
                || self.certificate.is_some()
                || self.verify != Verify::default()
                || self.min_version != TlsVersion::default())
        {
            return Err(TlsConfigError::RustlsConfigConflict);
        }
        Ok(())
    }
}

impl Pem {
    pub(crate) fn file(path: impl AsRef<Path>) -> Self {
        let bytes: &[u8] = path.as_ref().as_os_str().as_encoded_bytes();
        // Errors show paths, so a key in place of its path must not count as one. The second marker is in base64.
        let has = |marker: &[u8]| bytes.windows(marker.len()).any(|it| it == marker);
        // DER in base64 begins with "M", and no key is shorter than 64 characters.
        let is_digit = |it: &u8| it.is_ascii_alphanumeric() || b"+/= \r\n".contains(it);
        let is_bare: bool = bytes.len() >= 64
            && bytes.starts_with(b"M")
            && bytes.iter().all(is_digit)
            && !path.as_ref().exists();
        match has(b"-----BEGIN ") || has(b"LS0tLS1CRUdJTi") || is_bare {
            true => Pem::memory(bytes.to_vec()),
            false => Pem::File(path.as_ref().to_owned()),
        }
    }

    fn memory(pem: impl Into<Secret>) -> Self {
        Pem::Memory(Arc::new(pem.into()), "PEM")
    }
}

/// Shows where the PEM comes from, for error messages.
impl fmt::Display for Pem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Pem::File(path) => NoControls(path.display()).fmt(f),
            Pem::Memory(_, name) => write!(f, "the {name} in memory"),
        }
    }
}

impl fmt::Debug for Pem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Pem::File(path) => path.fmt(f),
            Pem::Memory(..) => f.write_str("in memory"),
        }
    }
}
