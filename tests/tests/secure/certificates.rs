//! Certificates and keys as people save them. `samples/make.sh` makes the samples.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use amqp_client::client::ClientEvent;
use amqp_client::config::Tls;
use amqp_client::error::TlsReason;
use amqp_client::rustls::crypto::{CryptoProvider, aws_lc_rs, ring};
use amqp_client::rustls::pki_types::pem::PemObject as _;
use amqp_client::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use amqp_client::rustls::server::WebPkiClientVerifier;
use amqp_client::rustls::sign::{CertifiedKey, SingleCertAndKey};
use amqp_client::rustls::version::TLS13;
use amqp_client::rustls::{RootCertStore, ServerConfig};
use amqp_client::{Client, ClientOptions, ConnectOptions, Connection};
use tempfile::TempDir;
use tokio_rustls::TlsAcceptor;

use crate::node::soon;
use crate::tls_settings::provider;
use amqp_tests::pki::{Authority, Certified, Validity};
use amqp_tests::process::{given, run_alone};

mod damaged;
mod keys;

type Chain = Vec<CertificateDer<'static>>;

/// The certificates that the server got from the client, or the client's error with its causes.
type Shaken = Result<Chain, String>;

fn text(path: &Path) -> String {
    fs::read_to_string(path).unwrap()
}

fn sample(name: &str) -> PathBuf {
    let samples: PathBuf = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/secure/samples");
    samples.join(name)
}

fn chain(pem: &str) -> Chain {
    let certificates = CertificateDer::pem_slice_iter(pem.as_bytes());
    certificates.map(Result::unwrap).collect()
}

/// A server that asks for a certificate from `clients`, and does not check its own.
pub(crate) fn server(files: &Certified, clients: &str) -> TlsAcceptor {
    let key: PrivateKeyDer<'_> = PrivateKeyDer::from_pem_file(&files.key).unwrap();
    let key = provider().key_provider.load_private_key(key).unwrap();
    let own: CertifiedKey = CertifiedKey::new(chain(&text(&files.certificate)), key);
    let mut roots: RootCertStore = RootCertStore::empty();
    roots.add_parsable_certificates(chain(clients));
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider());
    let config: ServerConfig = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier.allow_unauthenticated().build().unwrap())
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
    Arc::new(config).into()
}

