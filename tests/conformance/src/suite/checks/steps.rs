//! Steps that several groups share: the handshake one by one, for checks that leave the path in the middle of it, and
//! what comes back when a channel is closed.

use std::collections::BTreeSet;
use std::time::Duration;

use amqp_codec::{ReplyCode, ShortStr, basic, connection, queue, table};

use crate::judge::verdict::IN_PART;
use crate::wire::basics::GET;
use crate::wire::event::END;
use crate::wire::failure::FailureKind;
use crate::wire::shorthand;
use crate::wire::verify::Codes;
use crate::{Connection, Context, Failure};

/// A server may take its time to end a connection: to hold up who guesses passwords, or because it reads no more of one
/// that is broken.
pub(super) const SLOW: Duration = Duration::from_secs(8);

/// What a busy RabbitMQ says when it gives up a new quorum queue after five seconds.
pub(super) const TOO_BUSY: &str = "cluster_not_formed";

/// Where the specification says that something is an error of the connection, and not which: any but internal-error.
pub(super) const ANY_HARD: [ReplyCode; 8] = [
    ReplyCode::FRAME_ERROR,
    ReplyCode::SYNTAX_ERROR,
    ReplyCode::COMMAND_INVALID,
    ReplyCode::CHANNEL_ERROR,
    ReplyCode::UNEXPECTED_FRAME,
    ReplyCode::RESOURCE_ERROR,
    ReplyCode::NOT_ALLOWED,
    ReplyCode::NOT_IMPLEMENTED,
];
/// Where the specification says that something is refused, and not how: any code of a refusal.
pub(super) const ANY_REFUSAL: [ReplyCode; 8] = [
    ReplyCode::ACCESS_REFUSED,
    ReplyCode::NOT_FOUND,
    ReplyCode::RESOURCE_LOCKED,
    ReplyCode::PRECONDITION_FAILED,
    ReplyCode::SYNTAX_ERROR,
    ReplyCode::COMMAND_INVALID,
    ReplyCode::NOT_ALLOWED,
    ReplyCode::NOT_IMPLEMENTED,
];
/// What is malformed: 501 where it cannot be decoded, 502 where a value is illegal, 505 for any content that is badly formed.
pub(super) const BAD_CONTENT: [ReplyCode; 3] = [
    ReplyCode::FRAME_ERROR,
    ReplyCode::SYNTAX_ERROR,
    ReplyCode::UNEXPECTED_FRAME,
];

