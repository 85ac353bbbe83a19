//! Writes the seeds of the corpora, of what was recorded and of what is made by hand: `cargo run -p amqp-fuzz --example seeds`, in
//! this folder. The targets that make up values of the fuzzer's bytes begin with what was found for them.

mod differences;
mod edges;
mod streams;
mod uris;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use amqp_codec::conversation::{self, Violation};
use amqp_codec::{
    Frame, Limits, Method, MethodFields, ProtocolHeader, RawFrame, access, basic, channel,
    connection, frame, short,
};
use rustls_pki_types::pem::{PemObject, SectionKind};

/// A stream of one direction, with a name.
type Named = (String, Vec<u8>);
type Done = Result<(), Box<dyn std::error::Error>>;

fn main() -> Done {
    let mut streams = recordings()?;
    for (name, stream) in [
        ("handshake", streams::handshake()?),
        ("server", streams::server()?),
        ("publish", streams::publish()?),
        ("poison", streams::poison()?),
    ] {
        streams.push((name.to_owned(), stream));
    }
    for (name, stream) in &streams {
        edges::stream(name, stream, edges::Reading::default())?;
    }
    edges::all()?;
    payloads(&streams)?;
    conversations()?;
    sessions()?;
    decisions()?;
    certificates()?;
    proxy_headers()?;
    for (name, input) in differences::all()? {
        seed("differential", &name.replace(' ', "-"), &[&input])?;
    }
    for (number, text) in uris::ALL.iter().enumerate() {
        seed("uri", &format!("{number:02}"), &[text.as_bytes()])?;
    }
    Ok(())
}

fn seed(target: &str, name: &str, parts: &[&[u8]]) -> Done {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("corpus")
        .join(target);
    fs::create_dir_all(&folder)?;
    fs::write(folder.join(name), parts.concat())?;
    Ok(())
}

/// Samples of the TLS tests: as they are, in DER, and all in one file.
fn certificates() -> Done {
    let samples: PathBuf =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/tests/secure/samples");
    let mut bundle: Vec<u8> = Vec::new();
    for name in ["own-ca.pem", "self-signed.pem", "v1.pem", "p256.key"] {
        let pem: Vec<u8> = fs::read(samples.join(name))?;
        let (_, der) = <(SectionKind, Vec<u8>)>::from_pem_slice(&pem).map_err(|_| name)?;
        seed("certificates", name, &[&pem])?;
        seed("certificates", &format!("{name}.der"), &[&der])?;
        bundle.extend(pem);
    }
    seed("certificates", "bundle", &[&bundle])
}

/// Streams for `capture` that begin with each kind of PROXY header.
fn proxy_headers() -> Done {
    let version_2 = |rest: &[u8]| [b"\r\n\r\n\0\r\nQUIT\n", rest].concat();
    let headers = [
        (
            "tcp4",
            b"PROXY TCP4 192.0.2.1 192.0.2.2 40000 5672\r\n".to_vec(),
        ),
        (
            "tcp6",
            b"PROXY TCP6 2001:db8::1 ::1 40000 5672\r\n".to_vec(),
        ),
        (
            "longest-line",
            format!("{:f<105}\r\n", "PROXY UNKNOWN ").into_bytes(),
        ),
        ("local", version_2(b"\x20\0\0\0")),
        (
            "tlv",
            version_2(b"\x21\x11\0\x13\xc0\0\x02\x01\xc0\0\x02\x02\x9c\x40\x16\x28\x01\0\x04amqp"),
        ),
    ];
    let handshake = streams::handshake()?;
    let tls = b"\x16\x03\x01\x00\x04\x01\x00\x00\x00";
    for (name, header) in headers {
        // The byte after `<stream>` is the size of the segments, less one.
        seed(
            "capture",
            &format!("proxy-{name}"),
            &[b"<stream>\x04", &header, &handshake],
        )?;
        seed(
            "capture",
            &format!("proxy-{name}-tls"),
            &[b"<stream>\xff", &header, tls],
        )?;
    }
    Ok(())
}

