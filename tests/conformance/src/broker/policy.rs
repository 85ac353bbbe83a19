//! Finds out whether queues have limits or other settings that their declaration did not ask
//! for.
//!
//! No frame shows an operator's policy, so this tries queues out. A broker that loses messages by a
//! fault must not get this excuse: only a loss that repeats exactly as a limit would counts.

use std::time::Duration;

use amqp_codec::{ShortStr, Table, basic, queue, table};
use tokio::time::{Instant, sleep, timeout};

use crate::broker::context::Context;
use crate::broker::leftovers::{Leftovers, delete};
use crate::wire::connection::{BRIEF, Confirm, Connection};
use crate::wire::failure::Failure;
use crate::wire::shorthand;
use crate::wire::transport::record::Leftover;

/// How many messages are published before their confirms are read. A quorum queue lets all of them
/// in if it has room for one.
const BATCH: u64 = 50;
/// RabbitMQ 4 delivers a message of a quorum queue so often without any policy.
const DELIVERIES: u32 = 21;
/// For all that is tried on one type of queue.
const DEADLINE: Duration = Duration::from_secs(60);
/// The pause before a queue is asked again for what it does in the background.
const AGAIN: Duration = Duration::from_millis(10);

/// What a run has asked of one type of queue. A limit above that cannot have mattered.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Demand {
    /// `None` is the default type of the virtual host.
    pub(crate) queue_type: Option<&'static str>,
    pub(crate) messages: u64,
    pub(crate) body_size: usize,
    /// It relies on RabbitMQ's default that a full queue drops its oldest message.
    pub(crate) needs_drop_head: bool,
}

impl Demand {
    /// More than a conversation puts into a queue, and as much as any check but a large one.
    pub(crate) const USUAL: Self = Self {
        queue_type: None,
        messages: 1000,
        body_size: 1 << 10,
        needs_drop_head: false,
    };
}

/// A sentence for each limit that shows. The name of its queue begins with `prefix`, and stays in
/// `leftovers` if the queue cannot be deleted.
pub(crate) async fn limits(
    context: &Context,
    prefix: &str,
    demand: Demand,
    leftovers: &Leftovers,
) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    let trying = async {
        let mut probe = Probe {
            connection: context.open_channel().await?,
            queue: ShortStr::try_from(format!("{prefix}.limits"))?,
            demand,
            published: 0,
        };
        let queue = Leftover::Queue(probe.queue.clone());
        leftovers.add(std::slice::from_ref(&queue));
        if probe.try_all(&mut found).await.is_ok()
            && delete(&mut probe.connection, &queue).await.is_ok()
        {
            leftovers.remove(&queue);
        }
        let brief: Duration = probe.connection.patience() / BRIEF;
        let _ = timeout(brief, probe.connection.close()).await;
        Ok::<(), Failure>(())
    };
    // A broker that cannot do all this has shown no further limit. Its faults are the run's subject.
    let _ = timeout(context.scaled(DEADLINE), trying).await;
    found
}

/// The routing key of a dead letter that was published with the key `name`. Leaves a queue and an
/// exchange of that name behind.
pub(crate) async fn dead_letter_key(
    connection: &mut Connection,
    name: &ShortStr<'static>,
    queue_type: &str,
) -> Result<ShortStr<'static>, Failure> {
    let dead = ShortStr::try_from(format!("{name}.dead"))?;
    connection.declare_exchange(1, name, "fanout").await?;
    connection.declare_queue(1, &dead).await?;
    connection.bind_queue(1, &dead, name, "").await?;
    let declare = queue::Declare {
        queue: name.clone(),
        durable: true,
        arguments: table! { "x-queue-type" => queue_type, "x-dead-letter-exchange" => name.clone() },
        ..Default::default()
    };
    connection.call::<queue::DeclareOk>(1, declare).await?;

    connection.publish(1, "", name, "probe").await?;
    let get = shorthand::get(name.clone());
    let reject = basic::Reject {
        delivery_tag: connection
            .expect_get_with(1, get)
            .await?
            .method
            .delivery_tag,
        ..Default::default()
    };
    connection.send(1, reject).await?;
    let letter = connection.expect_get_with(1, shorthand::get(dead)).await?;
    Ok(letter.method.routing_key)
}

/// Whether this sentence of [`limits`] is about how much a queue holds.
pub(crate) fn is_about_length(limit: &str) -> bool {
    limit.ends_with(" bytes.")
}

/// What a report says about these limits, in whole lines. Without a limit that is nothing.
pub(crate) fn notice(limits: &[String]) -> String {
    let advice: &str = "A policy may be the cause of these failures. Ask the operator, or use a virtual host without policies.";
    match limits {
        [] => String::new(),
        _ => format!("{}\n{advice}\n", limits.join("\n")),
    }
}

struct Probe {
    connection: Connection,
    queue: ShortStr<'static>,
    demand: Demand,
    /// Also the number in the body of the last message.
    published: u64,
}

impl Probe {
    async fn try_all(&mut self, found: &mut Vec<String>) -> Result<(), Failure> {
        let queue: String = match self.demand.queue_type {
            Some(name) => format!("A {name} queue"),
            None => "A queue".to_owned(),
        };
        let plain = |limit: String| format!("{queue} that is declared without limits {limit}.");
        self.connection.confirm_select(1).await?;
        self.declare(Table::EMPTY).await?;
        found.extend(self.delivery_limit().await?.map(plain));
        if let Some(limit) = self.length_limit().await? {
            found.push(plain(limit));
        } else if self.demand.needs_drop_head && self.has_other_overflow().await? {
            found.push(format!("{queue} with x-max-length refuses messages when it is full, though it has no x-overflow."));
        }
        Ok(())
    }

