//! Whether there is a broker to run checks against: one clear report instead of two hundred failures.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::{MethodId, ProtocolHeader, Table, connection};
use tokio::time::timeout;

use crate::broker::context::Context;
use crate::wire::connection::Connection;
use crate::wire::event::{END, Event};
use crate::wire::failure::Failure;
use crate::wire::incident::Lost;
use crate::wire::target::Target;
use crate::wire::tls::MAY_WANT_CERTIFICATE;
use crate::wire::transport::Chop;
use crate::wire::transport::record::{Life, Record};

/// The broker's name for itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Broker {
    /// Product and version: `RabbitMQ 4.0.5`.
    pub name: String,
}

/// Why no check can be run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    /// Nobody listens, or no connection comes about.
    #[error("no connection: {0}")]
    NoConnection(String),
    /// A connection, and not a word.
    #[error("the port is open, but whoever listens there does not answer an AMQP 0-9-1 header")]
    Silent,
    /// The stream ends instead of an answer.
    #[error("whoever listens there ends the connection at an AMQP 0-9-1 header, without a word")]
    Hangs,
    /// A web server.
    #[error(
        "whoever listens there speaks HTTP (\"{0}\"), not AMQP: RabbitMQ's port for AMQP is usually 5672"
    )]
    Http(String),
    /// A TLS server.
    #[error("whoever listens there speaks TLS: begin the URL with amqps://")]
    Tls,
    /// Another protocol of the family.
    #[error("the broker does not speak AMQP 0-9-1, it offers {0}")]
    OtherProtocol(String),
    /// Something else.
    #[error("whoever listens there does not speak AMQP: {0}")]
    Unknown(String),
    /// The user or password is wrong.
    #[error("the broker refuses the user {user}: {found}")]
    Credentials {
        /// Who was refused.
        user: String,
        /// In which way.
        found: String,
    },
    /// The virtual host is missing, or closed to the user.
    #[error("the broker refuses the virtual host {vhost} to the user {user}: {found}")]
    Vhost {
        /// Which one.
        vhost: String,
        /// Who was refused.
        user: String,
        /// In which way.
        found: String,
    },
    /// Something else than a refusal comes, or nothing: whoever the user is.
    #[error("the broker does not get through {step}: {failure}")]
    Stuck {
        /// At what.
        step: &'static str,
        /// What should have come, and what came.
        failure: String,
    },
    /// The user may not do what every check does.
    #[error(
        "the user {user} has not the rights on the virtual host {vhost} that the checks need (configure, write and \
         read on amqp-conformance.*, amq.gen-* and amq.default): {found}"
    )]
    Rights {
        /// Where.
        vhost: String,
        /// Who.
        user: String,
        /// What was refused, and how.
        found: String,
    },
}

impl Unfit {
    /// Some brokers answer a wrong password only by ending the connection.
    pub(crate) fn may_be_the_password(&self) -> bool {
        matches!(
            self,
            Self::Credentials { .. } | Self::Stuck { step: LOGIN, .. }
        )
    }
}

/// The step that sends the password.
const LOGIN: &str = "the login";

/// How long each answer may take.
const PATIENCE: Duration = Duration::from_secs(5);

/// Opens a connection and does once what every check does.
///
/// # Errors
/// There is no broker, or none that lets us. One that has an alarm is [`Unfit::Stuck`].
pub async fn preflight(target: &Target, timeout_factor: f64) -> Result<Broker, Unfit> {
    let target = &target.afresh();
    let context = context(target, timeout_factor, Chop::Nothing);
    let patience = PATIENCE.mul_f64(timeout_factor);
    let mut connection = connect(&context, patience).await?;
    let start = greet(&context, &mut connection, patience)
        .await
        .map_err(|unfit| match unfit {
            // In TLS 1.3, the client's handshake is over before its certificate is judged.
            Unfit::Hangs if target.has_tls() => Unfit::NoConnection(format!(
                "it ends right after the TLS handshake{MAY_WANT_CERTIFICATE}"
            )),
            unfit => unfit,
        })?;
    log_in(target, &context, &mut connection).await?;
    // A broker that cannot do it, or cannot close in order, is what the checks are for.
    // Each step has its patience; a broker that never comes to the end of one has not more than all together.
    let served = timeout(4 * patience, serve(&context, &mut connection)).await;
    if let Some(alarm) = target.alarm.description() {
        let mut failure = format!("{alarm}, and blocks all publishers until that is cleared");
        if let Some(queue) = target.alarm.queues().first() {
            failure += &format!("; the exclusive queue {queue} stays until then");
        }
        return Err(Unfit::Stuck {
            step: "a publish",
            failure,
        });
    }
    if let Ok(Err(failure)) = served
        && let Some(found) = refusal(&failure)
    {
        if connection.met_a_limit() {
            return Err(Unfit::Stuck {
                step: "opening a channel",
                failure: found,
            });
        }
        return Err(Unfit::Rights {
            vhost: target.vhost.to_string(),
            user: target.user.clone(),
            found,
        });
    }
    let _ = timeout(patience, connection.close()).await;
    Ok(Broker {
        name: name(&start.server_properties),
    })
}

