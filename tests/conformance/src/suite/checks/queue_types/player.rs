//! Plays a script against the broker.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use amqp_codec::{
    Method, MethodFields, OwnedMethod, ShortStr, basic, channel, connection, exchange, queue,
};
use tokio::time::{Instant, sleep};

use super::message::{self, Message};
use super::script::{OK, Script, Step, Verb};
use super::seen::Seen;
use crate::suite::checks::steps::{
    TOO_BUSY, dead_end, defaults_to_quorum, lacks_rights, unless_none_is_transient,
};
use crate::wire::connection::Confirm;
use crate::wire::damage::Damage;
use crate::wire::event::{Event, SILENCE};
use crate::wire::shorthand;
use crate::{Connection, Context, Failure, ensure};

/// The channel of all steps but `publish` and `dead`.
const MAIN: u16 = 1;
const PUBLISHER: u16 = 2;
const DEAD_LETTERS: u16 = 3;

/// More than the default delivery limit.
const BOUNCES: usize = 25;
/// How long `time-out` waits. RabbitMQ 4.0 looks for timeouts once a minute by default.
const TIME_OUT: Duration = Duration::from_secs(2);
/// How long `gone` waits. A quorum queue looks at its `x-expires` only every five seconds.
const EXPIRY: Duration = Duration::from_secs(15);
/// The pause before a queue is asked again.
const AGAIN: Duration = Duration::from_millis(10);

/// Fails with every step that has another result than the script says.
pub(super) async fn play(cx: &Context, kind: &str, script: &Script) -> Result<(), Failure> {
    let mut player = Player::new(cx, kind, ShortStr::default()).await?;
    let (mut expected, mut found, mut first_refusal) = (Vec::new(), Vec::new(), None);
    let mut is_as_assumed = true;
    let mut steps = script.0.iter().peekable();
    while let Some(step) = steps.next() {
        let (result, refusal) = match player.attempt(step).await {
            Ok(result) => (result, None),
            Err(failure) if step.verb == Verb::TimeOut && failure.found == SILENCE => {
                cx.observe("no timeout yet: the broker ignores it, or looks for it later");
                break;
            }
            // These have channels of their own, on which no script expects an error.
            Err(failure) if matches!(step.verb, Verb::Publish | Verb::Fill | Verb::Dead) => {
                return Err(failure);
            }
            Err(failure) => {
                player.seen = Seen::Other;
                player.recover_from(&failure, step.verb).await?;
                (failure.found.clone(), Some(failure))
            }
        };
        if result != step.expected && !excused(cx, kind, step, refusal.as_ref()).await {
            // Once the queue differs from what the script assumes, later steps prove nothing.
            if is_as_assumed {
                is_as_assumed = player.seen.has_the_bodies_of(step);
                player.client.report_damage(player.seen.damage(step));
                // The probe would change the results of further steps.
                if steps.peek().is_none() && player.has_lost_dead_letter().await == Ok(true) {
                    player.client.report_damage(Damage::Missing);
                }
            }
            expected.push(format!("{} -> {}", step.label, step.expected));
            found.push(format!("{} -> {result}", step.label));
            if let Some(refusal) = refusal {
                player.client.usage().goes_on_after(&refusal);
                first_refusal.get_or_insert(refusal);
                while steps.next_if(|it| it.verb != Verb::Declare).is_some() {}
            }
        }
    }
    if found.is_empty() {
        return Ok(());
    }
    let (expected, found) = (expected.join("; "), found.join("; "));
    Err(match first_refusal {
        Some(refusal) => Failure {
            expected,
            found,
            ..refusal
        },
        None => Failure::new(expected, found),
    })
}

/// A broker without transient queues may refuse one in its own way, where the script expects a refusal.
/// The user's rights and the default queue type are the operator's choice.
async fn excused(cx: &Context, kind: &str, step: &Step, refusal: Option<&Failure>) -> bool {
    match refusal {
        Some(refusal) if step.has("transient") && step.expected != OK => {
            unless_none_is_transient(cx, Err(refusal.clone()))
                .await
                .is_ok()
        }
        Some(refusal) if step.has("unnamed") => lacks_rights(cx, refusal),
        None if step.has("untyped") && kind == "quorum" => defaults_to_quorum(cx).await,
        _ => false,
    }
}

