//! Relays that publish an outbox in batches, judged by what the broker holds afterwards.
//!
//! `AMQP_OUTBOX_SEEDS` says how many generated outboxes are played.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use amqp_broker::Broker;
use amqp_client::client::{FailureReason, NotSentReason};
use amqp_client::{
    Binding, Client, ConnectOptions, ExchangeDeclare, Message, Publisher, QueueDeclare, Topology,
};
use fastrand::Rng;

use crate::fixtures::environment::number;
use crate::support::*;

/// The largest body that the broker accepts.
const BODY_MAX: usize = 4096;

/// RabbitMQ confirms a persistent message once it is on disk. If a later message closes the channel
/// before that, the confirm never comes.
const CONFIRM_DELAY: Duration = Duration::from_millis(5);

/// What is wrong with a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Defect {
    MissingExchange,
    InternalExchange,
    Unroutable,
    WrongUser,
    BodyTooLarge,
    CcIsNoArray,
    KeyTooLong,
    TypeTooLong,
}

const DEFECTS: [Defect; 8] = [
    Defect::MissingExchange,
    Defect::InternalExchange,
    Defect::Unroutable,
    Defect::WrongUser,
    Defect::BodyTooLarge,
    Defect::CcIsNoArray,
    Defect::KeyTooLong,
    Defect::TypeTooLong,
];

/// These route the key `work` to the queue `work`.
const EXCHANGES: [&str; 3] = ["", "amq.direct", "amq.topic"];

#[derive(Debug, Clone, Copy)]
struct Row {
    id: usize,
    exchange: &'static str,
    defect: Option<Defect>,
}

/// A broker with the queue `work`, and a client that reaches it through pipes, for virtual time.
async fn piped() -> (Arc<Broker>, Client) {
    let config = amqp_codec::server::Config::default().message_max(BODY_MAX as u64);
    let broker = Arc::new(Broker::builder().config(config).start().await.unwrap());
    broker.queue("work").declare();

    let options = over_pipes(quick(ConnectOptions::new()), broker.clone());
    let client = connect(options).await;

    let topology = Topology::new()
        .exchange(ExchangeDeclare::new("internal", "fanout").internal())
        .binding(Binding::queue("work").to("amq.direct").key("work"))
        .binding(Binding::queue("work").to("amq.topic").key("work"));
    client.declare(topology).await.unwrap();
    (broker, client)
}

/// Publishes the rows as one batch, and returns those that have failed.
async fn publish(publisher: &Publisher, rows: &[Row]) -> Vec<(Row, FailureReason)> {
    let too_long = "x".repeat(256);
    let mut batch = publisher.batch();
    for row in rows {
        let (mut exchange, mut key) = (row.exchange, "work");
        let mut message = Message::new(row.id.to_string());
        match row.defect {
            None => {}
            Some(Defect::MissingExchange) => exchange = "missing",
            Some(Defect::InternalExchange) => exchange = "internal",
            Some(Defect::Unroutable) => key = "nowhere",
            Some(Defect::WrongUser) => message = message.user_id("nobody"),
            Some(Defect::BodyTooLarge) => {
                message = Message::new(format!("{:0>1$}", row.id, BODY_MAX + 1));
            }
            Some(Defect::CcIsNoArray) => message = message.header("CC", "work"),
            Some(Defect::KeyTooLong) => key = &too_long,
            Some(Defect::TypeTooLong) => message = message.kind(&too_long),
        }
        batch.add(exchange, key, message.message_id(row.id.to_string()));
    }

    let outcomes = rows.iter().zip(batch.finish().await);
    outcomes
        .filter_map(|(row, outcome)| Some((*row, outcome.err()?.reason)))
        .collect()
}

/// The ids of the rows in the queue, without later copies.
fn first_copies(broker: &Broker) -> Vec<usize> {
    let mut seen = HashSet::new();
    let messages = broker.queue("work").messages();
    messages
        .iter()
        .map(|message| str::from_utf8(message.body()).unwrap().parse().unwrap())
        .filter(|id| seen.insert(*id))
        .collect()
}

fn valid_ids(rows: &[Row]) -> Vec<usize> {
    let valid = rows.iter().filter(|row| row.defect.is_none());
    valid.map(|row| row.id).collect()
}

fn bad_ids(rows: &[Row]) -> Vec<usize> {
    let bad = rows.iter().filter(|row| row.defect.is_some());
    bad.map(|row| row.id).collect()
}

