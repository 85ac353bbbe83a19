//! Transactions.

use amqp_codec::basic::{self, Properties};
use amqp_codec::{ReplyCode, ShortStr, tx};

use super::steps::{comes_back, dead_end};
use crate::judge::check::Source::Spec;
use crate::judge::edition;
use crate::judge::harm::Harm;
use crate::wire::shorthand;
use crate::{Check, Connection, Context, Failure, check, ensure_eq};

pub(super) fn checks() -> Vec<Check> {
    [modes(), publishes(), acknowledgements(), ends()]
        .into_iter()
        .flatten()
        .collect()
}

/// A transactional channel 1, a plain channel 2, and a queue.
async fn transactional(cx: &Context) -> Result<(Connection, ShortStr<'static>), Failure> {
    let queue = cx.name("tx");
    let mut client = cx.open_channel().await?;
    client.open_channel(2).await?;
    client.declare_queue(2, &queue).await?;
    client.tx_select(1).await?;
    Ok((client, queue))
}

fn modes() -> Vec<Check> {
    vec![
        check("tx.select/answered")
            .must(Spec("tx.select"), "tx.select is answered by select-ok")
            .sends("tx.select")
            .expects("tx.select-ok")
            .since(2)
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                client.tx_select(1).await
            }),
        check("tx.select/twice-is-fine")
            .must(
                Spec("tx.select"),
                "a channel that is transactional can be made so again",
            )
            .sends("tx.select twice, tx.commit")
            .expects("select-ok twice, commit-ok")
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                client.tx_select(1).await?;
                client.tx_select(1).await?;
                client.tx_commit(1).await
            }),
        check("tx.commit/empty")
            .must(
                Spec("tx.commit"),
                "a transaction in which nothing happened can be committed, again and again",
            )
            .sends("tx.select, tx.commit three times")
            .expects("commit-ok each time")
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                client.tx_select(1).await?;
                for _ in 0..3 {
                    client.tx_commit(1).await?;
                }
                Ok(())
            }),
        check("tx.commit/refused-without-select")
            .must(
                Spec("tx.commit rule transacted"),
                "committing on a channel that is not transactional is a channel error: 406",
            )
            .sends("tx.commit on a plain channel")
            .expects("channel.close 406")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                client.send(1, tx::Commit::default()).await?;
                client
                    .expect_channel_error(1, ReplyCode::PRECONDITION_FAILED)
                    .await
                    .map(drop)
            }),
        check("tx.rollback/refused-without-select")
            .must(
                Spec("tx.rollback rule transacted"),
                "rolling back on a channel that is not transactional is a channel error: 406",
            )
            .sends("tx.rollback on a plain channel")
            .expects("channel.close 406")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = cx.open_channel().await?;
                client.send(1, tx::Rollback::default()).await?;
                client
                    .expect_channel_error(1, ReplyCode::PRECONDITION_FAILED)
                    .await
                    .map(drop)
            }),
    ]
}

fn publishes() -> Vec<Check> {
    vec![
        check("tx.commit/publishes-appear-together")
            .must(
                Spec("tx.commit"),
                "messages published in a transaction are in their queues after commit-ok, in their order, and not before tx.commit; a commit that fails or is cut off may take effect in part",
            )
            .sends("tx.select, three publishes, basic.qos, basic.get on another channel, tx.commit, basic.get again")
            .expects("nothing before the commit, the three messages in order after it")
            .harm(Harm::Messages)
            .run(async |cx| {
                let (mut client, queue) = transactional(cx).await?;
                for body in ["1", "2", "3"] {
                    client.publish(1, "", &queue, body).await?;
                }
                client.barrier(1).await?;
                client.expect_empty("messages before", 2, &queue).await?;
                client.tx_commit(1).await?;
                client.expect_bodies(2, &queue, &["1", "2", "3"]).await
            }),
        check("tx.rollback/publishes-vanish")
            .must(Spec("tx.rollback"), "messages published in a transaction that is rolled back never were")
            .sends("tx.select, a publish, tx.rollback, another publish, tx.commit")
            .expects("rollback-ok; the second message alone")
            .harm(Harm::Messages)
            .run(async |cx| {
                let (mut client, queue) = transactional(cx).await?;
                client.publish(1, "", &queue, "rolled back").await?;
                client.tx_rollback(1).await?;
                client.publish(1, "", &queue, "committed").await?;
                client.tx_commit(1).await?;
                client.expect_bodies(2, &queue, &["committed"]).await
            }),
        check("tx.commit/next-transaction-begins-at-once")
            .must(Spec("tx.commit"), "after a commit or a rollback a new transaction begins")
            .sends("a publish, tx.commit, another publish, channel.close")
            .expects("the first message alone")
            .harm(Harm::Messages)
            .run(async |cx| {
                let (mut client, queue) = transactional(cx).await?;
                client.publish(1, "", &queue, "committed").await?;
                client.tx_commit(1).await?;
                client.publish(1, "", &queue, "left").await?;
                client.close_channel(1).await?;
                client.expect_bodies(2, &queue, &["committed"]).await
            }),
        check("tx.commit/returns-come-before-commit-ok")
            .rabbitmq(
                "Consumer Acknowledgements and Publisher Confirms",
                "messages of a transaction that no queue takes are returned at the commit, before commit-ok",
            )
            .sends("tx.select, basic.publish mandatory that no queue takes, tx.commit")
            .expects("basic.return 312, then commit-ok")
            .harm(Harm::Messages)
            .changed(&[edition::AVOIDS_DEFAULT_EXCHANGE])
            .run(async |cx| {
                let (mut client, _) = transactional(cx).await?;
                let publish = basic::Publish {
                    exchange: dead_end(cx, &mut client, 2).await?,
                    routing_key: cx.name("nowhere"),
                    mandatory: true,
                    ..Default::default()
                };
                client.send_content(1, publish, &Properties::EMPTY, b"body").await?;
                client.send(1, tx::Commit::default()).await?;
                let returned = client.expect_return(1).await?;
                ensure_eq("reply code", &returned.method.reply_code, &ReplyCode::NO_ROUTE)?;
                client.expect::<tx::CommitOk>(1).await.map(drop)
            }),
        check("tx/missing-exchange-fails-at-once")
            .rabbitmq(
                "Broker Semantics",
                "publishing to an exchange that does not exist is a channel error, in a transaction too, and at once",
            )
            .sends("tx.select, a publish to a queue, one to a missing exchange")
            .expects("channel.close 404; the first message is not in the queue")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let (mut client, queue) = transactional(cx).await?;
                client.publish(1, "", &queue, "lost with it").await?;
                client.publish(1, cx.name("missing"), "key", "body").await?;
                client.expect_channel_error(1, ReplyCode::NOT_FOUND).await?;
                ensure_eq("messages left", &client.drain(2, &queue, 0).await?.len(), &0)
            }),
    ]
}

