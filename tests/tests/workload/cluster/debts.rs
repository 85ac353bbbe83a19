//! What the broker owes a client, as the proxy sees it.
//!
//! An old channel can wait for a lost node while a new one works. The client cannot know that
//! before its deadline, so such a wait is the broker's, but only for the queue that it concerns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use amqp_codec::Method;
use amqp_tests::proxy::Passing;

use crate::outage::CONFIRM_DEADLINE;
use crate::seed::Seed;

/// The first and the longest delay before the client asks again for a queue that was refused.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(10));
/// The client's default deadline for a call, less a second for the way of the call to the proxy.
const CONSUME_TIMEOUT: Duration = Duration::from_secs(29);
/// The longest pause between attempts to consume, once one has timed out.
const PAUSE_AFTER_TIMEOUT: Duration = Duration::from_secs(40);

type Channels = Mutex<BTreeMap<u16, Channel>>;

#[derive(Clone, Default)]
pub(super) struct Debts {
    /// Each ends with its hook.
    connections: Arc<Mutex<Vec<Weak<Channels>>>>,
    /// The text and the time of each close of a channel by the broker.
    refusals: Arc<Mutex<Vec<(String, Instant)>>>,
    /// For each queue, when the client last gave up a consume that had no answer.
    timeouts: Arc<Mutex<BTreeMap<String, Instant>>>,
}

#[derive(Default)]
struct Channel {
    is_opening: bool,
    /// The queue of the declaration or consume that has no answer yet.
    call: Option<String>,
    /// When that call was sent, if it is a consume.
    consume_sent: Option<Instant>,
    published: u64,
    /// The routing key and the time of each message without a confirm.
    unconfirmed: BTreeMap<u64, (String, Instant)>,
    /// The queue of each consumer, by its tag.
    consumers: BTreeMap<String, String>,
    unsettled: BTreeSet<u64>,
}

impl Debts {
    pub(super) fn watch(seed: &Seed) -> Self {
        let debts = Debts::default();
        let (frames, verdict) = (seed.frames.clone(), seed.verdict.clone());
        let Debts {
            connections,
            refusals,
            timeouts,
        } = debts.clone();
        seed.proxy.hook(move || {
            let mut record = frames.hook(&verdict);
            let channels = Arc::<Channels>::default();
            connections.lock().unwrap().push(Arc::downgrade(&channels));
            let (refusals, timeouts) = (refusals.clone(), timeouts.clone());
            Box::new(move |passing, out| {
                if let Passing::Server(unit) = &passing
                    && let Some(Method::ChannelClose(close)) = unit.frames[0].method()
                {
                    refusals
                        .lock()
                        .unwrap()
                        .push((close.reply_text.to_string(), Instant::now()));
                }
                let mut channels = channels.lock().unwrap();
                for queue in channels.values().filter_map(Channel::timed_out_consume) {
                    timeouts.lock().unwrap().insert(queue, Instant::now());
                }
                note(&mut channels, &passing);
                record(passing, out);
            })
        });
        debts
    }

    fn refusals(&self, queue: &str) -> Vec<Instant> {
        let (refusals, quoted) = (self.refusals.lock().unwrap(), format!("'{queue}'"));
        let of_queue = refusals.iter().filter(|(text, _)| text.contains(&quoted));
        of_queue.map(|(_, at)| *at).collect()
    }

    /// Nothing tells the client that a queue is back, so it asks with delays that double.
    pub(super) fn allows_backoff(&self, queue: &str) -> bool {
        let refusals = self.refusals(queue);
        let delay = BACKOFF.0 * 2_u32.saturating_pow(refusals.len() as u32);
        refusals
            .last()
            .is_some_and(|at| at.elapsed() < delay.min(BACKOFF.1))
    }

    /// Whether the client may be in the long pause after an unanswered consume, a known fault.
    pub(super) fn pauses_after_timeout(&self, queue: &str) -> bool {
        let Some(&timeout) = self.timeouts.lock().unwrap().get(queue) else {
            return false;
        };
        let last_attempt = self.refusals(queue).into_iter().fold(timeout, Instant::max);
        let has_consumer = self.any(|channel| channel.consumers.values().any(|read| read == queue));
        !has_consumer && last_attempt.elapsed() < PAUSE_AFTER_TIMEOUT
    }

    /// After a channel has crashed, RabbitMQ answers nothing until all others have ended.
    pub(super) fn owes_channel(&self) -> bool {
        self.any(|channel| channel.is_opening)
    }

    pub(super) fn owes_answer(&self, queue: &str) -> bool {
        self.any(|channel| channel.call.as_deref() == Some(queue))
    }

    /// A message that is sent after a confirm of its channel has timed out does not count.
    pub(super) fn owes_confirm(&self, queue: &str) -> bool {
        self.any(|channel| {
            let Some((_, oldest)) = channel.unconfirmed.values().next() else {
                return false;
            };
            channel.unconfirmed.values().any(|(key, sent)| {
                key == queue && (*sent - *oldest).max(sent.elapsed()) < CONFIRM_DEADLINE
            })
        })
    }

