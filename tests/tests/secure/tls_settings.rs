//! TLS without a broker: invalid settings, and scripted servers.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use amqp_broker::Broker;
use amqp_client::config::{ConfigError, Tls, TlsConfigError, TlsVersion, Verify};
use amqp_client::error::{AttemptError, Error, ErrorKind, Phase, TlsReason};
use amqp_client::rustls::{self, ClientConfig, RootCertStore, ServerConfig, crypto};
use amqp_client::{ConnectOptions, Connection};
use amqp_tests::peer::{Greeting, Peer};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::node::{connect, soon, works};
use amqp_tests::pki::{Authority, Certified, Validity};

const KEY: &str = "MC4CAQAwBQYDK2VwBCIEIP0secret0secret0secret0secret0secret0secre";

fn options(tls: Tls) -> ConnectOptions {
    // Nobody listens: the options are checked before the client connects.
    ConnectOptions::new().address("127.0.0.1", 1).tls(tls)
}

async fn config_error(tls: Tls) -> (TlsConfigError, String) {
    let error = connect(options(tls)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config, "{error}");
    let text = format!("{error:#}");
    let source = std::error::Error::source(&error).unwrap();
    match source.downcast_ref::<ConfigError>() {
        Some(ConfigError::Tls(error)) => (error.clone(), text),
        _ => panic!("{error}"),
    }
}

fn says(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in: {text}");
    }
}

#[tokio::test]
async fn missing_and_invalid_files() {
    let directory = TempDir::new().unwrap();
    let authority = Authority::new("The tests", directory.path());
    let client = authority.client("guest");
    let missing = directory.path().join("missing.pem");
    let missing_says = missing.display().to_string();
    let trusting = || Tls::new().ca_pem(authority.ca_pem());

    for tls in [
        Tls::new().ca_file(&missing),
        trusting().client_certificate_files(&missing, &client.key),
        trusting().client_certificate_files(&client.certificate, &missing),
    ] {
        let (error, text) = config_error(tls).await;
        assert!(matches!(error, TlsConfigError::File { .. }), "{text}");
        says(&text, &["cannot read", &missing_says]);
    }
    for tls in [
        Tls::new().ca_file(&client.key),
        Tls::new().ca_pem(""),
        trusting().client_certificate_files(&client.key, &client.key),
    ] {
        let (error, text) = config_error(tls).await;
        assert!(
            matches!(error, TlsConfigError::NoCertificate { .. }),
            "{text}"
        );
    }
    let tls = trusting().client_certificate_files(&client.certificate, &client.certificate);
    let (error, text) = config_error(tls).await;
    assert!(matches!(error, TlsConfigError::NoKey { .. }), "{text}");
    says(
        &text,
        &[
            "no unencrypted private key",
            &client.certificate.display().to_string(),
        ],
    );

    let other = authority.client("other");
    let tls = trusting().client_certificate_files(&client.certificate, &other.key);
    let (error, text) = config_error(tls).await;
    assert!(
        matches!(error, TlsConfigError::ClientCertificate { .. }),
        "{text}"
    );
}

/// The error about a key that is not valid PEM must not quote the key.
#[tokio::test]
async fn a_malformed_key_stays_secret() {
    let directory = TempDir::new().unwrap();
    let authority = Authority::new("The tests", directory.path());
    let certificate = std::fs::read(authority.client("guest").certificate).unwrap();
    for key in [
        // PEM from an environment variable that has lost its line breaks.
        format!("-----BEGIN PRIVATE KEY-----{KEY}-----END PRIVATE KEY-----"),
        format!("-----BEGIN PRIVATE KEY {KEY}\n-----END PRIVATE KEY-----\n"),
        format!("-----BEGIN PRIVATE KEY-----\n{KEY}\n"),
        format!("-----BEGIN PRIVATE KEY-----\n{KEY}!\n-----END PRIVATE KEY-----\n"),
        format!("-----BEGIN PRIVATE KEY-----\n{KEY}\n-----END PRIVATE KEY-----\n"),
        KEY.to_owned(),
    ] {
        let tls = Tls::new().ca_pem(authority.ca_pem());
        let tls = tls.client_certificate_pem(certificate.clone(), key.as_str());
        let settings = format!("{tls:?}");
        let error = connect(options(tls)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config, "{error}");
        for text in [
            settings,
            format!("{error}"),
            format!("{error:?}"),
            all_sources(&error),
        ] {
            assert!(!text.contains("secret"), "{text}");
            let bytes = format!("{:?}", b"secret");
            assert!(!text.contains(bytes.trim_matches(['[', ']'])), "{text}");
        }
    }
}

