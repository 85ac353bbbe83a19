//! Whole services with real `Client`s, against the broker in memory. docs/testing.md lists the invariants.
//!
//! [`plan`] draws the setup and [`faults`] what goes wrong. [`life`] runs a service, whose tasks write into the
//! [`ledger`]. When the faults have stopped, [`aftermath`] checks the service that is left. Last, the ledger is held
//! against the broker's queues, by [`fates`]. Whatever is amiss needs one of the [`excuses`].

mod aftermath;
mod backlog;
mod broker_end;
mod client_end;
mod declaring;
mod excuses;
mod expiring;
mod fates;
mod faults;
mod handling;
mod incident;
mod ledger;
mod life;
mod names;
mod order;
mod plan;
mod progress;
mod publishing;
mod reading;
mod relaying;
mod stage;
mod tap;
mod transfers;
mod user;
mod worker_results;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use amqp_broker::codec::{queue, table};
use amqp_broker::{Broker, Version};
use amqp_client::codec::MethodId;
use amqp_client::{Binding, ConnectOptions, Connection};
use amqp_codec::server::Config;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::excuses::Excuses;
pub(crate) use self::faults::SECRETS;
use self::faults::Secret;
use self::ledger::{Ledger, QueueHistory};
use self::plan::{DEAD, MESSAGE_MAX, Plan, RESULTS, Results};
use self::stage::{Flag, Stage, Trap, id_of};
use crate::journal::{Journal, Report};
use crate::random::Random;
use crate::runner;

/// What some hundred seeds have [seen](Journal::saw).
pub(crate) const REACHED: &[&str] = &[
    "LavinMQ",
    "RabbitMQ",
    "RobustMQ",
    "a hidden RabbitMQ",
    "acked with no result",
    "acked with one result",
    "acked with several results",
    "acks committed",
    "acks not committed",
    "alarm",
    "all handles dropped",
    "backlog of long jobs",
    "backlog read slowly",
    "backlog read without acks",
    "backlog taken by gets",
    "backlog with large messages",
    "bad confirms",
    "batch fails",
    "binding dropped",
    "call dropped",
    "call not polled",
    "channel error",
    "closed while busy",
    "comes again",
    "committed",
    "confirmed",
    "consumer timeout",
    "cut",
    "dead letter",
    "declared and deleted",
    "deleted exchange",
    "deleted queue",
    "delivery limit",
    "excuse: lost in a restart",
    "expired token",
    "explained duplicate",
    "got",
    "handler panics",
    "handler takes too long",
    "in order",
    "in order without the option",
    "interruption",
    "invalid",
    "invalid result",
    "iterator of results panics",
    "not sent",
    "parked",
    "parked at a stop while its results wait",
    "parked for an unroutable result",
    "prefetch changed",
    "queue expired",
    "queued",
    "rejected",
    "replayed",
    "reply",
    "requeued while its results wait",
    "restart",
    "result for a missing exchange",
    "result repeated",
    "results after the handler's ack",
    "results after the handler's requeue",
    "results come too late",
    "results confirmed",
    "retry",
    "sent again in order",
    "service dropped",
    "silence",
    "silent trap",
    "stalled",
    "stopped",
    "streams by default",
    "subscription not polled",
    "taken back while its results wait",
    "trap",
    "unavailable queue",
    "unknown",
    "unknown commit with effect",
    "unroutable",
];

pub(crate) fn simulate(seed: u64, secret: Option<Secret>, record: bool) -> Report {
    runner::play(seed, record, |journal| run(journal, secret)).report()
}

async fn set_up(journal: Arc<Journal>) -> Arc<Stage> {
    let plan = Plan::of(journal.seed);
    journal.note(format_args!("seed {}: {plan:?}", journal.seed));
    let mut config = Config::default()
        .channel_max(plan.channel_max)
        .frame_max(plan.frame_max)
        .message_max(MESSAGE_MAX as u64);
    if plan.hides_its_name {
        config
            .server_properties
            .insert("product", "a proxy")
            .unwrap();
    }
    journal.saw(match plan.version {
        _ if plan.hides_its_name => "a hidden RabbitMQ",
        Version::LavinMq => "LavinMQ",
        Version::RobustMq => "RobustMQ",
        _ => "RabbitMQ",
    });
    let mut broker = Broker::builder().version(plan.version).config(config);
    if plan.defaults_to_stream {
        journal.saw("streams by default");
        let host = r#"{"vhosts": [{"name": "/", "default_queue_type": "stream"}]}"#;
        broker = broker.definitions(host).unwrap();
    }
    let broker = broker.start().await.unwrap();
    broker.add_password("guest", "0");
    // A classic queue would lose transient dead letters in a restart.
    let quorum = queue::Declare {
        durable: true,
        arguments: table! { "x-queue-type" => "quorum" },
        ..Default::default()
    };
    let mut results = quorum.clone();
    if plan.results == Results::StatedClassic {
        results.arguments = table! { "x-queue-type" => "classic" };
    }
    broker.queue(RESULTS).declare_with(results).unwrap();
    broker.queue(DEAD).declare_with(quorum).unwrap();
    declare_foreign_queues(&broker, &plan).await;
    let ledger = Ledger {
        queues: plan
            .queues
            .iter()
            .map(|_| QueueHistory::default())
            .collect(),
        ..Ledger::default()
    };
    Arc::new(Stage {
        journal,
        plan,
        broker,
        ledger: Mutex::new(ledger),
        wires: Mutex::default(),
        calm: Flag::new(),
        bodies: Arc::default(),
    })
}

