//! The tasks that publish: with confirms, without, in transactions, and requests.

use std::sync::Arc;
use std::time::Duration;

use amqp_client::client::{
    FailureReason, NotSentReason, PublishFailure, Published, RequestFailure,
};
use amqp_client::error::CommitError;
use amqp_client::{Message, Publication, Publisher};
use futures_util::future::join_all;
use futures_util::{SinkExt, StreamExt};
use tokio::time::sleep;

use super::ledger::{Sequence, Told};
use super::plan::{MESSAGE_MAX, REQUESTS, Role, Stay};
use super::progress::Work;
use super::stage::id_of;
use super::user::User;

/// A message that is in the ledger, with its route.
fn draw(user: &mut User, queue: usize, is_mandatory: bool) -> (usize, Publication) {
    let planned = &user.stage.plan.queues[queue];
    let exchanges = planned.exchanges();
    let exchange = &exchanges[user.random.index(exchanges.len())];
    let size = if user.random.chance(20) {
        10_000
    } else {
        user.random.index(40)
    };
    let (id, mut message) = user.stage.message(Some(queue), exchange, size);
    if planned.is_shovelled {
        message = message.header("x-stream-offset", user.random.index(10) as i64);
    }
    if user.random.chance(planned.transient) {
        user.stage.ledger().messages[id].is_transient = true;
        message = message.transient();
    }
    user.stage.ledger().messages[id].is_mandatory = is_mandatory;
    (
        id,
        Publication::new(exchange, &planned.key, message).unwrap(),
    )
}

fn conclude(user: &User, id: usize, outcome: Result<Published, PublishFailure>) {
    let mut tally = user.service.tally();
    let counts = &mut tally.published;
    let reason = outcome.err().map(|failure| failure.reason);
    let (count, told, seen) = match &reason {
        None => (&mut counts.confirmed, Told::Confirmed, "confirmed"),
        Some(FailureReason::Unroutable { .. }) => {
            (&mut counts.unroutable, Told::InNoQueue, "unroutable")
        }
        Some(FailureReason::NotSent(_)) => (&mut counts.not_sent, Told::InNoQueue, "not sent"),
        Some(FailureReason::Rejected) => (&mut counts.rejected, Told::Unknown, "rejected"),
        Some(FailureReason::Unknown(_)) => (&mut counts.unknown, Told::Unknown, "unknown"),
        Some(_) => (&mut counts.invalid, Told::Unknown, "invalid"),
    };
    *count += 1;
    user.stage.saw(seen);
    user.stage.tell(id, told);
    if let Some(FailureReason::NotSent(NotSentReason::EarlierFailed)) = reason {
        user.stage.ledger().messages[id].was_stopped = true;
        return user.stage.saw("stopped");
    }
    if let Some(reason) = reason {
        user.failed("a publish", &reason);
    }
}

pub(super) async fn publisher(mut user: User, queue: usize) {
    let mut publisher = user.client.publisher().deadline(user.stage.plan.deadline);
    let setting: usize = user.random.index(10);
    publisher = match setting {
        0 => publisher.attempts(1),
        1 => publisher.report_unknown(),
        2 => publisher.mark_duplicates().new_channel_after_nack(),
        3 => publisher.fail_while_disconnected(),
        4 => publisher.in_flight(2, 1 << 20),
        _ => publisher,
    };
    let is_mandatory = user.stage.plan.is_strict || user.random.chance(300);
    if !is_mandatory {
        publisher = publisher.not_mandatory();
    }
    let is_log: bool = user.stage.plan.queues[queue].is_log;
    // Only the messages of a log have to keep their order.
    if !is_log && matches!(setting, 2 | 4 | 5) {
        publisher = publisher.channels(3);
    }
    let is_wide: bool = is_log || user.stage.plan.queues[queue].exchanges().len() > 1;
    let is_ordered: bool = is_log && user.random.chance(800);
    // The first message of the ordered publisher, until it stops.
    let mut start: Option<usize> = None;
    for _ in 0..8 {
        let count = user.random.between(1, if is_wide { 24 } else { 5 });
        let messages: Vec<_> = (0..count)
            .map(|_| draw(&mut user, queue, is_mandatory))
            .collect();
        let ids: Vec<usize> = messages.iter().map(|it| it.0).collect();
        if is_ordered && start.is_none() {
            (publisher, start) = (publisher.ordered(), Some(ids[0]));
        }
        for &id in ids.iter().filter(|_| is_log) {
            let entry = &mut user.stage.ledger().messages[id];
            let plain = Sequence::Plain(ids[0], entry.exchange.clone());
            entry.sequence = Some(start.map_or(plain, Sequence::Ordered));
        }
        let work = Work::Publish(if setting == 4 || is_ordered { count } else { 1 });
        match user.random.index(10) {
            0 => batch(&mut user, &publisher, work, messages).await,
            1 => sink(&mut user, &publisher, messages).await,
            2 if !is_log => forget(&mut user, messages).await,
            _ => {
                // With pauses, new calls meet the retries of earlier ones.
                let pause: u64 = if is_log {
                    user.random.pick(&[0, 1, 20])
                } else {
                    0
                };
                let each = (0..).zip(messages).map(|(place, (id, publication))| {
                    let (mut user, publish) = (user.fork(), publisher.publish_again(publication));
                    async move {
                        if pause > 0 {
                            sleep(Duration::from_millis(pause * place)).await;
                        }
                        match user.risk("publish", work, 1, publish).await {
                            Some(outcome) => conclude(&user, id, outcome),
                            None => user.stage.tell(id, Told::Unknown),
                        }
                    }
                });
                join_all(each.collect::<Vec<_>>()).await;
            }
        }
        if (ids.iter()).any(|id| user.stage.ledger().messages[*id].told != Told::Confirmed) {
            start = None;
        }
        if !user.goes_on(8).await {
            break;
        }
    }
}

