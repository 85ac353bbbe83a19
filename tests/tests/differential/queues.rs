//! The queues of a sequence: their types and arguments, valid or not.

use amqp_codec::{ShortStr, Table, Value, queue};
use amqp_tests::Version;

use crate::dice::Dice;

/// A time in milliseconds that no sequence reaches.
pub(crate) const HOUR: i32 = 3_600_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Classic,
    Quorum,
    Stream,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Quorum => "quorum",
            Self::Stream => "stream",
        }
    }
}

/// A queue that a sequence declares, always in the same way. Its name has its type, such as `quorum1`.
#[derive(Debug, Clone)]
pub(crate) struct Queue {
    pub(crate) kind: Kind,
    pub(crate) declare: queue::Declare<'static>,
    /// The client that declares it.
    pub(crate) home: usize,
    /// Whether another queue sends its dead letters here. Two ways into a queue would race, so there is at most one
    /// such queue, and this one is not bound to the exchanges that clients publish to.
    pub(crate) takes_dead_letters: bool,
    /// The exchange through which they come, unless it is the default exchange.
    pub(crate) dead_letter_exchange: Option<ShortStr<'static>>,
    /// Whether they come at least once. RabbitMQ repeats those on a timer, so this queue never goes away or rejects.
    pub(crate) stays: bool,
}

impl Queue {
    pub(crate) fn name(&self) -> ShortStr<'static> {
        self.declare.queue.clone()
    }
}

pub(crate) fn name(prefix: &str, name: &str) -> ShortStr<'static> {
    ShortStr::cut(&format!("{prefix}{name}")).into_owned()
}

/// Sets an entry, if there is a value.
pub(crate) fn set<'v>(
    table: &mut Table<'static>,
    key: &'v str,
    value: Option<impl Into<Value<'v>>>,
) {
    if let Some(value) = value {
        table.remove(key);
        table.insert(key, value).expect("the key is short");
    }
}

/// One to three queues.
pub(crate) fn generate(
    dice: &mut Dice,
    version: Version,
    prefix: &str,
    clients: usize,
) -> Vec<Queue> {
    use Kind::{Classic, Quorum, Stream};
    let mut queues: Vec<Queue> = (0..dice.pick(&[1, 2, 2, 2, 3]))
        .map(|index| {
            let kind = dice.pick(&[Classic, Classic, Quorum, Quorum, Stream]);
            let exclusive = kind == Classic && dice.percent(8);
            let may_be_transient = kind == Classic && (exclusive || version != Version::V4_3);
            let declare = queue::Declare {
                queue: name(prefix, &format!("{}{index}", kind.name())),
                durable: !may_be_transient || dice.percent(60),
                exclusive,
                auto_delete: kind == Classic && dice.percent(8),
                arguments: arguments(dice, version, kind),
                ..Default::default()
            };
            let home = dice.below(clients);
            Queue {
                kind,
                declare,
                home,
                takes_dead_letters: false,
                dead_letter_exchange: None,
                stays: false,
            }
        })
        .collect();
    for source in 0..queues.len() {
        if queues[source].kind != Stream && dice.percent(60) {
            dead_letter(dice, prefix, &mut queues, source);
        }
    }
    for Queue { declare, .. } in queues.iter_mut().filter(|queue| queue.stays) {
        declare.durable |= declare.exclusive;
        (declare.exclusive, declare.auto_delete) = (false, false);
        if declare
            .arguments
            .get_str("x-overflow")
            .is_some_and(|overflow| overflow != "drop-head")
        {
            declare.arguments.remove("x-max-length");
            declare.arguments.remove("x-max-length-bytes");
        }
    }
    queues
}

fn arguments(dice: &mut Dice, version: Version, kind: Kind) -> Table<'static> {
    let mut table = Table::default();
    let t = &mut table;
    set(
        t,
        "x-queue-type",
        (kind != Kind::Classic || dice.percent(50)).then_some(kind.name()),
    );
    if kind == Kind::Stream {
        set(t, "x-max-length-bytes", dice.maybe(20, &[10, 1_000_000]));
        set(t, "x-max-age", dice.maybe(20, &["1h", "7D"]));
        set(
            t,
            "x-stream-max-segment-size-bytes",
            dice.maybe(10, &[1_000_000]),
        );
        set(t, "x-initial-cluster-size", dice.maybe(10, &[1, 3]));
        return table;
    }
    set(t, "x-max-length", dice.maybe(35, &[0, 1, 2, 2, 3, 3, 5]));
    set(t, "x-max-length-bytes", dice.maybe(15, &[0, 8, 15, 30]));
    let overflows = [
        "drop-head",
        "reject-publish",
        "reject-publish",
        "reject-publish-dlx",
    ];
    set(t, "x-overflow", dice.maybe(45, &overflows));
    set(t, "x-message-ttl", dice.maybe(15, &[0, HOUR, HOUR]));
    set(t, "x-expires", dice.maybe(5, &[HOUR]));
    set(
        t,
        "x-single-active-consumer",
        dice.maybe(20, &[true, true, true, false]),
    );
    set(
        t,
        "x-queue-leader-locator",
        dice.maybe(3, &["balanced", "client-local"]),
    );
    if kind == Kind::Classic {
        set(t, "x-max-priority", dice.maybe(30, &[0, 1, 5, 10]));
        set(t, "x-queue-version", dice.maybe(5, &[2]));
        return table;
    }
    set(t, "x-delivery-limit", dice.maybe(45, &[-1, 0, 1, 1, 2]));
    set(t, "x-quorum-initial-group-size", dice.maybe(5, &[1, 3]));
    set(t, "x-consumer-timeout", dice.maybe(5, &[HOUR]));
    if version == Version::V4_3 && dice.percent(15) {
        // RabbitMQ spins for ever when it must drop the head, and has only delayed messages.
        if t.contains_key("x-max-length") || t.contains_key("x-max-length-bytes") {
            set(t, "x-overflow", Some("reject-publish"));
        }
        set(
            t,
            "x-delayed-retry-type",
            dice.maybe(90, &["all", "failed", "returned", "disabled"]),
        );
        set(t, "x-delayed-retry-min", dice.maybe(90, &[HOUR]));
        set(t, "x-delayed-retry-max", dice.maybe(50, &[2 * HOUR]));
        set(
            t,
            "x-consumer-disconnected-timeout",
            dice.maybe(20, &[HOUR]),
        );
    }
    table
}