fn all_sources(error: &dyn std::error::Error) -> String {
    let own = format!("{error} {error:?}");
    match error.source() {
        Some(source) => own + &all_sources(source),
        None => own,
    }
}

#[tokio::test]
async fn settings_that_do_not_go_together() {
    let directory = TempDir::new().unwrap();
    let authority = Authority::new("The tests", directory.path());
    let ready = || Tls::from_rustls(ready_config(&authority));
    for tls in [
        ready().ca_file("ca.pem"),
        ready().pin_file("server.pem"),
        ready().passphrase("sample"),
        ready().verify(Verify::None),
        ready().min_version(TlsVersion::V1_3),
        ready().client_certificate_files("c", "k"),
    ] {
        assert_eq!(
            config_error(tls).await.0,
            TlsConfigError::RustlsConfigConflict
        );
    }
    let uri = "amqps://127.0.0.1:1?keyfile=client.key";
    let error = connect(ConnectOptions::try_from(uri).unwrap())
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    says(
        &format!("{error:#}"),
        &["a client key needs a client certificate"],
    );
}

#[tokio::test]
async fn an_invalid_server_name_is_refused() {
    let tls = Tls::new().verify(Verify::None).server_name("not a name");
    let (error, text) = config_error(tls).await;
    assert_eq!(
        error,
        TlsConfigError::ServerName {
            name: "not a name".to_owned()
        }
    );
    says(&text, &["`not a name`"]);
}

// ----- servers -----

fn der(files: &Certified) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
    let chain = CertificateDer::pem_file_iter(&files.certificate).unwrap();
    (
        chain.map(Result::unwrap).collect(),
        PrivateKeyDer::from_pem_file(&files.key).unwrap(),
    )
}

pub(crate) fn provider() -> Arc<crypto::CryptoProvider> {
    Arc::new(crypto::aws_lc_rs::default_provider())
}

fn ready_config(authority: &Authority) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    let ca = CertificateDer::from_pem_slice(authority.ca_pem().as_bytes()).unwrap();
    roots.add(ca).unwrap();
    let builder = ClientConfig::builder_with_provider(provider());
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    Arc::new(builder.with_root_certificates(roots).with_no_client_auth())
}

pub(crate) fn server_config(files: &Certified) -> Arc<ServerConfig> {
    let (chain, key) = der(files);
    let builder = ServerConfig::builder_with_provider(provider());
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let builder = builder.with_no_client_auth();
    Arc::new(builder.with_single_cert(chain, key).unwrap())
}

/// A scripted peer with TLS, by the client's version of rustls, and the server name that the client asked for.
async fn tls_peer(listener: &TcpListener, files: &Certified) -> (Peer<TlsServer>, Option<String>) {
    let (stream, _) = listener.accept().await.unwrap();
    let start = tokio_rustls::LazyConfigAcceptor::new(Default::default(), stream);
    let start = start.await.unwrap();
    let hello = start.client_hello();
    assert!(hello.alpn().is_none(), "the client offers ALPN");
    let name = hello.server_name().map(str::to_owned);
    let stream = start.into_stream(server_config(files)).await.unwrap();
    (Peer::new(stream), name)
}

type TlsServer = tokio_rustls::server::TlsStream<TcpStream>;

/// Opens a connection to a scripted TLS server and closes it. Returns the server name that the client asked for.
async fn name_asked_for(host: &str, files: &Certified, tls: Tls) -> Option<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let client = tokio::spawn(Connection::open(
        ConnectOptions::new().address(host, port).tls(tls),
    ));
    let (mut peer, name) = soon("a client", tls_peer(&listener, files)).await;
    peer.handshake(Greeting::default()).await;
    let connection = soon("a connection", client).await.unwrap().unwrap();
    let close = tokio::spawn(async move { connection.close().await });
    peer.accept_close().await;
    drop(peer);
    soon("the close", close).await.unwrap().unwrap();
    name
}

async fn broker_in_memory(authority: &Authority) -> Broker {
    let config = server_config(&authority.server(&["127.0.0.1"], Validity::Now));
    Broker::builder().tls(config).start().await.unwrap()
}