/// Each octet by itself, with a pause after it: a broker that reads at once sees them one by one.
pub(super) async fn octet_by_octet(client: &mut Connection, bytes: &[u8]) -> Result<(), Failure> {
    for octet in bytes {
        client.send_bytes(&[*octet]).await?;
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    Ok(())
}

/// A connection whose start-ok was accepted, and what the server proposes.
pub(super) async fn tuned(cx: &Context) -> Result<(Connection, connection::Tune), Failure> {
    let mut client = cx.connect().await?;
    client.greet().await?;
    client.send_start_ok(&cx.login()).await?;
    let tune = client.expect(0).await?;
    Ok((client, tune))
}

/// A connection on which tune-ok has been sent, with what the server proposed.
pub(super) async fn tune_ok_sent(cx: &Context) -> Result<Connection, Failure> {
    let (mut client, tune) = tuned(cx).await?;
    client.send_tune_ok(tune, None).await?;
    Ok(client)
}

/// A connection opened with this tune-ok, less where the server proposes less.
pub(super) async fn open_with(
    cx: &Context,
    wish: connection::TuneOk,
) -> Result<Connection, Failure> {
    let (mut client, tune) = tuned(cx).await?;
    let tune_ok = connection::TuneOk {
        channel_max: match tune.channel_max {
            0 => wish.channel_max,
            limit => wish.channel_max.min(limit),
        },
        frame_max: match tune.frame_max {
            0 => wish.frame_max,
            limit => wish.frame_max.min(limit),
        },
        heartbeat: wish.heartbeat,
    };
    client.send_tune_ok(tune, Some(tune_ok)).await?;
    client.open_vhost(&cx.login().vhost).await?;
    Ok(client)
}

/// The stream must end, with nothing before its end.
pub(super) async fn expect_end_without_a_word(client: &mut Connection) -> Result<(), Failure> {
    let event = client.next_within(SLOW).await;
    if !event.is_end() {
        let expected = "the end of the stream, and nothing before it";
        return Err(Failure::unexpected(expected, &event));
    }
    client.expect_end().await
}

/// The server must refuse what was sent before the connection is open: it ends the stream without a word, or says why, with
/// one of these codes.
pub(super) async fn expect_error_before_open(
    client: &mut Connection,
    codes: impl Into<Codes>,
) -> Result<(), Failure> {
    client.set_patience(client.patience().max(SLOW));
    match client.expect_connection_error_next(codes).await {
        Err(failure) if failure.found == END => client.expect_end().await,
        closed => closed.map(drop),
    }
}

/// Closes channel 1: these messages must come back to the queue, in any order, and no others. When that happens is up to
/// the broker: a last message that is got on channel 1 and comes back says that it has. Channel 2 is open, and plain.
pub(super) async fn comes_back(
    client: &mut Connection,
    queue: &ShortStr<'static>,
    expected: &[&str],
) -> Result<(), Failure> {
    client.publish(2, "", queue, "last").await?;
    let get = shorthand::get(queue.clone());
    let got = client.expect_get_with(1, get).await?;
    client.ensure_unchanged("body", &&got.body[..], &&b"last"[..])?;
    client.close_channel(1).await?;
    client.consume(2, queue, "what comes back", true).await?;
    let mut bodies = Vec::new();
    while bodies.len() <= expected.len() {
        let delivery = client.expect_kept_delivery(2).await?;
        bodies.push(String::from_utf8_lossy(&delivery.body).into_owned());
    }
    bodies.extend(delivered(client, 2, queue).await?);
    bodies.sort();
    let mut expected = [expected, &["last"]].concat();
    expected.sort_unstable();
    client.ensure_bodies("bodies that come back", &bodies, &expected)
}

/// The bodies that are delivered on a channel before the queue has answered a question there: the broker had nothing more
/// to deliver.
pub(super) async fn delivered(
    client: &mut Connection,
    channel: u16,
    queue: &ShortStr<'static>,
) -> Result<Vec<String>, Failure> {
    let passive = shorthand::passive(queue.clone());
    client.send(channel, passive).await?;
    let mut bodies = Vec::new();
    loop {
        let event = client.next_on(channel).await;
        let Some(deliver) = event.typed::<basic::Deliver>() else {
            return match event.typed::<queue::DeclareOk>() {
                Some(_) => Ok(bodies),
                None => Err(client.unexpected("queue.declare-ok", &event)),
            };
        };
        let delivery = client.content_of(channel, deliver).await?;
        bodies.push(String::from_utf8_lossy(&delivery.body).into_owned());
    }
}

/// Why a failure is harmless if all messages have come.
pub(super) const OTHER_ORDER: &str = "they came in another order";

/// Whether `first` and the next deliveries on channel 1 are these bodies, in any order.
pub(super) async fn all_come(client: &mut Connection, first: &[u8], bodies: &[String]) -> bool {
    let mut missing: BTreeSet<_> = bodies.iter().map(String::as_bytes).collect();
    let mut was_missing = missing.remove(first);
    while was_missing && !missing.is_empty() {
        let delivery = client.expect_delivery(1).await;
        was_missing = delivery.is_ok_and(|delivery| missing.remove(&delivery.body[..]));
    }
    was_missing
}

/// Empties a queue after a check has failed, and returns whether it had so many messages. A broker
/// that fails at basic.get is not asked, because the check would then count as not run.
pub(super) async fn holds(client: &mut Connection, queue: &ShortStr<'_>, messages: usize) -> bool {
    if client.usage().defect(GET).is_some() {
        return false;
    }
    let bodies = client.drain(1, queue, messages).await;
    bodies.is_ok_and(|bodies| bodies.len() == messages)
}

/// A connection with channel 1 open, and a queue with these messages.
pub(super) async fn filled(
    cx: &Context,
    bodies: &[&str],
) -> Result<(Connection, ShortStr<'static>), Failure> {
    let queue = cx.name("filled");
    let mut client = cx.open_channel().await?;
    client.declare_queue(1, &queue).await?;
    for body in bodies {
        client.publish(1, "", &queue, body).await?;
    }
    Ok((client, queue))
}

/// A connection with channel 1 open, and an empty queue, for a check in which the broker may close the connection while
/// it consumes. The queue is not exclusive: that the broker survives the end of such a one is another rule.
pub(super) async fn shared(cx: &Context) -> Result<(Connection, ShortStr<'static>), Failure> {
    let queue = cx.queue("shared");
    let mut client = cx.open_channel().await?;
    client.declare_shared_queue(1, &queue).await?;
    Ok((client, queue))
}

/// Declares an exchange that routes nothing. The default exchange would not do: some brokers create the queue that a
/// routing key names, and that is another rule.
pub(super) async fn dead_end(
    cx: &Context,
    client: &mut Connection,
    channel: u16,
) -> Result<ShortStr<'static>, Failure> {
    let exchange = cx.exchange("dead-end");
    client
        .declare_exchange(channel, &exchange, "direct")
        .await?;
    Ok(exchange)
}