struct Player<'a> {
    cx: &'a Context,
    kind: &'a str,
    client: Connection,
    queue: ShortStr<'static>,
    /// Where dead letters go, once a declaration has asked for it.
    dead: Option<ShortStr<'static>>,
    /// The number of the last publish. The publisher's channel is open if there was one.
    published: u64,
    /// The auto-delete exchange of the step `watch`.
    watched: ShortStr<'static>,
    /// When the step `clock` was played.
    clock: Instant,
    /// Deliveries that came before a step asked for them.
    inbox: VecDeque<Message>,
    /// The last delivery tag of each body.
    tags: BTreeMap<String, u64>,
    /// The offset of each body in its stream. RabbitMQ skips one where a segment begins.
    offsets: BTreeMap<String, i64>,
    /// Whether dead letters go to an exchange that routes nothing.
    has_dead_end: bool,
    /// What the last step has seen.
    seen: Seen,
}

type Outcome = Result<String, Failure>;

impl<'a> Player<'a> {
    async fn new(
        cx: &'a Context,
        kind: &'a str,
        queue: ShortStr<'static>,
    ) -> Result<Self, Failure> {
        Ok(Self {
            cx,
            kind,
            client: cx.open_channel().await?,
            queue,
            dead: None,
            published: 0,
            watched: ShortStr::default(),
            clock: Instant::now(),
            inbox: VecDeque::new(),
            tags: BTreeMap::new(),
            offsets: BTreeMap::new(),
            has_dead_end: false,
            seen: Seen::Other,
        })
    }

    /// Replaces the channel or connection that the broker has closed. Any other failure ends the check.
    async fn recover_from(&mut self, failure: &Failure, verb: Verb) -> Result<(), Failure> {
        if failure.found.starts_with("channel.close ") {
            self.client.send(MAIN, channel::CloseOk {}).await?;
            // RabbitMQ repeats the close for a timeout at each tick. A repeat must not hit the next channel.
            if verb != Verb::TimeOut {
                return self.reopen().await;
            }
        } else if failure.found.starts_with("connection.close ") {
            self.client.send(0, connection::CloseOk {}).await?;
        } else {
            return Err(failure.clone());
        }
        *self = Self::new(self.cx, self.kind, self.queue.clone()).await?;
        Ok(())
    }

    async fn reopen(&mut self) -> Result<(), Failure> {
        self.inbox.clear();
        self.client.open_channel(MAIN).await
    }

    /// A busy RabbitMQ gives up a new quorum queue after five seconds. That says nothing about the rule, so the
    /// declaration is repeated, until the check's deadline at most.
    async fn attempt(&mut self, step: &Step) -> Outcome {
        let busy = |failure: &Failure| failure.to_string().contains(TOO_BUSY);
        loop {
            match self.step(step).await {
                Err(failure) if step.verb == Verb::Declare && busy(&failure) => {
                    self.recover_from(&failure, step.verb).await?
                }
                outcome => return outcome,
            }
        }
    }

    async fn step(&mut self, step: &Step) -> Outcome {
        self.seen = Seen::Other;
        match step.verb {
            Verb::Publish => return self.publish(step).await,
            Verb::Get => return self.get_one(step).await,
            Verb::Drain => return self.drain(step).await,
            Verb::Receive => return self.receive(step).await,
            Verb::Dead => return self.dead_letters(step).await,
            Verb::Bounce => return self.bounce(step).await,
            Verb::Ready => return self.count(step, |it| it.message_count).await,
            Verb::Consumers => return self.count(step, |it| it.consumer_count).await,
            Verb::Purge => return self.purge().await,
            Verb::Delete => return self.delete(step).await,
            Verb::TimeOut => return self.time_out().await,
            Verb::Gone => return self.gone().await,
            Verb::Took if self.clock.elapsed() < Duration::from_millis(step.first()?) => {
                return Ok("less".to_owned());
            }
            Verb::Took => {}
            Verb::Clock => self.clock = Instant::now(),
            Verb::Watch => self.watch().await?,
            Verb::Fill => self.fill(step).await?,
            Verb::Declare | Verb::Redeclare => self.declare(step).await?,
            Verb::Qos => self.qos(step).await?,
            Verb::Consume => self.consume(step).await?,
            Verb::Cancel => self.cancel(step).await?,
            Verb::Ack | Verb::Nack | Verb::Reject => self.settle(step).await?,
            Verb::Recover => self.recover().await?,
            Verb::Close => {
                self.client.close_channel(MAIN).await?;
                self.reopen().await?;
            }
            Verb::Wait => sleep(Duration::from_millis(step.first()?)).await,
        }
        Ok(OK.to_owned())
    }

