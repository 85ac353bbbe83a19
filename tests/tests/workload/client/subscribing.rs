//! Reads a `Subscription`: fast or slowly, with or without a limit, which may change.

use std::collections::VecDeque;
use std::time::Duration;

use amqp_client::prelude::*;
use fastrand::Rng;
use tokio::time::{sleep, timeout};

use super::service::{ALL, IDLE, Service};
use crate::ledger::Id;
use crate::queues::Kind;
use crate::verdict::ensure;

pub(super) async fn run(service: &Service, quota: usize, mut rng: Rng) -> Result<(), Error> {
    // Without acks, a reader that left early would excuse the loss of any message.
    let no_ack = quota == ALL && service.queue.kind != Kind::Stream && rng.u8(..3) == 0;
    let prefetch = service.random_prefetch(&mut rng);
    let (id, consume) = service.begin(Consume::new(&service.queue.name), &mut rng);
    let client = &service.program.client;
    let end = || service.end(id);
    let started = match no_ack {
        true => Some(client.consume(consume.no_ack()).await),
        false => {
            service
                .may_drop(&mut rng, client.consume(consume.prefetch(prefetch)), end)
                .await
        }
    };
    let Some(mut subscription) = started.transpose()? else {
        return Ok(());
    };
    let mut subscriber = Subscriber {
        service,
        no_ack,
        prefetch,
        hoard: if no_ack {
            0
        } else {
            rng.choice([0, 0, 5, 60]).unwrap()
        },
        is_slow: rng.bool(),
        changes: rng.choice([0, 10]).unwrap(),
        results: rng.choice([0, 10]).unwrap(),
        held: VecDeque::new(),
        offset: None,
        rng: rng.fork(),
    };
    subscriber.read(&mut subscription, quota).await?;
    if rng.bool() {
        subscriber.settle_down_to(0)?;
    }
    end();
    drop(subscription);
    sleep(Duration::from_millis(rng.u64(..3))).await;
    subscriber.settle_down_to(0)
}

struct Subscriber<'a> {
    service: &'a Service,
    no_ack: bool,
    prefetch: u16,
    /// How many deliveries it tries to hold, even beyond the prefetch.
    hoard: usize,
    is_slow: bool,
    /// The percentage of deliveries after which it changes the prefetch.
    changes: u8,
    /// The percentage of deliveries for which it publishes a result.
    results: u8,
    held: VecDeque<(Id, Delivery)>,
    /// The last offset of a stream, unless an interruption has followed.
    offset: Option<u64>,
    rng: Rng,
}

impl Subscriber<'_> {
    async fn read(
        &mut self,
        subscription: &mut Subscription,
        mut quota: usize,
    ) -> Result<(), Error> {
        while quota > 0 {
            match timeout(IDLE, subscription.next_item()).await {
                Ok(Some(Item::Delivery(delivery))) => {
                    quota -= 1;
                    self.hold(delivery)?;
                    self.handle(subscription).await?;
                }
                Ok(Some(Item::Interrupted(why))) => self.resume(&why)?,
                Ok(_) => {
                    return Err(Error::other(format!(
                        "it ended: {:?}",
                        subscription.error()
                    )));
                }
                Err(_) if self.service.should_leave() => break,
                Err(_) => self.settle_down_to(self.held.len() / 3)?,
            }
        }
        Ok(())
    }

    fn hold(&mut self, delivery: Delivery) -> Result<(), Error> {
        if let Some(offset) = delivery
            .header("x-stream-offset")
            .and_then(|offset| offset.as_u64())
        {
            let last = self.offset.replace(offset);
            ensure(last < Some(offset), || {
                format!("offset {offset} follows {last:?}")
            })?;
        }
        self.held
            .push_back((self.service.receive(&delivery)?, delivery));
        let (held, prefetch) = (self.held.len(), usize::from(self.prefetch));
        ensure(prefetch == 0 || held <= prefetch, || {
            format!("the program holds {held} deliveries with a prefetch of {prefetch}")
        })
    }

    async fn handle(&mut self, subscription: &Subscription) -> Result<(), Error> {
        if self.is_slow {
            sleep(Duration::from_millis(2)).await;
        }
        if self.rng.u8(..100) < self.results {
            self.service.program.publish_result().await?;
        }
        if self.rng.u8(..100) < self.changes {
            self.prefetch = self.service.random_prefetch(&mut self.rng);
            subscription.set_prefetch(self.prefetch)?;
        }
        self.settle_down_to(self.hoard)
    }

    /// The deliveries from before an interruption no longer count towards the prefetch.
    fn resume(&mut self, why: &Interruption) -> Result<(), Error> {
        let has_cause = match why {
            Interruption::Connection(_) => self.service.program.history().cuts() > 0,
            _ => self.service.was_disturbed(),
        };
        ensure(has_cause, || {
            format!("nothing explains the interruption {why:?}")
        })?;
        self.offset = None;
        self.settle_down_to(0)
    }

    fn settle_down_to(&mut self, kept: usize) -> Result<(), Error> {
        while self.held.len() > kept {
            let index = self.rng.usize(..self.held.len().min(3));
            let (id, delivery) = self.held.remove(index).unwrap();
            let verdict = match self.no_ack {
                true => Verdict::Ack,
                false => self.service.random_verdict(&mut self.rng),
            };
            self.service.settle(id, &delivery, verdict)?;
        }
        Ok(())
    }
}