    /// Two messages must vanish after the same number of deliveries, and not at their first requeue.
    async fn delivery_limit(&mut self) -> Result<Option<String>, Failure> {
        let first: u64 = self.published + 1;
        if self.publish(2).await? < 2 {
            return Ok(None);
        }
        let mut deliveries: [u32; 2] = [0; 2];
        while let Some((number, delivery_tag)) = self.get().await? {
            let count: &mut u32 = &mut deliveries[usize::from(number != first)];
            *count += 1;
            if *count == DELIVERIES {
                return self
                    .connection
                    .ack(1, delivery_tag, false)
                    .await
                    .map(|()| None);
            }
            let reject = basic::Reject {
                delivery_tag,
                requeue: true,
                ..Default::default()
            };
            self.connection.send(1, reject).await?;
        }
        let [one, other] = deliveries;
        Ok((one == other && one > 1).then(|| format!("drops a message after {one} deliveries")))
    }

    async fn length_limit(&mut self) -> Result<Option<String>, Failure> {
        self.purge().await?;
        let before: u64 = self.published;
        let size: usize = self.demand.body_size;
        if let Some(taken) = self.fill(self.demand.messages).await? {
            let limit: String =
                format!("refuses more when it holds {taken} messages of {size} bytes");
            return Ok(self.is_full().await?.then_some(limit));
        }
        let Some(oldest) = self.take().await?.filter(|oldest| *oldest > before + 1) else {
            return Ok(None);
        };
        let kept: u64 = self.published.saturating_sub(oldest) + 1;
        // The get has made room for one message, and each further one pushes the oldest out.
        self.publish(BATCH).await?;
        let has_moved: bool = self.take().await? == oldest.checked_add(BATCH);
        // A queue that gives out its newest message first looks like one with room for one.
        let is_limit: bool = has_moved && kept > 1;
        Ok(is_limit.then(|| format!("keeps only its newest {kept} messages of {size} bytes")))
    }

    /// A policy's `overflow` also applies to a length in the arguments, however high its own is.
    async fn has_other_overflow(&mut self) -> Result<bool, Failure> {
        delete(&mut self.connection, &Leftover::Queue(self.queue.clone())).await?;
        self.declare(table! { "x-max-length" => 1 }).await?;
        Ok(self.fill(BATCH).await?.is_some() && self.is_full().await?)
    }

    /// If the queue refuses a message, returns how many it has taken.
    async fn fill(&mut self, messages: u64) -> Result<Option<u64>, Failure> {
        let mut taken: u64 = 0;
        // A quorum queue learns late that it is full, so it gets two further batches.
        for _ in 0..messages.div_ceil(BATCH) + 2 {
            let acked: u64 = self.publish(BATCH).await?;
            taken += acked;
            if acked < BATCH {
                return Ok(Some(taken));
            }
        }
        Ok(None)
    }

    /// Whether the queue refuses every message now, and takes one again after a purge.
    async fn is_full(&mut self) -> Result<bool, Failure> {
        if self.publish(BATCH).await? > 0 {
            return Ok(false);
        }
        self.purge().await?;
        let deadline: Instant = Instant::now() + self.connection.patience();
        while Instant::now() < deadline {
            if self.publish(1).await? == 1 {
                return Ok(true);
            }
            sleep(AGAIN).await;
        }
        Ok(false)
    }

    async fn declare(&mut self, mut arguments: Table<'_>) -> Result<(), Failure> {
        if let Some(name) = self.demand.queue_type {
            arguments.insert("x-queue-type", name)?;
        }
        let declare = queue::Declare {
            queue: self.queue.clone(),
            durable: true,
            arguments,
            ..Default::default()
        };
        self.connection
            .call::<queue::DeclareOk>(1, declare)
            .await
            .map(drop)
    }

    async fn purge(&mut self) -> Result<(), Failure> {
        let purge = shorthand::purge(self.queue.clone());
        self.connection
            .call::<queue::PurgeOk>(1, purge)
            .await
            .map(drop)
    }

    /// Returns how many of them were acked.
    async fn publish(&mut self, messages: u64) -> Result<u64, Failure> {
        let before: u64 = self.published;
        let padding: Vec<u8> = vec![0; self.demand.body_size.saturating_sub(size_of::<u64>())];
        for _ in 0..messages {
            self.published += 1;
            let mut body: Vec<u8> = self.published.to_be_bytes().to_vec();
            body.extend_from_slice(&padding);
            self.connection.publish(1, "", &self.queue, body).await?;
        }
        let confirms = self
            .connection
            .expect_confirms_after(1, before, self.published)
            .await?;
        Ok(confirms
            .values()
            .filter(|confirm| **confirm == Confirm::Ack)
            .count() as u64)
    }

    /// Removes the oldest message, and returns its number.
    async fn take(&mut self) -> Result<Option<u64>, Failure> {
        let got = self.connection.get(1, &self.queue).await?;
        got.map(|message| number(&message.body)).transpose()
    }

    /// The number and the delivery tag of a message, unless the queue stays empty.
    async fn get(&mut self) -> Result<Option<(u64, u64)>, Failure> {
        let deadline: Instant = Instant::now() + self.connection.patience();
        while Instant::now() < deadline {
            let get = shorthand::get(self.queue.clone());
            if let Some(message) = self.connection.get_with(1, get).await? {
                return Ok(Some((number(&message.body)?, message.method.delivery_tag)));
            }
            sleep(AGAIN).await;
        }
        Ok(None)
    }
}

fn number(body: &[u8]) -> Result<u64, Failure> {
    let number: Option<u64> = body.first_chunk().copied().map(u64::from_be_bytes);
    number.ok_or_else(|| Failure::new("the body that was published", "a shorter one"))
}
