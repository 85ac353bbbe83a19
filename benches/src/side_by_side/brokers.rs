//! The brokers of the main benchmark, and the check of what a load has left in a queue of RabbitMQ.

use std::net::SocketAddr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use amqp_client::{Channel, Connection, QueueDeclare, QueueType};
use amqp_tests::rabbitmq::{Broker, Certificates, Version};
use tokio::runtime::Runtime;

use super::Programs;
use crate::load::Failure;
use crate::measure::BrokerProcess;

/// How long a queue may take to count what it has confirmed, or what was acked.
const SETTLING: Duration = Duration::from_secs(10);

/// Two null brokers, and a RabbitMQ 4.3 with a queue of each type, which is named like its type. All end with this.
pub(super) struct Brokers {
    /// Without TLS, and with it.
    null: [BrokerProcess; 2],
    /// Started when it is first needed.
    rabbitmq: Option<(Broker, Connection, Channel)>,
    certificates: Certificates,
    runtime: Runtime,
}

impl Brokers {
    pub(super) fn start(programs: &Programs) -> Result<Brokers, Failure> {
        let certificates = Certificates::generate();
        let node = certificates.node(false);
        let [certificate, key] = [node.certificate, node.key].map(|it| it.display().to_string());
        let tls = ["--certificate", &certificate, "--key", &key];
        let tls = BrokerProcess::start_with(&programs.path("null-broker"), 1, &tls)?;
        Ok(Brokers {
            null: [programs.null_broker(1)?, tls],
            rabbitmq: None,
            certificates,
            runtime: Runtime::new()?,
        })
    }

    /// The address and the further arguments with which a load reaches a queue. No queue is the null broker.
    pub(super) fn reach(
        &mut self,
        queue: Option<QueueType>,
        tls: bool,
    ) -> Result<(SocketAddr, Vec<String>), Failure> {
        let mut args = Vec::new();
        let (address, pid) = match queue {
            None => {
                let broker = &self.null[usize::from(tls)];
                (broker.address(), broker.pid())
            }
            Some(queue) => {
                args.extend(["--queue".into(), queue.as_str().into()]);
                let broker = self.rabbitmq()?;
                (
                    if tls {
                        broker.tls_address()
                    } else {
                        broker.address()
                    },
                    broker.pid(),
                )
            }
        };
        args.extend(["--broker-pid".into(), pid.to_string()]);
        if tls {
            args.extend(["--ca".into(), self.certificates.ca().display().to_string()]);
        }
        Ok((address, args))
    }

    /// The node. The first call starts it.
    pub(super) fn rabbitmq(&mut self) -> Result<&Broker, Failure> {
        let rabbitmq = match self.rabbitmq.take() {
            Some(running) => running,
            None => self.runtime.block_on(async {
                let builder = Broker::builder(Version::V4_3).tls(&self.certificates.node(false));
                let broker = builder.try_start().await?;
                let connection = Connection::open(broker.uri().as_str()).await?;
                let channel = connection.open_channel().await?;
                for queue in [QueueType::Classic, QueueType::Quorum] {
                    let declare = QueueDeclare::new(queue.as_str()).durable();
                    channel.queue_declare(declare.queue_type(queue)).await?;
                }
                Ok::<_, Failure>((broker, connection, channel))
            })?,
        };
        Ok(&self.rabbitmq.insert(rabbitmq).0)
    }

    pub(super) fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    pub(super) fn channel(&self) -> Result<&Channel, Failure> {
        Ok(&self.rabbitmq.as_ref().ok_or("RabbitMQ is not running")?.2)
    }

    /// Fails unless the queue has exactly this many messages, and no consumer that could hold more.
    pub(super) fn expect_depth(&self, queue: QueueType, messages: u64) -> Result<(), Failure> {
        self.wait_for(queue, Some(messages))
    }

    /// Waits until the queue has no consumer, and this many messages if a number is given.
    fn wait_for(&self, queue: QueueType, messages: Option<u64>) -> Result<(), Failure> {
        let (name, began) = (queue.as_str(), Instant::now());
        loop {
            let declare = self
                .channel()?
                .queue_declare(QueueDeclare::new(name).passive());
            let found = self.runtime.block_on(declare)?;
            if found.consumer_count == 0
                && messages.is_none_or(|it| it == u64::from(found.message_count))
            {
                return Ok(());
            }
            if began.elapsed() > SETTLING {
                return Err(format!(
                    "the queue should have no consumer, and {messages:?} messages: {found:?}"
                )
                .into());
            }
            sleep(Duration::from_millis(10));
        }
    }

    pub(super) fn purge(&self, queue: QueueType) -> Result<(), Failure> {
        // A consumer that has failed gives its messages back when the broker has seen it go.
        self.wait_for(queue, None)?;
        self.runtime
            .block_on(self.channel()?.queue_purge(queue.as_str()))?;
        Ok(())
    }
}