/// A conversation for each violation, and a few valid ones.
fn conversations() -> Done {
    // The first bytes choose the setup. Those of `connection` open channels, and then start a consumer and publish.
    let consume = [0, 0, 0, 0, 2, 0, 0, 0, 0x50, 0, 0, 0];
    let publish = [0, 0, 0, 0, 2, 0, 0, 0, 0x28, 1, 9, 0, 0, 0, 0];
    let user = [&[0xff; 4][..], &[0; 11], &consume, &publish].concat();
    for (target, steps, violations) in [
        ("connection", &user[..], Violation::OF_SERVERS),
        ("server", &[0; 8], Violation::OF_CLIENTS),
    ] {
        for pick in 0..u8::try_from(violations.len())? + 4 {
            let choices = conversation::seed(pick.into());
            let parts = [steps, amqp_fuzz::SEPARATOR, &[pick], &choices[..256]];
            seed(target, &format!("conversation-{pick}"), &parts)?;
        }
    }
    Ok(())
}

/// Sessions of `server` whose broker takes all decisions.
fn decisions() -> Done {
    // Each of the five themes of the model, with each of three ends of connection.close.
    for number in 0..15 {
        let choices = conversation::seed(number.into());
        // Only the size of a message has a low limit.
        let setup = [number % 5, 3, 7, 0, 194, 0, 0, 0, 0, 0];
        let steps = &choices[..168 + 6 * usize::from(number / 5)];
        let parts = [&b"<decide>\xff<model>"[..], &setup, steps];
        seed("server", &format!("decide-model-{number}"), &parts)?;
    }
    for number in 0..4 {
        let choices = conversation::seed(number);
        // A `message_max` of 16 bytes, and no violation.
        let setup = [0, 0, 0, 1, 16, 0, 0, 0, 0, 0];
        let parts = [
            &b"<decide>\xff"[..],
            &setup,
            amqp_fuzz::SEPARATOR,
            &[u8::MAX],
            &choices[..256],
        ];
        seed("server", &format!("decide-conversation-{number}"), &parts)?;
    }
    Ok(())
}

/// Sessions for the model of `connection`: long random ones, and some at the sizes at which the
/// client changes its method.
fn sessions() -> Done {
    // Each of the nine themes with each of the three brokers.
    for number in 0..27 {
        let choices: Vec<u8> = conversation::seed(number.into());
        let setup: [u8; 2] = [number / 3, choices[0] & !3 | (number % 3)];
        seed(
            "connection",
            &format!("model-random-{number}"),
            &[b"<model>", &setup, &choices[1..603]],
        )?;
    }
    let session = |name: &str, setup: [u8; 4], steps: &[&[u8]]| {
        seed("connection", name, &[b"<model>", &setup, &steps.concat()])
    };
    // Each step has three bytes. These repeat the last step, or the last two, many times.
    let (repeat_one, repeat_two): (&[u8], &[u8]) = (&[255, 0, 255], &[255, 1, 255]);
    // Over 1,024 acks wait for one write.
    let (deliver, ack): (&[u8], &[u8]) = (&[0, 0, 0], &[3, 0, 0]);
    let steps: [&[u8]; 6] = [deliver, ack, deliver, repeat_one, ack, repeat_one];
    session("model-many-acks", [2, 255, 255, 16], &steps)?;
    // One publish stays unconfirmed while many others are acked. Then it is returned and nacked.
    let (publish, ack_last): (&[u8], &[u8]) = (&[0, 0, 1], &[3, 128, 0]);
    let (give_back, nack): (&[u8], &[u8]) = (&[5, 0, 0], &[3, 0, 4]);
    let steps: [&[u8]; 6] = [publish, publish, ack_last, repeat_two, give_back, nack];
    session("model-old-publish", [0, 2, 0, 0], &steps)?;
    // One delivery stays unsettled while many others are acked, and those acks are rolled back.
    let (ack_last, ack_all): (&[u8], &[u8]) = (&[4, 128, 0], &[4, 128, 24]);
    let rollback: &[u8] = &[9, 0, 0, 10, 0, 0];
    let steps: [&[u8]; 6] = [deliver, deliver, ack_last, repeat_two, rollback, ack_all];
    session("model-old-delivery", [4, 2, 0, 16], &steps)
}

