//! The task that consumes, publishes results and acks in one transaction, and what must hold for its transactions.
//!
//! Only relays read their queue, and the broker gets each of its messages exactly once. So whatever happens, a message
//! has either its results or its place in a queue.

use std::collections::BTreeSet;

use amqp_broker::Version;
use amqp_client::client::{TxDelivery, TxSubscription, Verdict};
use amqp_client::error::CommitError;
use amqp_client::{Consume, Message};
use futures_util::FutureExt;
use tokio::time::sleep;

use super::excuses::{Excuse, Excuses};
use super::incident::{Cause, Target};
use super::ledger::{Commit, Told};
use super::plan::{RESULTS, Stay};
use super::progress::Work;
use super::reading::{Reading, begins_again, end_of, enrol};
use super::stage::{Stage, id_of};
use super::user::User;

/// Fills the queue of the relays, without a client.
pub(super) async fn feed(mut user: User, queue: usize) {
    for _ in 0..12 {
        for _ in 0..user.random.between(1, 4) {
            user.stage.feed(queue, 0);
        }
        if !user.goes_on(12).await {
            break;
        }
    }
}

pub(super) async fn relay(mut user: User, queue: usize, stay: Stay) {
    let (stage, client) = (user.stage.clone(), user.client.clone());
    loop {
        let prefetch = user.random.pick(&[0, 1, 3, 100]);
        let consume = Consume::new(&stage.plan.queues[queue].name).prefetch(prefetch);
        let (reader, consume) = enrol(&mut user, queue, stay, consume);
        let started = user
            .risk("consume", Work::Consume, 4, client.consume_tx(consume))
            .await;
        if let Some(subscription) = user.value("consume", started) {
            read(&mut user, subscription, queue, stay, reader, prefetch).await;
        }
        stage.begin(Cause::Stop, Target::Reader(reader));
        if !begins_again(&mut user, stay).await {
            break;
        }
    }
}

async fn read(
    user: &mut User,
    mut subscription: TxSubscription,
    queue: usize,
    stay: Stay,
    reader: u64,
    prefetch: u16,
) {
    let stage = user.stage.clone();
    let _reading = Reading::new(&user.service, queue);
    let mut end = std::pin::pin!(end_of(user, stay));
    loop {
        let first = tokio::select! {
            biased;
            () = &mut end => return,
            first = subscription.next() => first,
        };
        let Some(first) = first else {
            if !user.service.closing.is_set() {
                let error = subscription.error();
                stage.fault(format_args!("relay {reader} ends: {error:?}"));
            }
            return;
        };
        let since: u64 = stage.now();
        let mut batch = vec![first];
        user.service.tally().delivered += 1;
        // A fault in one of these pauses leaves deliveries from before and after it in one batch.
        while !stage.calm.is_set() && batch.len() < 4 && user.random.chance(600) {
            let longest = user.random.pick(&[1, 20, 500, 3000]);
            sleep(user.random.millis(longest)).await;
            if let Some(Some(next)) = subscription.next().now_or_never() {
                user.service.tally().delivered += 1;
                batch.push(next);
            }
        }
        if prefetch > 0 && batch.len() > prefetch.into() {
            user.interrupted("the prefetch limit", since, &(batch.len(), prefetch));
        }
        commit(user, batch, queue, reader, since).await;
    }
}