/// A relay that counts attempts. Each tick adds 10 rows, and sends all pending rows as an
/// unordered batch. Returns the ids of the rows that it has given up after 3 attempts.
async fn relay_counting_attempts(publisher: &Publisher, rows: &[Row]) -> Vec<usize> {
    const ROWS_PER_TICK: usize = 10;
    const MAX_ATTEMPTS: u32 = 3;
    let mut attempts = vec![0; rows.len()];
    let mut ticks = rows.chunks(ROWS_PER_TICK);
    let (mut pending, mut given_up) = (Vec::new(), Vec::new());
    while ticks.len() > 0 || !pending.is_empty() {
        pending.extend(ticks.next().unwrap_or_default());
        for (row, _) in publish(publisher, &std::mem::take(&mut pending)).await {
            attempts[row.id] += 1;
            match attempts[row.id] < MAX_ATTEMPTS {
                true => pending.push(row),
                false => given_up.push(row.id),
            }
        }
    }
    given_up
}

#[tokio::test(start_paused = true)]
async fn rows_for_a_missing_exchange_do_not_use_up_the_attempts_of_others() {
    for first_bad in [0, 3, 9] {
        let (broker, client) = piped().await;
        broker.on_publish("work").delay(CONFIRM_DELAY).always();
        let rows = Vec::from_iter((0..120).map(|id| Row {
            id,
            exchange: "",
            defect: (id % 20 == first_bad).then_some(Defect::MissingExchange),
        }));

        let given_up = relay_counting_attempts(&client.publisher(), &rows).await;

        assert_eq!(given_up, bad_ids(&rows));
        let mut stored = first_copies(&broker);
        stored.sort_unstable();
        assert_eq!(stored, valid_ids(&rows));
    }
}

/// Rows with a few kinds of defect, from rare to frequent.
fn generate_rows(rng: &mut Rng) -> Vec<Row> {
    let defects = Vec::from_iter((0..rng.usize(1..=4)).filter_map(|_| rng.choice(DEFECTS)));
    let exchanges = &EXCHANGES[..rng.usize(1..=EXCHANGES.len())];
    let bad_one_in = rng.choice([2, 7, 20, 60]).unwrap();
    (0..rng.usize(20..=150))
        .map(|id| Row {
            id,
            exchange: rng.choice(exchanges).unwrap(),
            defect: (rng.choice(&defects).copied()).filter(|_| rng.u32(..bad_one_in) == 0),
        })
        .collect()
}

/// Publishes a page by the recipe of the guide, and returns the rows that it has taken out.
async fn relay(publisher: &Publisher, mut page: Vec<Row>) -> Vec<Row> {
    let mut taken_out = Vec::new();
    // The bound only ends a relay that makes no progress.
    for _ in 0..page.len() + 10 {
        let failures = publish(&publisher.clone().ordered(), &page).await;
        page.clear();
        for (row, reason) in failures {
            match reason {
                FailureReason::Invalid(_) | FailureReason::Unroutable { .. } => taken_out.push(row),
                _ => page.push(row),
            }
        }
        if page.is_empty() {
            break;
        }
    }
    taken_out
}

#[tokio::test(start_paused = true)]
async fn the_recipe_of_the_guide_loses_and_reorders_no_valid_row() {
    let mut defects_seen = HashSet::new();
    let mut cut_seeds = 0;
    let seeds = number("AMQP_OUTBOX_SEEDS", 40);
    for seed in 0..seeds {
        let mut rng = Rng::with_seed(seed);
        let rows = generate_rows(&mut rng);
        let (broker, client) = piped().await;
        let in_flight = rng.choice([1, 4, 16, 1024]).unwrap();
        let publisher = client.publisher().in_flight(in_flight, 1 << 20);
        for _ in 0..rng.usize(..3) {
            broker.on_publish(None).cut().nth(rng.u64(1..200));
        }
        if rng.bool() {
            broker.on_publish(None).delay(CONFIRM_DELAY).always();
        }

        let mut taken_out = Vec::new();
        for page in rows.chunks(rng.choice([3, 10, 50, 150]).unwrap()) {
            taken_out.extend(relay(&publisher, page.to_vec()).await);
        }

        assert_eq!(first_copies(&broker), valid_ids(&rows), "seed {seed}");
        taken_out.sort_unstable_by_key(|row| row.id);
        let taken_out_ids = Vec::from_iter(taken_out.iter().map(|row| row.id));
        assert_eq!(taken_out_ids, bad_ids(&rows), "seed {seed}");
        defects_seen.extend(taken_out.iter().filter_map(|row| row.defect));
        cut_seeds += u64::from(client.metrics().reconnects > 0);
        client.close().await.unwrap();
    }
    assert_eq!(defects_seen, HashSet::from(DEFECTS));
    assert!(cut_seeds >= seeds / 4, "{cut_seeds} seeds have met a cut");
}