/// Sends the dead letters of a queue to the next one. Those of the last go to the first, or to no exchange.
fn dead_letter(dice: &mut Dice, prefix: &str, queues: &mut [Queue], source: usize) {
    let target = (source + 1) % queues.len();
    let (exchange, key) = if target == 0 && dice.percent(60) {
        (name(prefix, "missing"), None)
    } else if dice.percent(50) {
        queues[target].takes_dead_letters = true;
        (ShortStr::default(), Some(queues[target].name()))
    } else {
        let exchange = name(prefix, &format!("dead{target}"));
        queues[target].takes_dead_letters = true;
        queues[target].dead_letter_exchange = Some(exchange.clone());
        (exchange, dice.maybe(30, &[name("", "dead")]))
    };
    let Queue { kind, declare, .. } = &mut queues[source];
    let t = &mut declare.arguments;
    set(t, "x-dead-letter-exchange", Some(String::from(&exchange)));
    set(
        t,
        "x-dead-letter-routing-key",
        key.as_ref().map(String::from),
    );
    if *kind == Kind::Quorum {
        let strategies = ["at-most-once", "at-least-once", "at-least-once"];
        set(t, "x-dead-letter-strategy", dice.maybe(50, &strategies));
        if t.get_str("x-dead-letter-strategy") == Some("at-least-once") {
            set(t, "x-overflow", dice.maybe(80, &["reject-publish"]));
            queues[target].stays = queues[target].takes_dead_letters;
        }
    }
}

const ARGUMENTS: &[(&str, &[&str])] = &[
    ("x-queue-type", &["classic", "quorum", "stream"]),
    ("x-max-length", &[]),
    ("x-max-length-bytes", &[]),
    (
        "x-overflow",
        &["drop-head", "reject-publish", "reject-publish-dlx"],
    ),
    ("x-message-ttl", &[]),
    ("x-expires", &[]),
    ("x-single-active-consumer", &[]),
    ("x-max-priority", &[]),
    ("x-dead-letter-exchange", &["other"]),
    ("x-dead-letter-routing-key", &["other"]),
    (
        "x-dead-letter-strategy",
        &["at-least-once", "at_least_once"],
    ),
    ("x-delivery-limit", &[]),
    ("x-consumer-timeout", &[]),
    ("x-consumer-disconnected-timeout", &[]),
    ("x-delayed-retry-type", &["all"]),
    ("x-delayed-retry-min", &[]),
    ("x-max-in-memory-length", &[]),
    ("x-max-in-memory-bytes", &[]),
    ("x-quorum-initial-group-size", &[]),
    ("x-initial-cluster-size", &[]),
    ("x-queue-leader-locator", &["balanced", "random"]),
    ("x-queue-master-locator", &["min-masters"]),
    ("x-queue-mode", &["lazy", "default"]),
    ("x-queue-version", &[]),
    ("x-max-age", &["2h", "2"]),
    ("x-stream-max-segment-size-bytes", &[]),
    ("x-stream-filter-size-bytes", &[]),
    ("x-unknown", &["other"]),
];

/// The declaration with one thing changed. It may be equivalent, different or invalid.
pub(crate) fn changed(
    dice: &mut Dice,
    declare: &queue::Declare<'static>,
) -> queue::Declare<'static> {
    let mut declare = declare.clone();
    match dice.below(14) {
        0 => declare.durable ^= true,
        1 => declare.exclusive ^= true,
        2 => declare.auto_delete ^= true,
        3 | 4 => {
            let keys: Vec<String> = declare
                .arguments
                .iter()
                .map(|(key, _)| String::from(&key))
                .collect();
            if !keys.is_empty() {
                declare.arguments.remove(dice.pick(&keys));
            }
        }
        _ => {
            let (key, texts) = dice.pick(ARGUMENTS);
            let value: Value = match dice.below(10) {
                0 => "wrong".into(),
                1 => true.into(),
                2 => (-1).into(),
                _ if !texts.is_empty() => dice.pick(texts).into(),
                // A queue that expires within the sequence would depend on time.
                _ if key == "x-expires" => dice.pick(&[0, HOUR]).into(),
                _ => dice.pick(&[0, 1, 2, 100, HOUR]).into(),
            };
            set(&mut declare.arguments, key, Some(value));
        }
    }
    declare
}
