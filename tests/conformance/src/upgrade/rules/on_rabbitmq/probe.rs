//! Finds out which value of a key a running queue goes by.
//!
//! Most probes publish, and see what becomes of the messages. The retention and segment size of a
//! stream, and the timeout for disconnected consumers, are read from the state of the queue's
//! process: their effects need gigabytes, minutes or a cluster.

use std::time::Duration;

use amqp_codec::{MethodId, Table, basic, exchange, queue};
use amqp_tests::{Got, RawClient};
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep};

use super::super::QueueType;
use super::super::fixtures::table;
use super::node::{CHANNEL, Node, short};

/// In milliseconds. No timer of this length fires during a test.
pub(super) const HOUR: i64 = 3_600_000;

const BODY: &[u8] = &[0; 1000];
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A connection to one queue. The queue's name is also that of a fanout exchange.
pub(super) struct Probe<'p> {
    node: &'p Node,
    client: RawClient,
    queue: &'p str,
    queue_type: QueueType,
}

impl<'p> Probe<'p> {
    /// The arguments that a queue needs so that the key has an effect to see.
    pub(super) fn arguments_for(key: &str, queue: &str) -> Json {
        match key {
            "overflow" => json!({"x-max-length": 1}),
            "dead-letter-routing-key" | "delivery-limit" => {
                json!({"x-dead-letter-exchange": queue})
            }
            "dead-letter-strategy" => {
                json!({"x-dead-letter-exchange": queue, "x-overflow": "reject-publish"})
            }
            "delayed-retry-min" => json!({"x-delayed-retry-type": "all"}),
            "delayed-retry-max" => {
                json!({"x-delayed-retry-type": "all", "x-delayed-retry-min": HOUR})
            }
            _ => json!({}),
        }
    }

    pub(super) async fn new(node: &'p Node, queue: &'p str, queue_type: QueueType) -> Self {
        Self {
            node,
            client: node.connect().await,
            queue,
            queue_type,
        }
    }

    /// Checks that the queue goes by `value`, or by no value if that is null.
    pub(super) async fn check(mut self, key: &str, value: &Json) -> Result<(), String> {
        let is_short = value.as_i64().is_some_and(|millis| millis < HOUR);
        let (expected, found) = match key {
            "expires" => (json!(is_short), json!(self.expires(is_short).await)),
            "message-ttl" => (json!(is_short), json!(self.loses_message(is_short).await)),
            "consumer-timeout" => (json!(is_short), json!(self.ends_consumer(is_short).await)),
            "delayed-retry-min" | "delayed-retry-max" => {
                (json!(is_short), json!(self.redelivers(is_short).await))
            }
            "delayed-retry-type" => {
                let is_prompt = value != "all";
                (json!(is_prompt), json!(self.redelivers(is_prompt).await))
            }
            "dead-letter-strategy" => {
                let retries = value == "at-least-once";
                (
                    json!(retries),
                    json!(self.retries_dead_letter(retries).await),
                )
            }
            "overflow" => (json!(value == "reject-publish"), json!(self.nacks().await)),
            // Before 4.0 a negative limit acts like 0.
            "delivery-limit" => {
                let limit = value.as_i64().map(|limit| limit.max(0));
                (json!(limit), json!(self.count_redeliveries().await))
            }
            _ => (value.clone(), self.measure(key).await),
        };
        match found == expected {
            true => Ok(()),
            false => Err(format!(
                "for {value} we expect {expected}, and found {found}"
            )),
        }
    }

    async fn measure(&mut self, key: &str) -> Json {
        match key {
            "max-length-bytes" | "max-age" | "stream-max-segment-size-bytes"
                if self.queue_type == QueueType::Stream =>
            {
                self.node.call(STREAM_STATE, &json!(self.queue)).await[key].take()
            }
            "consumer-disconnected-timeout" => {
                self.node
                    .call(DISCONNECTED_TIMEOUT, &json!(self.queue))
                    .await
            }
            "max-length" => json!(self.count_kept().await),
            // The limits have room for half a message more, since a quorum queue of 4.3 also counts
            // the properties.
            "max-length-bytes" => json!(self.count_kept().await * BODY.len() + BODY.len() / 2),
            "dead-letter-exchange" => json!(self.dead_letter().await.method.exchange.to_string()),
            "dead-letter-routing-key" => {
                json!(self.dead_letter().await.method.routing_key.to_string())
            }
            _ => panic!("{key} has no probe"),
        }
    }

