//! Suite and fuzzer over TLS, against the broker in memory behind a server that wants a client certificate.

use std::io::ErrorKind;
use std::process::Stdio;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use amqp_broker::Broker;
use amqp_codec::confirm;
use amqp_conformance::runner::{self, Options};
use amqp_conformance::{Source, Target, Verdict, check, report};
use amqp_tests::rabbitmq::Certificates;
use amqp_tests::wrong::{Fault, client, serve};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::sync::Notify;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{RootCertStore, ServerConfig};

use crate::program::{program, send};
use crate::support::report_of;

struct Secured {
    broker: Broker,
    certificates: Certificates,
    /// Without a query.
    url: String,
    /// How many connections have ended TCP without ending TLS.
    truncated: Arc<AtomicUsize>,
}

impl Secured {
    async fn start() -> Self {
        let certificates = Certificates::generate();
        Self::behind(acceptor(&certificates), certificates, None).await
    }

    async fn behind(
        acceptor: TlsAcceptor,
        certificates: Certificates,
        fault: Option<Fault>,
    ) -> Self {
        let broker = Broker::start().await.expect("a free port");
        let address = match fault {
            Some(fault) => serve(broker.address(), fault).await,
            None => broker.address(),
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("amqps://{}", listener.local_addr().expect("it is bound"));
        let truncated = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&truncated);
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let (acceptor, count) = (acceptor.clone(), Arc::clone(&count));
                tokio::spawn(async move {
                    socket.set_nodelay(true)?;
                    let mut client = acceptor.accept(socket).await?;
                    let mut server = TcpStream::connect(address).await?;
                    server.set_nodelay(true)?;
                    let copied = copy_bidirectional(&mut client, &mut server).await;
                    if copied.is_err_and(|error| error.kind() == ErrorKind::UnexpectedEof) {
                        count.fetch_add(1, Ordering::Relaxed);
                    }
                    std::io::Result::Ok(())
                });
            }
        });
        Self {
            broker,
            certificates,
            url,
            truncated,
        }
    }

    /// `CA` and `CLIENT` in the query stand for their parameters.
    fn url(&self, query: &str) -> String {
        let files = &self.certificates;
        let parameters: Vec<String> = query
            .split('&')
            .map(|parameter| match parameter {
                "CA" => format!("cacertfile={}", files.ca().display()),
                "CLIENT" => format!(
                    "certfile={}&keyfile={}",
                    files.client_certificate().display(),
                    files.client_key().display()
                ),
                other => other.to_owned(),
            })
            .collect();
        format!("{}?{}", self.url, parameters.join("&"))
    }
}

#[expect(
    deprecated,
    reason = "rustls advises against ring, which is not post-quantum"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn acceptor(certificates: &Certificates) -> TlsAcceptor {
    let files = certificates.node(true);
    let certificate = |path| CertificateDer::from_pem_file(path).expect("a certificate");
    let mut roots = RootCertStore::empty();
    roots.add(certificate(&files.ca)).expect("an authority");
    let provider = provider();
    let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
    let key = PrivateKeyDer::from_pem_file(&files.key).expect("a key");
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring has them")
        .with_client_cert_verifier(clients.build().expect("there is an authority"))
        .with_single_cert(vec![certificate(&files.certificate)], key)
        .expect("the key fits");
    TlsAcceptor::from(Arc::new(config))
}

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/secure/samples");

/// Shows this certificate, whatever rustls thinks of it.
fn showing(sample: &str) -> TlsAcceptor {
    let certificate = CertificateDer::from_pem_file(format!("{SAMPLES}/{sample}"));
    let key = PrivateKeyDer::from_pem_file(format!("{SAMPLES}/p256.key")).expect("a key");
    let key = ring::sign::any_supported_type(&key).expect("ring has P-256");
    let certified = CertifiedKey::new(vec![certificate.expect("a certificate")], key);
    let config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring has them")
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
    TlsAcceptor::from(Arc::new(config))
}

