//! Transactions: a commit is a success only with commit-ok, and covers what the application did before it.

use amqp_codec::{MethodId, ReplyCode, channel, tx};
use serde_json::Value;

use crate::client::application::{Call, Told};
use crate::client::check::ClientCheck;
use crate::client::frames::method;
use crate::client::server::{Mode, Settled};
use crate::client::steps::{Publish, QUEUE, large, message, on, with};
use crate::client::{Session, Stop};
use crate::judge::check::Source::Spec;
use crate::judge::check::check;
use crate::judge::edition;
use crate::judge::harm::Harm;
use crate::wire::failure::ensure;

/// A publish, and a commit that the server has not answered.
async fn committing(s: &mut Session<'_>, fields: Value) -> Result<(Publish, Call), Stop> {
    s.begin("tx").await?;
    let publish = s.publish_with("a", fields).await?;
    let (commit, _) = s.unanswered("commit", on("a"), MethodId::TX_COMMIT).await?;
    Ok((publish, commit))
}

/// Publishes, and ends the transaction with this call. The server must get the methods in that order.
async fn in_order(s: &mut Session<'_>, name: &'static str, end: MethodId) -> Result<(), Stop> {
    s.server.tune.frame_max = 8192;
    s.begin("tx").await?;
    for _ in 0..3 {
        s.ok("publish", message("a", large(20_000))).await?;
    }
    s.ok(name, on("a")).await?;
    let expected = [
        MethodId::TX_SELECT,
        MethodId::BASIC_PUBLISH,
        MethodId::BASIC_PUBLISH,
        MethodId::BASIC_PUBLISH,
        end,
    ];
    let ids = s.server.heard.iter().map(|it| it.method.id());
    let found: Vec<MethodId> = ids
        .filter(|id| id.class == end.class || expected.contains(id))
        .take(9)
        .collect();
    let words = |ids: &[MethodId]| {
        ids.iter()
            .map(MethodId::to_string)
            .collect::<Vec<_>>()
            .join(", ")
    };
    Ok(ensure(found == expected, words(&expected), words(&found))?)
}

pub(super) fn checks() -> Vec<ClientCheck> {
    vec![
        check("transactions/commit")
            .must(Spec("tx.commit"), "a commit covers the publishes that were made before it")
            .sends("commit-ok")
            .expects("tx.select, three messages of several frames and tx.commit, in that order; the call succeeds")
            .harm(Harm::Messages)
            .changed(&[edition::IGNORES_FRAME_MAX])
            .play(async |s| in_order(s, "commit", MethodId::TX_COMMIT).await),
        check("transactions/rollback")
            .must(Spec("tx.rollback"), "a rollback covers the publishes that were made before it")
            .sends("rollback-ok")
            .expects("tx.select, three messages of several frames and tx.rollback, in that order; the call succeeds")
            .harm(Harm::Messages)
            .changed(&[edition::IGNORES_FRAME_MAX])
            .play(async |s| in_order(s, "rollback", MethodId::TX_ROLLBACK).await),
        check("transactions/ack-before-commit")
            .must(Spec("tx.commit"), "a commit covers the acknowledgements that were made before it")
            .sends("a delivery")
            .expects("basic.ack before tx.commit")
            .harm(Harm::Messages)
            .play(async |s| {
                s.begin("tx").await?;
                let consumer = s.consume("a", QUEUE).await?;
                s.deliver(&consumer, &[1]).await?;
                s.ack("a", 1).await?;
                s.unanswered("commit", on("a"), MethodId::TX_COMMIT).await?;
                s.send([method(consumer.channel, tx::CommitOk {})]).await?;
                ensure(!s.server.settled.is_empty(), "basic.ack before tx.commit", "tx.commit first")?;
                s.settled(&[(consumer.channel, 1, Settled::Acked)]).await
            }),
        check("transactions/refused-commit")
            .must(Spec("tx.commit-ok"), "a commit that fails is answered with an error of the channel")
            .sends("channel.close 406 for tx.commit")
            .expects("the commit fails")
            .harm(Harm::Messages)
            .play(async |s| {
                let (publish, commit) = committing(s, message("a", "1")).await?;
                let close = channel::Close::new(ReplyCode::PRECONDITION_FAILED, "PRECONDITION_FAILED - partial tx completion");
                s.send([method(publish.heard.channel, close)]).await?;
                s.expect(commit, Told::Error).await.map(drop)
            }),
        check("transactions/cut-before-commit-ok")
            .must(Spec("tx.commit-ok"), "only commit-ok tells that a transaction has taken effect")
            .sends("the end of the TCP stream after tx.commit")
            .expects("the commit fails")
            .harm(Harm::Messages)
            .play(async |s| {
                let (_, commit) = committing(s, message("a", "1")).await?;
                s.server.cut();
                s.allow_for_timeouts();
                s.expect(commit, Told::Error).await.map(drop)
            }),
        check("transactions/close-before-commit")
            .must(Spec("tx.commit"), "a transaction is lost with its channel")
            .sends("channel.close 404 after a publish")
            .expects("the commit that follows fails")
            .harm(Harm::Messages)
            .play(async |s| {
                s.begin("tx").await?;
                let publish = s.publish("a", "1").await?;
                s.close_channel(publish.heard.channel).await?;
                let commit = s.call("commit", on("a"))?;
                s.expect(commit, Told::Error).await.map(drop)
            }),
        check("transactions/publish-after-a-close")
            .must(Spec("tx.select"), "a channel that is opened again has no transaction, so a publish there takes effect at once")
            .sends("channel.close 404")
            .expects("a later publish on that channel is not sent outside a transaction")
            .harm(Harm::Messages)
            .play(async |s| {
                s.begin("tx").await?;
                s.open("b", "plain").await?;
                let channel = s.round_trip("a").await?;
                s.close_channel(channel).await?;
                let (_, sent) = s.attempt("publish", message("a", "1"), MethodId::BASIC_PUBLISH).await?;
                Ok(ensure(sent != Some(Mode::Plain), "no publish outside a transaction", "a publish without tx.select")?)
            }),
        check("transactions/return-before-commit-ok")
            .must(Spec("basic.return"), "an unroutable mandatory message comes back at the commit, which succeeds nevertheless")
            .sends("basic.return, commit-ok")
            .expects("the commit tells of the return; or it succeeds, and the message comes as an event")
            .harm(Harm::Messages)
            .play(async |s| {
                let (publish, commit) = committing(s, with(message("a", "1"), "mandatory", true)).await?;
                s.send(publish.returned([method(publish.heard.channel, tx::CommitOk {})])).await?;
                if s.answer(commit).await?.result == Told::Returned {
                    return Ok(());
                }
                s.expect(commit, Told::Ok).await?;
                s.return_event(&publish).await
            }),
    ]
}
