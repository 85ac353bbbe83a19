//! The loads with amqp-client, written like a program that uses it.

use std::collections::VecDeque;
use std::net::SocketAddr;

use amqp_client::codec::ShortStr;
use amqp_client::config::Tls;
use amqp_client::{
    Channel, Confirm, ConfirmChannel, ConfirmOptions, ConnectOptions, Connection, Consume,
    Consumer, Outcome, Overflow,
};

use super::messages::Messages;
use super::publisher::in_flight;
use super::{Client, Failure, Options, Work, not_done};
use crate::workload::{ATTEMPT_HEADER, CONFIRM_TIMEOUT};

/// The most bytes that wait for a consumer without acks.
const BUDGET: usize = 1 << 20;

/// A connection, and the channel that works.
pub struct AmqpClient {
    connection: Connection,
    role: Role,
}

enum Role {
    Confirms(Confirms),
    Unconfirmed(Channel, Messages),
    Consumer(Consumption),
}

struct Confirms {
    channel: ConfirmChannel,
    messages: Messages,
    window: usize,
    futures: bool,
    pending: VecDeque<Confirm>,
}

struct Consumption {
    consumer: Consumer,
    /// Kept open.
    _channel: Channel,
    options: Options,
}

impl Client for AmqpClient {
    async fn connect(options: &Options) -> Result<Self, Failure> {
        let mut connect = ConnectOptions::try_from(options.uri().as_str())?;
        if let Some(ca) = &options.ca {
            connect = connect.tls(Tls::new().ca_file(ca));
        }
        let connection = Connection::open(connect).await?;
        let channel = connection.open_channel().await?;
        let role = match options.work {
            Work::Confirmed | Work::InTurn => {
                let confirms = ConfirmOptions::default()
                    .max_in_flight(options.window)
                    .timeout(CONFIRM_TIMEOUT);
                Role::Confirms(Confirms {
                    channel: channel.confirm_select_with(confirms).await?,
                    messages: Messages::new(options.message, options.messages())?,
                    window: options.window,
                    futures: options.futures,
                    pending: VecDeque::with_capacity(options.window),
                })
            }
            Work::Unconfirmed => {
                Role::Unconfirmed(channel, Messages::new(options.message, options.messages())?)
            }
            Work::Consume => {
                let mut consume = Consume::new(options.delivering_queue());
                consume = consume.prefetch(options.prefetch()?);
                if options.ack_every == 0 {
                    // Without acks, only the reading limits how many deliveries arrive.
                    consume = consume.no_ack().budget(BUDGET, Overflow::StallConnection);
                }
                Role::Consumer(Consumption {
                    consumer: channel.consume(consume).await?,
                    _channel: channel,
                    options: options.clone(),
                })
            }
        };
        Ok(AmqpClient { connection, role })
    }

    async fn confirmed(&mut self, count: u64) -> Result<(), Failure> {
        let Role::Confirms(confirms) = &mut self.role else {
            return not_done("without confirm mode");
        };
        let Confirms {
            channel,
            messages,
            window,
            futures,
            pending,
        } = confirms;
        if *futures {
            let publish = || {
                let (key, message) = messages.next();
                let publish = channel.publish("", key, message);
                async { check(publish.await?.await) }
            };
            return in_flight(*window, count, publish).await;
        }
        for _ in 0..count {
            if pending.len() == *window
                && let Some(confirm) = pending.pop_front()
            {
                check(confirm.await)?;
            }
            let (key, message) = messages.next();
            let confirm = channel.publish("", key, message).await?;
            pending.push_back(confirm);
        }
        for confirm in pending.drain(..) {
            check(confirm.await)?;
        }
        Ok(())
    }

    async fn unconfirmed(&mut self, count: u64) -> Result<(), Failure> {
        let Role::Unconfirmed(channel, messages) = &mut self.role else {
            return not_done("in another mode");
        };
        for _ in 0..count {
            let (key, message) = messages.next();
            channel.publish("", key, message).await?;
        }
        // The answer comes after all earlier publishes were read.
        channel.shared_prefetch(0).await?;
        Ok(())
    }

    async fn consume(&mut self, count: u64) -> Result<(), Failure> {
        let Role::Consumer(Consumption {
            consumer, options, ..
        }) = &mut self.role
        else {
            return not_done("without a consumer");
        };
        for number in 1..=count {
            let delivery = consumer.next().await.ok_or("the consumer has ended")??;
            let id = delivery.message_id();
            let attempt = delivery.header(ATTEMPT_HEADER);
            let attempt = attempt.and_then(|attempt| attempt.as_i64());
            let id = id.as_ref().map(ShortStr::as_bytes);
            options.check_delivery(delivery.body(), id, attempt)?;
            if options.acks(number, count) {
                delivery.acker().ack_multiple()?;
            }
        }
        Ok(())
    }

    async fn close(self) -> Result<(), Failure> {
        Ok(self.connection.close().await?)
    }
}

#[inline]
pub(super) fn check(outcome: Outcome) -> Result<(), Failure> {
    match outcome {
        Outcome::Acked => Ok(()),
        other => Err(not_acked(&other)),
    }
}

#[cold]
fn not_acked(outcome: &Outcome) -> Failure {
    format!("not acked: {outcome:?}").into()
}

pub(super) async fn open(address: SocketAddr) -> Result<Connection, Failure> {
    Ok(Connection::open(format!("amqp://guest:guest@{address}/%2f").as_str()).await?)
}
