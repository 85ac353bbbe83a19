//! Errors that the client cannot prevent: the reply code, and whether the channel or the connection ends.

use amqp_client::auth::{AuthError, Credentials, Login, Mechanism, Secret};
use amqp_client::codec::basic::Properties;
use amqp_client::codec::{MethodId, ReplyCode, ShortStr, short};
use amqp_client::error::{Closed, Error, ErrorKind, HandshakeError, Initiator};
use amqp_client::{ConnectOptions, Connection, Message, Outcome, QueueDeclare, UnknownReason};
use amqp_tests::Version;

use crate::broker::Broker;
use crate::support::{channel, confirm_channel, connect, declare, name, soon};

on_each_broker!(
    malformed_plain,
    properties_that_the_broker_refuses,
    passive_declares_without_permission,
    names_beyond_ascii,
    names_that_are_not_utf8,
);

/// PLAIN, and an invalid response for it.
#[derive(Debug)]
struct Malformed;

impl Mechanism for Malformed {
    fn name(&self) -> &str {
        "PLAIN"
    }

    fn login(&self, _: &Credentials) -> Result<Box<dyn Login>, AuthError> {
        Ok(Box::new(Malformed))
    }
}

impl Login for Malformed {
    fn initial_response(&mut self) -> Result<Secret, AuthError> {
        Ok(Secret::from("neither user nor password"))
    }
}

async fn malformed_plain(broker: &'static Broker) {
    let options = ConnectOptions::try_from(broker.uri().as_str())
        .unwrap()
        .mechanism(Malformed);
    let error = soon("a refusal", Connection::open(options)).await;
    let error = error.unwrap_err();
    // The broker ends the stream without connection.close.
    let Some(HandshakeError::CredentialsProbablyRefused(closed)) = error.handshake() else {
        panic!("{error:?}");
    };
    assert_eq!(closed.initiator, Initiator::Transport);
    assert!(format!("{error:#}").contains("probably"), "{error}");
}

async fn properties_that_the_broker_refuses(broker: &'static Broker) {
    let vhost = broker.vhost("facts").await;
    let connection = connect(&vhost.uri).await;
    declare(&connection, "q").await;
    // The setter would refuse this value.
    let expiration = |millis: &str| {
        let expiration = Some(name(millis));
        Message::with_properties(
            "x",
            &Properties {
                expiration,
                ..Properties::EMPTY
            },
        )
    };
    let delivery_mode = |mode: u8| {
        let delivery_mode = Some(mode);
        Message::with_properties(
            "x",
            &Properties {
                delivery_mode,
                ..Properties::EMPTY
            },
        )
    };
    let old = broker.version() == Version::V3_10;
    let ten_years = 315_360_000_000_u64;
    for (message, refused) in [
        (expiration("abc"), true),
        (expiration("-1"), true),
        (expiration(""), true),
        (expiration(&(ten_years + 1).to_string()), true),
        (expiration(&ten_years.to_string()), false),
        (expiration("60000"), false),
        (Message::new("x").user_id("somebody-else"), true),
        (Message::new("x").user_id("guest"), false),
        (Message::new("x").header("CC", "no array"), true),
        (delivery_mode(0), old),
        (delivery_mode(7), old),
    ] {
        let what = format!("{:?}", message.properties());
        let channel = confirm_channel(&connection).await;
        let confirm = channel.publish("", "q", message.clone()).await.unwrap();
        match soon("an outcome", confirm).await {
            Outcome::Acked => assert!(!refused, "{what} is taken"),
            Outcome::Unknown {
                publication,
                reason: UnknownReason::Refused(closed),
            } => {
                assert!(refused, "{what}: {closed}");
                assert_eq!(closed.initiator, Initiator::Server);
                assert_eq!(
                    closed.code,
                    ReplyCode::PRECONDITION_FAILED,
                    "{what}: {closed}"
                );
                assert_eq!(closed.method, Some(MethodId::BASIC_PUBLISH));
                assert_eq!(publication.message, message);
            }
            other => panic!("{what}: {other:?}"),
        }
    }
    connection.close().await.unwrap();
}