#[tokio::test]
async fn a_refused_certificate_gets_a_hint_that_helps() {
    for (sample, is_named, hint) in [
        (
            "self-signed.pem",
            false,
            "the certificate itself if it is self-signed",
        ),
        ("own-ca.pem", true, "one with basicConstraints=CA:FALSE"),
        (
            "common-name-only.pem",
            true,
            "the common name does not count",
        ),
        ("v1.pem", true, "a certificate of X.509 version 3"),
    ] {
        let secured = Secured::behind(showing(sample), Certificates::generate(), None).await;
        let run = async |query: &str| {
            program(&["--url", &secured.url(query), "--filter=basic.get/empty"]).await
        };
        let itself = format!("cacertfile={SAMPLES}/{sample}&server_name_indication=localhost");
        let (status, said) = run(if is_named { &itself } else { "CA" }).await;
        assert!(status == 3 && said.contains(hint), "{sample}: {said}");
        assert!(said.contains("verify=verify_none"), "{sample}: {said}");
        assert!(!said.contains("server_name_indication"), "{sample}: {said}");
        let (status, said) = run(if is_named {
            "verify=verify_none"
        } else {
            &itself
        })
        .await;
        assert_eq!(status, 0, "{sample}: {said}");
    }
}

/// RabbitMQ sends these alerts if the client offers no signature that the broker's key can make.
/// In TLS 1.2, it also sends the second one to a client without a certificate.
#[tokio::test]
async fn a_key_that_is_not_supported_gets_a_hint() {
    const KEYS: &str = "P-521, Ed448 and RSA-PSS are not supported";
    const INSUFFICIENT_SECURITY: u8 = 71;
    const HANDSHAKE_FAILURE: u8 = 40;

    for (alert, may_want_certificate) in [(INSUFFICIENT_SECURITY, false), (HANDSHAKE_FAILURE, true)]
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        tokio::spawn(async move {
            let (mut socket, _) = listener.accept().await?;
            socket.write_all(&[21, 3, 3, 0, 2, 2, alert]).await?;
            tokio::io::copy(&mut socket, &mut tokio::io::sink()).await
        });

        let url = format!("amqps://{address}?verify=verify_none");
        let (status, said) = program(&["--url", &url]).await;
        assert!(status == 3 && said.contains(KEYS), "{said}");
        assert_eq!(said.contains("certfile"), may_want_certificate, "{said}");
    }

    let secured = Secured::behind(showing("by-p521.pem"), Certificates::generate(), None).await;
    let url = secured.url(&format!("cacertfile={SAMPLES}/p521.pem"));
    let (status, said) = program(&["--url", &url]).await;
    assert!(status == 3 && said.contains(KEYS), "{said}");
}

#[tokio::test]
async fn the_parameters_decide_who_is_trusted() {
    let secured = Secured::start().await;
    let other = Certificates::generate();
    let stranger = format!("cacertfile={}&CLIENT", other.ca().display());
    let plain = format!("amqps://{}?verify=verify_none", secured.broker.address());
    for (url, status, text) in [
        (secured.url("CA&CLIENT&heartbeat=5"), 0, "0 do not pass"),
        (secured.url("verify=verify_none&CLIENT"), 0, "0 do not pass"),
        (
            secured.url("CA&CLIENT&server_name_indication=localhost"),
            0,
            "0 do not pass",
        ),
        (
            secured.url("CA&CLIENT&server_name_indication=other"),
            3,
            "not valid for name",
        ),
        (secured.url(&stranger), 3, "invalid peer certificate"),
        (secured.url("CA"), 3, "may want a client certificate"),
        (plain, 3, "no connection: TLS: "),
    ] {
        let (found, said) = program(&["--url", &url, "--filter", "basic.get/empty"]).await;
        assert!(found == status && said.contains(text), "{url}: {said}");
    }
}

#[tokio::test]
async fn the_command_in_a_report_keeps_the_parameters() {
    let secured = Secured::start().await;
    let url = secured.url("CA&CLIENT");
    let check = "basic.publish/immediate-without-consumer-returned";
    let (_, said) = program(&["--url", &url, "--strict", "--filter", check]).await;
    let repeated = url.replace("//", "//guest@").replace('?', "/%2F?");
    assert!(said.contains(&format!("--url '{repeated}'")), "{said}");
}

#[tokio::test]
async fn conversations_pass() {
    let secured = Secured::start().await;
    let url = secured.url("CA&CLIENT");
    let (status, said) = program(&["fuzz", &url, "--conversations=2", "--timeout-factor=6"]).await;
    assert!(status == 0 && said.contains("2 passed"), "{said}");
    let compare = ["compare", &url, "--like=4.0", "--seed=0", "--sequences=2"];
    let (status, said) = program(&compare).await;
    assert!(status == 0 && said.contains("no difference"), "{said}");
    assert_eq!(secured.truncated.load(Ordering::Relaxed), 0);
}

