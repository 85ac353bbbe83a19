//! Keys and stores as OpenSSL, keytool and certtool write them, and files that are far too large.

use std::fs;
use std::process::Command;

use amqp_client::config::Tls;
use tempfile::NamedTempFile;

use super::{Stage, base64, forms, sample, text};

const MAX_SIZE: usize = 32 * 1024 * 1024;
const TOO_LARGE: &str = "more than 32 MiB";

/// A server with `own-ca.pem`, and the client's certificate that it accepts.
fn stage_for(client: &str) -> (Stage, String) {
    let mut stage = Stage::new();
    stage.serve_samples("own-ca.pem", client);
    (stage, text(&sample(client)))
}

fn huge_file() -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    file.as_file().set_len(MAX_SIZE as u64 + 1).unwrap();
    file
}

fn trusting() -> Tls {
    Tls::new().ca_file(sample("own-ca.pem"))
}

#[tokio::test]
async fn a_store_without_a_secret_passphrase_is_read_beside_a_protected_one() {
    let (mut stage, own) = stage_for("self-signed.pem");
    for (trust, keys) in [
        ("trust-empty.p12", "client.p12"),
        ("trust-changeit.p12", "client.p12"),
        ("keytool.p12", "client-empty.p12"),
    ] {
        let tls = Tls::new().client_pkcs12_file(sample(keys));
        let tls = tls.ca_file(sample(trust)).passphrase("sample");
        stage.works(trust, tls, &own).await;
    }
    let tls = Tls::new().pin_file(sample("trust-changeit.p12"));
    stage.works("no passphrase", tls, "").await;
    let tls = Tls::new().ca_file(sample("no-key.p12")).passphrase("other");
    stage.fails("secret", tls, &["no-key.p12 is wrong"]).await;
    let tls = trusting().client_pkcs12_file(sample("client-changeit.p12"));
    stage.fails("a key", tls.clone(), &["is encrypted"]).await;
    stage.works("a key", tls.passphrase("changeit"), &own).await;
    stage.end();
}

#[tokio::test]
async fn a_key_with_traditional_encryption_is_read() {
    let (mut stage, own) = stage_for("self-signed.pem");
    for cipher in ["aes128", "aes192", "aes256", "des3"] {
        let key = text(&sample(&format!("traditional-{cipher}.key")));
        for line_break in ["\n", "\r\n  ", "\\n", " ", ""] {
            let tls = trusting().client_certificate_pem(&*own, key.replace('\n', line_break));
            stage.works(cipher, tls.passphrase("sample"), &own).await;
        }
    }
    stage.end();
}

#[tokio::test]
async fn errors_about_traditional_encryption_name_the_cause() {
    let (mut stage, own) = stage_for("self-signed.pem");
    let with = |key: &str| trusting().client_certificate_pem(&*own, key);
    let key = text(&sample("traditional-aes256.key"));
    // One wrong passphrase in 256 gives valid padding.
    for wrong in (0..1000).map(|number| number.to_string()) {
        let tls = with(&key).passphrase(&*wrong);
        stage.fails(&wrong, tls, &["is wrong"]).await;
    }
    for (key, says) in [
        (text(&sample("traditional-camellia128.key")), "-topk8"),
        (key.replace("DEK-Info", "Info"), "is malformed"),
        (key.replace("CBC,", "CBC,x"), "is malformed"),
        (key.replace("\n\n", "\n\n!"), "is malformed"),
    ] {
        let tls = with(&key).passphrase("sample");
        stage.fails(says, tls, &[says]).await;
    }
    stage.end();
}

/// certtool takes 600,000 iterations, too many for a test, so this is OpenSSL's file in its markers.
#[tokio::test]
async fn pkcs12_is_read_from_pem() {
    let (mut stage, own) = stage_for("self-signed.pem");
    let store = base64(&fs::read(sample("client.p12")).unwrap());
    let pem = format!("-----BEGIN PKCS12-----\n{store}\n-----END PKCS12-----\n");
    for (form, bytes) in forms(&pem).into_iter().filter(|(form, _)| *form != "DER") {
        let tls = trusting().client_pkcs12(bytes).passphrase("sample");
        stage.works(form, tls, &own).await;
    }
    let tls = Tls::new().ca_pem(pem + &text(&sample("own-ca.pem")));
    stage.works("beside a certificate", tls, "").await;
    stage.end();
}

#[tokio::test]
async fn an_elliptic_curve_key_need_not_be_in_the_usual_form() {
    for (certificate, key) in [
        ("certtool-31.pem", "certtool-31.pem"),
        ("certtool-33.pem", "certtool-33.pem"),
        ("self-signed.pem", "no-public.key"),
    ] {
        let (mut stage, own) = stage_for(certificate);
        let with = |name| trusting().client_certificate_files(sample(name), sample(key));
        stage.works(key, with(certificate), &own).await;
        let foreign = with("keytool.pem");
        stage.fails(key, foreign, &["cannot be used"]).await;
        stage.end();
    }
}

#[tokio::test]
async fn a_short_encrypted_key_in_der_is_told_from_text() {
    let (mut stage, own) = stage_for("ed25519.pem");
    for name in ["ed25519-3des.der", "ed25519-pbes2.der"] {
        let der = fs::read(sample(name)).unwrap();
        assert!(der[1] < 0x80);
        for key in [base64(&der).into_bytes(), der] {
            let tls = || trusting().client_certificate_pem(&*own, key.clone());
            stage.works(name, tls().passphrase("sample"), &own).await;
            stage.fails(name, tls(), &["is encrypted"]).await;
        }
    }
    // "0" is also the tag of a sequence.
    let numbered = format!("0001 the authority\n{}", text(&sample("own-ca.pem")));
    stage.works("text", Tls::new().ca_pem(numbered), "").await;
    stage.end();
}

#[tokio::test]
async fn a_huge_file_is_refused() {
    let mut stage = Stage::new();
    let file = huge_file();
    let own = sample("self-signed.pem");
    let endless = cfg!(unix).then_some("/dev/zero");
    for path in [file.path().to_str(), endless].into_iter().flatten() {
        for (case, tls) in [
            ("authority", Tls::new().ca_file(path)),
            ("pin", Tls::new().pin_file(path)),
            ("store", trusting().client_pkcs12_file(path)),
            ("key", trusting().client_certificate_files(&own, path)),
        ] {
            stage.fails(case, tls, &[path, TOO_LARGE]).await;
        }
        // Without a limit, the endless file would take all memory.
        assert!(stage.wrong.is_empty(), "{:?}", stage.wrong);
    }
    let tls = Tls::new().ca_pem(vec![0; MAX_SIZE + 1]);
    stage.fails("memory", tls, &[TOO_LARGE]).await;
    stage.end();
}

/// The variable needs a process of its own.
#[tokio::test]
async fn a_huge_ssl_cert_file_is_refused() {
    const CHILD: &str = "AMQP_TESTS_HUGE_CHILD";
    if std::env::var_os(CHILD).is_some() {
        let mut stage = Stage::new();
        stage.fails("platform", Tls::new(), &[TOO_LARGE]).await;
        return stage.end();
    }
    let file = huge_file();
    let child = Command::new(std::env::current_exe().unwrap())
        .arg("a_huge_ssl_cert_file_is_refused")
        .env(CHILD, "1")
        .env("SSL_CERT_FILE", file.path())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&child.stdout);
    assert!(said.contains("1 passed"), "{said}");
}
