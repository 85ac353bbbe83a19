//! The features that a sequence can do without.
//!
//! They serve three ends: a run leaves out what a broker lacks, a reduction leaves out what a
//! difference does not need, and what is left then names the kind of the difference.

use std::collections::{BTreeMap, BTreeSet};

use amqp_codec::conversation::Feature;
use amqp_codec::{Limits, Method, Table, Value, queue, table};

use super::sequence::{
    Action, Message, Mode, Name, QueueType, REPLY_QUEUE, Sequence, Settlement, method, short,
};
use crate::broker::live::Broker;
use crate::broker::probe;

pub(crate) type Features = BTreeSet<&'static str>;

/// The argument that gives a queue its type. A run leaves it out like a feature, but it is no word
/// of a kind, and `--only` keeps it.
pub(crate) const QUEUE_TYPE: &str = "x-queue-type";

/// Whether declarations may have the argument [`QUEUE_TYPE`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueueTypes {
    Named,
    /// All queues have the broker's default type.
    Unnamed,
}

/// How to find out whether a broker has a feature.
#[derive(Clone, Copy)]
enum Probe {
    /// A broker that lacks it does not say so.
    Nothing,
    Fuzzer(Feature),
    /// A durable queue of this type, with this argument.
    Argument(QueueType, &'static str, &'static str),
    Method(fn(Name) -> Method<'static>),
}
use Probe::{Argument, Fuzzer, Nothing};
use QueueType::{Classic, Quorum, Stream};

/// Those that a difference most often needs come first. A reduction begins at the end.
#[rustfmt::skip]
const FEATURES: &[(&str, Probe)] = &[
    ("quorum", Argument(Quorum, "x-queue-type", "quorum")),
    ("stream", Argument(Stream, "x-queue-type", "stream")),
    ("dead-letters", Argument(Classic, "x-dead-letter-exchange", "")),
    ("reject", Nothing),
    ("requeue", Nothing),
    ("priority", Nothing),
    ("prefetch", Fuzzer(Feature::Prefetch)),
    ("x-max-length", Argument(Classic, "x-max-length", "1")),
    ("x-max-length-bytes", Argument(Classic, "x-max-length-bytes", "1")),
    ("x-overflow", Argument(Classic, "x-overflow", "reject-publish")),
    ("x-delivery-limit", Argument(Quorum, "x-delivery-limit", "1")),
    ("x-message-ttl", Argument(Classic, "x-message-ttl", "1000")),
    ("expiration", Nothing),
    ("x-max-priority", Argument(Classic, "x-max-priority", "5")),
    ("x-single-active-consumer", Argument(Classic, "x-single-active-consumer", "true")),
    ("x-dead-letter-strategy", Argument(Quorum, "x-dead-letter-strategy", "at-most-once")),
    ("x-delayed-retry", Argument(Quorum, "x-delayed-retry-type", "disabled")),
    ("x-consumer-timeout", Argument(Quorum, "x-consumer-timeout", "3600000")),
    ("x-priority", Nothing),
    ("x-stream-offset", Nothing),
    ("new-type", Nothing),
    ("same-tag", Nothing),
    ("transactions", Fuzzer(Feature::Transactions)),
    ("ack", Nothing),
    ("nack", Fuzzer(Feature::Nack)),
    ("recover", Fuzzer(Feature::Recover)),
    ("cancel", Nothing),
    ("purge", Fuzzer(Feature::Purge)),
    ("delete", Nothing),
    ("republish", Nothing),
    ("cc", Nothing),
    ("bcc", Nothing),
    ("decimals", Nothing),
    ("timestamps", Nothing),
    ("global-prefetch", Probe::Method(|_| method!(basic::Qos { prefetch_count: 1, global: true }))),
    ("transient-queues", Probe::Method(|queue| method!(queue::Declare { queue }))),
    ("server-named-queues", Fuzzer(Feature::ServerNamedQueues)),
    ("server-named-consumers", Nothing),
    ("direct-reply-to", Probe::Method(|_| method!(basic::Consume { queue: REPLY_QUEUE, no_ack: true }))),
    // A user with the least rights may not name a queue like a consumer tag or a reply address.
    ("amq-names", Probe::Method(|own| method!(queue::Delete { queue: short(&format!("amq.ctag-{own}")) }))),
    ("exclusive", Nothing),
    ("auto-delete", Nothing),
    ("x-expires", Argument(Classic, "x-expires", "3600000")),
    ("other-arguments", Nothing),
    ("rare-types", Nothing),
    ("unbind", Fuzzer(Feature::Unbind)),
    ("exchange-bindings", Fuzzer(Feature::ExchangeBindings)),
    ("alternate-exchange", Nothing),
    ("binding-arguments", Nothing),
    ("direct-exchanges", Fuzzer(Feature::DirectExchanges)),
    ("topic-exchanges", Fuzzer(Feature::TopicExchanges)),
    ("headers-exchanges", Fuzzer(Feature::HeadersExchanges)),
    ("confirms", Fuzzer(Feature::Confirms)),
    ("mandatory", Fuzzer(Feature::Mandatory)),
    ("delivery-mode", Nothing),
    ("user-id", Fuzzer(Feature::UserId)),
    ("other-properties", Nothing),
    ("headers", Nothing),
];

/// The arguments that a classic queue takes. A queue loses the others with its type.
#[rustfmt::skip]
const OF_CLASSIC_QUEUES: &[&str] = &[
    "dead-letters", "x-max-length", "x-max-length-bytes", "x-overflow", "x-message-ttl", "x-expires",
    "x-single-active-consumer",
];

pub(crate) fn all() -> impl Iterator<Item = &'static str> {
    FEATURES.iter().map(|(name, _)| *name)
}

