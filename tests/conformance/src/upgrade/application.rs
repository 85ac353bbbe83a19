//! Takes the steps of a scenario on one broker, as an application would.

mod channel;
mod consuming;
mod declaring;
mod publishing;

use std::collections::VecDeque;
use std::time::Duration;

use amqp_codec::{MethodId, ShortStr, basic};
use tokio::time::{sleep, timeout};

use super::outcome::{Fact, Outcome};
use super::shape::Shape;
use super::side::Side;
use super::step::{Step, WAIT};
use crate::broker::live::Broker;
use crate::wire::connection::Connection;
use crate::wire::event::{Content, SILENCE};
use crate::wire::failure::{Failure, TIMEOUT};
use crate::wire::limit;
use crate::wire::shorthand::{method, short};
use crate::wire::transport::record::Leftover;
use channel::Mode;
use consuming::Retry;

type Name = ShortStr<'static>;
type Message = Content<basic::Deliver<'static>>;
/// Most steps tell in words what the application has seen.
type Seen = Result<String, Failure>;

const CHANNEL: u16 = 1;
const REPLY_TO: Name = ShortStr::from_static("amq.rabbitmq.reply-to");
const FIRST_CONSUMER: Name = ShortStr::from_static("A");
/// A broker that drips could take its time with each answer.
const DEADLINE: Duration = Duration::from_secs(120);
/// What a failure expects, if a message has not come.
const A_MESSAGE: &str = "a message";
/// No scenario puts so many into its queue.
const MESSAGES_MAX: u16 = 50;

#[derive(Default)]
pub(super) struct Application {
    side: Side,
    shape: Shape,
    /// What all its names begin with.
    prefix: String,
    /// How long to go on listening after the broker has shown that nothing more should come.
    quiet: Duration,
    connection: Option<Connection>,
    queue: Name,
    exchange: Name,
    leftovers: Vec<Leftover>,
    last_sent: Option<MethodId>,
    mode: Mode,
    consumers: u8,
    published: usize,
    /// How many of the publishes were neither nacked nor returned.
    taken: usize,
    /// Deliveries that came before a step asked for them.
    inbox: VecDeque<Message>,
    /// The delivery tags that are not settled.
    held: Vec<u64>,
    last: Message,
    outcome: Outcome,
}

impl Application {
    pub(super) fn new(broker: &Broker<'_>, side: Side, shape: &Shape, quiet: Duration) -> Self {
        Self {
            side,
            shape: shape.clone(),
            prefix: broker.new_prefix() + ".",
            quiet: broker.scaled(quiet),
            ..Self::default()
        }
    }

    /// Takes the steps on private queues, and deletes those. An error stops the whole run.
    pub(super) async fn play(
        mut self,
        broker: &Broker<'_>,
        steps: &[Step],
    ) -> Result<Outcome, String> {
        let taking = async {
            self.connect(broker, None).await?;
            for step in steps {
                let fact = self.take(broker, *step).await?;
                self.outcome.facts.push(fact);
            }
            Ok(())
        };
        let taken = timeout(broker.scaled(DEADLINE), taking).await;
        let obstacle = match taken.unwrap_or_else(|_| Err(Failure::new("an end", TIMEOUT))) {
            Ok(()) => None,
            Err(failure) => self.give_up(broker, failure).await,
        };

        let present = self.held.len() + self.inbox.len();
        self.outcome.gone = self.taken.saturating_sub(present);

        self.close().await;
        broker.clean_up(&self.leftovers).await;
        // A step can take connection.blocked for an answer, so an alarm voids any outcome.
        let obstacle = broker.target.alarm.description().or(obstacle);
        let obstacle = obstacle.map(|obstacle| format!("{}: {obstacle}", broker.target));
        obstacle.map_or(Ok(self.outcome), Err)
    }

    async fn take(&mut self, broker: &Broker<'_>, step: Step) -> Result<Fact, Failure> {
        let seen = match step {
            Step::Inspect => return Ok(Fact::Inspected(self.inspect())),
            Step::Declare(settings) => self.declare(settings).await,
            Step::DeclareWithShortTtl => self.declare_with_short_ttl().await,
            Step::DeclareAs(queue_type) => self.declare_as(queue_type).await,
            Step::DeclareExchange => self.declare_unbound_exchange().await,
            Step::Bind(kind, key) => self.route(kind, key).await,
            Step::CheckExchange(name) => self.check_exchange(name).await,
            Step::Reconnect { frame_max } => self.connect(broker, Some(frame_max)).await,
            Step::ReadChannelMax => self.channel_max(),
            Step::Begin => self.reopen(Mode::Transactions).await,
            Step::Commit => self.call(method!(tx::Commit {})).await,
            Step::Rollback => self.call(method!(tx::Rollback {})).await,
            Step::Prefetch(count) => self.prefetch(count).await,
            Step::GlobalPrefetch(count) => self.global_prefetch(count).await,
            Step::Publish(count, form) => self.publish_all(count, form).await,
            Step::PublishEmpty(count) => self.publish_empty(count).await,
            Step::PublishWithEmptyFrame => self.publish_with_empty_frame().await,
            Step::Consume(consumer) => self.consume(consumer).await,
            Step::ConsumeReplies => self.consume_replies().await,
            Step::Cancel => self.cancel().await,
            Step::Receive => self.receive().await,
            Step::Get => self.get().await,
            Step::Work(count) => self.work(count).await,
            Step::Collect => self.collect().await,
            Step::Settle(way) => self.settle(way).await,
            Step::KeepFailing(way) => self.keep_failing(way).await,
            Step::RetryByRejecting => self.retry(Retry::ByRejecting).await,
            Step::RetryByCopying => self.retry(Retry::ByCopying).await,
            Step::ReadDeadLetters => self.dead_letters().await,
            Step::Purge => self.purge().await,
            Step::Delete => self.delete().await,
            Step::AwaitDeletion => self.await_deletion().await,
            Step::Wait => {
                sleep(WAIT).await;
                Ok(String::new())
            }
        };
        seen.map(Fact::Seen)
    }

    /// Makes the failure the last fact. Returns what keeps the whole run from going on.
    async fn give_up(&mut self, broker: &Broker<'_>, failure: Failure) -> Option<String> {
        let method = self.last_sent.unwrap_or(MethodId::CONNECTION_OPEN);
        let fact = match (&*failure.expected, &*failure.found) {
            (A_MESSAGE, SILENCE) => Fact::Missing,
            (_, answer) => Fact::Refused {
                method,
                answer: answer.to_owned(),
            },
        };
        self.outcome.facts.push(fact);
        let text = reply_text(&failure).replace(&self.prefix, "");
        self.outcome.reply_text = text.replace(r#"\""#, "\"");

        if limit::is_named_in(&text) {
            return Some(format!("{text}; try a lower --jobs"));
        } else if failure.may_be_the_end() {
            broker.check().await;
        }
        broker.loss().map(|lost| lost.to_string())
    }

    fn name(&self, what: &str) -> Name {
        short(&format!("{}{what}", self.prefix))
    }
}

/// The detail of a failure shows its frame. Further lines of a text describe the node's settings.
fn reply_text(failure: &Failure) -> &str {
    let frame = failure.detail.as_deref().unwrap_or_default();
    let (_, rest) = frame.split_once("reply_text: \"").unwrap_or_default();
    let text = rest.split_once(r"\n").or(rest.rsplit_once('"'));
    text.unwrap_or_default().0
}

fn list(items: &[String], if_empty: &str) -> String {
    match items {
        [] => if_empty.to_owned(),
        _ => items.join(", "),
    }
}