async fn passive_declares_without_permission(broker: &'static Broker) {
    let vhost = broker.vhost("facts").await;
    let connection = connect(&vhost.uri).await;
    declare(&connection, "q").await;
    let user = broker.user_without_rights(&vhost).await;
    let options = ConnectOptions::try_from(vhost.uri.as_str())
        .unwrap()
        .credentials(user, "p");
    let nobody = soon("a connection", Connection::open(options))
        .await
        .unwrap();
    let code = |error: Error| error.closed().map(|closed| closed.code);
    // Names that are declared, and names that are only checked.
    let channel_of = channel(&nobody).await;
    let error = channel_of
        .queue_declare(QueueDeclare::new(short!("mine")).durable())
        .await;
    assert_eq!(code(error.unwrap_err()), Some(ReplyCode::ACCESS_REFUSED));
    let passive = |queue: &str| QueueDeclare::new(name(queue)).passive();
    let channel_of = channel(&nobody).await;
    let known = channel_of.queue_declare(passive("q")).await;
    let missing = channel(&nobody).await.queue_declare(passive("none")).await;
    match broker.version() {
        Version::V3_10 | Version::V4_0 => {
            assert_eq!(known.unwrap().name, "q");
            assert_eq!(code(missing.unwrap_err()), Some(ReplyCode::NOT_FOUND));
        }
        Version::V4_3 => {
            assert_eq!(code(known.unwrap_err()), Some(ReplyCode::ACCESS_REFUSED));
            assert_eq!(code(missing.unwrap_err()), Some(ReplyCode::ACCESS_REFUSED));
        }
    }
    nobody.close().await.unwrap();
    connection.close().await.unwrap();
}

/// 3.10 cuts this text within a character, and 4.x ends the connection.
async fn names_beyond_ascii(broker: &'static Broker) {
    let vhost = broker.vhost("facts").await;
    let connection = connect(&vhost.uri).await;
    let channel = channel(&connection).await;
    let long = format!("x{}", "\u{fc}".repeat(127));
    let passive = QueueDeclare::new(name(long)).passive();
    let error = soon("a refusal", channel.queue_declare(passive)).await;
    let error = error.unwrap_err();
    let closed = error.closed().expect("how it was closed");
    match broker.version() {
        Version::V3_10 => {
            assert_eq!(error.kind(), ErrorKind::ChannelClosed, "{error}");
            assert_eq!(closed.code, ReplyCode::NOT_FOUND);
            assert_eq!(closed.text.len(), 255);
            assert!(closed.text.as_str().is_err(), "{:?}", closed.text);
            assert!(format!("{error:#}").contains("no queue"), "{error}");
            connection.close().await.unwrap();
        }
        Version::V4_0 | Version::V4_3 => {
            assert_eq!(error.kind(), ErrorKind::ConnectionClosed, "{error}");
            assert!(by_the_broker_or_cut(closed), "{closed:?}");
            assert_eq!(*connection.closed().await, *closed);
        }
    }
}

async fn names_that_are_not_utf8(broker: &'static Broker) {
    let vhost = broker.vhost("facts").await;
    let connection = connect(&vhost.uri).await;
    let channel = confirm_channel(&connection).await;
    let bytes = ShortStr::try_from(b"\xff").unwrap();
    let confirm = channel.publish("", &bytes, Message::new("x")).await;
    let outcome = soon("an outcome", confirm.unwrap()).await;
    assert!(matches!(outcome, Outcome::Acked), "{outcome:?}");

    let error = soon("a refusal", channel.queue_declare(QueueDeclare::new(bytes))).await;
    let error = error.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionClosed, "{error}");
    assert_eq!(error.closed().unwrap().code, ReplyCode::FRAME_ERROR);
}

fn by_the_broker_or_cut(closed: &Closed) -> bool {
    match closed.initiator {
        Initiator::Server => closed.code == ReplyCode::INTERNAL_ERROR,
        Initiator::Transport => closed.cause.is_some(),
        _ => false,
    }
}
