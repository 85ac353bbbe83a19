//! Queues and exchanges in virtual time.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use amqp_codec::basic::{Consume, Properties};
use amqp_codec::server::{ChannelId, Delivered};
use amqp_codec::{ShortStr, Table, Value, exchange, queue, short, table};

use super::super::access::Access;
use super::super::pattern::Compiler;
use super::*;

/// A consumer that takes messages while it has room.
#[derive(Debug, Clone)]
struct Inbox(Rc<Contents>);

#[derive(Debug)]
struct Contents {
    room: Cell<usize>,
    taken: RefCell<VecDeque<(String, Held)>>,
    cancelled: Cell<bool>,
}

impl Inbox {
    fn with_room(room: usize) -> Self {
        Self(Rc::new(Contents {
            room: Cell::new(room),
            taken: RefCell::default(),
            cancelled: Cell::new(false),
        }))
    }

    /// The bodies that came, which stay unacknowledged.
    fn bodies(&self) -> Vec<String> {
        let taken = self.0.taken.borrow();
        taken.iter().map(|(body, _)| body.clone()).collect()
    }

    /// Takes the oldest delivery out.
    fn first(&self) -> Held {
        let first = self.0.taken.borrow_mut().pop_front();
        first.expect("a message has come").1
    }
}

impl PartialEq for Inbox {
    fn eq(&self, other: &Self) -> bool {
        Rc::ptr_eq(&self.0, &other.0)
    }
}

impl Subscriber for Inbox {
    fn deliver(&self, _: &ShortStr<'_>, message: &Message, _: bool, held: Held) -> Delivered<Held> {
        let Some(room) = self.0.room.get().checked_sub(1) else {
            return Delivered::NoRoom(held);
        };
        self.0.room.set(room);
        let body = String::from_utf8_lossy(message.body()).into_owned();
        self.0.taken.borrow_mut().push_back((body, held));
        Delivered::Unsettled
    }

    fn cancel(&self) {
        self.0.cancelled.set(true);
    }
}

/// A virtual host, its clock and a client.
struct World {
    host: VirtualHost<Inbox>,
    now: Instant,
    client: Client,
}

const CHANNEL: Origin = Origin {
    connection: ConnectionId(1),
    channel: ChannelId::CONNECTION,
};

impl World {
    fn new() -> Self {
        let now = Instant::now();
        let connection = ConnectionId(1);
        let access = Access::everything();
        Self {
            host: VirtualHost::new(
                "/",
                Version::V4_0,
                Gauge::default(),
                Gauge::default(),
                (now, SystemTime::UNIX_EPOCH),
            ),
            now,
            client: Client::new(connection, access),
        }
    }

    fn queue(&mut self, name: &'static str, arguments: Table<'static>) {
        let declare = queue::Declare {
            queue: ShortStr::from_static(name),
            durable: true,
            arguments,
            ..Default::default()
        };
        let declared = self.host.queue_declare(&self.client, &declare, self.now);
        declared.expect("the queue can be declared");
    }

    fn bind(&mut self, queue: &'static str, exchange: &'static str, routing_key: &'static str) {
        let bind = queue::Bind {
            queue: ShortStr::from_static(queue),
            exchange: ShortStr::from_static(exchange),
            routing_key: ShortStr::from_static(routing_key),
            ..Default::default()
        };
        let bound = self.host.queue_bind(&self.client, &bind);
        bound.expect("the queue can be bound");
    }

    /// Publishes to a queue. Returns whether the message was taken.
    fn put(&mut self, queue: &'static str, body: &'static str) -> bool {
        self.publish("", queue, &Properties::EMPTY, body)
    }

    fn publish(
        &mut self,
        exchange: &'static str,
        key: &'static str,
        properties: &Properties<'_>,
        body: &'static str,
    ) -> bool {
        let (exchange, key) = (ShortStr::from_static(exchange), ShortStr::from_static(key));
        let message = Message::new(&exchange, &key, properties, body.into());
        let route = self.host.route(&self.client, CHANNEL, message);
        self.host.put(
            &route.expect("the message is fine"),
            Sender::Channel(CHANNEL),
            self.now,
        ) == 0
    }

    fn consume(
        &mut self,
        queue: &'static str,
        inbox: &Inbox,
        arguments: Table<'static>,
    ) -> QueueId {
        let consume = Consume {
            queue: ShortStr::from_static(queue),
            arguments,
            ..Default::default()
        };
        let consuming = self.host.consume(
            &self.client,
            CHANNEL,
            (
                &consume,
                super::Prefetch {
                    consumer: 1000,
                    channel: 0,
                },
            ),
            inbox.clone(),
            self.now,
        );
        let queue = consuming.expect("the queue can be consumed");
        self.host.room(queue, inbox, self.now);
        queue
    }