/// Whether the broker is lost: it does not open a connection, or, if it `served` before, does not declare, route and give
/// out a message any more; all of it within [`PATIENCE`]. What it refuses it still answers.
/// One with an alarm is not lost; the target then knows of that.
pub(crate) async fn lost(target: &Target, timeout_factor: f64, served: bool) -> Option<Lost> {
    let context = context(target, timeout_factor, Chop::Nothing);
    let patience = PATIENCE.mul_f64(timeout_factor);
    let asked = async {
        let mut connection = connect(&context, patience)
            .await
            .map_err(|_| Lost::WentDown)?;
        let lost = |failure: Failure| match failure.found == END {
            true => Lost::WentDown,
            false => Lost::StoppedServing,
        };
        match connection.handshake(&context.login()).await {
            Err(_) if connection.met_a_limit() => return Ok(connection),
            opened => opened.map_err(lost)?,
        };
        if served
            && let Err(failure) = serve(&context, &mut connection).await
            && failure.may_be_the_end()
        {
            return Err(lost(failure));
        }
        Ok(connection)
    };
    // A broker that drips could take its time with each step.
    match timeout(patience, asked).await {
        Ok(Ok(connection)) => {
            // A broker that does not answer a close still serves. This is asked often: no long wait for it.
            let _ = timeout(patience / 10, connection.close()).await;
            None
        }
        Ok(Err(lost)) => Some(lost),
        Err(_) => Some(Lost::StoppedServing),
    }
}

/// Whether the broker takes a protocol header that comes in pieces.
pub(crate) async fn takes_pieces(target: &Target, timeout_factor: f64) -> bool {
    let context = context(target, timeout_factor, Chop::All);
    match connect(&context, PATIENCE.mul_f64(timeout_factor)).await {
        Ok(mut connection) => connection.greet().await.is_ok(),
        Err(_) => false,
    }
}

pub(crate) fn context(target: &Target, timeout_factor: f64, chop: Chop) -> Context {
    let prefix = format!("amqp-conformance.{:08x}", rand::random::<u32>());
    let record = Rc::new(Record::new(Life::new(), Arc::clone(&target.alarm)));
    Context::new(
        Rc::new(target.clone()),
        None,
        record,
        prefix,
        chop,
        timeout_factor,
    )
}

async fn connect(context: &Context, patience: Duration) -> Result<Connection, Unfit> {
    let mut connection = context
        .connect()
        .await
        .map_err(|failure| Unfit::NoConnection(failure.detail.unwrap_or(failure.found)))?;
    connection.set_patience(patience);
    Ok(connection)
}

/// The protocol header, answered by connection.start; otherwise finds out what is spoken there.
async fn greet(
    context: &Context,
    connection: &mut Connection,
    patience: Duration,
) -> Result<connection::Start<'static>, Unfit> {
    let sent = connection.send_protocol(ProtocolHeader::AMQP_0_9_1).await;
    sent.map_err(|failure| Unfit::Unknown(what(&failure)))?;
    let event = connection.next().await;
    let reason = match &event {
        Event::Frame(_) => match event.typed::<connection::Start>() {
            Some(start) => return Ok(start),
            None => Unfit::Unknown(event.to_string()),
        },
        Event::Malformed(_, bytes) => foreign(bytes)
            .unwrap_or_else(|| Unfit::Unknown(format!("\"{}\"", bytes.escape_ascii()))),
        Event::Protocol(header) => Unfit::OtherProtocol(header.to_string()),
        Event::Silence(_) | Event::Elsewhere(_) => Unfit::Silent,
        Event::End | Event::Reset(_) => Unfit::Hangs,
    };
    Err(match reason {
        // A server of lines waits for the end of one, and a TLS server may end without its alert.
        Unfit::Silent | Unfit::Hangs => ask_otherwise(context, patience).await.unwrap_or(reason),
        reason => reason,
    })
}

