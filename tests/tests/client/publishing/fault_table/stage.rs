//! The client of one cell, its exchange and queue, and an operator who sees what the broker has.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use amqp_client::codec::ReplyCode;
use amqp_client::{
    Binding, Channel, Client, ConnectOptions, Connection, ExchangeDeclare, ExchangeKind, Got,
    QueueDeclare, QueueOverflow, Topology,
};
use amqp_test_support::live;
use amqp_tests::Proxy;

use super::table::Fault;
use crate::support::*;

/// The routing key of the only binding.
pub(super) const KEY: &str = "bound";
pub(super) const CHANNEL_MAX: u16 = 6;
/// How many deliveries there are for `consume_tx`.
pub(super) const INPUTS: u32 = 5;

pub(super) enum Broker {
    InMemory(amqp_broker::Broker),
    RabbitMq(amqp_tests::Broker),
}

impl Broker {
    fn address(&self) -> SocketAddr {
        match self {
            Broker::InMemory(broker) => broker.address(),
            Broker::RabbitMq(node) => node.address(),
        }
    }

    pub(super) async fn raise_alarm(&self) {
        match self {
            Broker::InMemory(broker) => broker.block("low on memory"),
            Broker::RabbitMq(node) => node.raise_alarm().await,
        }
    }

    pub(super) async fn clear_alarm(&self) {
        match self {
            Broker::InMemory(broker) => broker.unblock(),
            Broker::RabbitMq(node) => node.clear_alarm().await,
        }
    }

    /// Returns a routing key for which the broker closes the connection from now on.
    pub(super) async fn costly_key(&self, exchange: &str) -> String {
        let key = "茶".repeat(60);
        match self {
            Broker::InMemory(broker) => {
                let fault = broker.on_publish(exchange).key(&key);
                fault
                    .close(ReplyCode::INTERNAL_ERROR, "INTERNAL_ERROR")
                    .always();
            }
            // The text that refuses the key is too long for a frame, so the channel crashes.
            Broker::RabbitMq(node) => {
                let forbid = format!(
                    r#"rabbit_auth_backend_internal:set_topic_permissions(
                    <<"guest">>, <<"/">>, <<"{exchange}">>, <<"^{KEY}">>, <<".*">>, <<"test">>)"#
                );
                assert_eq!(node.eval(&forbid).await, "ok");
            }
        }
        key
    }
}

pub(super) struct Stage {
    pub(super) broker: Rc<Broker>,
    /// Between the broker and the client.
    pub(super) proxy: Proxy,
    pub(super) client: Client,
    /// The name of both the exchange and its queue.
    pub(super) name: String,
    /// A queue that no fault touches.
    pub(super) side_queue: String,
    operator: Connection,
    /// The bodies that the operator has taken out of the queue.
    taken: RefCell<Vec<Vec<u8>>>,
}

impl Stage {
    pub(super) async fn new(broker: Rc<Broker>, fault: Fault) -> Self {
        let options = |address: SocketAddr| {
            let options = ConnectOptions::try_from(format!("amqp://{address}")).unwrap();
            // Some cells move their clock, and the broker's heartbeats would seem to be late.
            let options = options.heartbeat(0);
            options.handshake_deadline(Duration::from_secs(60))
        };
        let proxy = Proxy::start(broker.address()).await;
        let name = format!("cell-{:012x}", rand::random::<u64>() >> 16);
        let mut of_client = quick(options(proxy.address()).channel_max(CHANNEL_MAX));
        if fault == Fault::NoFreeChannel {
            // Consumers hold the channels.
            of_client = of_client.publish_beside_consumers();
        }
        let stage = Stage {
            operator: Connection::open(options(broker.address())).await.unwrap(),
            client: connect(of_client).await,
            side_queue: format!("{name}-side"),
            taken: RefCell::default(),
            broker,
            proxy,
            name,
        };
        stage.declare(fault).await;
        stage
    }

    async fn declare(&self, fault: Fault) {
        let queue = QueueDeclare::new(&self.name).durable();
        let limited = queue
            .clone()
            .max_length(1)
            .overflow(QueueOverflow::RejectPublish);
        let queue = queue.queue_type(amqp_client::QueueType::Classic);
        let topology = match fault {
            Fault::Nack => {
                self.channel().await.queue_declare(limited).await.unwrap();
                Topology::new().queue(queue).passive()
            }
            Fault::KnownLimit => Topology::new().queue(limited),
            Fault::CostlyMessage | Fault::CostlyMessageAgain => {
                let any_key = Binding::queue(&self.name).to(&self.name).key("#");
                Topology::new().queue(queue).binding(any_key)
            }
            _ => Topology::new().queue(queue),
        };
        let topology = topology
            .exchange(ExchangeDeclare::new(&self.name, ExchangeKind::Topic).durable())
            .binding(Binding::queue(&self.name).to(&self.name).key(KEY));
        self.client.declare(topology).await.unwrap();
    }

    /// A new channel of the operator.
    pub(super) async fn channel(&self) -> Channel {
        live::channel(&self.operator).await
    }

    pub(super) async fn declare_queue(&self, queue: &str) {
        live::declare(&self.operator, queue).await;
    }

    pub(super) async fn fill_inputs(&self) {
        self.declare_queue(&self.side_queue).await;
        for _ in 0..INPUTS {
            self.put(&self.side_queue).await;
        }
    }

    pub(super) async fn put(&self, queue: &str) {
        let channel = live::confirm_channel(&self.operator).await;
        let confirm = channel
            .publish("", queue, message("filler").transient())
            .await;
        assert!(confirm.unwrap().await.is_acked());
    }

    /// The number of messages that are ready, or `None` if the queue does not exist.
    pub(super) async fn ready(&self, queue: &str) -> Option<u32> {
        let question = QueueDeclare::new(queue).passive();
        let answer = self.channel().await.queue_declare(question).await;
        answer.ok().map(|queue| queue.message_count)
    }

    pub(super) async fn has_exchange(&self) -> bool {
        let question = ExchangeDeclare::new(&self.name, ExchangeKind::Topic).passive();
        self.channel()
            .await
            .exchange_declare(question)
            .await
            .is_ok()
    }

    /// Empties the queue, and answers the requests in it.
    pub(super) async fn drain(&self) {
        let channel = self.channel().await;
        while let Ok(Some(Got { delivery, .. })) = channel.get_no_ack(&self.name).await {
            self.taken.borrow_mut().push(delivery.body().to_vec());
            let properties = delivery.properties();
            if let (Some(address), Some(id)) = (properties.reply_to, properties.correlation_id) {
                let reply = message("reply").correlation_id(id);
                channel.publish("", address, reply).await.unwrap();
            }
        }
    }

    /// How often the queue has got this body so far.
    pub(super) async fn copies(&self, body: &str) -> usize {
        self.drain().await;
        let taken = self.taken.borrow();
        taken
            .iter()
            .filter(|taken| *taken == body.as_bytes())
            .count()
    }

    /// How often the client has sent this body, on all its connections.
    pub(super) fn times_sent(&self, body: &str) -> usize {
        let links = self.proxy.links();
        let sent = Vec::from_iter(links.iter().flat_map(|link| link.to_server().bytes()));
        String::from_utf8_lossy(&sent).matches(body).count()
    }
}