    /// The next event on the main channel; `None` for a delivery, which goes to the inbox.
    async fn next(&mut self) -> Result<Option<Event>, Failure> {
        // A backlog in the buffer must not hold up the other checks, which share the thread.
        tokio::task::coop::consume_budget().await;
        let event = self.client.next_on(MAIN).await;
        let Some(deliver) = event.typed::<basic::Deliver>() else {
            return Ok(Some(event));
        };
        let content = self.client.content_of(MAIN, deliver).await?;
        let message = Message::delivered(content, self.cx.size());
        self.inbox.push_back(message);
        Ok(None)
    }

    async fn next_but_deliveries(&mut self) -> Result<Event, Failure> {
        loop {
            if let Some(event) = self.next().await? {
                return Ok(event);
            }
        }
    }

    async fn call<M: OwnedMethod>(&mut self, request: impl MethodFields) -> Result<M, Failure> {
        self.client.send(MAIN, request).await?;
        let event = self.next_but_deliveries().await?;
        self.client.verify(&event, MAIN)
    }

    /// A round trip to the queue, so that the channel is done with what was sent before.
    async fn ask(&mut self) -> Result<queue::DeclareOk<'static>, Failure> {
        let passive = shorthand::passive(self.queue.clone());
        self.call(passive).await
    }
}

