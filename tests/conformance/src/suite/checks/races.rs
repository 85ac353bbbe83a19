//! Work that races the end of its queue or consumer.
//!
//! Either side may win a race, so each check accepts both results. A fault shows only if the timing
//! is right, so each check plays several rounds.

pub(super) mod crossed;
mod stock;
pub(super) mod thousands;

use std::cell::Cell;
use std::time::Duration;

use amqp_codec::{Method, MethodFields, MethodId, ShortStr, Table, basic, channel, queue};
use futures_util::future::try_join;
use tokio::time::{Instant, sleep};

use super::steps::TOO_BUSY;
use crate::judge::check::Source::Spec;
use crate::judge::harm::Harm;
use crate::wire::connection::{ASKS, Confirm};
use crate::wire::damage::Damage;
use crate::wire::event::Event;
use crate::wire::{extension, shorthand};
use crate::{Check, Connection, Context, Failure, check};
use stock::Stock;

type Outcome = Result<(), Failure>;

const ROUNDS: u64 = 6;
/// How many requests are on their way at once, and how many messages a queue begins with.
const BURST: u64 = 8;
const NOT_FOUND: &str = "channel.close 404";

/// What one connection does again and again, while another ends the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Work {
    Get,
    Consume,
    Purge,
    Bind,
    Publish,
    Commit,
    Settle,
}

/// How the connection that has declared a queue ends it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Delete,
    CancelLastConsumer,
    CutLastConsumer,
    CloseExclusive,
    CutExclusive,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Alive,
    Ending,
    Gone,
}

/// The queue of one round. It is bound to the exchange by its own name.
struct Round {
    queue: ShortStr<'static>,
    exchange: ShortStr<'static>,
    end: End,
    arguments: Table<'static>,
    phase: Cell<Phase>,
    /// How often the work has begun.
    turns: Cell<u64>,
    stock: Stock,
}