    fn pass(&mut self, milliseconds: u64) {
        self.now += Duration::from_millis(milliseconds);
        self.host.advance(self.now);
    }

    fn messages(&self, queue: &str) -> Vec<Message> {
        let id = self.host.queue_id(queue.as_bytes());
        id.map(|id| self.host.messages(id)).unwrap_or_default()
    }

    fn bodies(&self, queue: &str) -> Vec<String> {
        let messages = self.messages(queue).into_iter();
        messages
            .map(|message| String::from_utf8_lossy(message.body()).into_owned())
            .collect()
    }

    fn settle(&mut self, outcome: Settlement, deliveries: Vec<Held>) {
        self.host.settle(outcome, deliveries, self.now);
    }
}

/// Queue, reason and count of each entry in `x-death`.
fn deaths(message: &Message) -> Vec<(String, String, i64)> {
    let headers = message.headers();
    let deaths = headers
        .get_array("x-death")
        .expect("the message is a dead letter");
    let told = |death| match death {
        Value::Table(death) => {
            let text = |key| death.get_str(key).unwrap_or_default().to_owned();
            (
                text("queue"),
                text("reason"),
                death.get_i64("count").unwrap_or_default(),
            )
        }
        other => panic!("{other:?} is no table"),
    };
    deaths.iter().map(told).collect()
}

fn death(queue: &str, reason: &str, count: i64) -> (String, String, i64) {
    (queue.to_owned(), reason.to_owned(), count)
}

#[test]
fn messages_expire_when_their_time_is_over() {
    let mut world = World::new();
    world.queue("short", table! { "x-message-ttl" => 100 });
    world.put("short", "first");
    world.pass(60);
    world.put("short", "second");
    assert_eq!(
        world.host.deadline(),
        Some(world.now + Duration::from_millis(40))
    );
    world.pass(40);
    assert_eq!(world.bodies("short"), ["second"]);
    world.pass(60);
    assert!(world.bodies("short").is_empty());
    assert_eq!(world.host.deadline(), None);
}

#[test]
fn an_unused_queue_expires() {
    let mut world = World::new();
    world.queue("idle", table! { "x-expires" => 100 });
    world.pass(99);
    let inbox = Inbox::with_room(0);
    let id = world.consume("idle", &inbox, table! {});
    world.pass(1000);
    assert!(world.host.queue_id(b"idle").is_some());
    world.host.cancelled(id, &inbox, world.now);
    world.pass(99);
    assert!(world.host.queue_id(b"idle").is_some());
    world.pass(1);
    assert!(world.host.queue_id(b"idle").is_none());
}

#[test]
fn only_a_quorum_queue_lives_while_a_cancelled_consumer_holds_a_message() {
    for (kind, lives) in [("quorum", true), ("classic", false)] {
        let mut world = World::new();
        world.queue(
            "jobs",
            table! { "x-queue-type" => kind, "x-expires" => 100 },
        );
        assert!(world.put("jobs", "held"));
        let inbox = Inbox::with_room(1);
        let id = world.consume("jobs", &inbox, table! {});
        world.host.cancelled(id, &inbox, world.now);
        world.pass(1000);
        assert_eq!(world.host.queue_id(b"jobs").is_some(), lives, "{kind}");

        let held = vec![inbox.first()];
        world.host.settle(Settlement::Acked, held, world.now);
        world.pass(99);
        assert_eq!(world.host.queue_id(b"jobs").is_some(), lives, "{kind}");
        world.pass(1);
        assert!(world.host.queue_id(b"jobs").is_none(), "{kind}");
    }
}

#[test]
fn a_retry_counts_its_deaths() {
    let mut world = World::new();
    world.queue(
        "work",
        table! { "x-dead-letter-exchange" => "", "x-dead-letter-routing-key" => "wait" },
    );
    let back = table! {
        "x-dead-letter-exchange" => "",
        "x-dead-letter-routing-key" => "work",
        "x-message-ttl" => 100,
    };
    world.queue("wait", back);
    let inbox = Inbox::with_room(usize::MAX);
    let id = world.consume("work", &inbox, table! {});
    world.put("work", "job");
    for _ in 0..2 {
        let held = inbox.first();
        world.settle(Settlement::Dropped, vec![held]);
        world.pass(100);
    }
    world.host.cancelled(id, &inbox, world.now);
    world.settle(Settlement::Returned, vec![inbox.first()]);
    let message = &world.messages("work")[0];
    let expected = [death("wait", "expired", 2), death("work", "rejected", 2)];
    assert_eq!(deaths(message), expected);
    let headers = message.headers();
    assert_eq!(headers.get_str("x-first-death-queue"), Some("work"));
    assert_eq!(headers.get_str("x-last-death-queue"), Some("wait"));
}

