//! Cases of the handshake.

use std::time::Duration;

use amqp_client::codec::MethodId;
use amqp_client::error::{
    CloseCause, Error, ErrorKind, HandshakeError, Initiator, Step, TuneError,
};
use amqp_client::{ConnectOptions, Connection};
use amqp_test_support::handshake::play_until;
use amqp_test_support::scripted::no_task_left;
use amqp_tests::peer::Peer;
use amqp_tests::server::Server;
use tokio::time::Instant;

use super::case::{Case, End, Failure, Lost, Reason, Told};
use super::memory::Memory;
use super::open::{self, check_told, lost, plain};
use super::stage::PIPE;

/// The default deadline of the handshake.
const DEADLINE: Duration = Duration::from_secs(10);

pub(crate) async fn run(case: Case, step: Step) {
    let Case {
        name,
        acts,
        end,
        mut told,
        within,
        memory,
        options,
        ..
    } = case;
    let (mut peer, stream) = Peer::in_memory(PIPE);
    let mut opening = Box::pin(Connection::open_over(
        stream,
        options(ConnectOptions::new()),
    ));
    tokio::select! {
        result = &mut opening => panic!("{name}: {result:?} before anything happened"),
        () = play_until(&mut peer, step) => {}
    }
    let mut server = Server::hostile(peer, case.answers_close);
    let memory = Memory::begin(memory);
    let began = Instant::now();
    let result = {
        let serve = async {
            for act in acts {
                server.act(act).await;
            }
            server.listen().await;
        };
        tokio::select! {
            result = &mut opening => result,
            () = serve => unreachable!("it listens on"),
        }
    };
    let took = began.elapsed();
    open::attend(&mut server, open::settle()).await;
    memory.end(name);
    assert!(took <= within, "{name}: it took {took:?}");
    drop(opening);
    match end {
        End::Nothing => {
            let connection = result.unwrap_or_else(|error| panic!("{name}: {error}"));
            assert!(connection.is_open(), "{name}");
            drop((connection, server));
            open::no_task_left(name).await;
        }
        End::NotOpened(expected) => {
            let error = result.expect_err(name);
            assert_eq!(failure(&error), expected, "{name}: {error}");
            check_message(name, &error, &expected);
            if let Failure::Lost(_, Lost::HandshakeTimeout) = expected {
                assert!(took >= DEADLINE, "{name}: it took {took:?}");
            }
            assert!(
                server.ended || server.peer.is_none(),
                "{name}: the stream is open"
            );
            told.extend(of_failure(&expected));
            check_told(name, &server, &told);
            if let Failure::Violation(Step::Open, code, _) = expected {
                let close = &server.closes[0];
                assert_eq!(close.code, code, "{name}");
                assert!(!close.text.is_empty(), "{name}");
            }
            // After a last frame, the driver waits for the server to end the stream, and no longer.
            drop(server);
            no_task_left().await;
        }
        other => panic!("{name}: {other:?} is no end of a handshake"),
    }
}

/// The message is one line, and has what a user needs to find the cause.
fn check_message(name: &str, error: &Error, failure: &Failure) {
    let closed = error.handshake().unwrap().closed();
    assert_eq!(error.closed(), closed, "{name}");
    let words = match failure {
        Failure::Protocol(header) => header.to_string(),
        Failure::Tls => "expects TLS".to_owned(),
        Failure::NotAmqp => "does not speak AMQP".to_owned(),
        Failure::Version(major, minor) => format!("{major}-{minor}"),
        Failure::CredentialsProbablyRefused => "credentials".to_owned(),
        Failure::Tune(frame_max) => frame_max.to_string(),
        Failure::Lost(_, Lost::HandshakeTimeout) => format!("{DEADLINE:?}"),
        Failure::CredentialsRefused | Failure::VirtualHostRefused | Failure::ByServer(..) => {
            closed.unwrap().text.as_str().unwrap_or_default().to_owned()
        }
        Failure::Authentication | Failure::Violation(..) | Failure::Lost(..) => String::new(),
    };
    let message = format!("{error:#}");
    assert!(
        message.contains(&words),
        "{name}: no {words:?} in {message}"
    );
    assert!(!message.contains('\n'), "{name}: {message}");
}

/// What the server receives. By specification 2.2.4 the client closes the socket without sending anything until it has
/// sent open.
fn of_failure(failure: &Failure) -> Option<Told> {
    let method = match failure {
        Failure::Violation(Step::Open, ..) => MethodId::CONNECTION_CLOSE,
        Failure::CredentialsRefused | Failure::VirtualHostRefused | Failure::ByServer(..) => {
            MethodId::CONNECTION_CLOSE_OK
        }
        _ => return None,
    };
    Some(Told {
        channel: 0,
        method,
        times: 1,
    })
}

/// The error in the notation of the cases.
fn failure(error: &Error) -> Failure {
    assert_eq!(error.kind(), ErrorKind::Handshake, "{error}");
    match error.handshake().unwrap() {
        HandshakeError::Protocol(header) => Failure::Protocol(*header),
        HandshakeError::TlsExpected => Failure::Tls,
        HandshakeError::NotAmqp(fault) if fault.offset == 0 => Failure::NotAmqp,
        HandshakeError::Version { major, minor } => Failure::Version(*major, *minor),
        HandshakeError::Authentication(_) => Failure::Authentication,
        HandshakeError::CredentialsRefused(_) => Failure::CredentialsRefused,
        HandshakeError::CredentialsProbablyRefused(_) => Failure::CredentialsProbablyRefused,
        HandshakeError::VirtualHostRefused(_) => Failure::VirtualHostRefused,
        HandshakeError::Tune(TuneError::ServerFrameMax { frame_max }) => Failure::Tune(*frame_max),
        HandshakeError::Closed { step, closed } => match (&closed.initiator, &closed.cause) {
            (Initiator::Library, Some(CloseCause::Violation(violation))) => Failure::Violation(
                *step,
                closed.code,
                Reason::Violation(plain(violation.clone())),
            ),
            (Initiator::Server, None) => Failure::ByServer(*step, closed.code),
            (Initiator::Transport, Some(CloseCause::HandshakeTimeout(_))) => {
                Failure::Lost(*step, Lost::HandshakeTimeout)
            }
            (Initiator::Transport, Some(cause)) => Failure::Lost(*step, lost(cause)),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}