fn trusting(broker: &Broker, authority: &Authority) -> ConnectOptions {
    let options = ConnectOptions::try_from(broker.url()).unwrap();
    options.tls(Tls::new().ca_file(authority.ca()))
}

#[tokio::test]
async fn the_broker_in_memory() {
    let directory = TempDir::new().unwrap();
    let authority = Authority::new("The tests", directory.path());
    let broker = broker_in_memory(&authority).await;
    let connection = works(trusting(&broker, &authority)).await;
    connection.close().await.unwrap();

    let elsewhere = TempDir::new().unwrap();
    let stranger = Authority::new("Others", elsewhere.path());
    assert!(connect(trusting(&broker, &stranger)).await.is_err());
}

/// The random numbers of a provider that the program has installed.
#[derive(Debug)]
struct Counted {
    random: &'static dyn crypto::SecureRandom,
    uses: AtomicUsize,
}

impl crypto::SecureRandom for Counted {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), crypto::GetRandomFailed> {
        self.uses.fetch_add(1, Ordering::Relaxed);
        self.random.fill(bytes)
    }
}

#[tokio::test]
async fn an_installed_provider_is_used() {
    let provider = crypto::CryptoProvider::clone(&provider());
    let counted: &Counted = Box::leak(Box::new(Counted {
        random: provider.secure_random,
        uses: AtomicUsize::new(0),
    }));
    let installed = crypto::CryptoProvider {
        secure_random: counted,
        ..provider
    };
    // The other tests of this process get it too. It works like the default one.
    installed.install_default().unwrap();

    let directory = TempDir::new().unwrap();
    let authority = Authority::new("The tests", directory.path());
    let broker = broker_in_memory(&authority).await;
    let connection = works(trusting(&broker, &authority)).await;
    connection.close().await.unwrap();
    assert!(counted.uses.load(Ordering::Relaxed) > 0);
}

#[tokio::test]
async fn the_server_name_that_is_sent() {
    let directory = TempDir::new().unwrap();
    let authority = Authority::new("The tests", directory.path());
    let server = authority.server(&["localhost", "127.0.0.1", "rabbit.example"], Validity::Now);
    let ready = || Tls::from_rustls(ready_config(&authority));
    let usual = || Tls::new().ca_file(authority.ca());
    for tls in [usual(), ready()] {
        assert_eq!(
            name_asked_for("localhost", &server, tls).await.as_deref(),
            Some("localhost")
        );
    }
    for tls in [usual(), ready()] {
        // An IP address cannot be sent as a server name (RFC 6066).
        assert_eq!(name_asked_for("127.0.0.1", &server, tls).await, None);
    }
    for tls in [usual(), ready()] {
        let tls = tls.server_name("rabbit.example");
        let name = name_asked_for("127.0.0.1", &server, tls).await;
        assert_eq!(name.as_deref(), Some("rabbit.example"));
    }
    for tls in [usual(), ready()] {
        let tls = tls.without_server_name();
        assert_eq!(name_asked_for("localhost", &server, tls).await, None);
    }
}

/// A new certificate, or another authority, applies from the next connection on.
#[tokio::test]
async fn files_are_read_for_each_connection() {
    let directory = TempDir::new().unwrap();
    let old = Authority::new("Old", directory.path());
    let tls = Tls::new().ca_file(old.ca());
    let server = old.server(&["localhost"], Validity::Now);
    name_asked_for("localhost", &server, tls.clone()).await;
    let new = Authority::new("New", directory.path());
    assert_eq!(new.ca(), old.ca());
    let server = new.server(&["localhost"], Validity::Now);
    name_asked_for("localhost", &server, tls).await;
}

/// As in an empty container. The variables that hide the authorities need a process of their own.
#[tokio::test]
async fn a_platform_without_authorities_is_told_where_to_name_one() {
    const CHILD: &str = "AMQP_TESTS_NO_AUTHORITIES_CHILD";
    if std::env::var_os(CHILD).is_some() {
        let (error, text) = config_error(Tls::new()).await;
        assert!(
            matches!(error, TlsConfigError::PlatformRoots { .. }),
            "{text}"
        );
        return says(
            &text,
            &["`Tls::ca_file`", "`cacertfile`", "`SSL_CERT_FILE`"],
        );
    }
    let empty = TempDir::new().unwrap();
    let child = Command::new(std::env::current_exe().unwrap())
        .arg("a_platform_without_authorities_is_told_where_to_name_one")
        .env(CHILD, "1")
        .env("SSL_CERT_DIR", empty.path())
        .env_remove("SSL_CERT_FILE")
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&child.stdout);
    assert!(said.contains("1 passed"), "{said}");
}

