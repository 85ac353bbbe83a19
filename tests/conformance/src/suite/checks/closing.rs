//! What is under way when a channel or a connection is closed.

use amqp_codec::{ReplyCode, basic, connection, table, tx};

use super::steps::dead_end;
use crate::judge::check::Source::{Spec, Text};
use crate::judge::edition;
use crate::judge::harm::Harm;
use crate::wire::extension;
use crate::{Check, Failure, check, ensure_eq};

pub(super) fn checks() -> Vec<Check> {
    [races(), blocked(), operator()]
        .into_iter()
        .flatten()
        .collect()
}

fn races() -> Vec<Check> {
    vec![
        check("channel.close/publishes-before-it-count")
            .should(
                Text("4.7 Content Ordering Guarantees"),
                "a server takes what comes in its order: what was sent on a channel before its close is carried out",
            )
            .sends("100 publishes and channel.close in one go; queue.declare passive on another channel")
            .expects("close-ok; 100 messages in the queue")
            .harm(Harm::Messages)
            .run(async |cx| {
                let queue = cx.name("flushed");
                let mut client = cx.open_channel().await?;
                client.open_channel(2).await?;
                client.declare_queue(2, &queue).await?;
                for _ in 0..100 {
                    client.publish(1, "", &queue, "body").await?;
                }
                client.close_channel(1).await?;
                client.expect_kept_count(2, &queue, 100).await
            }),
        check("channel.close/nothing-after-close-ok")
            .must(
                Spec("channel.close-ok"),
                "close-ok is the last thing on a channel, also when deliveries are under way",
            )
            .sends("200 messages, a consumer without limit, channel.close at once; channel.open again and basic.qos")
            .expects("deliveries, close-ok, then open-ok and qos-ok with nothing between them")
            .run(async |cx| {
                let queue = cx.name("busy");
                let mut client = cx.open_channel().await?;
                client.open_channel(2).await?;
                client.declare_queue(2, &queue).await?;
                for _ in 0..200 {
                    client.publish(2, "", &queue, "body").await?;
                }
                client.barrier(2).await?;
                client.consume(1, &queue, "only", false).await?;
                client.close_channel(1).await?;
                client.open_channel(1).await?;
                client.barrier(1).await
            }),
        check("channel.close/unacked-come-back")
            .rabbitmq(
                "Consumer Acknowledgements and Publisher Confirms",
                "what was under way to a channel that is closed goes back to its queue",
            )
            .sends("200 messages, a consumer without limit, channel.close at once; a consumer on another channel")
            .expects("close-ok; all 200 messages")
            .harm(Harm::Messages)
            .run(async |cx| {
                let queue = cx.name("busy");
                let mut client = cx.open_channel().await?;
                client.open_channel(2).await?;
                client.declare_queue(2, &queue).await?;
                for _ in 0..200 {
                    client.publish(2, "", &queue, "body").await?;
                }
                client.barrier(2).await?;
                client.consume(1, &queue, "only", false).await?;
                client.close_channel(1).await?;
                client.consume(2, &queue, "next", true).await?;
                for _ in 0..200 {
                    client.expect_kept_delivery(2).await?;
                }
                Ok(())
            }),
        check("tx.commit/then-close-at-once")
            .rabbitmq(
                "Broker Semantics",
                "a commit that was sent before the close of its channel is carried out",
            )
            .sends("tx.select, a publish, tx.commit and channel.close in one go; basic.get on another channel")
            .expects("close-ok, with or without commit-ok before it; the message")
            .harm(Harm::Messages)
            .run(async |cx| {
                let queue = cx.name("committed");
                let mut client = cx.open_channel().await?;
                client.open_channel(2).await?;
                client.declare_queue(2, &queue).await?;
                client.tx_select(1).await?;
                client.publish(1, "", &queue, "body").await?;
                client.send(1, tx::Commit::default()).await?;
                client.close_channel(1).await?;
                client.expect_bodies(2, &queue, &["body"]).await
            }),
    ]
}