#[test]
fn dead_letters_do_not_go_round_for_ever() {
    let mut world = World::new();
    let to = |queue| {
        table! {
            "x-dead-letter-exchange" => "",
            "x-dead-letter-routing-key" => queue,
            "x-message-ttl" => 0,
        }
    };
    world.queue("one", to("two"));
    world.queue("two", to("one"));
    world.put("one", "circling");
    assert!(world.bodies("one").is_empty() && world.bodies("two").is_empty());
}

#[test]
fn a_long_chain_of_dead_letter_queues_needs_no_deep_stack() {
    const QUEUES: usize = 300;
    let chain = || {
        let mut world = World::new();
        for number in 0..=QUEUES {
            let arguments = table! {
                "x-dead-letter-exchange" => "",
                "x-dead-letter-routing-key" => (number + 1).to_string(),
                "x-max-length" => i64::from(number == QUEUES),
            };
            let declare = queue::Declare {
                queue: number.to_string().try_into().unwrap(),
                arguments,
                ..Default::default()
            };
            let declared = world.host.queue_declare(&world.client, &declare, world.now);
            declared.expect("the queue can be declared");
        }
        world.put("0", "travelled");
        assert_eq!(world.bodies(&QUEUES.to_string()), ["travelled"]);
    };
    let small_stack = std::thread::Builder::new().stack_size(256 << 10);
    small_stack.spawn(chain).unwrap().join().unwrap();
}

#[test]
fn a_full_queue_drops_or_refuses() {
    let mut world = World::new();
    world.queue("dead", table! {});
    let arguments = |overflow| {
        table! {
            "x-max-length" => 1,
            "x-overflow" => overflow,
            "x-dead-letter-exchange" => "",
            "x-dead-letter-routing-key" => "dead",
        }
    };
    world.queue("drops", arguments("drop-head"));
    world.queue("refuses", arguments("reject-publish"));
    world.queue("both", arguments("reject-publish-dlx"));
    assert!(world.put("drops", "a") && world.put("drops", "b"));
    assert!(world.put("refuses", "c") && !world.put("refuses", "d"));
    assert!(world.put("both", "e") && !world.put("both", "f"));
    assert_eq!(world.bodies("drops"), ["b"]);
    assert_eq!(world.bodies("refuses"), ["c"]);
    assert_eq!(world.bodies("both"), ["e"]);
    assert_eq!(world.bodies("dead"), ["a", "f"]);
}

/// The order is that of RabbitMQ 4.0.5.
#[test]
fn a_message_dropped_for_length_overtakes_one_that_the_same_nack_kills() {
    let mut world = World::new();
    world.queue("dead", table! {});
    let arguments = table! {
        "x-queue-type" => "quorum", "x-max-length" => 1, "x-delivery-limit" => 1,
        "x-dead-letter-exchange" => "", "x-dead-letter-routing-key" => "dead",
    };
    world.queue("work", arguments);
    let inbox = Inbox::with_room(3);
    world.consume("work", &inbox, table! {});
    world.put("work", "fails twice");
    world.settle(Settlement::Failed, vec![inbox.first()]);
    world.put("work", "fails once");
    world.put("work", "waits");

    world.settle(Settlement::Failed, vec![inbox.first(), inbox.first()]);
    assert_eq!(world.bodies("dead"), ["fails once", "fails twice"]);
}

#[test]
fn consumers_with_a_higher_priority_come_first_while_they_have_room() {
    let mut world = World::new();
    world.queue("jobs", table! {});
    let (low, high) = (Inbox::with_room(9), Inbox::with_room(1));
    let other = Inbox::with_room(9);
    world.consume("jobs", &low, table! {});
    world.consume("jobs", &other, table! {});
    world.consume("jobs", &high, table! { "x-priority" => 5 });
    for body in ["1", "2", "3", "4"] {
        world.put("jobs", body);
    }
    assert_eq!(high.bodies(), ["1"]);
    // Those of the same priority take turns.
    assert_eq!(
        (low.bodies(), other.bodies()),
        (vec!["2".into(), "4".into()], vec!["3".into()])
    );
}