    async fn expires(&self, is_expected: bool) -> bool {
        // A passive declaration would count as a use of the queue.
        const IS_GONE: &str =
            r#"rabbit_amqqueue:lookup({resource, <<"/">>, queue, Input}) == {error, not_found}"#;
        let name = json!(self.queue);
        happens(is_expected, async || {
            self.node.call(IS_GONE, &name).await == true
        })
        .await
    }

    async fn loses_message(&mut self, is_expected: bool) -> bool {
        self.publish().await;
        happens(is_expected, async || {
            self.client.message_count(CHANNEL, self.queue).await == 0
        })
        .await
    }

    /// Whether the node ends a consumer that does not acknowledge its message.
    async fn ends_consumer(&mut self, is_expected: bool) -> bool {
        self.publish().await;
        let qos = basic::Qos {
            prefetch_count: 1,
            ..Default::default()
        };
        self.client.call::<basic::QosOk>(CHANNEL, qos).await;
        let consume = basic::Consume {
            queue: short(self.queue),
            arguments: match self.queue_type {
                QueueType::Stream => table(&json!({"x-stream-offset": "first"})),
                QueueType::Classic | QueueType::Quorum => Table::default(),
            },
            ..Default::default()
        };
        self.client.call::<basic::ConsumeOk>(CHANNEL, consume).await;
        self.client.expect_content::<basic::Deliver>(CHANNEL).await;

        let event = self.client.next_within(time_to_wait(is_expected)).await;
        event.method().is_some_and(|method| {
            [MethodId::CHANNEL_CLOSE, MethodId::BASIC_CANCEL].contains(&method.id())
        })
    }

    async fn redelivers(&mut self, is_expected: bool) -> bool {
        self.publish().await;
        assert!(self.reject(true).await, "the queue has the message");
        happens(is_expected, async || {
            self.client.get(CHANNEL, self.queue).await.is_some()
        })
        .await
    }

    /// Whether a dead letter that had no route arrives once it has one.
    async fn retries_dead_letter(&mut self, is_expected: bool) -> bool {
        self.declare_exchange().await;
        self.publish().await;
        assert!(self.reject(false).await, "the queue has the message");
        // The queue has handled the rejection when it has confirmed and delivered a later message.
        self.publish().await;
        self.client.get(CHANNEL, self.queue).await;

        let dead_letters = self.declare_dead_letter_queue().await;
        happens(is_expected, async || {
            self.client.get(CHANNEL, &dead_letters).await.is_some()
        })
        .await
    }

    async fn nacks(&mut self) -> bool {
        // A quorum queue takes a few messages beyond its limit.
        for _ in 0..8 {
            if !self.publish().await {
                return true;
            }
        }
        false
    }

    /// How often a rejected message comes back before it is dead-lettered.
    async fn count_redeliveries(&mut self) -> Option<i64> {
        self.declare_exchange().await;
        let dead_letters = self.declare_dead_letter_queue().await;
        self.publish().await;

        let mut deliveries = 0;
        let is_dead = happens(true, async || {
            deliveries += i64::from(self.reject(true).await);
            self.client.get(CHANNEL, &dead_letters).await.is_some()
        })
        .await;
        is_dead.then_some(deliveries - 1)
    }

    async fn count_kept(&mut self) -> usize {
        for _ in 0..6 {
            self.publish().await;
        }
        self.client.drain(CHANNEL, self.queue).await.len()
    }

    async fn dead_letter(&mut self) -> Got {
        self.declare_exchange().await;
        let dead_letters = self.declare_dead_letter_queue().await;
        self.publish().await;
        assert!(self.reject(false).await, "the queue has the message");

        let mut message = None;
        happens(true, async || {
            message = self.client.get(CHANNEL, &dead_letters).await;
            message.is_some()
        })
        .await;
        message.expect("a rejected message is dead-lettered")
    }

