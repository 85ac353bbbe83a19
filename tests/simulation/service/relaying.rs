//! The task that consumes, publishes results and acks in one transaction, and what must hold for its transactions.
//!
//! Only relays read their queue, and the broker gets each of its messages exactly once. So whatever happens, a message
//! has either its results or its place in a queue.

use amqp_broker::Version;
use amqp_broker::codec::ShortStr;
use amqp_broker::codec::basic::Properties;
use amqp_client::client::{TxDelivery, TxSubscription, Verdict};
use amqp_client::error::CommitError;
use amqp_client::{Consume, Message};
use futures_util::FutureExt;
use tokio::time::sleep;

use super::ledger::{Commit, Told};
use super::plan::{Kind, RESULTS, Stay};
use super::reading::{Reading, begins_again, end_of};
use super::stage::{Stage, id_of};
use super::user::User;

/// Fills the queue of the relays, without a client.
pub(super) async fn feed(mut user: User, queue: usize) {
    let stage = user.stage.clone();
    let name = &stage.plan.queues[queue].name;
    let key = ShortStr::try_from(name.as_str()).unwrap();
    let properties = Properties {
        delivery_mode: Some(2),
        ..Default::default()
    };
    for _ in 0..12 {
        for _ in 0..user.random.between(1, 4) {
            let (id, message) = stage.message(Some(queue), "", 0);
            let body = message.body().to_vec().into();
            let message =
                amqp_broker::protocol::Message::new(&ShortStr::EMPTY, &key, &properties, body);
            match stage.broker.queue(name).put_message(message) {
                true => stage.tell(id, Told::Confirmed),
                false => stage.tell(id, Told::InNoQueue),
            }
        }
        if !user.goes_on(12).await {
            break;
        }
    }
}

pub(super) async fn relay(mut user: User, queue: usize, stay: Stay) {
    let (stage, client) = (user.stage.clone(), user.client.clone());
    loop {
        let prefetch = user.random.pick(&[1, 3, 100]);
        let consume = Consume::new(&stage.plan.queues[queue].name).prefetch(prefetch);
        let started = user.risk("consume", 4, client.consume_tx(consume)).await;
        if let Some(subscription) = user.value("consume", started) {
            read(&mut user, subscription, queue, stay).await;
        }
        if !begins_again(&mut user, stay).await {
            break;
        }
    }
}

async fn read(user: &mut User, mut subscription: TxSubscription, queue: usize, stay: Stay) {
    let (stage, reader) = (user.stage.clone(), user.stage.number());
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
        commit(user, batch, queue, reader).await;
    }
}

async fn commit(user: &mut User, batch: Vec<TxDelivery>, queue: usize, reader: u64) {
    let (stage, began) = (user.stage.clone(), user.stage.now());
    let number = stage.ledger().commits.len();
    let (mut settled, mut acked) = (Vec::new(), Vec::new());
    for mut delivery in batch {
        let (id, mut exchange) = (id_of(delivery.body()), "");
        let verdict = match user.random.index(30) {
            _ if stage.calm.is_set() => Some(Verdict::Ack),
            0 | 1 => None,
            2 => Some(Verdict::Requeue),
            3 => Some(Verdict::RequeueAsFailed),
            4 if stage.plan.dead_letters(queue) => Some(Verdict::Reject),
            5 if !stage.is_faultless() && stage.plan.version != Version::RobustMq => {
                stage.strike("refused result", 0);
                exchange = "missing";
                Some(Verdict::Ack)
            }
            _ => Some(Verdict::Ack),
        };
        if matches!(verdict, None | Some(Verdict::Ack)) {
            let result = Message::new(format!("{number:06}{id:06}"));
            delivery.publish(exchange, RESULTS, result).unwrap();
            user.service.tally().published.sent += 1;
        }
        acked.extend((verdict == Some(Verdict::Ack)).then_some(id));
        settled.extend(verdict.map(|verdict| (delivery, verdict)));
    }
    stage.note(format_args!("commit {number} acks {acked:?}"));
    stage.ledger().commits.push(Commit {
        reader,
        acked: acked.clone(),
        told: Told::Unknown,
        during: began..=u64::MAX,
    });
    let told = match user
        .risk("commit", 8, TxDelivery::commit_all(settled))
        .await
    {
        Some(Ok(committed)) if committed.returned.is_empty() => Told::Committed,
        Some(Ok(committed)) => {
            user.suffers("a result", &committed.returned.len());
            Told::Unknown
        }
        Some(Err(error)) => {
            user.suffers("a commit", &error);
            match error {
                CommitError::NotCommitted(_) | CommitError::NotSent(_) => Told::InNoQueue,
                _ => Told::Unknown,
            }
        }
        None => Told::Unknown,
    };
    stage.note(format_args!("commit {number}: {told:?}"));
    if told != Told::Unknown {
        let commit = &mut stage.ledger().commits[number];
        (commit.told, commit.during) = (told, began..=stage.now());
    }
    if told == Told::Committed {
        for id in acked {
            stage.handled(id, reader, began);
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
    // How many results of each message must have taken its ack with them.
    let mut effects = vec![0; ledger.messages.len()];
    for (number, (commit, found)) in ledger.commits.iter().zip(results).enumerate() {
        let Commit {
            acked,
            told,
            during,
            ..
        } = commit;
        let meets = |faults: &[_]| faults.iter().any(|it| ledger.meets(*it, during));
        // A broker that rejects or returns a result applies the rest, and RobustMQ applies each method at once.
        let may_have_lost = *told == Told::Unknown && meets(&ledger.bad_confirms);
        let may_be_partial = *told == Told::Unknown && plan.version == Version::RobustMq;
        let is_true = match told {
            Told::InNoQueue => found.is_empty(),
            _ if found == *acked => true,
            // RobustMQ answers a commit whose messages it has not stored.
            Told::Committed => plan.version == Version::RobustMq && meets(&ledger.bad_confirms),
            _ => found.is_empty() || may_be_partial || may_have_lost,
        };
        if !is_true {
            stage.fault(format_args!(
                "commit {number} of {acked:?} is {told:?}, but has the results {found:?}"
            ));
        }
        if !acked.is_empty() {
            stage.saw(match (told, found.is_empty()) {
                (Told::Unknown, true) => "unknown commit without effect",
                (Told::Unknown, false) => "unknown commit with effect",
                (_, true) => "acks not committed",
                (_, false) => "acks committed",
            });
        }
        // A client that does not know RabbitMQ 4.3 commits after its cancel. Any client does while that is on its way.
        let may_be_late =
            plan.hides_its_name && !ledger.timeouts.is_empty() || meets(&ledger.timeouts);
        for id in acked {
            let (entry, has_result) = (&mut ledger.messages[*id], found.contains(id));
            let queue = entry.queue.unwrap();
            // A classic queue that goes down forgets its deliveries.
            let went_down = ledger.queues.get(&queue).and_then(|it| it.unavailable_at);
            let is_forgotten =
                plan.queues[queue].kind == Kind::Classic && went_down >= Some(entry.began);
            if *told == Told::Unknown && (has_result || may_have_lost) {
                entry.handled.push(commit.reader);
                entry.exposed.push(during.clone());
            }
            effects[*id] +=
                usize::from(has_result && !may_be_partial && !may_be_late && !is_forgotten);
        }
    }
    for (id, (entry, effects)) in ledger.messages.iter().zip(effects).enumerate() {
        if effects > 0 && effects + entry.found_in.len() > 1 {
            let found_in = &entry.found_in;
            stage.fault(format_args!(
                "message {id} has a result without its ack: {effects} results, and found in {found_in:?}"
            ));
        }
    }
}