async fn connect_operator(broker: &Broker) -> Connection {
    let (near, far) = tokio::io::duplex(1 << 12);
    broker.serve(far);
    Connection::open_over(near, ConnectOptions::new())
        .await
        .unwrap()
}

async fn declare_foreign_queues(broker: &Broker, plan: &Plan) {
    for queue in plan.queues.iter().filter(|it| it.is_foreign) {
        let operator = connect_operator(broker).await;
        let channel = operator.open_channel().await.unwrap();
        channel.queue_declare(queue.declaration()).await.unwrap();
        operator.close().await.unwrap();
    }
}

async fn run(journal: Arc<Journal>, secret: Option<Secret>) {
    let stage = set_up(journal).await;
    if let Some(Secret::Early(strike)) = secret {
        strike(&stage.broker);
    }
    if stage.plan.faults > 0
        && stage
            .plan
            .queues
            .iter()
            .any(|it| it.is_foreign && it.is_shovelled)
    {
        // The first delivery makes a client wonder whether it reads a stream.
        stage
            .wires()
            .traps
            .push((MethodId::BASIC_DELIVER, Trap::Silence));
    }
    let mut others = JoinSet::new();
    if worker_results::declare_queue(&stage.broker, &stage.plan, stage.seed) {
        others.spawn(worker_results::fill_queue(stage.clone()));
    }
    for number in 0..stage.plan.faults {
        others.spawn(faults::one(
            stage.clone(),
            Random::of(stage.seed, "fault", number),
        ));
    }
    for number in 1..stage.plan.services.len() {
        others.spawn(life::pass(stage.clone(), number));
    }
    let mut first = life::start(stage.clone(), 0).await;
    while others.join_next().await.is_some() || first.busy.join_next().await.is_some() {}

    stage.note(format_args!("the faults have stopped"));
    stage.wires().traps.clear();
    stage.calm.set();
    if let Some(Secret::Late(strike)) = secret {
        strike(&stage.broker);
    }
    // The last fault runs out, and its news reach the client.
    while stage.wires().silences > 0 {
        sleep(Duration::from_secs(1)).await;
    }
    sleep(Duration::from_secs(1)).await;
    aftermath::recovers(&mut first.user).await;
    aftermath::counts_truly(&first.user).await;
    first.stop().await;
    aftermath::goes_idle(&first.user).await;
    let names = (0..stage.plan.queues.len()).map(|number| first.user.name_of(number));
    let names: Vec<String> = names.collect();
    // An exclusive queue goes with its connection.
    take_messages(&stage, &names);
    first.close().await;
    drop(first);
    take_retries(&stage, &names).await;
    for (number, name) in names.iter().enumerate() {
        let excuse = Excuses::new(&stage.plan, &stage.ledger()).missing_way_back(number);
        if excuse.is_some()
            && bind_way_back(&stage.broker, name).await
            && take_retries(&stage, &names).await > 0
        {
            stage.accepts(excuse);
        }
    }
    relaying::judge(&stage);
    order::judge(&stage);
    worker_results::judge(&stage);
    fates::judge(&stage);
}

/// Retries come back after their delay, as soon as their queue has room. Returns their number.
async fn take_retries(stage: &Stage, queues: &[String]) -> usize {
    let mut count = 0;
    loop {
        sleep(Duration::from_secs(2)).await;
        match take_messages(stage, queues) {
            0 => return count,
            taken => count += taken,
        }
    }
}

/// Does what the next worker of a queue would do. Returns `false` if the queue has had no worker.
async fn bind_way_back(broker: &Broker, queue: &str) -> bool {
    let operator = connect_operator(broker).await;
    let channel = operator.open_channel().await.unwrap();
    let binding = Binding::queue(queue).to(format!("{queue}.retry.100"));
    let is_bound = channel.bind(binding).await.is_ok();
    operator.close().await.unwrap();
    is_bound
}

/// Moves the messages that the broker still has into the ledger. Returns their number.
fn take_messages(stage: &Stage, queues: &[String]) -> usize {
    // A message that could not be parked waits for half a minute in the last of these.
    let places = ["", ".parked", ".retry.0"];
    let names = queues
        .iter()
        .flat_map(|queue| places.map(|place| format!("{queue}{place}")));
    let mut count = 0;
    for name in names.chain([DEAD.to_owned()]) {
        let queue = stage.broker.queue(&name);
        for message in queue.messages() {
            stage.saw(match name.as_str() {
                DEAD => "dead letter",
                name if name.ends_with(".parked") => "parked",
                _ => "queued",
            });
            let entry = &mut stage.ledger().messages[id_of(message.body())];
            let reason = message
                .headers()
                .get("x-last-death-reason")
                .and_then(|reason| reason.as_str().map(str::to_owned));
            if reason.as_deref() == Some("delivery_limit") {
                stage.saw("delivery limit");
                entry.has_reached_limit = true;
            }
            entry.found_in.push(name.clone());
            entry.first_place.get_or_insert(count);
            count += 1;
        }
        let is_stream = |it: &plan::Queue| it.name == name && it.kind == plan::Kind::Stream;
        match stage.plan.queues.iter().any(is_stream) {
            true => drop(queue.delete()),
            false => drop(queue.purge()),
        }
    }
    count
}
