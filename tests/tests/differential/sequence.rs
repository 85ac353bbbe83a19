//! Makes a sequence of steps from a seed. Nothing here knows what a broker answers.

use amqp_codec::basic::Properties;
use amqp_codec::{
    Array, Method, ShortStr, Table, Value, basic, channel, confirm, connection, exchange, queue,
    table, tx,
};
use amqp_tests::Version;

use crate::dice::Dice;
use crate::queues::{self, HOUR, Kind, Queue, name, set};

/// How a client sets up its channel, each time that it opens it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Plain,
    Confirms,
    Transactions,
}

#[derive(Debug, Clone)]
pub(crate) struct Sequence {
    /// What the names of its queues and exchanges begin with.
    pub(crate) prefix: String,
    /// Each client has a connection with one channel. The last client only watches streams.
    pub(crate) clients: Vec<Mode>,
    pub(crate) queues: Vec<Queue>,
    pub(crate) exchanges: Vec<exchange::Declare<'static>>,
    pub(crate) steps: Vec<Step>,
}

#[derive(Debug, Clone)]
pub(crate) struct Step {
    pub(crate) client: usize,
    /// The queue that must exist. If it does not, the step declares it instead.
    pub(crate) needs: Option<usize>,
    pub(crate) action: Action,
}

/// `pick` chooses among what the clients have when the step is played. If they have nothing, a cancel is left out,
/// and a settlement becomes a basic.get.
#[derive(Debug, Clone)]
pub(crate) enum Action {
    Send(Method<'static>),
    Publish(basic::Publish<'static>, Box<Properties<'static>>, String),
    Cancel {
        pick: usize,
    },
    Settle {
        pick: usize,
        how: Settlement,
        multiple: bool,
    },
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Settlement {
    Ack,
    Nack { requeue: bool },
    Reject { requeue: bool },
}

/// The name of the queue for declarations that are probably invalid.
pub(crate) const ODD: &str = "odd";

const KEYS: &[&str] = &["a", "a", "a.b", "b"];

pub(crate) fn generate(seed: u64, version: Version, prefix: &str) -> Sequence {
    use Mode::{Confirms, Plain, Transactions};
    let mut dice = Dice::new(seed);
    let mut clients: Vec<Mode> = (0..dice.pick(&[2, 2, 3]))
        .map(|_| {
            dice.pick(&[
                Plain,
                Plain,
                Confirms,
                Confirms,
                Confirms,
                Confirms,
                Transactions,
            ])
        })
        .collect();
    let mut queues = queues::generate(&mut dice, version, prefix, clients.len());
    if clients.contains(&Transactions) {
        // A queue must not vanish before a commit.
        for Queue { declare, .. } in &mut queues {
            declare.durable |= declare.exclusive;
            (declare.exclusive, declare.auto_delete) = (false, false);
        }
    }
    clients.push(Plain);
    let sequence = Sequence {
        prefix: prefix.to_owned(),
        clients,
        queues,
        exchanges: Vec::new(),
        steps: Vec::new(),
    };
    let mut generator = Generator {
        dice,
        version,
        sequence,
        client: 0,
        queue: 0,
    };
    generator.set_up();
    let end = generator.sequence.steps.len() + 35 + generator.dice.below(21);
    while generator.sequence.steps.len() < end {
        generator.step();
    }
    generator.drain();
    generator.sequence
}

struct Generator {
    dice: Dice,
    version: Version,
    sequence: Sequence,
    /// The client and the queue of the next step.
    client: usize,
    queue: usize,
}

impl Generator {
    fn queue(&self) -> &Queue {
        &self.sequence.queues[self.queue]
    }

    fn turn_to(&mut self, queue: usize) {
        self.queue = queue;
        self.client = self.queue().home;
    }

    fn push(&mut self, needs: Option<usize>, action: Action) {
        self.sequence.steps.push(Step {
            client: self.client,
            needs,
            action,
        });
    }

    fn send(&mut self, method: impl Into<Method<'static>>) {
        self.push(None, Action::Send(method.into()));
    }

    /// Sends a method that is about the queue. Now and then it does so even if the queue is gone.
    fn send_to_queue(&mut self, method: impl Into<Method<'static>>) {
        let needs = self.dice.maybe(90, &[self.queue]);
        self.push(needs, Action::Send(method.into()));
    }

    fn set_up(&mut self) {
        for index in 0..self.dice.pick(&[1, 1, 2]) {
            let mut arguments = Table::default();
            let other = format!("{}x1", self.sequence.prefix);
            set(
                &mut arguments,
                "alternate-exchange",
                self.dice.maybe(20, &[other]),
            );
            let declare = exchange::Declare {
                exchange: name(&self.sequence.prefix, &format!("x{index}")),
                kind: name(
                    "",
                    self.dice
                        .pick(&["direct", "fanout", "fanout", "topic", "headers"]),
                ),
                durable: self.dice.percent(50),
                auto_delete: self.dice.percent(10),
                arguments,
                ..Default::default()
            };
            self.sequence.exchanges.push(declare.clone());
            self.send(declare);
        }
        for index in 0..self.sequence.queues.len() {
            self.turn_to(index);
            self.send(self.queue().declare.clone());
            if let Some(exchange) = self.queue().dead_letter_exchange.clone() {
                let kind = name("", "fanout");
                self.send(exchange::Declare {
                    exchange,
                    kind,
                    ..Default::default()
                });
            }
            self.bind(true);
        }
    }

    fn step(&mut self) {
        let queue = self.dice.below(self.sequence.queues.len());
        self.turn_to(queue);
        if !self.queue().declare.exclusive || self.dice.percent(10) {
            self.client = self.dice.below(self.sequence.clients.len() - 1);
        }
        // A stream answers basic.get and queue.purge by closing the connection.
        let takes = self.queue().kind != Kind::Stream || self.dice.percent(10);
        let (queue, pick) = (self.queue().name(), self.dice.below(1000));
        match self.dice.below(100) {
            0..24 => (0..=self.dice.below(3)).for_each(|_| self.publish()),
            24..52 => (0..=self.dice.below(2)).for_each(|_| self.settle()),
            52..64 => self.consume(),
            64..76 if takes => {
                let no_ack = self.dice.percent(15);
                self.send_to_queue(basic::Get {
                    queue,
                    no_ack,
                    ..Default::default()
                });
            }
            64..76 => self.publish(),
            76..81 => self.push(None, Action::Cancel { pick }),
            81..83 => self.qos(&[0, 1, 2, 3]),
            83..85 => {
                let requeue = self.dice.percent(90);
                self.send(basic::Recover {
                    requeue,
                    ..Default::default()
                });
            }
            85..88 => self.send(channel::Close::default()),
            88 => self.send(connection::Close::default()),
            89 if takes => self.send_to_queue(queue::Purge {
                queue,
                ..Default::default()
            }),
            89 | 90 if self.queue().stays => {}
            89 | 90 => {
                let (if_unused, if_empty) = (self.dice.percent(25), self.dice.percent(25));
                self.send_to_queue(queue::Delete {
                    queue,
                    if_unused,
                    if_empty,
                    ..Default::default()
                });
            }
            91..96 => self.declare(),
            96 | 97 => {
                let bind = self.dice.percent(60) || self.queue().stays;
                self.bind(bind);
            }
            _ => self.rare(),
        }
        if self.sequence.clients[self.client] == Mode::Transactions {
            match self.dice.below(10) {
                0..6 => self.send(tx::Commit::default()),
                6 => self.send(tx::Rollback::default()),
                _ => {}
            }
        }
    }

    fn declare(&mut self) {
        let declare = self.queue().declare.clone();
        let mut changed = queues::changed(&mut self.dice, &declare);
        match self.dice.below(12) {
            0 => self.send(declare),
            1 => self.send(queue::Declare {
                passive: true,
                ..changed
            }),
            2..6 => self.push(Some(self.queue), Action::Send(changed.into())),
            6 => {
                // The server's name is not known to the clean-up, so the queue must end with its connection.
                let exclusive = self.queue().kind == Kind::Classic;
                self.send(queue::Declare {
                    queue: ShortStr::default(),
                    exclusive,
                    ..declare
                });
            }
            _ => {
                changed.queue = name(&self.sequence.prefix, ODD);
                let delete = queue::Delete {
                    queue: changed.queue.clone(),
                    ..Default::default()
                };
                self.send(changed);
                self.send(delete);
            }
        }
    }

    fn binding(&mut self) -> (ShortStr<'static>, ShortStr<'static>, Table<'static>) {
        let exchange = self.dice.pick(&self.sequence.exchanges);
        let mut arguments = Table::default();
        let keys = match exchange.kind.as_bytes() {
            b"topic" => &["#", "a.*", "a.#", "*"],
            b"headers" => {
                set(
                    &mut arguments,
                    "x-match",
                    self.dice.maybe(70, &["all", "any"]),
                );
                set(&mut arguments, "h", self.dice.maybe(70, &[1, 2]));
                &[""][..]
            }
            _ => KEYS,
        };
        (exchange.exchange, name("", self.dice.pick(keys)), arguments)
    }

    fn bind(&mut self, bind: bool) {
        let (exchange, routing_key, arguments) = match self.queue().dead_letter_exchange.clone() {
            Some(exchange) => (exchange, ShortStr::default(), Table::default()),
            None if self.queue().takes_dead_letters => return,
            None => self.binding(),
        };
        let queue = self.queue().name();
        if bind {
            self.send_to_queue(queue::Bind {
                queue,
                exchange,
                routing_key,
                arguments,
                ..Default::default()
            });
        } else {
            self.send_to_queue(queue::Unbind {
                queue,
                exchange,
                routing_key,
                arguments,
                ..Default::default()
            });
        }
    }

    fn rare(&mut self) {
        let declare = self.dice.pick(&self.sequence.exchanges);
        let destination = declare.exchange.clone();
        let (source, routing_key, arguments) = self.binding();
        let flag = self.dice.percent(50);
        match self.dice.below(12) {
            0..3 => self.send(exchange::Bind {
                destination,
                source,
                routing_key,
                arguments,
                ..Default::default()
            }),
            3 => self.send(exchange::Unbind {
                destination,
                source,
                routing_key,
                arguments,
                ..Default::default()
            }),
            4 => {
                self.send(exchange::Delete {
                    exchange: destination,
                    if_unused: flag,
                    ..Default::default()
                });
                self.send(declare);
            }
            5 => self.send(exchange::Declare {
                durable: !declare.durable,
                passive: flag,
                ..declare
            }),
            6 => self.send(basic::Ack {
                delivery_tag: 999,
                multiple: flag,
                ..Default::default()
            }),
            7 => self.send(basic::Ack {
                delivery_tag: 0,
                multiple: true,
                ..Default::default()
            }),
            8 => self.send(basic::Nack {
                delivery_tag: 0,
                multiple: true,
                requeue: flag,
                ..Default::default()
            }),
            9 => self.send(tx::Commit::default()),
            10 if self.sequence.clients[self.client] == Mode::Transactions => {
                self.send(confirm::Select::default())
            }
            _ if self.sequence.clients[self.client] == Mode::Confirms => {
                self.send(tx::Select::default())
            }
            _ => self.send(tx::Rollback::default()),
        }
    }

    fn publish(&mut self) {
        let dice = &mut self.dice;
        let (exchange, routing_key) = match dice.below(100) {
            0 => (name(&self.sequence.prefix, "missing"), ShortStr::default()),
            1..30 => (
                dice.pick(&self.sequence.exchanges).exchange,
                name("", dice.pick(KEYS)),
            ),
            _ => (ShortStr::default(), self.sequence.queues[self.queue].name()),
        };
        let mut headers = Table::default();
        set(&mut headers, "h", dice.maybe(30, &[1, 2]));
        set(&mut headers, "x-own", dice.maybe(5, &["text"]));
        set(
            &mut headers,
            "nested",
            dice.maybe(3, &[table! { "k" => true }]),
        );
        set(&mut headers, "CC", dice.maybe(4, &[Array::from(["b"])]));
        set(&mut headers, "BCC", dice.maybe(4, &[Array::from(["a"])]));
        let properties = Properties {
            headers: (!headers.is_empty() || dice.percent(5)).then(|| headers.into()),
            delivery_mode: dice.maybe(50, &[1, 2, 2]),
            priority: dice.maybe(40, &[0, 1, 4, 5, 9, 40]),
            expiration: dice
                .maybe(8, &[0, HOUR])
                .map(|time| name("", &time.to_string())),
            message_id: dice.maybe(5, &[name("", "id")]),
            content_type: dice.maybe(5, &[name("", "text/plain")]),
            timestamp: dice.maybe(3, &[1_000_000]),
            ..Default::default()
        };
        let body = format!(
            "m{}{}",
            self.sequence.steps.len(),
            dice.pick(&["", "", "", "......"])
        );
        let publish = basic::Publish {
            exchange,
            routing_key,
            mandatory: dice.percent(30),
            ..Default::default()
        };
        let needs = dice.maybe(80, &[self.queue]);
        self.push(needs, Action::Publish(publish, Box::new(properties), body));
    }

    fn qos(&mut self, counts: &[u16]) {
        let (prefetch_count, global) = (
            self.dice.pick(counts),
            counts != [0] && self.dice.percent(8),
        );
        self.send(basic::Qos {
            prefetch_count,
            global,
            ..Default::default()
        });
    }

    fn consume(&mut self) {
        let stream = self.queue().kind == Kind::Stream;
        let no_ack = self.dice.percent(if stream { 3 } else { 10 });
        let quorum = self.queue().kind == Kind::Quorum;
        // A single active consumer that ends while it gives way stays in the queue: on 4.0 if a message dies with it.
        let declared = &self.queue().declare.arguments;
        let keeps_dead_consumer = quorum
            && declared.get_bool("x-single-active-consumer") == Some(true)
            && (self.version == Version::V4_3 || declared.get_i64("x-delivery-limit") >= Some(0));
        if no_ack && quorum {
            // The prefetch would count until the channel has acked in the background.
            self.qos(&[0]);
        } else if self.dice.percent(if stream { 90 } else { 60 }) {
            self.qos(&[1, 1, 2, 3]);
        }
        let mut offsets: Vec<Value> = vec![
            "first".into(),
            "first".into(),
            "next".into(),
            "1h".into(),
            "wrong".into(),
        ];
        offsets.extend([0, 1, 3, 100].map(Value::from));
        offsets.push(Value::Timestamp(1_000_000));
        // The last chunk has one message only if messages come one at a time.
        if !self.queue().takes_dead_letters && !self.sequence.clients.contains(&Mode::Transactions)
        {
            offsets.extend(["last", "last"].map(Value::from));
        }
        let dice = &mut self.dice;
        let mut arguments = Table::default();
        set(
            &mut arguments,
            "x-stream-offset",
            dice.maybe(if stream { 85 } else { 2 }, &offsets),
        );
        set(
            &mut arguments,
            "x-priority",
            dice.maybe(if stream { 3 } else { 25 }, &[-1, 0, 1, 5])
                .filter(|_| !keeps_dead_consumer),
        );
        set(&mut arguments, "x-consumer-timeout", dice.maybe(2, &[HOUR]));
        let consume = basic::Consume {
            no_ack,
            exclusive: dice.percent(7),
            queue: self.queue().name(),
            consumer_tag: name("", &format!("c{:02}", self.sequence.steps.len())),
            arguments,
            ..Default::default()
        };
        self.send_to_queue(consume);
    }

    fn settle(&mut self) {
        let requeue = self.dice.percent(60);
        let how = self.dice.pick(&[
            Settlement::Ack,
            Settlement::Nack { requeue },
            Settlement::Reject { requeue },
        ]);
        let multiple = !matches!(how, Settlement::Reject { .. }) && self.dice.percent(35);
        let pick = self.dice.below(1000);
        self.push(
            None,
            Action::Settle {
                pick,
                how,
                multiple,
            },
        );
    }

    /// Gives everything back, and reads and deletes each queue. Streams have been read by the client that watches.
    fn drain(&mut self) {
        for client in 0..self.sequence.clients.len() - 1 {
            self.client = client;
            self.send(channel::Close::default());
        }
        for index in 0..self.sequence.queues.len() {
            self.turn_to(index);
            let queue = self.queue().name();
            if self.queue().kind != Kind::Stream {
                let consumer_tag = name("", &format!("drain{index}"));
                self.send(basic::Consume {
                    queue: queue.clone(),
                    consumer_tag,
                    no_ack: true,
                    ..Default::default()
                });
            }
            self.send(queue::Delete {
                queue,
                ..Default::default()
            });
        }
    }
}