const BLOCKED: &str = "Blocked Connection Notifications";

fn blocked() -> Vec<Check> {
    vec![
        check("connection.blocked/told-at-a-publish")
            .rabbitmq(BLOCKED, "a client that publishes while the server is out of resources is told that it is blocked, and when no more")
            .sends("an alarm; a publish; the end of the alarm; basic.get")
            .expects("connection.blocked with a reason; connection.unblocked; the message is there")
            .hurts()
            .promised_by(extension::BLOCKED)
            .run(async |cx| {
                let queue = cx.name("blocked");
                let mut client = cx.open_channel().await?;
                client.uses(extension::BLOCKED)?;
                client.declare_queue(1, &queue).await?;
                cx.control("raise-alarm").await?;
                let told = async {
                    client.publish(1, "", &queue, "late").await?;
                    let blocked: connection::Blocked = client.expect(0).await?;
                    ensure_eq("reason is there", &!blocked.reason.is_empty(), &true)
                };
                let told = told.await;
                cx.control("clear-alarm").await?;
                told?;
                client.expect::<connection::Unblocked>(0).await?;
                ensure_eq("bodies", &client.drain(1, &queue, 1).await?, &["late"])
            }),
        check("connection.blocked/consumers-go-on")
            .rabbitmq(BLOCKED, "a connection that does not publish is not blocked: it consumes while there is an alarm")
            .sends("a queue filled by one connection; an alarm; basic.get on another connection; the end of the alarm")
            .expects("the message; no connection.blocked on that connection")
            .hurts()
            .promised_by(extension::BLOCKED)
            .run(async |cx| {
                let queue = cx.queue("consumed");
                let mut publisher = cx.open_channel().await?;
                publisher.declare_shared_queue(1, &queue).await?;
                publisher.publish(1, "", &queue, "early").await?;
                publisher.close().await?;
                let mut client = cx.open_channel().await?;
                cx.control("raise-alarm").await?;
                let bodies = client.drain(1, &queue, 1).await;
                cx.control("clear-alarm").await?;
                ensure_eq("bodies", &bodies?, &["early"])?;
                client.send(1, basic::Qos::default()).await?;
                let event = client.next().await;
                match event.typed::<basic::QosOk>() {
                    Some(_) => Ok(()),
                    None => Err(Failure::unexpected("basic.qos-ok", &event)),
                }
            }),
        check("connection.blocked/not-told-without-the-capability")
            .rabbitmq(BLOCKED, "a client that did not announce connection.blocked is not told")
            .sends("a login without capabilities; an alarm; a publish; the end of the alarm; basic.qos")
            .expects("basic.qos-ok, and nothing before it")
            .hurts()
            .promised_by(extension::BLOCKED)
            .changed(&[edition::AVOIDS_DEFAULT_EXCHANGE])
            .run(async |cx| {
                let mut login = cx.login();
                login.client_properties = table! { "product" => "amqp-conformance" };
                let mut client = cx.open_as(&login).await?;
                client.open_channel(1).await?;
                let exchange = dead_end(cx, &mut client, 1).await?;
                cx.control("raise-alarm").await?;
                let sent = client.publish(1, &exchange, "nowhere", "body").await;
                cx.control("clear-alarm").await?;
                sent?;
                client.send(1, basic::Qos::default()).await?;
                let event = client.next().await;
                match event.typed::<basic::QosOk>() {
                    Some(_) => Ok(()),
                    None => Err(Failure::unexpected("basic.qos-ok", &event)),
                }
            }),
    ]
}

fn operator() -> Vec<Check> {
    vec![
        check("connection.close/forced-by-the-operator")
            .must(
                Spec("constant connection-forced"),
                "a connection that an operator closes ends with 320",
            )
            .sends("nothing; the operator closes the connections")
            .expects("connection.close 320")
            .hurts()
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                cx.control("close-connections").await?;
                client
                    .expect_connection_error(ReplyCode::CONNECTION_FORCED)
                    .await
                    .map(drop)
            }),
    ]
}