/// Gets one message on the transactional channel, not acknowledged.
async fn got(client: &mut Connection, queue: &ShortStr<'static>) -> Result<u64, Failure> {
    client.publish(2, "", queue, "message").await?;
    client.barrier(2).await?;
    let get = shorthand::get(queue.clone());
    let got = client.expect_get_with(1, get).await?;
    Ok(got.method.delivery_tag)
}

fn acknowledgements() -> Vec<Check> {
    vec![
        check("tx.commit/acks-count-then")
            .must(Spec("tx.commit"), "acknowledgements of a transaction take effect at its commit")
            .sends("basic.get and basic.ack in a transaction, tx.commit, channel.close; a consumer on another channel")
            .expects("the message does not come back")
            .harm(Harm::Messages)
            .run(async |cx| {
                let (mut client, queue) = transactional(cx).await?;
                let tag = got(&mut client, &queue).await?;
                client.ack(1, tag, false).await?;
                client.tx_commit(1).await?;
                comes_back(&mut client, &queue, &[]).await
            }),
        check("tx.rollback/acks-do-not-count")
            .must(
                Spec("tx.rollback"),
                "acknowledgements of a transaction that is rolled back never were; the messages stay with their consumer",
            )
            .sends("basic.get and basic.ack in a transaction, tx.rollback, basic.get, channel.close, a consumer on another channel")
            .expects("the message is not given out again while the channel is open; it is once it is closed")
            .harm(Harm::Messages)
            .run(async |cx| {
                let (mut client, queue) = transactional(cx).await?;
                let tag = got(&mut client, &queue).await?;
                client.ack(1, tag, false).await?;
                client.tx_rollback(1).await?;
                client.expect_empty("messages before", 2, &queue).await?;
                comes_back(&mut client, &queue, &["message"]).await
            }),
        check("tx.commit/ack-again-after-rollback")
            .must(Spec("tx.rollback"), "what a rollback gave back can be acknowledged in the next transaction")
            .sends("basic.get, basic.ack, tx.rollback, basic.ack of the same tag, tx.commit, channel.close")
            .expects("commit-ok; the message does not come back")
            .harm(Harm::Messages)
            .run(async |cx| {
                let (mut client, queue) = transactional(cx).await?;
                let tag = got(&mut client, &queue).await?;
                client.ack(1, tag, false).await?;
                client.tx_rollback(1).await?;
                client.ack(1, tag, false).await?;
                client.tx_commit(1).await?;
                comes_back(&mut client, &queue, &[]).await
            }),
    ]
}

fn ends() -> Vec<Check> {
    vec![
        check("tx/channel-close-discards")
            .must(Spec("tx.select"), "what was not committed when the channel is closed never was")
            .sends("tx.select, a publish, channel.close")
            .expects("close-ok; no message")
            .harm(Harm::Messages)
            .run(async |cx| {
                let (mut client, queue) = transactional(cx).await?;
                client.publish(1, "", &queue, "left").await?;
                client.close_channel(1).await?;
                client.expect_empty("messages left", 2, &queue).await
            }),
        check("tx/connection-end-discards")
            .must(Spec("tx.select"), "what was not committed when the connection ends never was")
            .sends("tx.select on a second connection with a queue of its own, a publish, basic.qos, then the end of the stream")
            .expects("the queue goes with its connection; no message in the other")
            .harm(Harm::Messages)
            .run(async |cx| {
                let (mut client, queue) = transactional(cx).await?;
                let own = cx.name("exclusive");
                let mut other = cx.open_channel().await?;
                other.declare_queue(1, &own).await?;
                other.tx_select(1).await?;
                other.publish(1, "", &queue, "left").await?;
                other.barrier(1).await?;
                other.abandon();
                client.until_gone(1, &own).await?;
                client.expect_empty("messages left", 2, &queue).await
            }),
    ]
}