/// Whether only a quorum queue or a stream has this feature.
pub(crate) fn needs_queue_type(feature: &str) -> bool {
    let mut probes = FEATURES.iter().filter(|(name, _)| *name == feature);
    probes.any(|(_, probe)| matches!(probe, Argument(Quorum | Stream, ..)))
}

/// Why the broker lacks this feature, if it refuses the plainest use. A fault in that use is no
/// lack: the sequences show it as a difference.
pub(crate) async fn lack(broker: &Broker<'_>, feature: &str, types: QueueTypes) -> Option<String> {
    let of_types = &(QUEUE_TYPE, Argument(Classic, QUEUE_TYPE, "classic"));
    let (_, how) = FEATURES
        .iter()
        .chain([of_types])
        .find(|(name, _)| *name == feature)?;

    let queue = short(&broker.new_prefix());
    let lack = match *how {
        Nothing => None,
        Fuzzer(feature) => probe::lack(broker, feature).await,
        Probe::Method(method) => probe::refusal(broker, vec![method(queue)], None).await,
        Argument(queue_type, key, text) => {
            let number = text.parse::<i32>().ok().map(Value::from);
            let flag = text.parse::<bool>().ok().map(Value::from);
            let mut arguments: Table<'static> = table! { QUEUE_TYPE => queue_type.name() };
            if (queue_type, types) == (Classic, QueueTypes::Unnamed) {
                arguments.remove(QUEUE_TYPE);
            }
            arguments.remove(key);
            arguments.extend([(short(key), number.or(flag).unwrap_or(text.into()))]);
            let declare = method!(queue::Declare {
                queue,
                durable: true,
                arguments
            });
            probe::refusal(broker, vec![declare], None).await
        }
    }?;
    (!lack.is_fault).then_some(lack.reason)
}

/// Takes all other features out of the sequence. Returns those that it still uses.
pub(super) fn keep(allowed: &Features, types: QueueTypes, sequence: &mut Sequence) -> Features {
    let mut filter = Filter {
        allowed,
        types,
        used: Features::new(),
        first: BTreeMap::new(),
        tags: Vec::new(),
    };

    for mode in &mut sequence.clients {
        match mode {
            Mode::Confirms if !filter.keeps("confirms") => *mode = Mode::Plain,
            Mode::Transactions if !filter.keeps("transactions") => *mode = Mode::Plain,
            _ => {}
        }
    }

    sequence.steps.retain_mut(|step| {
        let needed = step.trial.map_or(&[][..], |trial| trial.features);
        if !needed.iter().all(|feature| filter.keeps(feature)) {
            return false;
        }
        if let Some(declare) = &mut step.needs {
            filter.queue(declare);
        }
        // A trial's exclusive queue may lack the prefix, and the clean-up would not delete it.
        match &mut step.action {
            Action::Send(Method::QueueDeclare(declare))
                if declare.exclusive && !needed.is_empty() =>
            {
                true
            }
            action => filter.action(action),
        }
    });
    filter.used
}

