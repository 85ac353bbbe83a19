//! Compares the client's verdict on a server's chain with that of `openssl verify`.

use std::fs;

use amqp_client::config::Tls;
use amqp_tests::pki::Certified;
use tempfile::TempDir;

use crate::certificates::{server, shake};
use crate::openssl;

/// Why the verdicts differ.
const SAME: &str = "";
const ANCHOR: &str = "rustls takes only the name, key and name constraints of a trusted authority";
const KEY_USAGE: &str = "rustls reads the extended key usage in a chain, but not the key usage";
const OUTDATED: &str = "in a chain, rustls needs version 3, a subjectAltName and more than SHA-1";
const CA_AS_SERVER: &str = "rustls does not let an authority be the server of a chain";

const OK: &str = ": OK";
const INVALID_CA: &str = "invalid CA certificate";
const UNTRUSTED: &str = "is not trusted";

/// A chain from the top down to the server's certificate, what OpenSSL says, what the client says,
/// and why they differ. [`Files::issue`] explains the words.
#[rustfmt::skip]
const CHAINS: &[(&str, &str, &str, &str)] = &[
    // Authorities.
    ("trusted ca > host", OK, OK, SAME),
    ("trusted ca signs-certificates > not-ca host", OK, OK, SAME),
    ("trusted v1 > host", OK, OK, SAME),
    ("trusted signs-certificates > host", OK, OK, SAME),
    ("trusted netscape-ca > host", OK, OK, SAME),
    ("trusted ca sha1 > host", OK, OK, SAME),
    ("trusted ca other-host > host", OK, OK, SAME),
    ("trusted ca > ca > host", OK, OK, SAME),
    ("ca > trusted ca > host", OK, OK, SAME),
    ("ca > host", "unable to get local issuer", UNTRUSTED, SAME),
    // A server's own certificate vouches for itself.
    ("trusted not-ca host", OK, OK, SAME),
    ("trusted ca host", OK, OK, SAME),
    ("trusted ca common-name", OK, OK, SAME),
    ("trusted v1 common-name", OK, OK, SAME),
    ("ca > trusted not-ca host", OK, OK, SAME),
    ("ca > trusted v1 common-name", OK, OK, SAME),
    ("trusted not-ca host expired", "has expired", "has expired", SAME),
    ("trusted not-ca other-host", "hostname mismatch", "another name", SAME),
    ("trusted ca other-host", "hostname mismatch", "another name", SAME),
    ("trusted ca", "hostname mismatch", "`Tls::server_name`", SAME),
    ("trusted v1", "hostname mismatch", "`Tls::server_name`", SAME),
    ("trusted host for-clients", "purpose", "cannot be accepted", SAME),
    // It vouches for no other.
    ("trusted not-ca other-host > host", INVALID_CA, UNTRUSTED, SAME),
    ("trusted not-ca other-host expired > host", INVALID_CA, UNTRUSTED, SAME),
    ("trusted not-ca other-host > ca > host", INVALID_CA, UNTRUSTED, SAME),
    ("trusted not-ca signs-certificates > host", INVALID_CA, UNTRUSTED, SAME),
    ("trusted explicitly-not-ca > host", INVALID_CA, UNTRUSTED, SAME),
    ("trusted not-ca-with-length > host", INVALID_CA, UNTRUSTED, SAME),
    ("trusted other-host > host", INVALID_CA, UNTRUSTED, SAME),
    ("trusted netscape-server > host", INVALID_CA, UNTRUSTED, SAME),
    ("trusted ca signs-data > host", INVALID_CA, UNTRUSTED, SAME),
    ("ca > trusted not-ca other-host > host", INVALID_CA, UNTRUSTED, SAME),
    ("ca > trusted v1 > host", INVALID_CA, UNTRUSTED, SAME),
    // Faults within a chain.
    ("trusted ca > other-host", "hostname mismatch", "another name", SAME),
    ("trusted ca > host expired", "has expired", "has expired", SAME),
    ("trusted ca > ca expired > host", "has expired", "has expired", SAME),
    ("trusted ca > not-ca > host", INVALID_CA, "EndEntityUsedAsCa", SAME),
    ("trusted ca > last-ca > ca > host", "path length", "PathLen", SAME),
    ("trusted ca constrained > host", "subtree violation", "NameConstraint", SAME),
    ("trusted ca > host for-clients", "purpose", "cannot be accepted", SAME),
    ("trusted ca > host critical", "unhandled critical", "CriticalExtension", SAME),
    // The client accepts more.
    ("trusted ca expired > host", "has expired", OK, ANCHOR),
    ("trusted last-ca > ca > host", "path length", OK, ANCHOR),
    ("trusted ca for-clients > host", "purpose", OK, ANCHOR),
    ("trusted ca critical > host", "unhandled critical", OK, ANCHOR),
    ("trusted ca > ca signs-data > host", INVALID_CA, OK, KEY_USAGE),
    ("trusted ca > host signs-certificates", "purpose", OK, KEY_USAGE),
    // The client accepts less.
    ("trusted ca > not-ca common-name", OK, "no subjectAltName", OUTDATED),
    ("trusted ca > v1 common-name", OK, "version 1", OUTDATED),
    ("trusted ca > host sha1", OK, "SHA-1", OUTDATED),
    ("trusted ca > ca host", OK, "marked as a certificate authority", CA_AS_SERVER),
];