/// RabbitMQ may never notice a connection that ends without the end of TLS.
#[tokio::test]
async fn a_dropped_connection_ends_tls_and_a_reset_is_skipped() {
    let secured = Secured::start().await;
    let ends = |name, resets: bool| {
        let rule = check(name).must(Source::Spec("none"), "made up");
        Rc::new(rule.run(async move |cx| {
            let client = cx.open().await?;
            match resets {
                true => client.reset(),
                false => client.abandon(),
            }
            Ok(())
        }))
    };
    let run = async |url: &str| {
        let checks = vec![ends("x/abandons", false), ends("x/resets", true)];
        let target = Target::parse(url).expect("a URL");
        let found = runner::run(checks, &target, None, &Options::default(), |_| {}).await;
        report_of(found)
    };
    assert_eq!(run(&secured.broker.url()).await.count(Verdict::Passed), 2);
    let found = run(&secured.url("CA&CLIENT")).await;
    assert_eq!(secured.truncated.load(Ordering::Relaxed), 0);
    assert_eq!(found.results[0].verdict, Verdict::Passed);
    assert_eq!(found.not_run_by_reason(), [("it needs bare TCP", 1)].into());
    assert_eq!(found.failures().count(), 0);
    assert!(report::junit(&found).expect("XML").contains("<skipped"));
}

#[tokio::test]
async fn a_parameter_for_tls_needs_amqps() {
    let broker = Broker::start().await.expect("a free port");
    let url = |query: &str| format!("amqp://{}?{query}", broker.address());
    let (right, wrong) = (broker.url(), url("cacertfile=ca.pem"));
    for arguments in [
        &["--url", &wrong, "--filter=basic.get/empty"][..],
        &["fuzz", &wrong, "--conversations=1"],
        &["compare", &wrong, "--sequences=1"],
        &["compare", &right, "--with", &wrong, "--sequences=1"],
    ] {
        let (status, said) = program(arguments).await;
        assert!(status == 2 && said.contains("with amqps://"), "{said}");
    }
    for query in [
        "heartbeat=5;keyfile=k",
        "verify=none",
        "SSL=true",
        "transport=tls",
    ] {
        let error = Target::parse(&url(query)).expect_err(query);
        assert!(error.to_string().contains("amqps://"), "{error}");
    }
    for query in ["heartbeat=5&name=tls-test", "ssl=false", "transport=tcp"] {
        Target::parse(&url(query)).expect(query);
    }
}

#[tokio::test]
async fn after_a_second_signal_the_last_line_says_that_connections_may_stay() {
    let plain = Broker::start().await.expect("a free port");
    let with = format!("compare {} --with", plain.url());
    for command in ["--filter=confirm.select/answered --url", "fuzz", &with] {
        // The run waits for an answer, so the first signal cannot end it.
        let waits = Arc::new(Notify::new());
        let notify = Arc::clone(&waits);
        let fault = client(move |_, _: confirm::Select, _| notify.notify_one());
        let certificates = Certificates::generate();
        let secured = Secured::behind(acceptor(&certificates), certificates, Some(fault)).await;
        let mut child = Command::new(env!("CARGO_BIN_EXE_amqp-conformance"))
            .args(command.split(' '))
            .args([&secured.url("CA&CLIENT"), "--timeout-factor=20"])
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("the program runs");
        tokio::select! {
            () = waits.notified() => send("-INT", &child).await,
            status = child.wait() => panic!("{command}: {status:?}"),
        }
        let mut lines = BufReader::new(child.stderr.take().expect("it is piped")).lines();
        let mut last = String::new();
        while let Some(line) = lines.next_line().await.expect("text") {
            if line.contains("once more to end at once") {
                send("-INT", &child).await;
            }
            last = line;
        }
        let host = secured.url.trim_start_matches("amqps://");
        assert!(
            last.contains(&format!("may stay open on {host} ")),
            "{command}: {last}"
        );
        assert_eq!(child.wait().await.expect("it ends").code(), Some(1));
    }
}