pub(crate) async fn shake(server: &TlsAcceptor, tls: Tls) -> Shaken {
    let (near, far) = tokio::io::duplex(1 << 16);
    let options: ConnectOptions = ConnectOptions::new().address("localhost", 1).tls(tls);
    // On a busy machine, a debug build takes long to decrypt a store.
    let options = options.handshake_deadline(Duration::from_secs(60));
    let accept = async {
        let stream = server.accept(far).await.ok()?;
        let sent: Option<&[CertificateDer<'_>]> = stream.get_ref().1.peer_certificates();
        Some(sent.unwrap_or_default().to_vec())
    };
    let both = async { tokio::join!(Connection::open_over(near, options), accept) };
    let (opened, accepted) = soon("a handshake", both).await;
    accepted.ok_or_else(|| format!("{:#}", opened.unwrap_err()))
}

/// A root, a server, and a client with an intermediate authority. Collects the cases that go wrong.
struct Stage {
    _directory: TempDir,
    root: Authority,
    other_root: String,
    server: TlsAcceptor,
    /// The client's certificate, the intermediate one and the root.
    chain: [String; 3],
    key: String,
    wrong: Vec<String>,
}

impl Stage {
    fn new() -> Self {
        let directory: TempDir = TempDir::new().unwrap();
        let other: Authority = Authority::new("Other", directory.path());
        let root: Authority = Authority::new("Root", directory.path());
        let middle: Authority = root.intermediate("Middle");
        let client: Certified = middle.client("guest");
        let own: String = text(&client.certificate);
        Stage {
            _directory: directory,
            other_root: other.ca_pem().to_owned(),
            server: server(&root.server(&["localhost"], Validity::Now), root.ca_pem()),
            chain: [&own, middle.ca_pem(), root.ca_pem()].map(str::to_owned),
            key: text(&client.key),
            root,
            wrong: Vec::new(),
        }
    }

    fn trusting(&self) -> Tls {
        Tls::new().ca_pem(self.root.ca_pem())
    }

    fn serve_samples(&mut self, certificate: &str, clients: &str) {
        let (certificate, key) = (sample(certificate), sample("p256.key"));
        self.server = server(&Certified { certificate, key }, &text(&sample(clients)));
    }

    /// Expects a handshake in which the client sends these certificates.
    async fn works(&mut self, case: &str, tls: Tls, sent: &str) {
        match shake(&self.server, tls).await {
            Ok(got) if got == chain(sent) => {}
            Ok(_) => self.wrong.push(format!("{case}: another chain")),
            Err(error) => self.wrong.push(format!("{case}: {error}")),
        }
    }

    /// Expects an error of one line that has these texts, and no part of a key.
    async fn fails(&mut self, case: &str, tls: Tls, says: &[&str]) {
        let shaken: Shaken = shake(&self.server, tls).await;
        let error: String = shaken.err().unwrap_or("no error".to_owned());
        let key: &str = self.key.lines().nth(2).unwrap();
        let is_clean: bool = ["\n", "OtherError", key]
            .iter()
            .all(|it| !error.contains(it));
        if !is_clean || !says.iter().all(|part| error.contains(part)) {
            self.wrong.push(format!("{case}: {error}"));
        }
    }

    fn end(self) {
        assert!(self.wrong.is_empty(), "{}", self.wrong.join("\n"));
    }
}

/// The same PEM, as editors, configuration files and secret stores keep it.
fn forms(pem: &str) -> Vec<(&'static str, Vec<u8>)> {
    let utf16 = |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
        let text: String = format!("\u{feff}{}", pem.replace('\n', "\r\n"));
        text.encode_utf16().flat_map(bytes).collect()
    };
    let known = pem.replace("ENCRYPTED ", "");
    let der = <(_, Vec<u8>)>::pem_slice_iter(known.as_bytes()).flat_map(|it| it.unwrap().1);
    let is_body = |line: &&str| !line.starts_with('-');
    let bodies: Vec<&str> = pem.lines().filter(is_body).collect();
    let before = |text: &str| pem.replace("-----BEGIN", &format!("{text}-----BEGIN"));
    #[rustfmt::skip]
    let mut forms: Vec<(&str, Vec<u8>)> = vec![
        ("clean", pem.into()),
        ("BOM", format!("\u{feff}{pem}").into()),
        ("joined files with a BOM each", before("\u{feff}").into()),
        ("CRLF", pem.replace('\n', "\r\n").into()),
        ("UTF-16LE", utf16(u16::to_le_bytes)),
        ("UTF-16BE", utf16(u16::to_be_bytes)),
        ("indented", format!("  {}", pem.replace('\n', "\n \t")).into()),
        ("no-break spaces", pem.replace(' ', "\u{a0}").replace('\n', "\n\u{a0}").into()),
        ("no newline between", pem.replace("-----\n-----", "----------").into()),
        ("spaces for newlines", pem.replace('\n', " ").into()),
        ("no newlines", pem.replace('\n', "").into()),
        ("text around", (before("Bag Attributes\n0 s:CN = T\u{fc}r\n---\n# END OF LIST\n") + "Regards").into()),
        ("literal \\n", pem.replace('\n', "\\n").into()),
        ("JSON string", format!("\"{}\"", pem.replace('\n', "\\r\\n").replace('/', "\\/")).into()),
        ("DER", der.collect()),
        ("base64 of the file", base64(pem.as_bytes()).into()),
    ];
    if pem.matches("BEGIN").count() == 1 {
        forms.push(("no markers", bodies.join("\n").into()));
    }
    forms
}

fn base64(bytes: &[u8]) -> String {
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let group = |three: &[u8]| -> [char; 4] {
        let byte = |at: usize| three.get(at).copied().unwrap_or(0);
        let bits: usize = u32::from_be_bytes([0, byte(0), byte(1), byte(2)]) as usize;
        [0, 1, 2, 3].map(|at: usize| match at <= three.len() {
            true => DIGITS[bits >> (18 - 6 * at) & 63].into(),
            false => '=',
        })
    };
    bytes.chunks(3).flat_map(group).collect()
}

#[tokio::test]
async fn each_form_gives_the_result_of_the_clean_one() {
    let mut stage: Stage = Stage::new();
    let (root, other) = (stage.chain[2].clone(), stage.other_root.clone());
    for bundle in [root.clone(), root.clone() + &other, other + &root] {
        for (form, bytes) in forms(&bundle) {
            let tls: Tls = Tls::new().ca_pem(bytes);
            stage.works(&format!("CA, {form}"), tls, "").await;
        }
    }
    let (own, key) = (stage.chain[..2].concat(), stage.key.clone());
    for (form, bytes) in forms(&own) {
        let tls: Tls = stage.trusting().client_certificate_pem(bytes, &*key);
        stage.works(&format!("chain, {form}"), tls, &own).await;
    }
    for (form, bytes) in forms(&key) {
        let tls: Tls = stage.trusting().client_certificate_pem(&*own, bytes);
        stage.works(&format!("key, {form}"), tls, &own).await;
    }
    stage.end();
}