/// Queues.
impl Player<'_> {
    async fn declare(&mut self, step: &Step) -> Result<(), Failure> {
        let before: ShortStr<'static> = self.queue.clone();
        if step.verb == Verb::Declare {
            self.queue = self.cx.queue(self.kind);
        }
        let mut declare = queue::Declare {
            queue: self.queue.clone(),
            durable: !step.has("transient"),
            exclusive: step.has("exclusive"),
            auto_delete: step.has("auto-delete"),
            arguments: step.arguments.clone(),
            ..Default::default()
        };
        if !step.has("untyped") {
            declare.arguments.insert("x-queue-type", self.kind)?;
        }
        if step.has("dead-letters") || step.has("chained") {
            let dead = match step.has("chained") {
                true => before,
                false => self.dead_letter_queue().await?,
            };
            let arguments = &mut declare.arguments;
            arguments.insert("x-dead-letter-exchange", "")?;
            arguments.insert("x-dead-letter-routing-key", dead)?;
        }
        self.has_dead_end = step.has("dead-end");
        if self.has_dead_end {
            let exchange = dead_end(self.cx, &mut self.client, MAIN).await?;
            declare
                .arguments
                .insert("x-dead-letter-exchange", exchange)?;
        }
        if !step.has("unnamed") {
            return self.call::<queue::DeclareOk>(declare).await.map(drop);
        }
        declare.queue = ShortStr::default();
        // The runner does not know this name, so it cannot clean up.
        let delete = shorthand::delete(self.call::<queue::DeclareOk>(declare).await?.queue);
        self.call::<queue::DeleteOk>(delete).await.map(drop)
    }

    async fn dead_letter_queue(&mut self) -> Result<ShortStr<'static>, Failure> {
        if let Some(dead) = &self.dead {
            return Ok(dead.clone());
        }
        let (client, dead) = (&mut self.client, self.cx.name("dead"));
        client.open_channel(DEAD_LETTERS).await?;
        client.declare_queue(DEAD_LETTERS, &dead).await?;
        client.consume(DEAD_LETTERS, &dead, "dead", true).await?;
        Ok(self.dead.insert(dead).clone())
    }

    async fn count(&mut self, step: &Step, of: fn(&queue::DeclareOk<'_>) -> u32) -> Outcome {
        let deadline = Instant::now() + self.client.patience();
        loop {
            let count = of(&self.ask().await?);
            let right = count.to_string() == step.expected;
            if right || Instant::now() >= deadline {
                if !right && step.verb == Verb::Ready {
                    self.client.usage().miscounted(count);
                    self.see_count(count);
                }
                return Ok(count.to_string());
            }
            sleep(AGAIN).await;
        }
    }

    fn see_count(&mut self, count: u32) {
        // A broker that ignores the prefetch has delivered what the script takes for ready.
        if self.inbox.is_empty() {
            self.seen = Seen::Count(count);
        }
    }

    /// Asks for the exchange that goes with the queue: to ask for the queue would be a use of it.
    async fn gone(&mut self) -> Outcome {
        let deadline = Instant::now() + self.cx.scaled(EXPIRY);
        while Instant::now() < deadline {
            self.declare_watched(true).await?;
            sleep(5 * AGAIN).await;
        }
        Ok("still there".to_owned())
    }

    async fn declare_watched(&mut self, passive: bool) -> Result<(), Failure> {
        let declare = exchange::Declare {
            exchange: self.watched.clone(),
            kind: ShortStr::from_static("direct"),
            passive,
            auto_delete: true,
            ..Default::default()
        };
        self.call::<exchange::DeclareOk>(declare).await.map(drop)
    }

    async fn watch(&mut self) -> Result<(), Failure> {
        self.watched = self.cx.exchange("watched");
        self.declare_watched(false).await?;
        let (queue, exchange) = (&self.queue, &self.watched);
        self.client.bind_queue(MAIN, queue, exchange, "").await
    }

    async fn purge(&mut self) -> Outcome {
        let purge = shorthand::purge(self.queue.clone());
        let purged: queue::PurgeOk = self.call(purge).await?;
        self.see_count(purged.message_count);
        Ok(purged.message_count.to_string())
    }

    async fn delete(&mut self, step: &Step) -> Outcome {
        let delete = queue::Delete {
            queue: self.queue.clone(),
            if_empty: step.has("if-empty"),
            if_unused: step.has("if-unused"),
            ..Default::default()
        };
        let deleted: queue::DeleteOk = self.call(delete).await?;
        self.see_count(deleted.message_count);
        Ok(deleted.message_count.to_string())
    }
}

