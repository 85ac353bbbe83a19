//! Certificates and keys as deployments have them, made by the openssl program, on RabbitMQ.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use amqp_client::config::{Tls, Verify};
use amqp_client::error::TlsReason::{self, *};
use amqp_client::{ConnectOptions, Sasl, Uri};
use amqp_tests::pki::Certified;

use crate::node::{ClientCertificates, Listener, Node, connect};
use crate::openssl;

on_each_broker!(
    a_self_signed_server_certificate,
    a_server_certificate_without_alt_names,
    a_client_certificate_of_version_1,
    encrypted_keys,
);

const VERSIONS: [&str; 2] = ["['tlsv1.2']", "['tlsv1.3']"];
const RSA: &str = "RSA";
const P_256: &str = "EC -pkeyopt ec_paramgen_curve:P-256";
const P_384: &str = "EC -pkeyopt ec_paramgen_curve:P-384";
const PASSPHRASE: &str = "hunter&\u{fc}";

/// A directory with the authority `ca.pem`, and the keys `own.key` and `other.key`.
struct Files<'n> {
    node: &'n Node,
    directory: PathBuf,
}

impl<'n> Files<'n> {
    fn new(node: &'n Node, algorithm: &str) -> Self {
        let directory = tempfile::tempdir_in(node.broker.directory())
            .unwrap()
            .keep();
        let files = Files { node, directory };
        files.openssl(&format!("genpkey -algorithm {algorithm} -out own.key"));
        files.openssl(&format!("genpkey -algorithm {algorithm} -out other.key"));
        files.openssl(&format!("genpkey -algorithm {P_256} -out ca.key"));
        files.openssl("req -x509 -subj /CN=Authority -key ca.key -out ca.pem");
        files
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn openssl(&self, arguments: &str) -> String {
        openssl::run(&self.directory, arguments)
    }

    /// Makes `own.pem`, a certificate of version 1 for `own.key`.
    fn version_1(&self, name: &str) {
        let request = format!("req -new -subj /O=Tests/CN={name} -key own.key");
        let issue = "-CA ca.pem -CAkey ca.key -out own.pem";
        // From 3.2 on, OpenSSL makes version 1 only on request.
        if self.openssl("req -help").contains("-x509v1") {
            self.openssl(&format!("{request} -x509v1 -config /dev/null {issue}"));
        } else {
            self.openssl(&format!("{request} -out own.csr"));
            self.openssl(&format!("x509 -req -in own.csr {issue}"));
        }
        assert!(
            self.openssl("x509 -in own.pem -text")
                .contains("Version: 1")
        );
    }

    /// Makes `self-signed.pem` and `expired.pem` from `own.pem`.
    fn expired(&self, signer: &str) {
        // OpenSSL lets an authority sign only a certificate that is self-signed.
        self.openssl("x509 -in own.pem -signkey own.key -out self-signed.pem");
        let dates = match self.openssl("x509 -help").contains("-not_after") {
            true => "-not_before 20200101000000Z -not_after 20210101000000Z",
            false => "-days -1",
        };
        self.openssl(&format!(
            "x509 -in self-signed.pem {signer} {dates} -out expired.pem"
        ));
    }

    fn listener(&self, certificate: &str, key: &str, version: &'static str) -> Listener {
        let (certificate, key) = (self.path(certificate), self.path(key));
        Listener::new(Certified { certificate, key }).versions(version)
    }

    async fn serve(&self, certificate: &str, key: &str, version: &'static str) -> SocketAddr {
        self.node
            .listen(self.listener(certificate, key, version))
            .await
    }

    /// Opens a listener with `server.pem` that requires a client certificate from `ca.pem`.
    async fn serve_clients(&self, version: &'static str) -> SocketAddr {
        if !self.path("server.pem").exists() {
            self.openssl("req -x509 -subj /CN=localhost -key other.key -out server.pem");
        }
        let listener = self
            .listener("server.pem", "other.key", version)
            .client_certificates(ClientCertificates::Required)
            .authority(self.path("ca.pem"));
        self.node.listen(listener).await
    }

    fn trusting(&self, name: &str) -> Tls {
        Tls::new().ca_file(self.path(name))
    }

    fn pinning(&self, name: &str) -> Tls {
        Tls::new().pin_file(self.path(name))
    }

    fn client(&self, certificate: &str, key: &str) -> Tls {
        self.trusting("server.pem")
            .client_certificate_files(self.path(certificate), self.path(key))
    }
}

fn options(server: SocketAddr, tls: Tls) -> ConnectOptions {
    println!("{tls:?}");
    ConnectOptions::new()
        .address("localhost", server.port())
        .tls(tls)
}

async fn opens(options: ConnectOptions) {
    connect(options).await.unwrap().close().await.unwrap();
}

async fn accepted(server: SocketAddr, tls: Tls) {
    opens(options(server, tls)).await;
}

/// The broker takes the user from the certificate.
async fn logs_in(server: SocketAddr, tls: Tls) {
    opens(options(server, tls).mechanism(Sasl::External)).await;
}

async fn refused(server: SocketAddr, tls: Tls, reason: TlsReason) {
    crate::tls::refused(options(server, tls), reason, &[]).await;
}

async fn fails(server: SocketAddr, tls: Tls, says: &str) {
    let error = connect(options(server, tls.clone())).await.unwrap_err();
    let text = format!("{error:#} {error:?} {tls:?}");
    assert!(text.contains(says) && !text.contains("hunter"), "{text}");
}

async fn a_self_signed_server_certificate(node: &Node) {
    let files = Files::new(node, RSA);
    let make = "req -x509 -subj /CN=rabbit -addext subjectAltName=DNS:localhost";
    files.openssl(&format!("{make} -key own.key -out own.pem"));
    files.openssl(&format!("{make} -key other.key -out other.pem"));
    files.openssl(&format!(
        "{make} -key own.key -addext extendedKeyUsage=clientAuth -out client.pem"
    ));
    files.expired("-signkey own.key");
    assert!(files.openssl("x509 -in own.pem -text").contains("CA:TRUE"));
    let own = || files.trusting("own.pem");
    for version in VERSIONS {
        let server = files.serve("own.pem", "own.key", version).await;
        accepted(server, own()).await;
        // Beside a subjectAltName, the common name does not count.
        refused(server, own().server_name("rabbit"), WrongName).await;
        refused(server, files.trusting("other.pem"), CertificateInvalid).await;
        for (certificate, key, reason) in [
            ("own.pem", "other.key", WrongSignature),
            ("expired.pem", "own.key", CertificateExpired),
            ("client.pem", "own.key", CertificateInvalid),
        ] {
            let server = files.serve(certificate, key, version).await;
            refused(server, files.trusting(certificate), reason).await;
        }
    }
}

async fn a_server_certificate_without_alt_names(node: &Node) {
    for (algorithm, x509_version) in [(RSA, 1), (P_384, 1), (P_256, 3)] {
        let files = Files::new(node, algorithm);
        let make = "req -x509 -subj /CN=localhost -CA ca.pem -CAkey ca.key \
                    -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=clientAuth,serverAuth";
        match x509_version {
            1 => files.version_1("localhost"),
            _ => _ = files.openssl(&format!("{make} -key own.key -out own.pem")),
        }
        files.openssl(&format!("{make} -key other.key -out other.pem"));
        files.expired("-signkey own.key");
        let pinned = || files.pinning("own.pem");
        let trusted = || files.trusting("own.pem");
        let unverified = || Tls::new().verify(Verify::None);
        let wrong_pin = || files.pinning("other.pem");
        for version in VERSIONS {
            let server = files.serve("own.pem", "own.key", version).await;
            let impostor = files.serve("own.pem", "other.key", version).await;
            for tls in [pinned(), trusted(), unverified()] {
                accepted(server, tls.clone()).await;
                refused(impostor, tls, WrongSignature).await;
            }
            let second_pin = fs::read(files.path("own.pem")).unwrap();
            accepted(server, wrong_pin().pin_pem(second_pin)).await;
            accepted(server, pinned().server_name("rabbit")).await;
            refused(server, trusted().server_name("rabbit"), WrongName).await;
            fails(server, files.trusting("ca.pem"), "`Tls::pin_file`").await;
            for tls in [
                wrong_pin(),
                wrong_pin().verify(Verify::None),
                wrong_pin().ca_file(files.path("own.pem")),
                files.pinning("ca.pem"),
            ] {
                refused(server, tls, NotPinned).await;
            }
            let server = files.serve("expired.pem", "own.key", version).await;
            refused(server, files.pinning("expired.pem"), CertificateExpired).await;
            refused(server, files.trusting("expired.pem"), CertificateExpired).await;
        }
    }
}

async fn a_client_certificate_of_version_1(node: &Node) {
    let files = Files::new(node, P_256);
    files.version_1("guest");
    files.expired("-CA ca.pem -CAkey ca.key");
    for version in VERSIONS {
        let server = files.serve_clients(version).await;
        logs_in(server, files.client("own.pem", "own.key")).await;
        fails(
            server,
            files.client("own.pem", "other.key"),
            "belongs to the key",
        )
        .await;
        for certificate in ["expired.pem", "self-signed.pem"] {
            let tls = files.client(certificate, "own.key");
            refused(server, tls, ClientCertificateRefused).await;
        }
    }
}

async fn encrypted_keys(node: &Node) {
    let pkcs8 = "pkcs8 -topk8 -in own.key";
    let pkcs12 = "pkcs12 -export -in own.pem -inkey own.key";
    for (algorithm, version) in [RSA, P_256].into_iter().zip(VERSIONS) {
        let files = Files::new(node, algorithm);
        files.version_1("guest");
        let server = files.serve_clients(version).await;
        for (certificate, make, how) in [
            ("own.pem", pkcs8, ""),
            ("own.pem", pkcs8, "-outform DER"),
            ("own.pem", pkcs8, "-v2 des3"),
            ("own.pem", pkcs8, "-v2 aes128 -v2prf hmacWithSHA1"),
            ("own.pem", pkcs8, "-v1 PBE-SHA1-3DES"),
            ("own.pem", pkcs8, "-scrypt -scrypt_N 16"),
            ("own.pem", "pkey -traditional -in own.key", "-aes256"),
            // The default of OpenSSL 1.1.
            ("locked", pkcs12, "-legacy"),
            ("locked", pkcs12, "-certfile ca.pem"),
            // A key store may have certificates that are not of the chain.
            ("locked", pkcs12, "-certfile server.pem"),
        ] {
            files.openssl(&format!(
                "{make} {how} -passout pass:{PASSPHRASE} -out locked"
            ));
            let tls = || files.client(certificate, "locked");
            logs_in(server, tls().passphrase(PASSPHRASE)).await;
            fails(server, tls().passphrase("hunter"), "locked is wrong").await;
            fails(server, tls(), "locked is encrypted").await;
        }

        let uri = format!(
            "amqps://localhost:{}?cacertfile={1}/server.pem&certfile={1}/locked\
             &password=hunter%26%C3%BC&auth_mechanism=external",
            server.port(),
            files.directory.display(),
        );
        opens(serde_json::from_value::<Uri>(uri.into()).unwrap().into()).await;

        let trusting = || files.trusting("server.pem");
        let data = fs::read(files.path("locked")).unwrap();
        logs_in(
            server,
            trusting().client_pkcs12(data).passphrase(PASSPHRASE),
        )
        .await;
        // As tls-gen exports it without a password.
        files.openssl(&format!("{pkcs12} -passout pass: -out open.p12"));
        logs_in(
            server,
            trusting().client_pkcs12_file(files.path("open.p12")),
        )
        .await;
    }
}