fn extension(word: &str) -> &'static str {
    match word {
        "ca" => "basicConstraints=critical,CA:TRUE",
        "last-ca" => "basicConstraints=CA:TRUE,pathlen:0",
        "not-ca" => "basicConstraints=CA:FALSE",
        "explicitly-not-ca" => "basicConstraints=DER:30:03:01:01:00",
        "not-ca-with-length" => "basicConstraints=DER:30:03:02:01:01",
        "signs-certificates" => "keyUsage=keyCertSign",
        "signs-data" => "keyUsage=digitalSignature",
        "netscape-ca" => "nsCertType=sslCA",
        "netscape-server" => "nsCertType=server",
        "host" => "subjectAltName=DNS:localhost",
        "other-host" => "subjectAltName=DNS:other.test",
        "for-clients" => "extendedKeyUsage=clientAuth",
        "constrained" => "nameConstraints=permitted;DNS:other.test",
        "critical" => "1.2.3.4=critical,DER:05:00",
        _ => panic!("unknown word {word}"),
    }
}

/// A directory with `NUMBER.key` and `NUMBER.pem` for each place in a chain.
struct Files {
    directory: TempDir,
    /// The options for these differ between the versions of OpenSSL.
    version_1: &'static str,
    expired: &'static str,
}

impl Files {
    fn new() -> Self {
        let mut files = Files {
            directory: TempDir::new().unwrap(),
            version_1: "",
            expired: "-days -1",
        };
        if files.make("req -help").contains("-x509v1") {
            files.version_1 = "-x509v1";
        }
        if files.make("x509 -help").contains("-not_after") {
            files.expired = "-not_before 20200101000000Z -not_after 20210101000000Z";
        }
        for number in 0..6 {
            files.make(&format!(
                "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out {number}.key"
            ));
        }
        files
    }

    fn make(&self, arguments: &str) -> String {
        openssl::run(self.directory.path(), arguments)
    }

    /// Returns a certificate in PEM. Without an issuer it is self-signed.
    fn issue(&self, number: usize, issuer: Option<usize>, words: &str) -> String {
        let mut name = format!("number-{number}");
        let mut options = String::new();
        for word in words.split(' ') {
            match word {
                "trusted" | "expired" => {}
                "common-name" => name = "localhost".to_owned(),
                "v1" => options += &format!(" {}", self.version_1),
                "sha1" => options += " -sha1",
                _ => options += &format!(" -addext {}", extension(word)),
            }
        }
        let (file, key) = (format!("{number}.pem"), format!("-key {number}.key"));
        let request = format!("req -x509 -config /dev/null -subj /CN={name} {key} {options}");
        let signer = issuer.map(|issuer| format!("-CA {issuer}.pem -CAkey {issuer}.key"));
        if words.contains("expired") {
            let (signer, dates) = (signer.unwrap_or(key), self.expired);
            self.make(&format!("{request} -out new.pem"));
            self.make(&format!("x509 -in new.pem {signer} {dates} -out {file}"));
        } else {
            let signer = signer.unwrap_or_default();
            self.make(&format!("{request} {signer} -out {file}"));
        }
        fs::read_to_string(self.directory.path().join(file)).unwrap()
    }

    /// Returns the trusted certificates of a chain, and the files of a server that sends the others
    /// except the root.
    fn chain(&self, chain: &str) -> (String, Certified) {
        let last = chain.matches('>').count();
        let (mut trusted, mut sent) = (String::new(), String::new());
        for (number, words) in chain.split(" > ").enumerate() {
            let pem = self.issue(number, number.checked_sub(1), words);
            let is_trusted = words.contains("trusted");
            if is_trusted {
                trusted += &pem;
            }
            if number == last || number > 0 && !is_trusted {
                sent.insert_str(0, &pem);
            }
        }
        let certificate = self.directory.path().join("sent.pem");
        let key = self.directory.path().join(format!("{last}.key"));
        fs::write(&certificate, sent).unwrap();
        (trusted, Certified { certificate, key })
    }

    fn verify(&self, trusted: &str) -> String {
        fs::write(self.directory.path().join("trusted.pem"), trusted).unwrap();
        // With `-partial_chain`, a trusted certificate need not be self-signed.
        let command = "verify -partial_chain -purpose sslserver -verify_hostname localhost \
                       -trusted trusted.pem -untrusted sent.pem sent.pem";
        openssl::try_run(self.directory.path(), command).1
    }
}

#[tokio::test]
async fn the_verdict_is_that_of_openssl_or_differs_for_a_known_reason() {
    let files = Files::new();
    // A server's own certificate in the same file selects the client's verifier, not that of rustls.
    let neighbours = [
        files.issue(4, None, "ca"),
        files.issue(5, None, "not-ca host"),
    ];
    let mut wrong = Vec::new();
    for &(chain, openssl, client, why) in CHAINS {
        assert_eq!((openssl == OK) == (client == OK), why == SAME, "{chain}");
        let (trusted, certified) = files.chain(chain);
        let said = files.verify(&(neighbours.concat() + &trusted));
        if !said.contains(openssl) {
            wrong.push(format!("{chain}: OpenSSL says {said}"));
        }
        let server = server(&certified, &neighbours[0]);
        for neighbour in &neighbours {
            let tls = Tls::new().ca_pem(format!("{neighbour}{trusted}"));
            let said = shake(&server, tls).await.err().unwrap_or(OK.to_owned());
            if !said.contains(client) {
                wrong.push(format!("{chain}: the client says {said}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