/// Messages.
impl Player<'_> {
    async fn open_publisher(&mut self) -> Result<(), Failure> {
        if self.published == 0 {
            self.client.open_channel(PUBLISHER).await?;
            self.client.confirm_select(PUBLISHER).await?;
        }
        Ok(())
    }

    async fn fill(&mut self, step: &Step) -> Result<(), Failure> {
        self.open_publisher().await?;
        let (client, first) = (&mut self.client, self.published);
        self.published += step.first::<u64>()?;
        for number in first..self.published {
            let body = message::numbered(number, self.cx.size());
            client.publish(PUBLISHER, "", &self.queue, body).await?;
        }
        let confirms = client.expect_confirms_after(PUBLISHER, first, self.published);
        let answers: Vec<Confirm> = confirms.await?.into_values().collect();
        let outcome = ensure(!answers.contains(&Confirm::Nack), "acks", "basic.nack");
        self.client.or_damage(Damage::FalselyAnswered, outcome)
    }

    async fn publish(&mut self, step: &Step) -> Outcome {
        self.open_publisher().await?;
        let (client, properties) = (&mut self.client, message::properties(step)?);
        let mut nacked = Vec::new();
        for body in &step.words {
            let publish = shorthand::publish(self.queue.clone());
            client
                .send_content(PUBLISHER, publish, &properties, body.as_bytes())
                .await?;
            self.published += 1;
            let confirms = client
                .expect_confirms_after(PUBLISHER, self.published - 1, self.published)
                .await?;
            if confirms.get(&self.published) == Some(&Confirm::Nack) {
                nacked.push(body.as_str());
            }
        }
        if nacked.is_empty() {
            self.seen = Seen::Acks;
            return Ok(OK.to_owned());
        }
        self.seen = Seen::Nacks;
        Ok(format!("nacks {}", nacked.join(" ")))
    }

    /// For a publish that should have been nacked, because a dead letter without a route fills the
    /// queue. The letter is gone, unless the queue has no limit at all and takes a further message.
    async fn has_lost_dead_letter(&mut self) -> Result<bool, Failure> {
        if !(self.has_dead_end && matches!(self.seen, Seen::Acks)) {
            return Ok(false);
        }
        let wanted = self.ask().await?.message_count.saturating_add(1);
        let last = self.published;
        let client = &mut self.client;
        client.publish(PUBLISHER, "", &self.queue, "probe").await?;
        let confirms = client.expect_confirms_after(PUBLISHER, last, last + 1);
        if confirms.await?.get(&(last + 1)) == Some(&Confirm::Nack) {
            return Ok(true);
        }
        let ready = client.wait_for_count(MAIN, self.queue.as_ref(), wanted);
        Ok(ready.await? < wanted)
    }

    async fn get(&mut self, verb: Verb) -> Result<Option<Message>, Failure> {
        let get = basic::Get {
            queue: self.queue.clone(),
            no_ack: verb == Verb::Drain,
            ..Default::default()
        };
        self.client.send(MAIN, get).await?;
        let event = self.next_but_deliveries().await?;
        if let Some(Method::BasicGetEmpty(_)) = event.method() {
            return Ok(None);
        }
        let got = self.client.verify(&event, MAIN)?;
        let content = self.client.content_of(MAIN, got).await?;
        Ok(Some(Message::got(content, self.cx.size())))
    }

    /// The next message of a step that has got so many. Only the first is waited for.
    async fn get_after(&mut self, got: usize, step: &Step) -> Result<Option<Message>, Failure> {
        let deadline = Instant::now() + self.client.patience();
        loop {
            let message = self.get(step.verb).await?;
            if message.is_some() || got > 0 || step.messages() == 0 || Instant::now() >= deadline {
                return Ok(message);
            }
            sleep(AGAIN).await;
        }
    }

    /// The result of a step that has read these messages.
    fn show(&mut self, messages: &[Message], step: &Step) -> Vec<String> {
        let bodies = messages.iter().map(|message| message.body.clone());
        self.seen = Seen::Bodies(bodies.collect());
        messages.iter().map(|message| message.show(step)).collect()
    }

    /// Remembers tags and offsets for later steps.
    fn remember(&mut self, messages: &[Message]) {
        for message in messages {
            if let Some(offset) = message.headers.get_i64("x-stream-offset") {
                self.offsets.insert(message.body.clone(), offset);
            }
            self.tags.insert(message.body.clone(), message.delivery_tag);
        }
    }

    async fn get_one(&mut self, step: &Step) -> Outcome {
        let got = self.get_after(0, step).await?;
        self.remember(got.as_slice());
        Ok(message::list(&self.show(got.as_slice(), step)))
    }

    async fn drain(&mut self, step: &Step) -> Outcome {
        let mut got = Vec::new();
        while got.len() < BOUNCES
            && let Some(message) = self.get_after(got.len(), step).await?
        {
            got.push(message);
        }
        Ok(message::list(&self.show(&got, step)))
    }

    async fn receive(&mut self, step: &Step) -> Outcome {
        let mut wanted = step.messages();
        if wanted == 0 {
            // What the queue sends before its first answer reaches the client before the second.
            self.ask().await?;
            self.ask().await?;
            wanted = self.inbox.len();
        }
        let mut instead = None;
        while self.inbox.len() < wanted && instead.is_none() {
            instead = self.next().await?;
        }
        let got: Vec<_> = self.inbox.drain(..wanted.min(self.inbox.len())).collect();
        self.remember(&got);
        let mut shown = self.show(&got, step);
        match instead {
            None | Some(Event::Silence(_)) => {}
            Some(event) if event.typed::<basic::Cancel>().is_some() => shown.push(event.found()),
            Some(event) => return Err(self.client.unexpected("basic.deliver", &event)),
        }
        Ok(message::list(&shown))
    }

    async fn dead_letters(&mut self, step: &Step) -> Outcome {
        let mut letters = Vec::new();
        while letters.len() < step.messages() {
            let event = self.client.next_on(DEAD_LETTERS).await;
            if matches!(event, Event::Silence(_) | Event::Elsewhere(_)) {
                break;
            }
            let deliver = self.client.verify(&event, DEAD_LETTERS)?;
            let letter = self.client.content_of(DEAD_LETTERS, deliver).await?;
            letters.push(Message::delivered(letter, self.cx.size()));
        }
        Ok(message::list(&self.show(&letters, step)))
    }

    async fn settle(&mut self, step: &Step) -> Result<(), Failure> {
        let (requeue, multiple) = (step.has("requeue"), step.has("multiple"));
        let tags = step.words.iter().filter_map(|body| self.tags.get(body));
        for delivery_tag in tags.copied().collect::<Vec<_>>() {
            let client = &mut self.client;
            match step.verb {
                Verb::Nack => {
                    client
                        .send(MAIN, nack(delivery_tag, multiple, requeue))
                        .await?
                }
                Verb::Reject => client.send(MAIN, reject(delivery_tag, requeue)).await?,
                _ => client.ack(MAIN, delivery_tag, multiple).await?,
            }
        }
        self.ask().await.map(drop)
    }

    async fn bounce(&mut self, step: &Step) -> Outcome {
        let mut deliveries = 0;
        while deliveries < BOUNCES
            && let Some(Message { delivery_tag, .. }) = self.get_after(deliveries, step).await?
        {
            deliveries += 1;
            let client = &mut self.client;
            match step.has("nack") {
                true => client.send(MAIN, nack(delivery_tag, false, true)).await?,
                false => client.send(MAIN, reject(delivery_tag, true)).await?,
            }
        }
        Ok(match deliveries {
            BOUNCES => "no end".to_owned(),
            _ => format!("{deliveries} deliveries"),
        })
    }

    async fn recover(&mut self) -> Result<(), Failure> {
        let recover = basic::Recover {
            requeue: true,
            ..Default::default()
        };
        self.call::<basic::RecoverOk>(recover).await.map(drop)
    }
}