pub(super) fn checks() -> Vec<Check> {
    let race = |name: &'static str| check(name).since(8).harm(Harm::Valid);
    vec![
        race("queue.race/get")
            .must(Spec("basic.get.queue"), "a get from a queue that is ending is answered, or refused with 404")
            .sends("basic.get again and again, while another connection deletes the queue, or takes the last consumer from an auto-delete queue")
            .expects("get-ok, get-empty or channel.close 404; the queue goes")
            .run(async |cx| work_while_it_ends(cx, Work::Get).await),
        race("queue.race/consume")
            .must(Spec("basic.consume.queue"), "a consumer of a queue that is ending is accepted, or refused with 404")
            .sends("basic.consume and basic.cancel again and again, while another connection ends the queue")
            .expects("their answers or channel.close 404; the queue goes")
            .run(async |cx| work_while_it_ends(cx, Work::Consume).await),
        race("queue.race/purge")
            .must(Spec("queue.purge.queue rule must-exist"), "a purge of a queue that is ending is answered, or refused with 404")
            .sends("queue.purge again and again, while another connection ends the queue")
            .expects("purge-ok or channel.close 404; the queue goes")
            .run(async |cx| work_while_it_ends(cx, Work::Purge).await),
        race("queue.race/bind")
            .must(Spec("queue.bind.queue rule must-exist"), "a binding of a queue that is ending is accepted, or refused with 404")
            .sends("queue.bind with new keys, while another connection ends the queue")
            .expects("bind-ok or channel.close 404; the queue goes")
            .run(async |cx| work_while_it_ends(cx, Work::Bind).await),
        race("queue.race/publish")
            .rabbitmq("Consumer Acknowledgements and Publisher Confirms", "every publish to a queue that is ending is confirmed")
            .sends("confirm.select; publishes, while another connection ends the queue")
            .expects("an ack or a nack for each; the queue goes")
            .promised_by(extension::CONFIRMS)
            .run(async |cx| work_while_it_ends(cx, Work::Publish).await),
        race("queue.race/commit")
            .rabbitmq("Broker Semantics", "a transaction that publishes to a queue that is ending is committed, or fails with 406")
            .sends("tx.select; publishes and commits, while another connection ends the queue")
            .expects("commit-ok or channel.close 406; the queue goes")
            .run(async |cx| work_while_it_ends(cx, Work::Commit).await),
        race("queue.race/settle")
            .rabbitmq("Consumer Acknowledgements and Publisher Confirms", "a delivery can be settled while its queue ends")
            .sends("8 gets; acks and rejects, while another connection ends the queue")
            .expects("no error; the queue goes")
            .run(async |cx| work_while_it_ends(cx, Work::Settle).await),
        race("queue.race/successor-of-an-exclusive-queue")
            .must(Spec("queue.declare.exclusive"), "the end of a connection deletes its exclusive queue, and no later one of that name")
            .sends("a connection is closed or cut; another at once declares, consumes and binds a queue with the name of its exclusive queue")
            .expects("404 or 405 at first, perhaps; then a queue that stays and delivers")
            .harm(Harm::Messages)
            .run(async |cx| successor_stays(cx, [End::CloseExclusive, End::CutExclusive]).await),
        race("queue.race/successor-of-an-auto-delete-queue")
            .must(Spec("queue.declare.auto-delete"), "an auto-delete queue does not go once it has accepted a new consumer")
            .sends("the last consumer is cancelled or cut off; another connection at once declares, consumes and binds the queue")
            .expects("404 at first, perhaps; then a queue that stays and delivers")
            .harm(Harm::Messages)
            .run(async |cx| successor_stays(cx, [End::CancelLastConsumer, End::CutLastConsumer]).await),
        race("queue.race/stalled-consumer-is-cut-off")
            .large()
            .must(Spec("basic.ack"), "messages come back from a consumer that is lost in the middle of a delivery")
            .sends("8 MiB to a consumer that has stopped reading; its connection is cut")
            .expects("all messages are ready again")
            .harm(Harm::Messages)
            .run(async |cx| {
                let (mut client, stalled, round) = stall(cx, End::Delete).await?;
                stalled.abandon();
                client.expect_kept_count(1, &round.queue, BURST as u32).await
            }),
        race("queue.race/stalled-consumer-was-the-last")
            .large()
            .must(Spec("queue.declare.auto-delete"), "an auto-delete queue goes with a consumer that is lost in the middle of a delivery")
            .sends("8 MiB to the only consumer of an auto-delete queue, which has stopped reading; its connection is cut")
            .expects("the queue goes")
            .run(async |cx| {
                let (mut client, stalled, round) = stall(cx, End::CutLastConsumer).await?;
                stalled.abandon();
                client.until_gone(1, &round.queue).await
            }),
        race("queue.race/stalled-consumer-loses-its-queue")
            .large()
            .must(Spec("queue.delete"), "a queue can be deleted in the middle of a delivery, which still arrives whole")
            .sends("8 MiB to a consumer that has stopped reading; another connection deletes the queue; the consumer reads on")
            .expects("delete-ok; whole messages, and a channel that still answers")
            .run(async |cx| {
                let (client, mut stalled, round) = stall(cx, End::Delete).await?;
                round.end_queue(client).await?;
                stalled.send(1, ASKS).await?;
                round.expect_answer(&mut stalled, &[MethodId::BASIC_QOS_OK]).await
            }),
    ]
}

async fn work_while_it_ends(cx: &Context, work: Work) -> Outcome {
    let ends = [End::Delete, End::CancelLastConsumer, End::CutLastConsumer];
    let (mut worker, mut watcher) = (cx.open().await?, cx.open().await?);
    for (delay, end) in (0..ROUNDS).zip(ends.into_iter().cycle()) {
        let (round, owner) = Round::begin(cx, end, 1).await?;
        // The owner's consumer may take one.
        round.prepare(work, &mut worker, BURST + 1).await?;
        watcher.open_channel(1).await?;

        let ending = round.end_after(delay, owner, &mut watcher);
        try_join(ending, round.keep_working(work, &mut worker)).await?;
    }
    Ok(())
}