#[tokio::test]
async fn the_order_of_certificates_and_key_does_not_matter() {
    let mut stage: Stage = Stage::new();
    let (all, key) = (stage.chain.concat(), stage.key.clone());
    for order in [[2, 1, 0], [2, 0, 1], [1, 0, 2], [0, 2, 1]] {
        let given: String = order.map(|at: usize| &*stage.chain[at]).concat();
        let tls: Tls = stage.trusting().client_certificate_pem(given, &*key);
        stage.works(&format!("{order:?}"), tls, &all).await;
    }
    let (key_first, key_last) = (key.clone() + &all, all.clone() + &key);
    let pem = |a: &str, b: &str| stage.trusting().client_certificate_pem(a, b);
    let as_paths: Tls = stage.trusting().client_certificate_files(&all, &key);
    let bare: String = key.lines().filter(|it| !it.starts_with('-')).collect();
    let as_bare_path: Tls = stage.trusting().client_certificate_files(&all, &bare);
    for (case, tls) in [
        ("base64 in place of a path", as_bare_path),
        ("key first", pem(&key_first, &key_first)),
        ("key last", pem(&key_last, &key_last)),
        ("swapped", pem(&key, &all)),
        ("PEM in place of paths", as_paths),
    ] {
        assert!(!format!("{tls:?}").contains(&bare[..60]), "{case}");
        stage.works(case, tls, &all).await;
    }
    stage.end();
}

#[tokio::test]
async fn a_damaged_certificate_is_never_skipped() {
    let mut stage: Stage = Stage::new();
    let (good, other) = (stage.chain[2].clone(), stage.other_root.clone());
    let lines: Vec<&str> = other.split_inclusive('\n').collect();
    let without = |at: usize| [&lines[..at], &lines[at + 1..]].concat().concat();
    for (case, damaged) in [
        ("no BEGIN", without(0)),
        ("a line lost", without(3)),
        ("no END", without(lines.len() - 1)),
        ("no markers", lines[1..lines.len() - 1].concat()),
        ("a dash lost", other[1..].to_owned()),
        ("long dashes", other.replace("-----", "\u{2014}\u{2013}")),
        ("misspelled", other.replace("CERTIFICATE", "CERTIFCATE")),
        ("quoted", other.replace('\n', "\n> ")),
        ("cut", other[..20].to_owned()),
    ] {
        for bundle in [format!("{good}{damaged}"), format!("{damaged}{good}")] {
            let tls: Tls = Tls::new().ca_pem(&*bundle);
            stage.fails(case, tls, &["is malformed: "]).await;
            let own: String = stage.chain[..2].concat() + &bundle;
            let tls: Tls = stage.trusting().client_certificate_pem(own, &*stage.key);
            stage.fails(case, tls, &["is malformed: "]).await;
        }
    }
    let tls: Tls = Tls::new().ca_pem(format!("{good}{}{good}", without(3)));
    stage.fails("the place", tls, &["section 2 "]).await;
    stage.end();
}

#[tokio::test]
async fn an_authority_that_is_commented_out_is_not_trusted() {
    let mut stage: Stage = Stage::new();
    let (root, other) = (stage.chain[2].clone(), stage.other_root.clone());
    let commented: String = root.lines().map(|line| format!("# {line}\n")).collect();
    let tls: Tls = Tls::new().ca_pem(commented + &other);
    stage.fails("comment", tls, &["is not trusted"]).await;
    let tls: Tls = Tls::new().ca_pem(format!("{other}OFF{root}"));
    stage.fails("prefix", tls, &["is malformed"]).await;
    stage.end();
}