/// What RabbitMQ and the client said to each other: see the example `record` of `amqp-tests`.
fn recordings() -> Result<Vec<Named>, Box<dyn std::error::Error>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("recordings");
    let mut found = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        found.push((name, fs::read(entry.path())?));
    }
    found.sort();
    Ok(found)
}

/// What is in the frames of the streams: one method of each kind, and all headers and tables.
fn payloads(streams: &[Named]) -> Done {
    let mut methods = BTreeMap::new();
    let mut headers = Vec::new();
    let mut tables = Vec::new();
    let mut bytes = rare_methods()?;
    for (_, stream) in streams {
        let start = ProtocolHeader::parse(stream).map_or(0, |header| header.to_bytes().len());
        bytes.extend_from_slice(&stream[start..]);
    }
    let limits = Limits::default();
    let mut rest = &bytes[..];
    while let Some((raw, len)) = RawFrame::parse(rest, &limits)? {
        rest = &rest[len..];
        match raw.decode(&limits)? {
            Frame::Method { method, .. } => {
                methods.insert(method.id(), raw.payload);
                if let Method::ConnectionStart(start) = method {
                    tables.push(start.server_properties.as_bytes().to_vec());
                }
            }
            Frame::Header { header, .. } if !headers.contains(&raw.payload) => {
                headers.push(raw.payload);
                tables.extend(header.properties.headers.map(|raw| raw.as_bytes().to_vec()));
            }
            Frame::Header { .. } | Frame::Body { .. } | Frame::Heartbeat => {}
        }
    }
    for (id, payload) in methods {
        let name = id.to_string();
        seed("methods", &name, &[payload])?;
        seed("differential", &name, &[&[0], payload])?;
    }
    for (number, payload) in headers.iter().enumerate() {
        let name = format!("header-{number}");
        seed("properties", &name, &[payload])?;
        // With this body size, the target sets each property twice.
        seed(
            "properties",
            &format!("{name}-twice"),
            &[&payload[..4], &[255; 8], &payload[12..]],
        )?;
        seed("differential", &name, &[&[1], payload])?;
    }
    tables.sort();
    tables.dedup();
    for (number, content) in tables.iter().enumerate() {
        // Up to 8 levels and 200 entries.
        seed("tables", &number.to_string(), &[&[8, 200], content])?;
    }
    Ok(())
}

/// Methods that the recordings have not.
fn rare_methods() -> Result<Vec<u8>, amqp_codec::EncodeError> {
    let mut bytes = Vec::new();
    let challenge = "who is there?".into();
    put(&connection::Secure { challenge }, &mut bytes)?;
    let response = "guest".into();
    put(&connection::SecureOk { response }, &mut bytes)?;
    let reason = short!("low on memory");
    put(&connection::Blocked { reason }, &mut bytes)?;
    put(&connection::Unblocked {}, &mut bytes)?;
    put(&channel::Flow::default(), &mut bytes)?;
    put(&channel::FlowOk::default(), &mut bytes)?;
    put(&basic::Nack::default(), &mut bytes)?;
    put(&basic::RecoverAsync::default(), &mut bytes)?;
    put(&access::Request::default(), &mut bytes)?;
    put(&access::RequestOk::default(), &mut bytes)?;
    Ok(bytes)
}

fn put(method: &impl MethodFields, bytes: &mut Vec<u8>) -> Result<(), amqp_codec::EncodeError> {
    frame::encode_method(1, method, bytes)
}