async fn batch(
    user: &mut User,
    publisher: &Publisher,
    work: Work,
    messages: Vec<(usize, Publication)>,
) {
    let (mut batch, mut ids) = (publisher.batch(), Vec::new());
    for (id, it) in messages {
        batch.add(it.exchange, it.routing_key, it.message);
        ids.push(id);
    }
    let outcomes = user.risk("batch", work, 1, batch.finish()).await;
    for (id, outcome) in ids.into_iter().zip(outcomes.into_iter().flatten()) {
        conclude(user, id, outcome);
    }
}

async fn sink(user: &mut User, publisher: &Publisher, messages: Vec<(usize, Publication)>) {
    let (mut sink, count) = (publisher.sink(3), messages.len() as u32);
    let all = async move {
        let (mut input, outcomes) = (&mut sink).split();
        let send = async {
            for (id, mut it) in messages {
                it.message = it.message.message_id(format!("{id:06}"));
                input.feed(it).await.unwrap();
            }
            input.close().await.unwrap();
        };
        tokio::join!(send, outcomes.collect::<Vec<_>>()).1
    };
    for outcome in user
        .call("sink", Work::Publish(3 * u64::from(count)), count, all)
        .await
        .into_iter()
        .flatten()
    {
        let id = match &outcome {
            Ok(published) => id_of(published.id.as_bytes()),
            Err(failure) => id_of(failure.publication.message.body()),
        };
        conclude(user, id, outcome);
    }
}

async fn forget(user: &mut User, messages: Vec<(usize, Publication)>) {
    let publisher = user.client.fire_and_forget();
    for (id, it) in messages {
        user.stage.ledger().messages[id].is_fire_and_forget = true;
        let publish = publisher.publish(it.exchange, it.routing_key, it.message);
        let sent = user.risk("fire and forget", Work::Send, 7, publish).await;
        let sent = sent.map(|sent| sent.map_err(|failure| failure.reason));
        user.service.tally().other_failures += u64::from(matches!(sent, Some(Err(_))));
        let is_sent = user.value("fire and forget", sent).is_some();
        user.service.tally().published.sent += u64::from(is_sent);
        user.stage.tell(
            id,
            if is_sent {
                Told::Unknown
            } else {
                Told::InNoQueue
            },
        );
    }
}