struct Filter<'a> {
    allowed: &'a Features,
    types: QueueTypes,
    used: Features,
    /// The first declaration of each name.
    first: BTreeMap<Name, queue::Declare<'static>>,
    /// The tags of the consumers so far.
    tags: Vec<Name>,
}

impl Filter<'_> {
    /// Notes a use of the feature, if it is allowed.
    fn keeps(&mut self, feature: &str) -> bool {
        let allowed = self.allowed.get(feature);
        self.used.extend(allowed);
        allowed.is_some()
    }

    fn flag(&mut self, flag: &mut bool, feature: &str) {
        *flag = *flag && self.keeps(feature);
    }

    fn option<T>(&mut self, option: &mut Option<T>, feature: &str) {
        option.take_if(|_| !self.keeps(feature));
    }

    fn arguments(&mut self, arguments: &mut Table<'static>) {
        retain(arguments, |key, _| match key {
            QUEUE_TYPE => self.types == QueueTypes::Named,
            _ => self.keeps(of_argument(key)),
        });
        self.types_of_values(arguments);
    }

    fn binding(&mut self, arguments: &mut Table<'static>) {
        retain(arguments, |_, _| self.keeps("binding-arguments"));
        self.types_of_values(arguments);
    }

    /// Without rare types, an integer gets a usual one, and other such entries go.
    fn types_of_values(&mut self, arguments: &mut Table<'static>) {
        let entries = arguments.iter().filter_map(|(key, value)| match value {
            Value::Bool(_) | Value::I32(_) | Value::I64(_) | Value::LongStr(_) => {
                Some((key, value))
            }
            _ if self.keeps("rare-types") => Some((key, value)),
            _ => Some((key, Value::I64(value.as_i64()?))),
        });
        *arguments = entries.collect();
    }

    /// Returns whether the step stays.
    fn action(&mut self, action: &mut Action) -> bool {
        match action {
            Action::Send(method) => self.method(method),
            Action::Publish(message) => {
                self.message(message);
                true
            }
            Action::Republish { .. } => self.keeps("republish"),
            Action::Cancel { .. } => self.keeps("cancel"),
            Action::Settle { how, .. } => match *how {
                Settlement::Ack { .. } => self.keeps("ack"),
                Settlement::Nack { requeue, .. } | Settlement::Reject { requeue } => {
                    let is_kept = self.keeps(if requeue { "requeue" } else { "reject" });
                    if is_kept && matches!(how, Settlement::Nack { .. }) && !self.keeps("nack") {
                        *how = Settlement::Reject { requeue };
                    }
                    is_kept
                }
            },
        }
    }

    fn method(&mut self, method: &mut Method<'static>) -> bool {
        match method {
            Method::QueueDeclare(declare) if declare.queue.is_empty() && !declare.passive => {
                self.queue(declare);
                declare.exclusive = true;
                return self.keeps("server-named-queues");
            }
            Method::QueueDeclare(declare) => self.queue(declare),
            Method::ExchangeDeclare(declare) => {
                let feature = format!("{}-exchanges", declare.kind);
                if all().any(|known| known == feature) && !self.keeps(&feature) {
                    declare.kind = short("fanout");
                }
                self.flag(&mut declare.auto_delete, "auto-delete");
                self.arguments(&mut declare.arguments);
            }
            Method::BasicConsume(consume) => {
                let stays = match &consume.consumer_tag {
                    tag if tag.is_empty() => self.keeps("server-named-consumers"),
                    tag => !self.tags.contains(tag) || self.keeps("same-tag"),
                };
                if !stays {
                    consume.consumer_tag = short(&format!("d{}", self.tags.len()));
                }
                self.tags.push(consume.consumer_tag.clone());
                self.flag(&mut consume.exclusive, "exclusive");
                self.arguments(&mut consume.arguments);
            }
            Method::QueueBind(bind) => self.binding(&mut bind.arguments),
            Method::QueueUnbind(unbind) => {
                self.binding(&mut unbind.arguments);
                return self.keeps("unbind");
            }
            Method::ExchangeBind(bind) => {
                self.binding(&mut bind.arguments);
                return self.keeps("exchange-bindings");
            }
            Method::ExchangeUnbind(unbind) => {
                self.binding(&mut unbind.arguments);
                return self.keeps("exchange-bindings") && self.keeps("unbind");
            }
            Method::BasicQos(qos) => {
                self.flag(&mut qos.global, "global-prefetch");
                return self.keeps("prefetch");
            }
            Method::BasicAck(_) => return self.keeps("ack"),
            Method::BasicNack(nack) => {
                return self.keeps(if nack.requeue { "requeue" } else { "reject" })
                    && self.keeps("nack");
            }
            Method::BasicRecover(_) => return self.keeps("recover"),
            Method::QueuePurge(_) => return self.keeps("purge"),
            Method::QueueDelete(_) | Method::ExchangeDelete(_) => return self.keeps("delete"),
            Method::ConfirmSelect(_) => {
                return self.keeps("transactions") && self.keeps("confirms");
            }
            Method::TxSelect(_) => return self.keeps("confirms") && self.keeps("transactions"),
            Method::TxCommit(_) | Method::TxRollback(_) => return self.keeps("transactions"),
            _ => {}
        }
        true
    }

    fn queue(&mut self, declare: &mut queue::Declare<'static>) {
        let queue_type = QueueType::of(declare);
        if queue_type != Classic
            && (self.types == QueueTypes::Unnamed || !self.keeps(queue_type.name()))
        {
            retain(&mut declare.arguments, |key, _| {
                OF_CLASSIC_QUEUES.contains(&of_argument(key))
            });
        }
        self.arguments(&mut declare.arguments);
        self.flag(&mut declare.exclusive, "exclusive");
        self.flag(&mut declare.auto_delete, "auto-delete");
        declare.durable = declare.durable || !(declare.exclusive || self.keeps("transient-queues"));

        let first = self
            .first
            .entry(declare.queue.clone())
            .or_insert(declare.clone())
            .clone();
        if QueueType::of(&first) != QueueType::of(declare) && !self.keeps("new-type") {
            *declare = first;
        }
    }

    fn message(&mut self, message: &mut Message) {
        self.flag(&mut message.publish.mandatory, "mandatory");
        let properties = &mut message.properties;
        self.option(&mut properties.delivery_mode, "delivery-mode");
        self.option(&mut properties.priority, "priority");
        self.option(&mut properties.expiration, "expiration");
        self.option(&mut properties.user_id, "user-id");
        self.option(&mut properties.timestamp, "other-properties");
        for text in Message::free_texts(properties) {
            self.option(text, "other-properties");
        }

        properties.headers = properties.headers.take().and_then(|raw| {
            let mut headers = raw.into_table(&Limits::default()).ok()?;
            let was_empty = headers.is_empty();
            retain(&mut headers, |key, value| match (key, value) {
                ("CC" | "BCC", _) => self.keeps(&key.to_lowercase()),
                (_, Value::Decimal(_)) => self.keeps("decimals"),
                (_, Value::Timestamp(_)) => self.keeps("headers") && self.keeps("timestamps"),
                _ => self.keeps("headers"),
            });
            (!headers.is_empty() || was_empty && self.keeps("headers")).then(|| headers.into())
        });
    }
}

fn of_argument(key: &str) -> &'static str {
    match key {
        "x-dead-letter-exchange" | "x-dead-letter-routing-key" => "dead-letters",
        _ if key.starts_with("x-delayed-retry") => "x-delayed-retry",
        _ => all()
            .find(|feature| *feature == key)
            .unwrap_or("other-arguments"),
    }
}

fn retain(table: &mut Table<'static>, mut is_kept: impl FnMut(&str, &Value<'_>) -> bool) {
    let kept: Table<'static> = table
        .iter()
        .filter(|(key, value)| is_kept(&key.to_string_lossy(), value))
        .collect();
    *table = kept;
}