async fn commit(user: &mut User, batch: Vec<TxDelivery>, queue: usize, reader: u64, since: u64) {
    let stage = user.stage.clone();
    let mut is_doomed: bool = false;
    let number = stage.ledger().commits.len();
    let (mut settled, mut acked) = (Vec::new(), Vec::new());
    let mut results = 0;
    for mut delivery in batch {
        let (id, mut exchange) = (id_of(delivery.body()), "");
        let verdict = match user.random.index(30) {
            _ if stage.calm.is_set() => Some(Verdict::Ack),
            0 | 1 => None,
            2 => Some(Verdict::Requeue),
            3 => Some(Verdict::RequeueAsFailed),
            4 if stage.plan.dead_letters(queue) => Some(Verdict::Reject),
            5 if stage.plan.version != Version::RobustMq => {
                stage.saw("result for a missing exchange");
                is_doomed = true;
                exchange = "missing";
                Some(Verdict::Ack)
            }
            _ => Some(Verdict::Ack),
        };
        match verdict {
            Some(Verdict::RequeueAsFailed) => stage.fails(id),
            None | Some(Verdict::Requeue) => stage.requeues(id),
            Some(_) => {}
        }
        if matches!(verdict, None | Some(Verdict::Ack)) {
            let result = Message::new(format!("{number:06}{id:06}"));
            delivery.publish(exchange, RESULTS, result).unwrap();
            user.service.tally().published.sent += 1;
            results += u64::from(verdict.is_some());
        }
        acked.extend((verdict == Some(Verdict::Ack)).then_some(id));
        settled.extend(verdict.map(|verdict| (delivery, verdict)));
    }
    stage.note(format_args!("commit {number} acks {acked:?}"));
    stage.ledger().commits.push(Commit {
        service: user.service.number,
        queue,
        reader,
        acked: acked.clone(),
        told: Told::Unknown,
        at_broker: None,
    });
    let ids: Vec<usize> = settled
        .iter()
        .map(|(delivery, _)| id_of(delivery.body()))
        .collect();
    let told = match user
        .risk(
            "commit",
            Work::CommitWithAcks,
            8,
            TxDelivery::commit_all(settled),
        )
        .await
    {
        Some(Ok(committed)) if committed.returned.is_empty() => Told::Committed,
        Some(Ok(committed)) => {
            user.service.tally().published.unroutable += committed.returned.len() as u64;
            user.failed("a result", &committed.returned.len());
            Told::Unknown
        }
        Some(Err(CommitError::NotCommitted(_))) if is_doomed => Told::InNoQueue,
        Some(Err(error)) => {
            user.failed_since("a commit", since.min(user.ready_at), &error);
            match error {
                CommitError::NotCommitted(_) | CommitError::NotSent(_) => Told::InNoQueue,
                _ => Told::Unknown,
            }
        }
        None => {
            // A commit that was sent goes on, and only the metrics tell of its returned results.
            user.service.tally().other_failures += results;
            // The deliveries are dropped with the call.
            ids.into_iter().for_each(|id| stage.requeues(id));
            Told::Unknown
        }
    };
    stage.note(format_args!("commit {number}: {told:?}"));
    stage.ledger().commits[number].told = told;
    if told == Told::Committed {
        for id in acked {
            stage.handled(id, reader);
        }
    }
}

/// Holds each commit against the results and the messages that the broker has. A message without either is left to the
/// ledger, which takes it for lost.
pub(super) fn judge(stage: &Stage) {
    let (plan, ledger) = (&stage.plan, &mut *stage.ledger());
    let mut results = vec![Vec::new(); ledger.commits.len()];
    for result in stage.broker.queue(RESULTS).messages() {
        results[id_of(result.body())].push(id_of(&result.body()[6..]));
    }
    // For each result of a message, the excuse if it has not taken the ack with it.
    let mut effects: Vec<Vec<Option<Excuse>>> = vec![Vec::new(); ledger.messages.len()];
    let mut handled: Vec<(usize, u64)> = Vec::new();
    let excuses = Excuses::new(plan, ledger);
    for (number, (commit, found)) in ledger.commits.iter().zip(results).enumerate() {
        let Commit { acked, told, .. } = commit;
        let may_have_lost: bool = found != *acked && stage.accepts(excuses.missing_result(commit));
        let has_all = || {
            let is_permuted = BTreeSet::from_iter(&found) == BTreeSet::from_iter(acked);
            found == *acked || is_permuted && stage.accepts(excuses.reordered_results(commit))
        };
        let is_true = match told {
            Told::InNoQueue => found.is_empty(),
            _ if has_all() || may_have_lost => true,
            Told::Unknown => found.is_empty() || stage.accepts(excuses.partial_commit(commit)),
            Told::Committed | Told::Confirmed => false,
        };
        if !is_true {
            stage.fault(format_args!(
                "commit {number} of {acked:?} is {told:?}, but has the results {found:?}"
            ));
        }
        if plan.confirms_results() && !found.is_empty() {
            stage.saw("results confirmed");
        }
        if !acked.is_empty() {
            stage.saw(match (told, found.is_empty()) {
                (Told::Unknown, true) => "unknown commit without effect",
                (Told::Unknown, false) => "unknown commit with effect",
                (_, true) => "acks not committed",
                (_, false) => "acks committed",
            });
        }
        for &id in acked {
            if found.contains(&id) {
                effects[id].push(excuses.missing_ack(commit, &ledger.messages[id]));
            }
            if *told == Told::Unknown && (found.contains(&id) || may_have_lost) {
                handled.push((id, commit.reader));
            }
        }
    }
    for (id, reader) in handled {
        let entry = &mut ledger.messages[id];
        // A confirmed result does not show that its ack has followed.
        if !plan.confirms_results() || entry.handled.is_empty() && entry.found_in.is_empty() {
            entry.handled.push(reader);
        }
    }
    for (id, (entry, effects)) in ledger.messages.iter().zip(effects).enumerate() {
        if effects.len() + entry.found_in.len() <= 1 {
            continue;
        }
        let effects: usize = effects
            .into_iter()
            .filter(|excuse| !stage.accepts(*excuse))
            .count();
        if effects > 0 && effects + entry.found_in.len() > 1 {
            let found_in = &entry.found_in;
            stage.fault(format_args!(
                "message {id} has a result without its ack: {effects} results, and found in {found_in:?}"
            ));
        }
    }
}