/// The broker returns rows whose queue is in the client's topology.
mod returned {
    use super::*;

    async fn with_queue(queue: QueueDeclare) -> (Arc<Broker>, Client) {
        let (broker, client) = piped().await;
        client.declare(Topology::new().queue(queue)).await.unwrap();
        (broker, client)
    }

    fn work() -> QueueDeclare {
        QueueDeclare::new("work").durable()
    }

    fn valid_rows(exchange: &'static str, count: usize) -> Vec<Row> {
        let row = |id| Row {
            id,
            exchange,
            defect: None,
        };
        (0..count).map(row).collect()
    }

    fn is_not_restored(reason: &FailureReason) -> bool {
        matches!(reason, FailureReason::NotSent(NotSentReason::NotRestored))
    }

    #[tokio::test(start_paused = true)]
    async fn the_recipe_gives_up_no_row_while_its_queue_is_restored() {
        for exchange in EXCHANGES {
            let (broker, client) = with_queue(work()).await;
            let rows = valid_rows(exchange, 100);
            broker.queue("work").delete();

            let taken_out = relay(&client.publisher(), rows.clone()).await;

            assert!(taken_out.is_empty(), "{taken_out:?}");
            assert_eq!(first_copies(&broker), valid_ids(&rows));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn rows_fail_as_not_restored_until_a_passive_queue_is_back() {
        for exchange in EXCHANGES {
            let (broker, client) = with_queue(work().passive()).await;
            let (publisher, rows) = (client.publisher(), valid_rows(exchange, 3));
            broker.queue("work").delete();

            let single = publisher.publish(exchange, "work", Message::new("0")).await;
            assert!(is_not_restored(&single.unwrap_err().reason));
            let failures = publish(&publisher, &rows).await;
            assert_eq!(failures.len(), rows.len());
            assert!(failures.iter().all(|(_, reason)| is_not_restored(reason)));
            assert!(relay(&publisher, rows.clone()).await.is_empty());

            broker.queue("work").declare();
            assert!(relay(&publisher, rows.clone()).await.is_empty());
            assert_eq!(first_copies(&broker), valid_ids(&rows));
        }
    }

    /// As LavinMQ does with duplicates.
    #[tokio::test(start_paused = true)]
    async fn the_recipe_gives_up_rows_that_are_returned_although_their_queue_exists() {
        for exchange in EXCHANGES {
            let (broker, client) = with_queue(work()).await;
            broker.on_publish(None).return_message().always();

            let taken_out = relay(&client.publisher(), valid_rows(exchange, 5)).await;

            assert_eq!(taken_out.len(), 5);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_ordered_publisher_does_not_repeat_a_row_that_a_later_one_has_passed() {
        let (broker, client) = with_queue(work()).await;
        broker.on_publish(None).return_message().nth(1);

        let failures = publish(&client.publisher().ordered(), &valid_rows("", 2)).await;

        let [(Row { id: 0, .. }, reason)] = &failures[..] else {
            panic!("{failures:?}");
        };
        assert!(is_not_restored(reason), "{reason:?}");
        assert_eq!(first_copies(&broker), [1]);
    }

    /// The plugin for delayed messages returns those that it keeps.
    #[tokio::test(start_paused = true)]
    async fn a_delayed_message_is_not_repeated() {
        let (broker, client) = with_queue(work()).await;
        let returns = broker.on_publish(None).return_message().always();

        let delayed = Message::new("0").header("x-delay", 1000);
        let published = client
            .publisher()
            .publish("amq.direct", "work", delayed)
            .await;

        let reason = published.unwrap_err().reason;
        assert!(matches!(reason, FailureReason::Unroutable { .. }));
        assert_eq!(returns.times_applied(), 1);
    }
}
