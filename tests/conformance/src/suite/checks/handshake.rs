//! From the protocol header to connection.open-ok.

use std::time::Duration;

use amqp_codec::{
    LongStr, ProtocolHeader, ReplyCode, Table, Value, channel, connection, frame, short, table,
};

use super::steps::{
    SLOW, expect_end_without_a_word, expect_error_before_open, octet_by_octet, tune_ok_sent, tuned,
};
use crate::judge::check::Source::{Spec, Text};
use crate::judge::edition;
use crate::judge::harm::Harm;
use crate::wire::extension;
use crate::{Check, Context, Event, Failure, Login, check, ensure, ensure_eq};

pub(super) fn checks() -> Vec<Check> {
    vec![
        check("handshake/start-after-header")
            .must(
                Text("2.2.4 The Connection Class"),
                "a server that accepts the protocol header answers with connection.start, version 0-9",
            )
            .sends("the protocol header of 0-9-1")
            .expects("connection.start with version 0-9")
            .run(async |cx| {
                let start = cx.connect().await?.greet().await?;
                let version = (start.version_major, start.version_minor);
                ensure_eq("version", &version, &(0, 9))
            }),
        check("handshake/offers-en-us")
            .must(
                Spec("connection.start.locales rule required-support"),
                "the server supports at least the locale en_US",
            )
            .sends("the protocol header of 0-9-1")
            .expects("connection.start with en_US among its locales")
            .run(async |cx| {
                let start = cx.connect().await?.greet().await?;
                let locales = start.locales.to_string_lossy().into_owned();
                let offered = locales.split(' ').any(|locale| locale == "en_US");
                ensure(offered, "the locale en_US", format!("locales {locales}"))
            }),
        check("handshake/wrong-header-answered-by-own")
            .must(
                Spec("connection.start rule protocol-name"),
                "a protocol header that the server does not support is answered by one that it does, and the end",
            )
            .sends("a protocol header of version 9.9.9")
            .expects("a header that the broker serves, 0 0 9 1 for one, then the end of the stream")
            .harm(Harm::Invalid)
            .run(async |cx| refuses_header(cx, b"AMQP\x00\x09\x09\x09").await),
        check("handshake/wrong-password-refused-with-403")
            .rabbitmq(
                "Authentication Failures Notification",
                "wrong credentials are refused with 403, to a client that announces authentication_failure_close",
            )
            .sends("connection.start-ok with PLAIN and a wrong password")
            .expects("connection.close 403")
            .harm(Harm::Invalid)
            .promised_by(extension::FAILURE_CLOSE)
            .run(async |cx| {
                let mut login = cx.login();
                login.response = LongStr::from("\0amqp-conformance.nobody\0wrong");
                let mut client = cx.connect().await?;
                client.greet().await?;
                client.send_start_ok(&login).await?;
                client
                    .expect_connection_error(ReplyCode::ACCESS_REFUSED)
                    .await
                    .map(drop)
            }),
        check("handshake/missing-vhost-refused")
            .must(
                Spec("connection.open.virtual-host"),
                "a virtual host that does not exist is refused with an error",
            )
            .sends("connection.open with a name that no virtual host has")
            .expects("connection.close 530 or 402, or the end of the stream")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = tune_ok_sent(cx).await?;
                let open = connection::Open {
                    virtual_host: short!("amqp-conformance/none"),
                    ..Default::default()
                };
                client.send(0, open).await?;
                let codes = [ReplyCode::NOT_ALLOWED, ReplyCode::INVALID_PATH];
                expect_error_before_open(&mut client, codes).await
            }),
        check("handshake/server-properties-named")
            .should(
                Spec("connection.start.server-properties rule required-fields"),
                "the server's properties say host, product, version, platform, copyright and information",
            )
            .sends("the protocol header of 0-9-1")
            .expects("those six in the server's properties")
            .run(async |cx| {
                let start = cx.connect().await?.greet().await?;
                for field in ["host", "product", "version", "platform", "copyright", "information"] {
                    let there = start.server_properties.contains_key(field);
                    ensure(there, format!("the property {field}"), format!("no property {field}"))?;
                }
                Ok(())
            }),
        check("handshake/heartbeat-proposal")
            .silent(
                Spec("connection.tune.heartbeat"),
                "the server proposes a heartbeat; which one is its own affair",
            )
            .sends("the handshake up to connection.tune")
            .expects("connection.tune; the heartbeat is observed")
            .run(async |cx| {
                let mut client = cx.open().await?;
                let tune = client.opened().map(|it| it.tune).unwrap_or_default();
                cx.observe(format!("heartbeat {} s", tune.heartbeat));
                client.open_channel(1).await
            }),
        check("handshake/mechanisms-not-empty")
            .must(
                Spec("connection.start.mechanisms"),
                "the lists of security mechanisms and of locales are not empty",
            )
            .sends("the protocol header of 0-9-1")
            .expects("connection.start with at least one mechanism and one locale")
            .run(async |cx| {
                let start = cx.connect().await?.greet().await?;
                ensure(!start.mechanisms.is_empty(), "mechanisms", "no mechanisms")?;
                ensure(!start.locales.is_empty(), "locales", "no locales")
            }),
        check("handshake/offers-plain")
            .rabbitmq(
                "Access Control (Authentication, Authorisation) in RabbitMQ",
                "the mechanism PLAIN is offered",
            )
            .sends("the protocol header of 0-9-1")
            .expects("connection.start with PLAIN among its mechanisms")
            .run(async |cx| {
                let start = cx.connect().await?.greet().await?;
                let mechanisms = start.mechanisms.to_string_lossy().into_owned();
                let offered = mechanisms.split(' ').any(|it| it == "PLAIN");
                ensure(offered, "the mechanism PLAIN", format!("mechanisms {mechanisms}"))
            }),
        check("handshake/capabilities-announced")
            .rabbitmq(
                "AMQP 0-9-1 Protocol Extensions",
                "the server's properties say which extensions it has, in a table of booleans: capabilities",
            )
            .sends("the protocol header of 0-9-1")
            .expects("capabilities with nothing but booleans, publisher_confirms among them")
            .run(async |cx| {
                let start = cx.connect().await?.greet().await?;
                let capabilities = start.server_properties.get_table("capabilities");
                let capabilities = capabilities.ok_or_else(|| {
                    Failure::unimplemented("a table of capabilities", "no capabilities")
                })?;
                let booleans = capabilities.iter().all(|(_, it)| matches!(it, Value::Bool(_)));
                ensure(booleans, "booleans alone", "another type")?;
                let known = capabilities.contains_key("publisher_confirms");
                ensure(known, "the capability publisher_confirms", "no publisher_confirms")
            }),
        check("handshake/header-octet-by-octet")
            .must(
                Text("4.2.2 Protocol Header"),
                "the protocol header is eight octets, in however many pieces they come",
            )
            .sends("the protocol header of 0-9-1, each octet by itself")
            .expects("connection.start")
            .run(async |cx| {
                let mut client = cx.connect().await?;
                octet_by_octet(&mut client, &ProtocolHeader::AMQP_0_9_1.to_bytes()).await?;
                client.expect::<connection::Start<'static>>(0).await.map(drop)
            }),
        check("handshake/wrong-literal-answered-by-own-header")
            .must(
                Spec("connection.start rule protocol-name"),
                "what does not begin as a protocol header is answered by one, and the end",
            )
            .sends("AMQX 0 0 9 1")
            .expects("a header that the broker serves, 0 0 9 1 for one, then the end of the stream")
            .harm(Harm::Invalid)
            .run(async |cx| refuses_header(cx, b"AMQX\x00\x00\x09\x01").await),
        check("handshake/http-answered-by-own-header")
            .must(
                Text("4.2.2 Protocol Header"),
                "a server that does not recognise the first octets answers by a protocol header, and the end; it may know HTTP",
            )
            .sends("a request of HTTP")
            .expects("an answer of HTTP; or a header that the broker serves, 0 0 9 1 for one, then the end of the stream")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let request = b"GET / HTTP/1.1\r\n\r\n";
                let mut client = cx.connect().await?;
                client.send_bytes(request).await?;
                match client.next().await {
                    Event::Malformed(_, answer) if answer.starts_with(b"HTTP/") => Ok(()),
                    _ => refuses_header(cx, request).await,
                }
            }),
        check("handshake/frame-before-header-answered-by-own-header")
            .must(
                Text("4.2.2 Protocol Header"),
                "nothing is said before the protocol header",
            )
            .sends("a heartbeat as the first eight octets")
            .expects("a header that the broker serves, 0 0 9 1 for one, then the end of the stream")
            .harm(Harm::Invalid)
            .run(async |cx| refuses_header(cx, b"\x08\x00\x00\x00\x00\x00\x00\xCE").await),
        check("handshake/wrong-id-answered-by-own-header")
            .must(
                Text("4.2.2 Protocol Header"),
                "the octet after the literal is the protocol's id, 0",
            )
            .sends("AMQP 7 0 9 1")
            .expects("a header that the broker serves, 0 0 9 1 for one, then the end of the stream")
            .harm(Harm::Invalid)
            .run(async |cx| refuses_header(cx, b"AMQP\x07\x00\x09\x01").await),
        check("handshake/wrong-major-answered-by-own-header")
            .must(
                Text("4.2.2 Protocol Header"),
                "a major version that the server does not support is refused",
            )
            .sends("AMQP 0 7 9 1")
            .expects("a header that the broker serves, 0 0 9 1 for one, then the end of the stream")
            .harm(Harm::Invalid)
            .run(async |cx| refuses_header(cx, b"AMQP\x00\x07\x09\x01").await),
        check("handshake/wrong-minor-answered-by-own-header")
            .must(
                Text("4.2.2 Protocol Header"),
                "a minor version that the server does not support is refused",
            )
            .sends("AMQP 0 0 7 1")
            .expects("a header that the broker serves, 0 0 9 1 for one, then the end of the stream")
            .harm(Harm::Invalid)
            .run(async |cx| refuses_header(cx, b"AMQP\x00\x00\x07\x01").await),
        check("handshake/wrong-revision-answered-by-own-header")
            .must(
                Text("4.2.2 Protocol Header"),
                "a revision that the server does not support is refused",
            )
            .sends("AMQP 0 0 9 7")
            .expects("a header that the broker serves, 0 0 9 1 for one, then the end of the stream")
            .harm(Harm::Invalid)
            .run(async |cx| refuses_header(cx, b"AMQP\x00\x00\x09\x07").await),
        check("handshake/version-0-8")
            .must(
                Spec("connection.start rule protocol-name"),
                "an older version is served, or refused by a protocol header",
            )
            .sends("AMQP 1 1 8 0, the header of 0-8")
            .expects("connection.start, or a protocol header and the end; which one is observed")
            .harm(Harm::Invalid)
            .run(async |cx| serves_or_refuses_header(cx, b"AMQP\x01\x01\x08\x00").await),
        check("handshake/version-0-9")
            .must(
                Spec("connection.start rule protocol-name"),
                "an older version is served, or refused by a protocol header",
            )
            .sends("AMQP 1 1 0 9, the header of 0-9 before 0-9-1")
            .expects("connection.start, or a protocol header and the end; which one is observed")
            .harm(Harm::Invalid)
            .run(async |cx| serves_or_refuses_header(cx, b"AMQP\x01\x01\x00\x09").await),
        check("handshake/version-0-10")
            .must(
                Spec("connection.start rule protocol-name"),
                "a later version is served too, or refused by a protocol header",
            )
            .sends("AMQP 1 1 0 10, the header of 0-10")
            .expects("the same header; or one that the broker serves, 0 0 9 1 for one, then the end of the stream")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let header = b"AMQP\x01\x01\x00\x0A";
                let mut client = cx.connect().await?;
                client.send_bytes(header).await?;
                match client.next().await {
                    // So begins what a server of 0-10 says.
                    Event::Protocol(own) if own.to_bytes() == *header => Ok(()),
                    _ => refuses_header(cx, header).await,
                }
            }),
        check("handshake/locale-not-offered")
            .silent(
                Spec("connection.start-ok.locale"),
                "the locale is one that the server offers; what becomes of another one is not said",
            )
            .sends("connection.start-ok with the locale xx_XX")
            .expects("connection.tune, or the end of the stream; which one is observed")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut login = cx.login();
                login.locale = short!("xx_XX");
                let mut client = cx.connect().await?;
                client.greet().await?;
                client.send_start_ok(&login).await?;
                cx.observe_answer(&client.next_within(SLOW).await)
            }),
        check("handshake/client-properties-empty")
            .must(
                Spec("connection.start-ok.client-properties"),
                "a client need not say anything about itself",
            )
            .sends("connection.start-ok with an empty table of properties")
            .expects("connection.tune")
            .run(async |cx| {
                let mut login = cx.login();
                login.client_properties = Table::EMPTY;
                cx.open_as(&login).await.map(drop)
            }),
        check("handshake/client-properties-unknown")
            .must(
                Spec("connection.start-ok.client-properties"),
                "a client may say about itself what the server does not know",
            )
            .sends("connection.start-ok with nested tables and unknown capabilities")
            .expects("connection.tune")
            .run(async |cx| {
                let mut login = cx.login();
                login.client_properties = table! {
                    "unknown" => table! { "deep" => table! { "deeper" => 1 }, "void" => false },
                    "capabilities" => table! { "amqp_conformance_unknown" => true },
                    "product" => "",
                };
                cx.open_as(&login).await.map(drop)
            }),
        check("handshake/frame-of-4096-octets")
            .must(
                Spec("connection.tune.frame-max rule minimum"),
                "before the frame size is agreed upon, frames of up to 4096 octets are accepted",
            )
            .sends("a connection.start-ok that makes a frame of 4096 octets")
            .expects("connection.tune")
            .run(async |cx| {
                let mut client = cx.connect().await?;
                client.greet().await?;
                client.send_start_ok(&padded(cx, 4096)?).await?;
                client.expect::<connection::Tune>(0).await.map(drop)
            }),
        check("handshake/frame-far-above-4096-octets")
            .silent(
                Spec("connection.tune.frame-max rule minimum"),
                "before the frame size is agreed upon, a server need not accept frames above 4096 octets",
            )
            .sends("a connection.start-ok that makes a frame of 100,000 octets")
            .expects("connection.tune, or the end of the stream; which one is observed")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = cx.connect().await?;
                client.greet().await?;
                client.send_start_ok(&padded(cx, 100_000)?).await?;
                cx.observe_answer(&client.next_within(SLOW).await)
            }),
        check("handshake/tune-ok-instead-of-start-ok")
            .must(
                Text("2.2.4 The Connection Class"),
                "an error before the connection is open, as a method out of its order, ends it without a word",
            )
            .sends("connection.tune-ok as the answer to connection.start")
            .expects("the end of the stream")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = cx.connect().await?;
                client.greet().await?;
                client.send(0, TUNE_OK).await?;
                expect_end_without_a_word(&mut client).await
            }),
        check("handshake/open-instead-of-start-ok")
            .must(
                Text("2.2.4 The Connection Class"),
                "nobody gets in without having said who it is",
            )
            .sends("connection.open as the answer to connection.start")
            .expects("the end of the stream")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = cx.connect().await?;
                client.greet().await?;
                client.send(0, open(cx)).await?;
                expect_end_without_a_word(&mut client).await
            }),
        check("handshake/open-instead-of-tune-ok")
            .must(
                Text("2.2.4 The Connection Class"),
                "an error before the connection is open, as a method out of its order, ends it without a word",
            )
            .sends("connection.open as the answer to connection.tune")
            .expects("the end of the stream")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let (mut client, _) = tuned(cx).await?;
                client.send(0, open(cx)).await?;
                expect_end_without_a_word(&mut client).await
            }),
        check("handshake/start-ok-twice")
            .must(
                Text("2.2.4 The Connection Class"),
                "an error before the connection is open, as a method out of its order, ends it without a word",
            )
            .sends("connection.start-ok as the answer to connection.tune")
            .expects("the end of the stream")
            .harm(Harm::Invalid)
            .changed(&[edition::KEEPS_PASSWORD])
            .run(async |cx| {
                let (mut client, _) = tuned(cx).await?;
                client.send_start_ok(&cx.stand_in_login()).await?;
                expect_end_without_a_word(&mut client).await
            }),
        check("handshake/tune-ok-twice")
            .must(
                Text("2.2.4 The Connection Class"),
                "an error before the connection is open, as a method out of its order, ends it without a word",
            )
            .sends("connection.tune-ok twice")
            .expects("the end of the stream")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let (mut client, tune) = tuned(cx).await?;
                client.send_tune_ok(tune, None).await?;
                client.send_tune_ok(tune, None).await?;
                expect_end_without_a_word(&mut client).await
            }),
        check("handshake/channel-before-open")
            .must(
                Text("2.2.4 The Connection Class"),
                "no channel opens before the connection does",
            )
            .sends("channel.open after connection.tune-ok, without connection.open")
            .expects("the end of the stream")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = tune_ok_sent(cx).await?;
                client.send(1, channel::Open::default()).await?;
                expect_end_without_a_word(&mut client).await
            }),
        check("handshake/server-method-from-client")
            .must(
                Text("2.2.4 The Connection Class"),
                "an error before the connection is open, as a method of the server's, ends it without a word",
            )
            .sends("connection.tune as the answer to connection.start")
            .expects("the end of the stream")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = cx.connect().await?;
                client.greet().await?;
                client.send(0, connection::Tune::default()).await?;
                expect_end_without_a_word(&mut client).await
            }),
        check("handshake/start-ok-on-channel-1")
            .must(
                Text("4.2.3 General Frame Format"),
                "the methods of the connection class are on channel 0: 503 elsewhere; before the connection is open, its end",
            )
            .sends("connection.start-ok on channel 1")
            .expects("the end of the stream, or connection.close 503")
            .harm(Harm::Invalid)
            .changed(&[edition::KEEPS_PASSWORD])
            .run(async |cx| {
                let login = cx.stand_in_login();
                let start_ok = connection::StartOk {
                    client_properties: login.client_properties,
                    mechanism: login.mechanism,
                    response: login.response,
                    locale: login.locale,
                };
                let mut client = cx.connect().await?;
                client.greet().await?;
                client.send(1, start_ok).await?;
                expect_error_before_open(&mut client, ReplyCode::COMMAND_INVALID).await
            }),
        check("handshake/silent-before-header")
            .rabbitmq(
                "Networking and RabbitMQ",
                "a client that has not finished the handshake after ten seconds is dropped",
            )
            .sends("nothing")
            .expects("the end of the stream within 15 seconds")
            .deadline(90)
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = cx.connect().await?;
                client.set_patience(HANDSHAKE_TIMEOUT);
                client.expect_end().await
            }),
        check("handshake/silent-after-start")
            .rabbitmq(
                "Networking and RabbitMQ",
                "a client that has not finished the handshake after ten seconds is dropped",
            )
            .sends("the protocol header, and nothing more")
            .expects("the end of the stream within 15 seconds")
            .deadline(90)
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = cx.connect().await?;
                client.greet().await?;
                client.set_patience(HANDSHAKE_TIMEOUT);
                client.expect_end().await
            }),
    ]
}