    /// Returns whether the message was confirmed.
    async fn publish(&mut self) -> bool {
        self.client.publish(CHANNEL, "", self.queue, BODY).await;
        let answer = self.client.expect_where(CHANNEL, "a confirm", |method| {
            [MethodId::BASIC_ACK, MethodId::BASIC_NACK].contains(&method.id())
        });
        answer.await.id() == MethodId::BASIC_ACK
    }

    /// Gets a message and rejects it. Returns false if the queue is empty.
    async fn reject(&mut self, requeue: bool) -> bool {
        let get = basic::Get {
            queue: short(self.queue),
            ..Default::default()
        };
        self.client.send(CHANNEL, get).await;
        let answer = self.client.expect_where(CHANNEL, "an answer", |method| {
            [MethodId::BASIC_GET_OK, MethodId::BASIC_GET_EMPTY].contains(&method.id())
        });
        let Ok(get_ok) = basic::GetOk::try_from(answer.await) else {
            return false;
        };

        let reject = basic::Reject {
            delivery_tag: get_ok.delivery_tag,
            requeue,
            ..Default::default()
        };
        self.client.content_of(CHANNEL, get_ok).await;
        self.client.send(CHANNEL, reject).await;
        true
    }

    async fn declare_exchange(&mut self) {
        let declare = exchange::Declare {
            exchange: short(self.queue),
            kind: short("fanout"),
            durable: true,
            ..Default::default()
        };
        self.client
            .call::<exchange::DeclareOk>(CHANNEL, declare)
            .await;
    }

    /// Declares a queue that gets the dead letters from any exchange that a case names.
    async fn declare_dead_letter_queue(&mut self) -> String {
        let name = format!("{}.dead", self.queue);
        self.client.declare(CHANNEL, &name, Table::default()).await;
        for exchange in [self.queue, "amq.direct", "amq.topic"] {
            let bind = queue::Bind {
                queue: short(&name),
                exchange: short(exchange),
                routing_key: short(self.queue),
                ..Default::default()
            };
            self.client.call::<queue::BindOk>(CHANNEL, bind).await;
        }
        name
    }
}

/// Whether the condition comes true.
async fn happens(is_expected: bool, mut condition: impl AsyncFnMut() -> bool) -> bool {
    let deadline = Instant::now() + time_to_wait(is_expected);
    while !condition().await {
        if Instant::now() > deadline {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}

/// The wait for an expected event is long, and that for an unexpected one short. So a busy machine
/// can hide a wrong rule, but cannot fail a right one.
fn time_to_wait(is_expected: bool) -> Duration {
    Duration::from_secs(if is_expected { 60 } else { 2 })
}

/// Reads the settings of the log from the stream's writer.
const STREAM_STATE: &str = r#"
    {ok, Queue} = rabbit_amqqueue:lookup({resource, <<"/">>, queue, Input}),
    Writer = sys:get_state(amqqueue:get_pid(Queue), 60000),
    Logs = fun Find(Term) when element(1, Term) == osiris_log -> [Term];
               Find(Term) when is_tuple(Term) -> lists:flatmap(Find, tuple_to_list(Term));
               Find(_) -> []
           end,
    [Log] = Logs(Writer),
    #{retention := Retention, max_segment_size_bytes := Segment} = osiris_log:format_status(Log),
    Seconds = proplists:get_value(max_age, Retention, 0) div 1000,
    #{<<"max-length-bytes">> => proplists:get_value(max_bytes, Retention, null),
      <<"max-age">> => <<(integer_to_binary(Seconds))/binary, "s">>,
      <<"stream-max-segment-size-bytes">> => Segment}"#;

/// Reads the timeout from the quorum queue's state machine.
const DISCONNECTED_TIMEOUT: &str = r#"
    {ok, Queue} = rabbit_amqqueue:lookup({resource, <<"/">>, queue, Input}),
    {ok, #{machine := #{config := Config}}, _} = ra:member_overview(amqqueue:get_pid(Queue), 60000),
    maps:get(consumer_disconnected_timeout, Config)"#;
