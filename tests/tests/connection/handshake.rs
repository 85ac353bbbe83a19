//! Logins that the broker refuses. The error is typed and names the reason, on every version.

use amqp_client::codec::{ReplyCode, table};
use amqp_client::error::{CloseCause, Error, ErrorKind, HandshakeError, Initiator};
use amqp_client::{AuthError, ConnectOptions, Connection, Sasl};

use crate::broker::{Broker, ODD_VHOST};
use crate::support::{no_connection_left, soon};

on_each_broker!(
    large_login,
    small_frame_max,
    wrong_password,
    wrong_password_to_a_client_that_wants_no_close,
    amqplain_and_anonymous,
    missing_vhost,
    vhost_without_permission,
    vhost_with_a_name_that_needs_encoding,
);

fn options(broker: &Broker) -> ConnectOptions {
    ConnectOptions::try_from(broker.uri().as_str()).unwrap()
}

async fn refused(options: ConnectOptions) -> Error {
    let error = soon("a refusal", Connection::open(options))
        .await
        .expect_err("the broker refuses");
    assert_eq!(error.kind(), ErrorKind::Handshake, "{error}");
    error
}

/// Logins with OAuth tokens are large.
async fn large_login(broker: &'static Broker) {
    let properties = table! { "large" => "x".repeat(7000) };
    let opening = Connection::open(options(broker).client_properties(properties));
    let opened = soon("an answer", opening).await;
    match broker.series() {
        "3.10" | "3.13" | "4.0" => {
            let error = opened.unwrap_err();
            let login = error.handshake();
            assert!(
                matches!(login, Some(HandshakeError::LoginProbablyTooLarge { .. })),
                "{error}"
            );
        }
        _ => opened.unwrap().close().await.unwrap(),
    }
}

async fn small_frame_max(broker: &'static Broker) {
    let opening = Connection::open(options(broker).frame_max(4096));
    let opened = soon("an answer", opening).await;
    match broker.series() {
        "3.10" | "3.13" | "4.0" => opened.unwrap().close().await.unwrap(),
        _ => {
            let error = opened.unwrap_err();
            let tuning = error.handshake();
            // Since 4.3.9 and 4.4.2, the broker says why.
            assert!(
                matches!(
                    tuning,
                    Some(
                        HandshakeError::FrameMaxProbablyRefused { .. }
                            | HandshakeError::TuneRefused(_)
                    )
                ),
                "{error}"
            );
        }
    }
}

async fn wrong_password(broker: &'static Broker) {
    let error = refused(options(broker).credentials("guest", "wrong-secret")).await;
    match error.handshake() {
        Some(HandshakeError::CredentialsRefused(closed)) => {
            assert_eq!(closed.initiator, Initiator::Server);
            assert_eq!(closed.code, ReplyCode::ACCESS_REFUSED);
            assert!(closed.text.to_string_lossy().contains("PLAIN"), "{error}");
        }
        other => panic!("{other:?}"),
    }
    let said = format!("{error:#} {error:?}");
    assert!(said.contains("refused the credentials"), "{said}");
    assert!(!said.contains("wrong-secret"), "{said}");
}

async fn wrong_password_to_a_client_that_wants_no_close(broker: &'static Broker) {
    // These properties replace all that the client sends by default.
    let silent = table! { "capabilities" => table! { "publisher_confirms" => true } };
    let error = refused(
        options(broker)
            .client_properties(silent)
            .credentials("guest", "wrong"),
    )
    .await;
    match error.handshake() {
        Some(HandshakeError::CredentialsProbablyRefused(closed)) => {
            assert_eq!(closed.initiator, Initiator::Transport);
            // The broker takes three seconds to end the stream; the handshake's deadline is ten.
            assert!(
                matches!(
                    closed.cause,
                    Some(CloseCause::EndOfStream | CloseCause::Io(_))
                ),
                "{closed:?}"
            );
        }
        other => panic!("{other:?}"),
    }
    assert!(format!("{error:#}").contains("probably"), "{error}");
}

async fn amqplain_and_anonymous(broker: &'static Broker) {
    let connection = soon(
        "a connection",
        Connection::open(options(broker).mechanism(Sasl::AmqPlain)),
    )
    .await
    .unwrap();
    let offered = connection
        .server()
        .mechanisms
        .to_string_lossy()
        .into_owned();
    connection.close().await.unwrap();

    let anonymous = soon(
        "an answer",
        Connection::open(options(broker).mechanism(Sasl::Anonymous)),
    )
    .await;
    if offered.split(' ').any(|offer| offer == "ANONYMOUS") {
        anonymous.unwrap().close().await.unwrap();
    } else {
        assert!(matches!(
            anonymous.unwrap_err().handshake(),
            Some(HandshakeError::Authentication(
                AuthError::NoCommonMechanism { .. }
            ))
        ));
    }
}

async fn missing_vhost(broker: &'static Broker) {
    let error = refused(options(broker).virtual_host("nowhere")).await;
    vhost_refused(&error, "vhost nowhere not found");
}

async fn vhost_without_permission(broker: &'static Broker) {
    let vhost = broker.forbidden_vhost().await;
    let error = refused(ConnectOptions::try_from(vhost.uri.as_str()).unwrap()).await;
    vhost_refused(
        &error,
        &format!("access to vhost '{}' refused for user 'guest'", vhost.name),
    );
    no_connection_left(broker, &vhost).await;
}

#[track_caller]
fn vhost_refused(error: &Error, text: &str) {
    match error.handshake() {
        Some(HandshakeError::VirtualHostRefused(closed)) => {
            assert_eq!(closed.initiator, Initiator::Server);
            assert_eq!(closed.code, ReplyCode::NOT_ALLOWED);
            assert!(closed.text.to_string_lossy().contains(text), "{error}");
        }
        other => panic!("{other:?}"),
    }
    assert!(format!("{error:#}").contains(text), "{error}");
}

async fn vhost_with_a_name_that_needs_encoding(broker: &'static Broker) {
    broker.add_odd_vhost().await;
    let encoded = ODD_VHOST
        .replace('%', "%25")
        .replace('/', "%2F")
        .replace(' ', "%20");
    let uri = format!("amqp://guest:guest@{}/{encoded}", broker.address());
    let connection = soon("a connection", Connection::open(uri.as_str()))
        .await
        .unwrap();
    connection.close().await.unwrap();
}