/// The outcome of a check that has declared a transient queue only to have it refused. A broker that has no such queues
/// at all may refuse it in any way.
pub(super) async fn unless_none_is_transient(
    cx: &Context,
    outcome: Result<(), Failure>,
) -> Result<(), Failure> {
    let Err(failure) = outcome else {
        return Ok(());
    };
    let declare = queue::Declare {
        queue: cx.queue("transient"),
        ..Default::default()
    };
    let declared = cx
        .open_channel()
        .await?
        .call::<queue::DeclareOk>(1, declare)
        .await;
    match declared.map_err(Failure::refusal_is_unimplemented) {
        Err(refusal)
            if refusal.kind == FailureKind::Unimplemented && refusal.found == failure.found =>
        {
            Ok(())
        }
        _ => Err(failure),
    }
}

/// Whether the user has no rights on a name that the check cannot choose, which is then observed.
/// Only RabbitMQ's text tells that from a broker that wrongly refuses the name to everybody.
pub(super) fn lacks_rights(cx: &Context, failure: &Failure) -> bool {
    let text: &str = failure.detail.as_deref().unwrap_or_default();
    let lacks: bool = failure.found == "channel.close 403" && text.contains("' refused for user '");
    if lacks {
        cx.observe(format!(
            "{IN_PART}the user has no rights on a name that begins with amq."
        ));
    }
    lacks
}

/// The outcome of a check that needs such a name.
pub(super) fn unless_rights_lack(
    cx: &Context,
    outcome: Result<(), Failure>,
) -> Result<(), Failure> {
    match outcome {
        Err(failure) if lacks_rights(cx, &failure) => Ok(()),
        outcome => outcome,
    }
}

/// Whether a queue without `x-queue-type` is a quorum queue and no classic one, which is then
/// observed. The operator can choose that.
pub(super) async fn defaults_to_quorum(cx: &Context) -> bool {
    let ask = async || {
        let (mut client, queue) = shared(cx).await?;
        let of_type = |kind: &str| queue::Declare {
            queue: queue.clone(),
            durable: true,
            arguments: table! { "x-queue-type" => kind },
            ..Default::default()
        };
        client
            .call::<queue::DeclareOk>(1, of_type("quorum"))
            .await?;
        client.send(1, of_type("classic")).await?;
        client
            .expect_channel_error(1, ReplyCode::PRECONDITION_FAILED)
            .await
    };
    let is_quorum: bool = ask().await.is_ok();
    if is_quorum {
        cx.observe(format!("{IN_PART}the default queue type is quorum"));
    }
    is_quorum
}