#[test]
fn requeued_messages_return_to_their_places() {
    let mut world = World::new();
    world.queue("jobs", table! {});
    let inbox = Inbox::with_room(3);
    for body in ["1", "2", "3", "4"] {
        world.put("jobs", body);
    }
    world.consume("jobs", &inbox, table! {});
    let (first, second, third) = (inbox.first(), inbox.first(), inbox.first());
    world.settle(Settlement::Returned, vec![third, first]);
    assert_eq!(world.bodies("jobs"), ["1", "3", "4"]);
    world.settle(Settlement::Acked, vec![second]);
    assert_eq!(world.bodies("jobs"), ["1", "3", "4"]);
    let id = world.host.queue_id(b"jobs").unwrap();
    assert_eq!(world.host.counts(id).unwrap().unacked, 0);
}

#[test]
fn what_belongs_to_a_connection_goes_with_it() {
    let mut world = World::new();
    let declare = queue::Declare {
        queue: short!("mine"),
        exclusive: true,
        ..Default::default()
    };
    world
        .host
        .queue_declare(&world.client, &declare, world.now)
        .unwrap();
    let declare = exchange::Declare {
        exchange: short!("passing"),
        kind: short!("fanout"),
        auto_delete: true,
        ..Default::default()
    };
    world
        .host
        .exchange_declare(&world.client, &declare)
        .unwrap();
    world.bind("mine", "passing", "");
    world.bind("mine", "passing", "again");
    world.bind("mine", "amq.topic", "#");
    world.host.delete_exchange(short!("amq.topic"));
    assert_eq!(world.host.bound.len(), 2);
    let other = Client {
        connection: ConnectionId(2),
        ..world.client.clone()
    };
    let refusal = world
        .host
        .queue_purge(&other, &short!("mine"), world.now)
        .unwrap_err();
    assert_eq!(refusal.code, amqp_codec::ReplyCode::RESOURCE_LOCKED);
    world.host.disconnected(ConnectionId(1));
    assert!(world.host.queue_id(b"mine").is_none());
    assert!(world.host.bound.is_empty() && world.host.exclusive.is_empty());
    let passive = exchange::Declare {
        passive: true,
        ..declare
    };
    assert!(world.host.exchange_declare(&other, &passive).is_err());
}

#[test]
fn a_deleted_queue_ends_its_consumers_and_forgets_its_deliveries() {
    let mut world = World::new();
    world.queue("old", table! {});
    let inbox = Inbox::with_room(1);
    world.consume("old", &inbox, table! {});
    world.put("old", "late");
    let delete = queue::Delete {
        queue: short!("old"),
        ..Default::default()
    };
    assert_eq!(world.host.queue_delete(&world.client, &delete), Ok(0));
    assert!(inbox.0.cancelled.get());
    world.queue("old", table! {});
    world.settle(Settlement::Returned, vec![inbox.first()]);
    assert!(world.bodies("old").is_empty());
}

#[test]
fn the_gauge_counts_what_is_kept() {
    let mut world = World::new();
    world.queue("one", table! {});
    world.queue("two", table! {});
    world.bind("one", "amq.fanout", "");
    world.bind("two", "amq.fanout", "");
    world.publish("amq.fanout", "", &Properties::EMPTY, "shared");
    let once = world.host.gauge.total();
    assert!(once >= "shared".len());
    let inbox = Inbox::with_room(1);
    world.consume("one", &inbox, table! {});
    let purge = |world: &mut World, name| world.host.queue_purge(&world.client, &name, world.now);
    assert_eq!(purge(&mut world, short!("two")), Ok(1));
    assert_eq!(world.host.gauge.total(), once);
    world.settle(Settlement::Acked, vec![inbox.first()]);
    assert_eq!(world.host.gauge.total(), 0);
}

#[test]
fn permissions_are_checked() {
    let mut users = super::super::access::Users::default();
    users.add("billing", "secret");
    let permissions = super::super::access::Permissions::new("^billing-", "^$", "").unwrap();
    users.permit("billing", "/", permissions);
    assert!(users.accepts("billing", "secret") && !users.accepts("billing", ""));
    assert!(users.enter("billing", "other").is_none());
    let mut world = World::new();
    world.client.access = users.enter("billing", "/").unwrap();
    world.queue("billing-in", table! {});
    let declare = queue::Declare {
        queue: short!("orders"),
        ..Default::default()
    };
    let refusal = world
        .host
        .queue_declare(&world.client, &declare, world.now)
        .unwrap_err();
    assert_eq!(
        refusal.text,
        "configure access to queue 'orders' in vhost '/' refused for user 'billing'"
    );
    let message = Message::new(
        &short!(""),
        &short!("orders"),
        &Properties::EMPTY,
        "".into(),
    );
    let refusal = world
        .host
        .route(&world.client, CHANNEL, message)
        .unwrap_err();
    assert_eq!(
        refusal.text,
        "write access to exchange 'amq.default' in vhost '/' refused for user 'billing'"
    );
}