/// The clean-up after the old queue must take neither the new one, nor its binding or consumer.
async fn successor_stays(cx: &Context, ends: [End; 2]) -> Outcome {
    let mut client = cx.open_channel().await?;
    for end in ends.repeat(ROUNDS as usize) {
        let (round, owner) = Round::begin(cx, end, 1).await?;
        try_join(round.end_queue(owner), round.take_over(&mut client)).await?;
        let (queue, exchange) = (&round.queue, &round.exchange);
        client.bind_queue(1, queue, exchange, queue).await?;
        // Nothing tells when a late clean-up is over.
        sleep(Duration::from_millis(30)).await;
        client.publish(1, exchange, queue, "body").await?;
        client.expect_kept_delivery(1).await?;
        round.cancel(&mut client, "successor").await?;
        // An exclusive queue can outlast its connection for a moment, and lock out the teardown.
        if round.declaration().exclusive {
            round.delete_queue(&mut client).await?;
        }
    }
    Ok(())
}

/// A client, and a consumer that has stopped reading within its first delivery. The queue holds
/// more than the buffers of a socket usually do.
async fn stall(cx: &Context, end: End) -> Result<(Connection, Connection, Round), Failure> {
    let (round, mut stalled) = Round::begin(cx, end, 0).await?;
    let (queue, mut client) = (&round.queue, cx.open_channel().await?);
    client.set_patience(4 * client.patience());
    for _ in 0..BURST {
        client.publish(1, "", queue, vec![0; 1 << 20]).await?;
    }
    client.barrier(1).await?;
    stalled.expect::<basic::Deliver>(1).await?;
    // Nothing tells when the broker has filled the buffers.
    sleep(Duration::from_millis(100)).await;
    Ok((client, stalled, round))
}

impl Round {
    fn new(cx: &Context, end: End) -> Self {
        Self {
            queue: cx.queue("race"),
            exchange: cx.common_exchange(),
            end,
            arguments: Table::EMPTY,
            phase: Cell::new(Phase::Alive),
            turns: Cell::new(0),
            stock: Stock::default(),
        }
    }

    /// Also returns the connection that owns the queue. It consumes, unless the queue is exclusive.
    async fn begin(cx: &Context, end: End, prefetch: u16) -> Result<(Self, Connection), Failure> {
        let round = Self::new(cx, end);
        let mut owner = round.declare(cx).await?;
        if !round.declaration().exclusive {
            round.consume(&mut owner, prefetch).await?;
        }
        Ok((round, owner))
    }

    /// Declares and binds the queue on a new connection.
    async fn declare(&self, cx: &Context) -> Result<Connection, Failure> {
        let (queue, exchange) = (&self.queue, &self.exchange);
        loop {
            let mut owner = cx.open_channel().await?;
            owner.declare_exchange(1, exchange, "direct").await?;
            match owner.call::<queue::DeclareOk>(1, self.declaration()).await {
                Err(failure) if failure.to_string().contains(TOO_BUSY) => continue,
                declared => declared?,
            };
            owner.bind_queue(1, queue, exchange, queue).await?;
            return Ok(owner);
        }
    }

    async fn consume(&self, owner: &mut Connection, prefetch: u16) -> Outcome {
        limit_prefetch(owner, prefetch).await?;
        self.stock.add_consumer();
        owner.consume(1, &self.queue, "last", false).await
    }