/// `SSL_CERT_FILE` can name the platform's authorities, so that the test needs a process with that variable.
#[tokio::test]
async fn the_platforms_authorities() {
    const CHILD: &str = "AMQP_TESTS_PLATFORM_CHILD";
    match std::env::var_os(CHILD) {
        None => {
            let directory = TempDir::new().unwrap();
            let authority = Authority::new("The tests", directory.path());
            authority.server(&["localhost"], Validity::Now);
            // With the byte order mark of a Windows editor.
            std::fs::write(authority.ca(), format!("\u{feff}{}", authority.ca_pem())).unwrap();
            let child = Command::new(std::env::current_exe().unwrap())
                .args(["--exact", "tls_settings::the_platforms_authorities"])
                .env(CHILD, directory.path())
                .env("SSL_CERT_FILE", authority.ca())
                .env_remove("SSL_CERT_DIR")
                .output()
                .unwrap();
            let said = String::from_utf8_lossy(&child.stdout);
            assert!(
                child.status.success() && said.contains("1 passed"),
                "{said}"
            );
        }
        Some(directory) => {
            let file = |end: &str| {
                let files = std::fs::read_dir(Path::new(&directory)).unwrap();
                let mut files = files.map(|file| file.unwrap().path());
                let is_it = |path: &std::path::PathBuf| {
                    path.to_string_lossy().ends_with(end) && !path.ends_with("ca.pem")
                };
                files.find(is_it).unwrap()
            };
            let server = Certified {
                certificate: file(".pem"),
                key: file(".key"),
            };
            // Twice, because the authorities are cached for the second time.
            name_asked_for("localhost", &server, Tls::new()).await;
            name_asked_for("localhost", &server, Tls::new()).await;
        }
    }
}

/// Connects with TLS to a server that does this with each connection. Returns the client's error.
async fn attempt<F>(
    act: impl Fn(TcpStream) -> F + Send + 'static,
    change: impl FnOnce(ConnectOptions) -> ConnectOptions,
) -> Error
where
    F: Future<Output = ()> + Send,
{
    let directory = TempDir::new().unwrap();
    let authority = Authority::new("The tests", directory.path());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        act(stream).await;
    });
    let options = ConnectOptions::new().address("127.0.0.1", port);
    let options = options.tls(Tls::new().ca_file(authority.ca()));
    connect(change(options)).await.unwrap_err()
}

#[tokio::test]
async fn a_server_that_is_silent_in_the_tls_handshake() {
    let deadline = Duration::from_millis(700);
    let silent = async |_open: TcpStream| std::future::pending().await;
    let error = attempt(silent, |options| options.handshake_deadline(deadline)).await;
    assert_eq!(error.kind(), ErrorKind::Connect, "{error}");
    match &error.attempts()[0].error {
        AttemptError::Timeout {
            phase: Phase::Tls,
            after,
        } => {
            assert_eq!(*after, deadline);
        }
        other => panic!("{other}"),
    }
}

#[tokio::test]
async fn a_server_that_ends_the_tls_handshake() {
    let ends = async |mut stream: TcpStream| drop(stream.read(&mut [0; 16]).await);
    let error = attempt(ends, |options| options).await;
    assert_eq!(error.kind(), ErrorKind::Tls, "{error}");
    assert_eq!(
        error.tls().unwrap().reason(),
        TlsReason::Transport,
        "{error}"
    );
}

#[tokio::test]
async fn a_server_that_speaks_something_else() {
    let greets = async |mut stream: TcpStream| {
        let _ = stream.write_all(b"220 mail.example ESMTP\r\n").await;
        let _ = stream.read(&mut [0; 1024]).await;
    };
    let error = attempt(greets, |options| options).await;
    assert_eq!(error.kind(), ErrorKind::Tls, "{error}");
    assert_eq!(error.tls().unwrap().reason(), TlsReason::NotTls, "{error}");
    says(&format!("{error:#}"), &["does not speak TLS on this port"]);
}
