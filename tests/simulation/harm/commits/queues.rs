//! The queues of a world, and the messages for them.

use amqp_client::prelude::*;

use super::words::{Event, Kind, Route, Stated};
use super::world::World;
use crate::node::Settings;
use crate::queue::CONSUMER_TIMEOUT;
use crate::words::Access;

/// Falls into the second commit of several messages.
const MAX_LENGTH: u64 = 4;
/// A link needs several steps for a commit of such messages, so a cut can come between them.
const LARGE_BODY_BYTES: usize = 48 << 10;
/// Bodies have one size, because the client tries out each new largest one.
const SMALL_BODY_BYTES: usize = 16;

/// One attempt of one commit. Both are numbered from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Attempt {
    pub(super) commit: u32,
    pub(super) number: u32,
}

/// What the body of a message says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Label {
    pub(super) attempt: Attempt,
    /// The place of the message in its commit.
    pub(super) part: u32,
}

impl Label {
    fn body(self, size: usize) -> Vec<u8> {
        let numbers = [self.attempt.commit, self.attempt.number, self.part];
        let mut body = numbers.map(u32::to_be_bytes).concat();
        body.resize(size, 0);
        body
    }

    pub(super) fn of(body: &[u8]) -> Self {
        let (numbers, _) = body.as_chunks();
        let [commit, number, part] = std::array::from_fn(|at| u32::from_be_bytes(numbers[at]));
        let attempt = Attempt { commit, number };
        Self { attempt, part }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Destination {
    Target,
    Other,
}

impl Destination {
    pub(super) fn of(world: World, part: u32) -> &'static [Self] {
        match world.route {
            Route::Fanout => &[Self::Target, Self::Other],
            Route::Split if part == 0 => &[Self::Other],
            Route::ByName | Route::Direct | Route::Split => &[Self::Target],
        }
    }
}

pub(super) struct Queues {
    world: World,
    /// Also the name of the exchange. Each queue is bound with its own name as the key.
    pub(super) target: String,
    pub(super) other: String,
    pub(super) inputs: String,
}

impl Queues {
    pub(super) fn new(world: World) -> Self {
        let target = format!("no-harm-{}", fastrand::u32(..));
        Self {
            world,
            other: format!("{target}.other"),
            inputs: format!("{target}.inputs"),
            target,
        }
    }

    pub(super) fn name(&self, destination: Destination) -> &str {
        match destination {
            Destination::Target => &self.target,
            Destination::Other => &self.other,
        }
    }

    pub(super) fn settings(&self) -> Settings {
        let is_untyped = self.world.stated == Stated::Untyped;
        let limit = format!(r#"{{"max-length": {MAX_LENGTH}, "overflow": "reject-publish"}}"#);
        Settings {
            name: self.target.clone(),
            version: self.world.version,
            access: Access::Full,
            policy: (is_untyped && self.world.gets_full()).then_some(limit),
            default_queue_type: is_untyped.then(|| self.target_type()),
        }
    }

    fn target_type(&self) -> QueueType {
        match self.world.kind {
            Kind::Quorum => QueueType::Quorum,
            Kind::Classic => QueueType::Classic,
            Kind::Stream => QueueType::Stream,
        }
    }

    pub(super) fn exchange(&self) -> ExchangeDeclare {
        let kind = match self.world.route {
            Route::Fanout => ExchangeKind::Fanout,
            Route::ByName | Route::Direct | Route::Split => ExchangeKind::Direct,
        };
        ExchangeDeclare::new(&self.target, kind).durable()
    }

    /// The target and the other queue, with nothing but their types.
    pub(super) fn types(&self) -> [QueueDeclare; 2] {
        let target = typed(&self.target, self.target_type());
        [target, typed(&self.other, QueueType::Classic)]
    }

    /// The target and the other queue, as they are declared.
    pub(super) fn declarations(&self) -> [QueueDeclare; 2] {
        let [mut target, other] = self.types();
        if self.world.stated == Stated::Untyped {
            target = QueueDeclare::new(&self.target).durable();
        } else if self.world.gets_full() {
            target = target.max_length(MAX_LENGTH);
            target = target.overflow(QueueOverflow::RejectPublish);
        }
        [target, other]
    }

    pub(super) fn bindings(&self) -> [Binding; 2] {
        [&self.target, &self.other].map(|queue| Binding::queue(queue).to(&self.target).key(queue))
    }

    pub(super) fn input_declaration(&self) -> QueueDeclare {
        let queue = typed(&self.inputs, QueueType::Quorum);
        match self.world.event {
            Event::Timeout => queue.consumer_timeout(CONSUMER_TIMEOUT),
            _ => queue,
        }
    }

    /// Declares the exchange, the target and the other queue.
    pub(super) async fn declare<M>(&self, channel: &amqp_client::Channel<M>) -> crate::Result {
        channel.exchange_declare(self.exchange()).await?;
        for (queue, binding) in self.declarations().into_iter().zip(self.bindings()) {
            channel.queue_declare(queue).await?;
            channel.bind(binding).await?;
        }
        Ok(())
    }

    pub(super) fn publication(&self, label: Label) -> Publication {
        let world = self.world;
        let mut message = Message::new(label.body(match world.event {
            Event::Cuts | Event::Crashes => LARGE_BODY_BYTES,
            _ => SMALL_BODY_BYTES,
        }));
        if world.is_refused(label.attempt.commit) && label.part == world.messages_per_commit() / 2 {
            message = message.header("CC", "accounting");
        }

        let exchange = match world.route {
            Route::ByName => "",
            Route::Direct | Route::Fanout | Route::Split => &self.target,
        };
        let key = self.name(Destination::of(world, label.part)[0]);
        Publication::new(exchange, key, message.persistent().mandatory()).unwrap()
    }
}

fn typed(name: &str, kind: QueueType) -> QueueDeclare {
    QueueDeclare::new(name).durable().queue_type(kind)
}