/// What speaks another protocol answers a request of HTTP, if only to refuse it.
async fn ask_otherwise(context: &Context, patience: Duration) -> Option<Unfit> {
    let mut connection = connect(context, patience).await.ok()?;
    connection
        .send_bytes(b"GET / HTTP/1.0\r\n\r\n")
        .await
        .ok()?;
    match connection.next().await {
        Event::Malformed(_, bytes) => foreign(&bytes),
        _ => None,
    }
}

/// What else is spoken, by the first bytes of it.
fn foreign(bytes: &[u8]) -> Option<Unfit> {
    match bytes {
        [b'H', b'T', b'T', b'P', b'/', ..] => {
            let line = bytes.split(|byte| *byte == b'\r').next().unwrap_or(bytes);
            Some(Unfit::Http(String::from_utf8_lossy(line).into_owned()))
        }
        // An alert or a handshake record.
        [0x15 | 0x16, 3, ..] => Some(Unfit::Tls),
        _ => None,
    }
}

async fn log_in(
    target: &Target,
    context: &Context,
    connection: &mut Connection,
) -> Result<(), Unfit> {
    let login = context.login();
    let credentials = |failure| {
        refused(failure, LOGIN, |found| Unfit::Credentials {
            user: target.user.clone(),
            found,
        })
    };
    connection
        .send_start_ok(&login)
        .await
        .map_err(credentials)?;
    let tune: connection::Tune = connection.expect(0).await.map_err(credentials)?;
    let opened = async {
        connection.send_tune_ok(tune, None).await?;
        connection.open_vhost(&login.vhost).await
    };
    opened.await.map_err(|failure| {
        refused(failure, "opening the virtual host", |found| Unfit::Vhost {
            vhost: target.vhost.to_string(),
            user: target.user.clone(),
            found,
        })
    })
}

/// What every broker does, and every check: declares a queue, routes a message to it and gives it out. Takes the rights to
/// configure, write and read.
async fn serve(context: &Context, connection: &mut Connection) -> Result<(), Failure> {
    let queue = context.name("preflight");
    connection.open_channel(1).await?;
    connection.declare_queue(1, &queue).await?;
    connection.publish(1, "", &queue, "preflight").await?;
    connection.get(1, &queue).await.map(drop)
}

fn refused(failure: Failure, step: &'static str, unfit: impl FnOnce(String) -> Unfit) -> Unfit {
    match refusal(&failure) {
        Some(found) => unfit(found),
        None => Unfit::Stuck {
            step,
            failure: failure.to_string(),
        },
    }
}

/// A refusal is what the codes for it say: access-refused, not-allowed, invalid-path. Anything else has other causes.
fn refusal(failure: &Failure) -> Option<String> {
    let code = ["connection.close ", "channel.close "]
        .into_iter()
        .find_map(|close| failure.found.strip_prefix(close));
    matches!(code, Some("403" | "530" | "402")).then(|| what(failure))
}

/// The broker's own words where it has any.
fn what(failure: &Failure) -> String {
    match &failure.detail {
        Some(detail) => format!("{} ({detail})", failure.found),
        None => failure.found.clone(),
    }
}

fn name(properties: &Table<'_>) -> String {
    let of = |key| properties.get_str(key).unwrap_or_default().to_owned();
    let name = format!("{} {}", of("product"), of("version"));
    match name.trim() {
        "" => format!("a broker without a name in {}", MethodId::CONNECTION_START),
        // The name begins a line of the report, where a CI system would obey `::error::`.
        name if name.starts_with(|first: char| first.is_ascii_punctuation()) => {
            format!("\"{name}\"")
        }
        name => name.to_owned(),
    }
}