#[tokio::test]
async fn a_file_that_cannot_be_used_names_the_remedy() {
    let mut stage: Stage = Stage::new();
    let encrypted: [&str; 2] = ["is encrypted", "`Tls::passphrase`"];
    #[rustfmt::skip]
    let files: [(&str, &str, [&str; 2]); 11] = [
        ("self-signed.pem", "encrypted-pkcs1.key", encrypted),
        ("self-signed.pem", "encrypted-pkcs8.key", encrypted),
        ("self-signed.pem", "encrypted-pkcs8.der", encrypted),
        ("client.p12", "client.p12", encrypted),
        ("bundle.p7b", "p256.key", ["is in PKCS#7", "openssl pkcs7"]),
        ("bundle-der.p7b", "p256.key", ["is in PKCS#7", "-inform DER"]),
        ("self-signed.pem", "slow.key", ["1,000,000 iterations", "openssl pkcs8"]),
        ("slow.p12", "slow.p12", ["1,000,000 iterations", "openssl pkcs12"]),
        ("self-signed.pem", "camellia.key", ["unsupported", "openssl pkcs8"]),
        ("p521.pem", "p256.key", ["no certificate in", "belongs to the key in"]),
        ("self-signed.pem", "p256.key\n", ["cannot read", "p256.key\\n"]),
    ];
    for (certificate, key, says) in files {
        let tls: Tls =
            (stage.trusting()).client_certificate_files(sample(certificate), sample(key));
        let case: String = format!("{certificate} {key}");
        stage.fails(&case, tls, &says).await;
    }
    let trusted: String = stage.chain[2].replace("CERT", "TRUSTED CERT");
    let tls: Tls = Tls::new().ca_pem(trusted);
    stage.fails("trust settings", tls, &["openssl x509"]).await;
    let tls: Tls = Tls::new().ca_pem(*b"\xfe\xed\xfe\xed\0\0\0\x02");
    stage.fails("JKS", tls, &["keytool"]).await;
    let tls: Tls = Tls::new().ca_pem(*b"\xce\xce\xce\xce\0\0\0\x02");
    stage.fails("JCEKS", tls, &["keytool"]).await;
    stage.end();
}

#[tokio::test]
async fn a_server_certificate_that_cannot_be_used_names_the_remedy() {
    let mut stage: Stage = Stage::new();
    #[rustfmt::skip]
    let servers: [(&str, &str, &[&str]); 5] = [
        ("self-signed.pem", "self-signed.pem", &[]),
        ("own-ca.pem", "p521.pem", &["is marked as a certificate authority", "`Tls::ca_file`"]),
        ("v1.pem", "own-ca.pem", &["X.509 version 1", "`Tls::pin_file`"]),
        ("common-name-only.pem", "own-ca.pem", &["no subjectAltName", "`Tls::pin_file`"]),
        ("by-p521.pem", "p521.pem", &[]),
    ];
    for (name, ca, says) in servers {
        stage.serve_samples(name, "self-signed.pem");
        let tls: Tls = Tls::new().ca_file(sample(ca));
        match says {
            [] => stage.works(name, tls, "").await,
            says => stage.fails(name, tls, says).await,
        }
    }
    stage.end();
}

#[tokio::test]
async fn the_default_provider_has_p_521_and_post_quantum_key_exchange() {
    let mut stage = Stage::new();
    stage.serve_samples("self-signed.pem", "p521.pem");
    let only_post_quantum = CryptoProvider {
        kx_groups: vec![aws_lc_rs::kx_group::X25519MLKEM768],
        ..aws_lc_rs::default_provider()
    };
    let resolver = stage.server.config().cert_resolver.clone();
    let config = ServerConfig::builder_with_provider(only_post_quantum.into())
        .with_protocol_versions(&[&TLS13])
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(resolver);
    stage.server = Arc::new(config).into();

    let tls = Tls::new().ca_file(sample("self-signed.pem"));
    let tls = tls.client_certificate_files(sample("p521.pem"), sample("p521.key"));
    stage.works("post-quantum", tls, "").await;
    stage.end();
}

/// An installed provider holds for the whole process.
#[tokio::test]
#[allow(deprecated, reason = "rustls advises against ring from 0.23.48 on")]
async fn ring_works_and_names_the_remedy_for_p_521() {
    if given().is_none() {
        return run_alone(
            "certificates::ring_works_and_names_the_remedy_for_p_521",
            "",
        )
        .await;
    }
    ring::default_provider().install_default().unwrap();
    let mut stage = Stage::new();
    let own = stage.chain[..2].concat();
    let tls = stage.trusting().client_certificate_pem(&*own, &*stage.key);
    stage.works("P-256", tls, &own).await;

    let tls = stage.trusting();
    let tls = tls.client_certificate_files(sample("p521.pem"), sample("p521.key"));
    stage.fails("key", tls, &["curve P-521", "`aws-lc`"]).await;
    stage.serve_samples("by-p521.pem", "self-signed.pem");
    let tls = Tls::new().ca_file(sample("p521.pem"));
    stage.fails("authority", tls, &["P-521", "`aws-lc`"]).await;
    stage.end();
}

