//! Finds out which features a broker lacks.

use amqp_codec::basic::Properties;
use amqp_codec::conversation::Feature;
use amqp_codec::{
    Frame, Method, MethodId, ReplyCode, ShortStr, basic, confirm, exchange, queue, short, tx,
};

use crate::broker::context::PREFIX;
use crate::broker::live::Broker;
use crate::wire::connection::Connection;
use crate::wire::shorthand;
use crate::wire::transport::record::Leftover;
use crate::{Event, Failure};

type Name = ShortStr<'static>;

/// With these words in a 541, RabbitMQ refuses a deprecated feature.
pub(crate) const DEPRECATED: &str = "` is deprecated.";

/// Why a feature cannot be used.
pub(crate) struct Lack {
    pub(crate) reason: String,
    /// A broker may refuse a feature. Silence or an internal error fails the run.
    pub(crate) is_fault: bool,
}

impl Lack {
    pub(crate) fn new(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            is_fault: false,
        }
    }
}

/// Moves the fuzzer's names among those of the suite, if the user has no right to the usual ones.
pub(crate) async fn choose_prefix(broker: &mut Broker<'_>) {
    let name: Name = ShortStr::cut(&broker.new_prefix()).into_owned();
    let declare = queue::Declare {
        queue: name,
        exclusive: true,
        ..Default::default()
    };
    let is_refused = async |connection: &mut Connection| {
        connection.send(1, declare.clone()).await?;
        let answer: Event = connection.next_on(1).await;
        Ok(
            matches!(answer.method(), Some(Method::ChannelClose(close)) if close.reply_code == ReplyCode::ACCESS_REFUSED),
        )
    };
    if broker.on_channel(is_refused).await == Some(true) {
        broker.prefix = format!("{PREFIX}.{}", broker.prefix);
    } else {
        broker.clean_up(leftover(declare.into()).as_slice()).await;
    }
}

/// What shows that the broker lacks this feature, if it does. An extension has to be announced.
pub(crate) async fn lack(broker: &Broker<'_>, feature: Feature) -> Option<Lack> {
    if let Some(capability) = feature.capability() {
        let ask = async |connection: &mut Connection| Ok(connection.require_capability(capability));
        let announced: Result<(), Failure> = broker.on_channel(ask).await?;
        return announced
            .err()
            .map(|_| Lack::new(format!("the broker does not announce {capability}")));
    }
    lack_in_use(broker, feature).await
}

/// As [`lack`], but an extension is tried too.
pub(crate) async fn lack_in_use(broker: &Broker<'_>, feature: Feature) -> Option<Lack> {
    let name: Name = ShortStr::cut(&broker.new_prefix()).into_owned();
    if feature == Feature::Expiration {
        let attempt = async |connection: &mut Connection| try_expiration(connection, &name).await;
        return broker.on_channel(attempt).await?;
    }
    if feature == Feature::Nack {
        let attempt = async |connection: &mut Connection| try_nack(connection, &name).await;
        return broker.on_channel(attempt).await?;
    }

    let user: Option<&str> = (feature == Feature::UserId).then_some(&broker.target.user);
    refusal(broker, methods(feature, &name)?, user).await
}

/// A broker that reads `expiration` as a date drops the message. A plain message follows, so that
/// the probe need not wait, and takes no other loss for this one.
async fn try_expiration(
    connection: &mut Connection,
    queue: &Name,
) -> Result<Option<Lack>, Failure> {
    const PLAIN: &str = "plain";

    let declare = Method::from(queue::Declare {
        queue: queue.clone(),
        exclusive: true,
        ..Default::default()
    });
    let publish = Method::from(basic::Publish {
        routing_key: queue.clone(),
        ..Default::default()
    });
    let properties = Properties {
        expiration: Some(short!("600000")),
        ..Properties::EMPTY
    };
    // The second declaration meets a refusal of the publish.
    for method in [&declare, &publish, &declare] {
        if let Some(lack) = try_method(connection, method, &properties).await? {
            return Ok(Some(lack));
        }
    }

    connection.publish(1, "", queue, PLAIN).await?;
    let bodies = connection.drain(1, queue, 1).await?;
    let reason = "the broker drops a message with the expiration 600000 at once";
    Ok((bodies == [PLAIN]).then(|| Lack::new(reason)))
}

/// basic.nack has no answer, so a request follows it.
async fn try_nack(connection: &mut Connection, queue: &Name) -> Result<Option<Lack>, Failure> {
    connection.declare_queue(1, queue).await?;
    connection.publish(1, "", queue, "probe").await?;
    let get = shorthand::get(queue.clone());
    let got = connection.expect_get_with(1, get).await?;

    let nack = basic::Nack {
        delivery_tag: got.method.delivery_tag,
        ..Default::default()
    };
    connection.send(1, nack).await?;
    let request = shorthand::passive(queue.clone()).into();
    try_method(connection, &request, &Properties::EMPTY).await
}

/// Sends the methods until the broker refuses one, and deletes what they declare. A publish has
/// this `user_id`.
pub(crate) async fn refusal(
    broker: &Broker<'_>,
    methods: Vec<Method<'static>>,
    user_id: Option<&str>,
) -> Option<Lack> {
    let properties = Properties {
        user_id: user_id.map(ShortStr::cut),
        ..Properties::EMPTY
    };
    let attempt = async |connection: &mut Connection| {
        for method in &methods {
            if let Some(lack) = try_method(connection, method, &properties).await? {
                return Ok(Some(lack));
            }
        }
        Ok(None)
    };
    let lack: Option<Lack> = broker.on_channel(attempt).await.flatten();
    if lack.as_ref().is_some_and(|lack| lack.is_fault) {
        broker.check().await;
    }
    let leftovers: Vec<Leftover> = methods.into_iter().filter_map(leftover).collect();
    broker.clean_up(&leftovers).await;
    lack
}