    fn declaration(&self) -> queue::Declare<'static> {
        let exclusive = matches!(self.end, End::CloseExclusive | End::CutExclusive);
        queue::Declare {
            queue: self.queue.clone(),
            durable: !exclusive,
            exclusive,
            auto_delete: matches!(self.end, End::CancelLastConsumer | End::CutLastConsumer),
            arguments: self.arguments.clone(),
            ..Default::default()
        }
    }

    /// Ends the queue after so many milliseconds, and waits until it is gone.
    async fn end_after(&self, delay: u64, owner: Connection, watcher: &mut Connection) -> Outcome {
        sleep(Duration::from_millis(delay)).await;
        self.phase.set(Phase::Ending);
        self.end_queue(owner).await?;
        watcher.until_gone(1, &self.queue).await?;
        self.phase.set(Phase::Gone);
        Ok(())
    }

    async fn end_queue(&self, mut owner: Connection) -> Outcome {
        match self.end {
            End::Delete => self.delete_queue(&mut owner).await?,
            End::CancelLastConsumer => self.cancel(&mut owner, "last").await?,
            End::CloseExclusive => {}
            End::CutLastConsumer | End::CutExclusive => {
                owner.abandon();
                return Ok(());
            }
        }
        owner.close().await
    }

    async fn delete_queue(&self, client: &mut Connection) -> Outcome {
        let delete = shorthand::delete(self.queue.clone());
        client.send(1, delete).await?;
        self.expect_answer(client, &[MethodId::QUEUE_DELETE_OK])
            .await
    }

    /// Declares the queue and consumes from it. Begins again while the old queue is in the way.
    async fn take_over(&self, client: &mut Connection) -> Outcome {
        let deadline = Instant::now() + client.patience();
        let in_the_way = [NOT_FOUND, "channel.close 405"];
        loop {
            let attempt = async {
                client.send(1, self.declaration()).await?;
                client.expect::<queue::DeclareOk>(1).await?;
                client.consume(1, &self.queue, "successor", true).await
            };
            match attempt.await {
                Err(failure)
                    if in_the_way.contains(&&*failure.found) && Instant::now() < deadline => {}
                outcome => return outcome,
            }
            client.send(1, channel::CloseOk {}).await?;
            client.open_channel(1).await?;
        }
    }

    async fn prepare(&self, work: Work, worker: &mut Connection, backlog: u64) -> Outcome {
        worker.open_channel(1).await?;
        for body in (0..backlog).map(|_| self.stock.next_body()) {
            worker.publish(1, "", &self.queue, body).await?;
        }
        match work {
            Work::Publish => worker.confirm_select(1).await?,
            Work::Commit => worker.tx_select(1).await?,
            Work::Settle => self.hold(worker).await?,
            Work::Get | Work::Consume | Work::Purge | Work::Bind => {}
        }
        Ok(())
    }

    async fn hold(&self, getter: &mut Connection) -> Outcome {
        let get = shorthand::get(self.queue.clone());
        for _ in 0..BURST {
            let got = getter.expect_get_with(1, get.clone()).await?;
            getter.or_damage(Damage::Extra, self.stock.hand_out(&got.body))?;
        }
        Ok(())
    }

    /// Works until the queue is gone, and once more. Leaves channel 1 closed.
    async fn keep_working(&self, work: Work, worker: &mut Connection) -> Outcome {
        let refusal = match work {
            Work::Get | Work::Consume | Work::Purge | Work::Bind => Some(NOT_FOUND),
            Work::Commit => Some("channel.close 406"),
            Work::Publish | Work::Settle => None,
        };
        loop {
            let is_last = self.phase.get() == Phase::Gone;
            match self.work_once(work, worker).await {
                Ok(()) if is_last => {
                    let needs_queue = refusal == Some(NOT_FOUND);
                    self.stock.forbid(needs_queue, "success after the end")?;
                    return worker.close_channel(1).await;
                }
                Err(failure) if refusal == Some(&failure.found) => {
                    let is_early = self.phase.get() == Phase::Alive;
                    self.stock.forbid(is_early, "a refusal before the end")?;
                    return worker.send(1, channel::CloseOk {}).await;
                }
                outcome => outcome?,
            }
        }
    }

    async fn work_once(&self, work: Work, worker: &mut Connection) -> Outcome {
        let turn = self.turns.replace(self.turns.get() + 1);
        let (queue, exchange) = (&self.queue, &self.exchange);
        match work {
            Work::Get => {
                let answers = [MethodId::BASIC_GET_OK, MethodId::BASIC_GET_EMPTY];
                let get = shorthand::get(queue.clone());
                self.burst(worker, get, &answers).await
            }
            // The observer judges what comes before consume-ok.
            Work::Consume if self.stock.is_strict => {
                let consume = shorthand::consume(queue.clone(), ShortStr::from_static("racing"));
                self.stock.add_consumer();
                worker.send(1, consume).await?;
                let answer = [MethodId::BASIC_CONSUME_OK];
                self.expect_answer(worker, &answer).await?;
                self.cancel(worker, "racing").await
            }
            Work::Consume => {
                worker.consume(1, queue, "racing", false).await?;
                self.cancel(worker, "racing").await
            }
            Work::Purge => {
                let purge = shorthand::purge(queue.clone());
                self.burst(worker, purge, &[MethodId::QUEUE_PURGE_OK]).await
            }
            Work::Bind => {
                let key = turn.to_string();
                worker.bind_queue(1, queue, exchange, key).await
            }
            Work::Publish => {
                let began = self.phase.get();
                for body in (0..BURST).map(|_| self.stock.next_body()) {
                    worker.publish(1, exchange, queue, body).await?;
                }
                let (done, last) = (turn * BURST, (turn + 1) * BURST);
                let confirms = worker.expect_confirms_after(1, done, last).await?;

                let is_nacked = confirms.values().any(|confirm| *confirm == Confirm::Nack);
                let has_raced = began != Phase::Gone && self.phase.get() != Phase::Alive;
                let outcome = self
                    .stock
                    .forbid(is_nacked && !has_raced, "a nack before or after the end");
                worker.or_damage(Damage::FalselyAnswered, outcome)
            }
            Work::Commit => {
                let body = self.stock.next_body();
                worker.publish(1, exchange, queue, body).await?;
                worker.tx_commit(1).await
            }
            Work::Settle => {
                let reject = basic::Reject {
                    delivery_tag: turn + 1,
                    requeue: turn % 3 == 1,
                    ..Default::default()
                };
                match turn {
                    BURST.. => {}
                    _ if turn.is_multiple_of(3) => worker.ack(1, turn + 1, false).await?,
                    _ => worker.send(1, reject).await?,
                }
                worker.barrier(1).await
            }
        }
    }

    /// Sends a request many times before it reads the first answer.
    async fn burst<M>(&self, client: &mut Connection, request: M, answers: &[MethodId]) -> Outcome
    where
        M: MethodFields + Clone,
    {
        for _ in 0..BURST {
            client.send(1, request.clone()).await?;
        }
        for _ in 0..BURST {
            self.expect_answer(client, answers).await?;
        }
        Ok(())
    }

    async fn cancel(&self, client: &mut Connection, tag: &'static str) -> Outcome {
        let cancel = shorthand::cancel(ShortStr::from_static(tag));
        client.send(1, cancel).await?;
        self.expect_answer(client, &[MethodId::BASIC_CANCEL_OK])
            .await
    }

    /// Expects one of these methods on channel 1. Only `stock` and the observer see contents,
    /// and what a consumer may be sent at any time.
    async fn expect_answer(&self, client: &mut Connection, answers: &[MethodId]) -> Outcome {
        loop {
            let event = client.next_on(1).await;
            client.or_damage(Damage::Extra, self.stock.read(&event))?;
            match event.method() {
                Some(method) if answers.contains(&method.id()) => return Ok(()),
                Some(Method::BasicDeliver(_) | Method::BasicCancel(_)) => {}
                None if matches!(event, Event::Frame(_)) => {}
                _ => return Err(client.unexpected(answers[0], &event)),
            }
        }
    }
}

async fn limit_prefetch(client: &mut Connection, count: u16) -> Outcome {
    let mut qos = ASKS;
    qos.prefetch_count = count;
    client.call::<basic::QosOk>(1, qos).await.map(drop)
}