    /// Whether the queue has a consumer that has settled all its deliveries.
    pub(super) fn has_idle_consumer(&self, queue: &str) -> bool {
        self.any(|channel| {
            channel.unsettled.is_empty() && channel.consumers.values().any(|read| read == queue)
        })
    }

    fn any(&self, holds: impl Fn(&Channel) -> bool) -> bool {
        let connections = self.connections.lock().unwrap();
        let mut open = connections.iter().filter_map(Weak::upgrade);
        open.any(|channels| channels.lock().unwrap().values().any(&holds))
    }
}

fn note(channels: &mut BTreeMap<u16, Channel>, passing: &Passing) {
    let frame = match passing {
        Passing::Client(frame) => frame,
        Passing::Server(unit) => &unit.frames[0],
        Passing::ServerEnd => return channels.clear(),
        Passing::ClientBytes(_) | Passing::ServerBytes(_) => return,
    };
    let channel = channels.entry(frame.channel).or_default();
    match (frame.method(), passing) {
        (None, _) => {}
        (Some(Method::ChannelOpen(_)), _) => {
            *channel = Channel {
                is_opening: true,
                ..Channel::default()
            };
        }
        (
            Some(Method::ChannelOpenOk(_) | Method::ChannelClose(_) | Method::ChannelCloseOk(_)),
            _,
        ) => {
            *channel = Channel::default();
        }
        (Some(Method::BasicCancel(cancel)), _) => {
            channel.consumers.remove(&cancel.consumer_tag.to_string());
        }
        (Some(method), Passing::Client(_)) => channel.client_sends(method),
        (Some(method), _) => channel.broker_sends(method),
    }
}

impl Channel {
    /// The queue of a consume that is overdue.
    fn timed_out_consume(&self) -> Option<String> {
        let is_overdue = self.consume_sent?.elapsed() >= CONSUME_TIMEOUT;
        self.call.clone().filter(|_| is_overdue)
    }

    fn client_sends(&mut self, method: Method<'_>) {
        match method {
            Method::QueueDeclare(declare) => self.call = Some(declare.queue.to_string()),
            Method::BasicConsume(consume) => {
                let (tag, queue) = (consume.consumer_tag.to_string(), consume.queue.to_string());
                (self.call, self.consume_sent) = (Some(queue.clone()), Some(Instant::now()));
                self.consumers.insert(tag, queue);
            }
            Method::BasicPublish(publish) => {
                self.published += 1;
                let message = (publish.routing_key.to_string(), Instant::now());
                self.unconfirmed.insert(self.published, message);
            }
            _ => self.unsettled.retain(|tag| !settles(&method, *tag)),
        }
    }

    fn broker_sends(&mut self, method: Method<'_>) {
        match method {
            Method::QueueDeclareOk(_) | Method::BasicConsumeOk(_) => {
                (self.call, self.consume_sent) = (None, None);
            }
            Method::BasicDeliver(deliver) => _ = self.unsettled.insert(deliver.delivery_tag),
            _ => self.unconfirmed.retain(|tag, _| !settles(&method, *tag)),
        }
    }
}

fn settles(method: &Method<'_>, tag: u64) -> bool {
    let (last, multiple) = match method {
        Method::BasicAck(ack) => (ack.delivery_tag, ack.multiple),
        Method::BasicNack(nack) => (nack.delivery_tag, nack.multiple),
        Method::BasicReject(reject) => (reject.delivery_tag, false),
        _ => return false,
    };
    tag == last || (multiple && tag < last)
}

#[test]
fn only_a_pause_of_up_to_40_seconds_after_a_timeout_is_the_known_fault() {
    let ago = |seconds| Instant::now() - Duration::from_secs(seconds);
    for (timeout, refusal, has_consumer, is_known) in [
        (Some(10), None, false, true),
        (Some(50), Some(10), false, true),
        (Some(50), None, false, false),
        (Some(50), Some(45), false, false),
        (Some(10), None, true, false),
        (None, Some(10), false, false),
    ] {
        let (debts, mut channel) = (Debts::default(), Channel::default());
        let consumer = has_consumer.then(|| ("tag".into(), "q".into()));
        channel.consumers.extend(consumer);
        let channels = Arc::new(Mutex::new(BTreeMap::from([(1, channel)])));
        debts
            .connections
            .lock()
            .unwrap()
            .push(Arc::downgrade(&channels));
        debts
            .timeouts
            .lock()
            .unwrap()
            .extend(timeout.map(|seconds| ("q".into(), ago(seconds))));
        debts
            .refusals
            .lock()
            .unwrap()
            .extend(refusal.map(|seconds| ("no 'q'".into(), ago(seconds))));

        let case = format!("{timeout:?}, {refusal:?}, {has_consumer}");
        assert_eq!(debts.pauses_after_timeout("q"), is_known, "{case}");
        assert!(!debts.pauses_after_timeout("other"), "{case}");
    }
}