/// Consumers.
impl Player<'_> {
    async fn qos(&mut self, step: &Step) -> Result<(), Failure> {
        let qos = basic::Qos {
            prefetch_count: step.first()?,
            global: step.has("global"),
            ..Default::default()
        };
        self.call::<basic::QosOk>(qos).await.map(drop)
    }

    async fn consume(&mut self, step: &Step) -> Result<(), Failure> {
        let mut consume = basic::Consume {
            queue: self.queue.clone(),
            consumer_tag: ShortStr::try_from(step.first::<String>()?)?,
            exclusive: step.has("exclusive"),
            no_ack: step.has("no-ack"),
            arguments: step.arguments.clone(),
            ..Default::default()
        };
        if let Some(offset) = step.words.get(1).and_then(|body| self.offsets.get(body)) {
            consume.arguments.insert("x-stream-offset", *offset)?;
        }
        self.call::<basic::ConsumeOk>(consume).await?;
        // Quorum queues and streams answer before the consumer is in place.
        self.ask().await.map(drop)
    }

    async fn cancel(&mut self, step: &Step) -> Result<(), Failure> {
        let cancel = shorthand::cancel(ShortStr::try_from(step.first::<String>()?)?);
        self.call::<basic::CancelOk>(cancel).await.map(drop)
    }

    async fn time_out(&mut self) -> Outcome {
        let patience = self.client.patience();
        self.client.set_patience(self.cx.scaled(TIME_OUT));
        let event = self.next_but_deliveries().await;
        self.client.set_patience(patience);
        let event = event?;
        self.client.verify::<basic::Cancel>(&event, MAIN)?;
        self.inbox.clear();
        Ok(event.found())
    }
}

fn nack(delivery_tag: u64, multiple: bool, requeue: bool) -> basic::Nack {
    basic::Nack {
        delivery_tag,
        multiple,
        requeue,
        ..Default::default()
    }
}

fn reject(delivery_tag: u64, requeue: bool) -> basic::Reject {
    basic::Reject {
        delivery_tag,
        requeue,
        ..Default::default()
    }
}