/// Makes up to five, at such a pace that about `steps` would fit into the busy time.
pub(super) async fn transactions(mut user: User, queue: usize, steps: u64) {
    let mut last_commit: Option<u64> = None;
    let mut transaction = user.client.transaction().not_mandatory();
    let is_mandatory = user.stage.plan.is_strict || user.random.chance(300);
    for _ in 0..5 {
        user.begin("a transaction");
        let (began, started) = (user.ready_at, user.stage.now());
        let mut ids = Vec::new();
        for _ in 0..user.random.between(1, 3) {
            let (id, mut it) = draw(&mut user, queue, is_mandatory);
            if is_mandatory {
                it.message = it.message.mandatory();
            }
            let publish = transaction.publish(it.exchange, it.routing_key, it.message);
            let sent = user
                .risk("publish in a transaction", Work::Add, 7, publish)
                .await;
            user.service.tally().other_failures += u64::from(matches!(sent, Some(Err(_))));
            match sent {
                Some(Ok(())) => {
                    ids.push(id);
                    continue;
                }
                // With nothing to commit, a transaction does not depend on its old channel.
                Some(Err(failure)) if ids.is_empty() => {
                    user.failed("a transaction", &failure.reason)
                }
                Some(Err(failure)) => user.failed_since("a transaction", began, &failure.reason),
                None => {}
            }
            user.stage.tell(id, Told::InNoQueue);
        }
        user.service.tally().published.sent += ids.len() as u64;
        let (mut told, mut returned) = (Told::InNoQueue, Vec::new());
        if user.random.chance(150) {
            transaction.rollback();
        } else {
            // On a broker that the client does not know, the commit first sends the messages.
            let held: u32 = u32::from(user.stage.plan.is_unrecognized()) * ids.len() as u32;
            let commit = user.risk("commit", Work::Commit, 2 + 7 * held, transaction.commit());
            match commit.await {
                Some(Ok(committed)) => {
                    user.stage.saw("committed");
                    user.service.tally().published.unroutable += committed.returned.len() as u64;
                    returned.extend(
                        committed
                            .returned
                            .iter()
                            .map(|it| id_of(it.publication.message.body())),
                    );
                    told = Told::Committed;
                }
                Some(Err(error @ CommitError::NotSent(_))) => {
                    let (service, span) = (user.service.number, began..=user.stage.now());
                    let is_excused: bool = user.stage.excuses(|excuses| {
                        excuses.unsent_commit(service, queue, ids.len() as u64, last_commit, span)
                    });
                    user.record(is_excused, "a commit", &error);
                }
                Some(Err(error @ CommitError::NotCommitted(_))) => {
                    user.failed_since("a commit", began, &error)
                }
                Some(Err(error)) => {
                    user.failed_since("a commit", began, &error);
                    told = Told::Unknown;
                }
                None => told = Told::Unknown,
            }
            let committers = &mut user.stage.ledger().queues[queue].committers;
            committers.insert(user.service.number);
        }
        if !ids.is_empty() {
            last_commit = (told == Told::Committed).then_some(started);
        }
        for id in ids {
            user.stage.tell(
                id,
                if returned.contains(&id) {
                    Told::InNoQueue
                } else {
                    told
                },
            );
        }
        if !user.goes_on(steps).await {
            break;
        }
    }
}

pub(super) async fn requests(mut user: User) {
    for _ in 0..5 {
        let each = (0..user.random.between(1, 4)).map(|_| {
            let mut user = user.fork();
            async move {
                let size = if user.random.chance(40) {
                    MESSAGE_MAX
                } else {
                    0
                };
                request(&mut user, size).await
            }
        });
        join_all(each.collect::<Vec<_>>()).await;
        if !user.goes_on(5).await {
            break;
        }
    }
}

/// Returns whether a server has answered.
pub(super) async fn request(user: &mut User, size: usize) -> bool {
    let stage = Arc::clone(&user.stage);
    let (id, message): (usize, Message) = stage.message(None, "", size);
    let requester = user.client.requester().deadline(stage.plan.deadline);
    // After an earlier fault, the server's client may still wait for its next connection.
    let has_server = user.service.number == 0 || stage.broker.queue(REQUESTS).consumers() > 0;
    let reply = user
        .risk(
            "request",
            Work::Untimed,
            1,
            requester.request(REQUESTS, message),
        )
        .await;
    let answered = match &reply {
        Some(Ok(reply)) => Some(id_of(reply.body())),
        Some(Err(RequestFailure::Failed(text))) if text.len() == 6 => Some(id_of(text.as_bytes())),
        Some(Err(RequestFailure::NotPublished(
            reason @ (FailureReason::Unroutable { .. } | FailureReason::NotSent(_)),
        ))) => {
            if matches!(reason, FailureReason::NotSent(_)) {
                user.failed("a request", reason);
            }
            stage.tell(id, Told::InNoQueue);
            return false;
        }
        Some(Err(error))
            if size == 0 && stage.plan.services[0].contains(&Role::Server(Stay::Lasting)) =>
        {
            let since: u64 = if has_server { user.ready_at } else { 0 };
            // The trouble may be that of any service with a server.
            let mut services = stage.plan.services.iter().enumerate();
            let is_excused: bool = services.any(|(service, roles)| {
                roles.iter().any(|role| matches!(role, Role::Server(_)))
                    && stage.excuses(|excuses| excuses.error(service, None, since..=stage.now()))
            });
            if !is_excused {
                user.failed("a request", error);
            }
            None
        }
        Some(Err(_)) | None => None,
    };

    match answered {
        Some(other) if other != id => {
            stage.fault(format_args!("request {id} gets the reply to {other}"))
        }
        Some(_) => stage.saw("reply"),
        None => {}
    }
    answered.is_some()
}