#[test]
fn policies_and_arguments_meet_as_on_rabbitmq() {
    let mut world = World::new();
    for (name, apply_to, priority, is_operators, definition) in [
        (
            "low",
            "all",
            0,
            false,
            table! { "max-length" => 1, "alternate-exchange" => "amq.fanout" },
        ),
        (
            "high",
            "queues",
            1,
            false,
            table! { "max-length" => 4, "overflow" => "reject-publish" },
        ),
        // It does not apply to classic queues at all, because they have no delivery limit.
        (
            "foreign",
            "queues",
            2,
            false,
            table! { "delivery-limit" => 1, "overflow" => "drop-head" },
        ),
        (
            "operator",
            "quorum_queues",
            0,
            true,
            table! { "max-length" => 3 },
        ),
    ] {
        let (name, apply_to, pattern) = (
            name.into(),
            apply_to.into(),
            Compiler::default().policy("^(amq.direct|[a-c])$").unwrap(),
        );
        let policy = Policy {
            name,
            pattern,
            apply_to,
            priority,
            definition,
            is_operators,
        };
        assert_eq!(world.host.add_policy(policy), Ok(vec![]));
    }
    world.host.apply_policies_to_exchanges();
    let quorum = table! { "x-queue-type" => "quorum", "x-max-length" => 9, "x-overflow" => "reject-publish" };
    for (name, arguments, kept) in [
        ("a", table! {}, "1234"),
        (
            "b",
            table! { "x-max-length" => 2, "x-overflow" => "drop-head" },
            "45",
        ),
        ("c", quorum, "345"),
        ("d", table! {}, "12345"),
    ] {
        world.queue(name, arguments);
        for body in ["1", "2", "3", "4", "5"] {
            world.put(name, body);
        }
        assert_eq!(world.bodies(name).concat(), kept, "{name}");
    }
    world.bind("d", "amq.fanout", "");
    world.publish("amq.direct", "nowhere", &Properties::EMPTY, "6");
    assert_eq!(world.bodies("d").concat(), "123456");
}

#[test]
fn an_at_least_once_dead_letter_stays_until_it_has_a_route() {
    let mut world = World::new();
    let arguments = table! {
        "x-queue-type" => "quorum",
        "x-message-ttl" => 0,
        "x-max-length" => 1,
        "x-overflow" => "reject-publish",
        "x-dead-letter-strategy" => "at-least-once",
        "x-dead-letter-exchange" => "amq.fanout",
    };
    world.queue("source", arguments);
    world.queue("target", table! {});
    assert_eq!(
        ["1", "2", "3"].map(|body| world.put("source", body)),
        [true, true, false]
    );
    world.bind("target", "amq.fanout", "");
    world.host.send_dead_letters(world.now);
    assert!(world.put("source", "4"));
    assert_eq!(world.bodies("target"), ["1", "2", "4"]);
}

#[test]
fn each_further_segment_of_a_stream_skips_an_offset() {
    let mut world = World::new();
    world.queue(
        "log",
        table! { "x-queue-type" => "stream", "x-stream-max-segment-size-bytes" => 200 },
    );
    for body in ["0", "1", "3", "4", "6"] {
        world.put("log", body);
    }
    for (offset, bodies) in [(2, "346"), (4, "46"), (6, "6"), (7, "")] {
        let inbox = Inbox::with_room(9);
        world.consume("log", &inbox, table! { "x-stream-offset" => offset });
        assert_eq!(inbox.bodies().concat(), bodies);
    }
}

#[test]
fn a_reply_arrives_through_the_default_exchange_alone() {
    let mut world = World::new();
    let inbox = Inbox::with_room(9);
    let (queue, no_ack) = (short!("amq.rabbitmq.reply-to"), true);
    let consume = Consume {
        queue,
        no_ack,
        ..Default::default()
    };
    let asked = (&consume, Default::default());
    world
        .host
        .consume(&world.client, CHANNEL, asked, inbox.clone(), world.now)
        .unwrap();
    let key: &'static str = world
        .host
        .replies
        .key_for(CHANNEL)
        .unwrap()
        .to_string()
        .leak();
    let headers = Some(table! { "CC" => amqp_codec::Array::from([key]) }.into());
    world.publish("", key, &Properties::EMPTY, "plain");
    world.publish("amq.direct", key, &Properties::EMPTY, "wrong");
    world.publish(
        "",
        "nowhere",
        &Properties {
            headers,
            ..Properties::EMPTY
        },
        "copy",
    );
    assert_eq!(inbox.bodies(), ["plain", "copy"]);
}