/// The plainest use of a feature, or `None` if every broker must have it. A request comes last.
fn methods(feature: Feature, name: &Name) -> Option<Vec<Method<'static>>> {
    macro_rules! method {
        ($class:ident::$method:ident { $($field:ident: $value:expr),* }) => {
            Method::from($class::$method { $($field: $value.clone(),)* ..Default::default() })
        };
    }
    let declare = method!(queue::Declare {
        queue: name,
        exclusive: true
    });
    let get = method!(basic::Get { queue: name });
    let of_kind = |kind: Name| {
        vec![
            method!(exchange::Declare {
                exchange: name,
                kind: kind
            }),
            method!(exchange::Delete { exchange: name }),
        ]
    };
    Some(match feature {
        Feature::Confirms => vec![confirm::Select::default().into()],
        Feature::ExchangeBindings => {
            let other = ShortStr::cut(&format!("{}.other", name.to_string_lossy())).into_owned();
            let fanout = |exchange: &Name| {
                method!(exchange::Declare {
                    exchange: exchange,
                    kind: short!("fanout")
                })
            };
            let bind = method!(exchange::Bind {
                source: name,
                destination: other
            });
            vec![fanout(name), fanout(&other), bind]
        }
        Feature::Transactions => vec![
            tx::Select {}.into(),
            tx::Commit {}.into(),
            tx::Rollback {}.into(),
        ],
        Feature::Recover => vec![method!(basic::Recover { requeue: true })],
        Feature::Prefetch => vec![method!(basic::Qos { prefetch_count: 1 })],
        Feature::NoWait => vec![
            method!(queue::Declare {
                queue: name,
                exclusive: true,
                no_wait: true
            }),
            method!(basic::Consume {
                queue: name,
                consumer_tag: name,
                no_wait: true
            }),
            method!(basic::Cancel {
                consumer_tag: name,
                no_wait: true
            }),
            get,
        ],
        Feature::Mandatory => vec![
            declare,
            method!(basic::Publish {
                routing_key: name,
                mandatory: true
            }),
            get,
        ],
        Feature::UserId => vec![declare, method!(basic::Publish { routing_key: name }), get],
        Feature::ServerNamedQueues => vec![method!(queue::Declare { exclusive: true })],
        Feature::DurableQueues => vec![method!(queue::Declare {
            queue: name,
            durable: true
        })],
        Feature::Purge => vec![declare, method!(queue::Purge { queue: name })],
        Feature::Unbind => vec![
            declare,
            method!(exchange::Declare {
                exchange: name,
                kind: short!("direct")
            }),
            method!(queue::Bind {
                queue: name,
                exchange: name,
                routing_key: name
            }),
            method!(queue::Unbind {
                queue: name,
                exchange: name,
                routing_key: name
            }),
        ],
        Feature::DirectExchanges => of_kind(short!("direct")),
        Feature::FanoutExchanges => of_kind(short!("fanout")),
        Feature::TopicExchanges => of_kind(short!("topic")),
        Feature::HeadersExchanges => of_kind(short!("headers")),
        _ => return None,
    })
}

/// Sends a method, and returns the lack that its answer shows.
async fn try_method(
    connection: &mut Connection,
    method: &Method<'static>,
    properties: &Properties<'_>,
) -> Result<Option<Lack>, Failure> {
    if let Method::BasicPublish(publish) = method {
        connection
            .send_content(1, publish.clone(), properties, b"probe")
            .await?;
        return Ok(None);
    }
    let mut bytes: Vec<u8> = Vec::new();
    Frame::Method {
        channel: 1,
        method: method.clone(),
    }
    .encode(&mut bytes)?;
    connection.send_bytes(&bytes).await?;
    if method.no_wait() {
        return Ok(None);
    }
    let event: Event = connection.next_on(1).await;
    let is_refusal = |code: ReplyCode| {
        ![ReplyCode::INTERNAL_ERROR, ReplyCode::CONNECTION_FORCED].contains(&code)
    };
    let refused =
        |code: ReplyCode, text: Name| format!("the broker refuses it with {} {text:?}", code.0);
    let unasked = [
        MethodId::QUEUE_DECLARE_OK,
        MethodId::BASIC_CONSUME_OK,
        MethodId::BASIC_CANCEL_OK,
    ];
    let reason: String = match event.method() {
        Some(Method::QueueDeclareOk(ok)) if ok.queue.is_empty() => {
            "the broker gives the queue no name".to_owned()
        }
        Some(reply) if method.id().replies().contains(&reply.id()) => return Ok(None),
        Some(Method::ChannelClose(close)) if is_refusal(close.reply_code) => {
            refused(close.reply_code, close.reply_text)
        }
        Some(Method::ConnectionClose(close))
            if is_refusal(close.reply_code)
                || close.reply_text.to_string_lossy().contains(DEPRECATED) =>
        {
            refused(close.reply_code, close.reply_text)
        }
        Some(reply) if unasked.contains(&reply.id()) => {
            format!("the broker sends {} unasked", reply.id())
        }
        _ => {
            let reason = format!("the broker answers {} with {}", method.id(), event.found());
            return Ok(Some(Lack {
                reason,
                is_fault: true,
            }));
        }
    };
    Ok(Some(Lack::new(reason)))
}

fn leftover(method: Method<'static>) -> Option<Leftover> {
    match method {
        Method::QueueDeclare(declare) if !declare.exclusive => Some(Leftover::Queue(declare.queue)),
        Method::ExchangeDeclare(declare) => Some(Leftover::Exchange(declare.exchange)),
        _ => None,
    }
}
