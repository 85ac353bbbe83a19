//! An event has two subscribers. `mail` is full for a while, or slow. `books` is healthy, and gets a
//! copy at each attempt. A second event has no subscriber, and needs none.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use amqp_client::prelude::*;
use tokio::time::sleep;

use crate::random::Random;
use crate::stage::{Stage, durable, number};

pub(super) const STATED: &str = "a full subscriber in the topology";
pub(super) const UNSTATED: &str = "a full subscriber outside the topology";

const ORDERS: usize = 150;

#[derive(Debug)]
struct Plan {
    kind: QueueType,
    limit: u32,
    /// Whether the topology of the worker has `mail`.
    is_stated: bool,
    concurrency: u16,
    /// For how long nobody reads `mail`.
    down: Duration,
    pace: Duration,
    /// Otherwise the prefetch is the concurrency.
    may_have_reserve: bool,
}

impl Plan {
    /// The results that are under way at the first nack leave a copy each. After that, a stated
    /// limit allows one a minute.
    fn most_copies(&self) -> usize {
        let under_way = match self.may_have_reserve {
            true => ORDERS,
            false => usize::from(self.concurrency).min(ORDERS),
        };
        if self.is_stated {
            return under_way + self.down.as_secs() as usize / 60;
        }
        // The pauses grow to 5 seconds on average. Once the queue is read, each refill ends with a
        // nack, and some pauses are too short.
        let while_down = 12 + self.down.as_secs() as usize / 3;
        let per_hundred = match (self.limit, self.kind) {
            (1, _) => 160,
            (_, QueueType::Classic) => 100,
            _ => 50,
        };
        under_way + while_down + ORDERS * per_hundred / 100
    }
}

pub(super) async fn play(stage: Stage) {
    let journal = &stage.journal;
    let mut random = Random::of(journal.seed, "subscribers", 0);
    let plan = Plan {
        kind: random.pick(&[QueueType::Classic, QueueType::Quorum]),
        limit: random.pick(&[1, 10, 50]),
        is_stated: random.chance(500),
        concurrency: random.pick(&[3, 10, 100]),
        down: Duration::from_secs(random.pick(&[0, 20, 200])),
        pace: Duration::from_millis(random.pick(&[30, 100, 400])),
        may_have_reserve: random.chance(250),
    };
    journal.note(format_args!("{plan:?}"));

    let subscribe = |topology: Topology, queue: QueueDeclare, name| {
        let shop = ExchangeDeclare::new("shop", ExchangeKind::Topic).durable();
        let binding = Binding::queue(name).to("shop").key("invoice.*");
        topology.exchange(shop).queue(queue).binding(binding)
    };
    let mail = durable("mail", plan.kind).max_length(plan.limit.into());
    let mail = mail.overflow(QueueOverflow::RejectPublish);
    let mail = subscribe(Topology::new(), mail, "mail");
    let reader = stage.client(mail.clone()).await;
    let own = if plan.is_stated {
        mail
    } else {
        Topology::new()
    };
    let own = subscribe(own, durable("books", QueueType::Classic), "books");
    let client = stage.client(own.work_queue("orders")).await;
    stage.fill("orders", ORDERS);

    let bill = async |order: Arc<Delivery>| {
        let event = Message::new(order.body().to_vec());
        let invoice = Publication::new("shop", "invoice.issued", event.clone())?;
        let audit = Publication::new("shop", "audit", event.not_mandatory())?;
        Ok::<_, HandlerError>([invoice, audit])
    };
    let mut mailed = BTreeSet::new();
    let read = async {
        sleep(plan.down).await;
        loop {
            if let Some(event) = reader.get("mail").await.unwrap() {
                mailed.insert(number(event.body()));
                event.ack();
            }
            sleep(plan.pace).await;
        }
    };
    let work = async {
        let worker = client.worker("orders").concurrency(plan.concurrency);
        let worker = match plan.may_have_reserve {
            true => worker,
            false => worker.prefetch(plan.concurrency),
        };
        let run = worker.run_with_results(bill, stage.until_empty("orders"));
        run.await.unwrap();
        stage.until_empty("mail").await;
    };
    tokio::select! {
        biased;
        () = work => {}
        never = read => match never {},
    }

    let booked = stage.ready("books");
    let all = BTreeSet::from_iter(0..ORDERS);
    if mailed != all || BTreeSet::from_iter(booked.iter().copied()) != all {
        return journal.fault(format_args!("a subscriber lacks an event"));
    }
    let (copies, most) = (booked.len() - ORDERS, plan.most_copies());
    if copies > most {
        journal.fault(format_args!("{copies} copies, over {most}: {plan:?}"));
    }
    // `mail` sets the pace. The longest pause can come on top, at its start and for the last order.
    let needed = plan.down + (plan.pace + Duration::from_millis(25)) * ORDERS as u32;
    if journal.now() > 2 * needed.as_millis() as u64 + 20_000 {
        journal.fault(format_args!("{needed:?} would do: {plan:?}"));
    }
    if copies > 0 {
        journal.saw(if plan.is_stated { STATED } else { UNSTATED });
    }
    for client in [client, reader] {
        client.close().await.unwrap();
    }
}