#[tokio::test]
async fn a_pin_is_the_whole_certificate_with_its_dates() {
    let mut stage = Stage::new();
    let early = stage.root.server(&["localhost"], Validity::Future);
    stage.server = server(&early, stage.root.ca_pem());
    let tls = Tls::new().pin_file(&early.certificate);
    stage.fails("early", tls, &["not valid yet"]).await;
    stage
        .fails("empty", Tls::new().pin_pem(""), &["no certificate"])
        .await;
    stage.serve_samples("v1.pem", "self-signed.pem");
    let tls = Tls::new().pin_file(sample("own-ca.pem"));
    stage.fails("same key", tls, &["not a pinned one"]).await;
    stage.end();
}

#[tokio::test]
async fn a_store_from_keytool_has_the_key_and_what_to_trust() {
    let mut stage = Stage::new();
    stage.serve_samples("own-ca.pem", "keytool.pem");
    let store = sample("keytool.p12");
    let tls = Tls::new().ca_file(&store).client_pkcs12_file(&store);
    let sent = text(&sample("keytool.pem"));
    stage.works("store", tls.passphrase("sample"), &sent).await;
    stage.end();
}

#[tokio::test]
async fn each_form_of_an_encrypted_file_is_read() {
    let mut stage = Stage::new();
    stage.serve_samples("own-ca.pem", "self-signed.pem");
    let own = text(&sample("self-signed.pem"));
    let trusting = Tls::new()
        .ca_file(sample("own-ca.pem"))
        .passphrase("sample");
    let key = text(&sample("encrypted-pkcs8.key"));
    for (form, bytes) in forms(&(key + &own)) {
        let tls = trusting
            .clone()
            .client_certificate_pem(bytes.clone(), bytes);
        stage.works(form, tls, &own).await;
    }
    let store = fs::read(sample("client.p12")).unwrap();
    for bytes in [base64(&store).into(), [&store[..], b"\r\n"].concat()] {
        let tls = trusting.clone().client_pkcs12(bytes);
        stage.works("PKCS #12", tls, &own).await;
    }
    stage.end();
}

#[tokio::test]
async fn errors_about_pkcs12_do_not_mislead() {
    let mut stage = Stage::new();
    for (file, passphrase, says) in [
        ("no-key.p12", "sample", "there is no private key in"),
        ("client.p12", "wrong", "PKCS #12 data in memory is wrong"),
    ] {
        let data = fs::read(sample(file)).unwrap();
        let tls = stage.trusting().client_pkcs12(data).passphrase(passphrase);
        stage.fails(file, tls, &[says]).await;
    }
    stage.end();
}

/// One of these changes sets scrypt's cost to 0, at which the crate `pkcs5` panics.
#[tokio::test]
async fn damaged_parameters_of_an_encrypted_key_are_an_error() {
    let mut stage = Stage::new();
    let own = text(&sample("self-signed.pem"));
    let key = fs::read(sample("scrypt.der")).unwrap();
    for at in (0..70).filter(|at| key[*at] != 0) {
        let mut damaged = key.clone();
        damaged[at] = 0;
        let tls = stage.trusting().client_certificate_pem(&*own, damaged);
        stage
            .fails(
                &format!("byte {at}"),
                tls.passphrase("sample"),
                &["in memory"],
            )
            .await;
    }
    stage.end();
}

/// Like a proxy whose broker is down, the server asks for a certificate, and then hangs up without an alert.
#[tokio::test]
async fn a_certificate_that_only_seems_refused_is_tried_again() {
    let stage: Stage = Stage::new();
    let tls: Tls = (stage.trusting()).client_certificate_pem(stage.chain.concat(), &*stage.key);
    let open = move |options: ConnectOptions| {
        let (near, far) = tokio::io::duplex(1 << 16);
        let accept = stage.server.accept(far);
        async {
            tokio::join!(Connection::open_over(near, options), async {
                drop(accept.await)
            })
            .0
        }
    };
    let connect: ConnectOptions = ConnectOptions::new().address("localhost", 1).tls(tls);
    let options: ClientOptions = ClientOptions::new(connect).open_with(open);
    let mut events = options.events();
    let event: ClientEvent = tokio::select! {
        ended = Client::connect(options) => panic!("{ended:?}"),
        event = soon("an attempt", events.recv()) => event.unwrap(),
    };
    let ClientEvent::AttemptFailed { error, .. } = event else {
        panic!("{event:?}");
    };
    assert_eq!(
        error.tls().unwrap().reason(),
        TlsReason::ClientCertificateRefused
    );
}