/// RabbitMQ's ten seconds, and what a busy machine takes besides.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(15);

const TUNE_OK: connection::TuneOk = connection::TuneOk {
    channel_max: 10,
    frame_max: 4096,
    heartbeat: 0,
};

fn open(cx: &Context) -> connection::Open<'static> {
    connection::Open {
        virtual_host: cx.login().vhost,
        ..Default::default()
    }
}

/// A login whose start-ok makes a frame of so many octets.
fn padded(cx: &Context, octets: usize) -> Result<Login, Failure> {
    let mut login = cx.login();
    let start_ok = |login: &Login| connection::StartOk {
        client_properties: login.client_properties.clone(),
        mechanism: login.mechanism.clone(),
        response: login.response.clone(),
        locale: login.locale.clone(),
    };
    login.client_properties.insert("padding", "")?;
    let short = octets.saturating_sub(frame::method_frame_len(&start_ok(&login)));
    login.client_properties.remove("padding");
    login
        .client_properties
        .insert("padding", "x".repeat(short))?;
    Ok(login)
}

/// The broker answers by a header that it serves itself, and ends the stream. It need not be that of 0-9-1.
async fn refuses_header(cx: &Context, header: &[u8]) -> Result<(), Failure> {
    let mut client = cx.connect().await?;
    client.send_bytes(header).await?;
    let event = client.next().await;
    let Event::Protocol(own) = event else {
        return Err(Failure::unexpected("a protocol header", &event));
    };
    client.expect_end().await?;
    if own == ProtocolHeader::AMQP_0_9_1 {
        return Ok(());
    }
    let mut client = cx.connect().await?;
    client.send_protocol(own).await?;
    let event = client.next().await;
    // AMQP 1.0 repeats the header that it agrees to, and goes on.
    let served = match &event {
        Event::Protocol(again) => *again == own && !client.next().await.is_end(),
        event => matches!(event, Event::Frame(_)),
    };
    ensure(
        served,
        "a broker that serves its own header",
        "a header that the broker refuses, too",
    )
}

async fn serves_or_refuses_header(cx: &Context, header: &[u8]) -> Result<(), Failure> {
    let mut client = cx.connect().await?;
    client.send_bytes(header).await?;
    let event = client.next().await;
    match event {
        Event::Protocol(_) => {
            cx.observe("refused by a protocol header");
            client.expect_end().await
        }
        // The arguments of later versions are in it, or fewer.
        Event::Frame(frame) if frame.payload.starts_with(&[0, 10, 0, 10]) => {
            cx.observe("served: connection.start");
            Ok(())
        }
        _ => Err(Failure::unexpected(
            "connection.start or a protocol header",
            &event,
        )),
    }
}
