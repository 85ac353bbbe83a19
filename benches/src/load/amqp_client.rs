//! The loads with a bare channel of amqp-client, written like a program that uses it.

use std::collections::VecDeque;
use std::net::SocketAddr;

use amqp_client::codec::ShortStr;
use amqp_client::config::Tls;
use amqp_client::{
    Channel, Confirm, ConfirmChannel, ConfirmOptions, ConnectOptions, Connection, Consume, Outcome,
};

use super::messages::Messages;
use super::window::in_flight;
use super::{Failure, Meter, Options, Work};
use crate::workload::{ATTEMPT_HEADER, CONFIRM_TIMEOUT};

/// Does the work of the options.
///
/// # Errors
/// When anything fails.
pub async fn run(options: &Options, meter: &Meter) -> Result<(), Failure> {
    let connection = Connection::open(connect_options(options)?).await?;
    let channel = connection.open_channel().await?;
    match options.work {
        Work::Confirmed => confirmed(channel, options, meter).await?,
        Work::Consume => consume(channel, options, meter).await?,
        Work::Tasks | Work::Worker | Work::Fill => return options.not_done(),
    }
    Ok(connection.close().await?)
}

pub(super) fn connect_options(options: &Options) -> Result<ConnectOptions, Failure> {
    let mut connect = ConnectOptions::try_from(options.uri().as_str())?;
    if let Some(bytes) = options.outgoing_bytes {
        connect = connect.outgoing_buffer(bytes);
    }
    Ok(match &options.ca {
        Some(ca) => connect.tls(Tls::new().ca_file(ca)),
        None => connect,
    })
}

async fn confirmed(channel: Channel, options: &Options, meter: &Meter) -> Result<(), Failure> {
    let confirms = ConfirmOptions::default()
        .max_in_flight(options.window)
        .timeout(CONFIRM_TIMEOUT);
    let channel = channel.confirm_select_with(confirms).await?;
    let mut messages = Messages::new(options.message, options.messages())?;
    for numbers in meter.phases() {
        let count = numbers.end - numbers.start;
        if options.futures {
            let publish = || {
                let (key, message) = messages.next();
                let publish = channel.publish("", key, message);
                async { check(publish.await?.await) }
            };
            in_flight(options.window, count, publish).await?;
        } else {
            windowed(&channel, &mut messages, options.window, count).await?;
        }
    }
    Ok(())
}

/// Publishes first, and awaits a confirm when its place in the window is needed.
async fn windowed(
    channel: &ConfirmChannel,
    messages: &mut Messages,
    window: usize,
    count: u64,
) -> Result<(), Failure> {
    let mut pending = VecDeque::<Confirm>::with_capacity(window);
    for _ in 0..count {
        if pending.len() == window
            && let Some(confirm) = pending.pop_front()
        {
            check(confirm.await)?;
        }
        let (key, message) = messages.next();
        let confirm = channel.publish("", key, message).await?;
        pending.push_back(confirm);
    }
    for confirm in pending {
        check(confirm.await)?;
    }
    Ok(())
}

async fn consume(channel: Channel, options: &Options, meter: &Meter) -> Result<(), Failure> {
    let consume = Consume::new(options.source()).prefetch(options.prefetch()?);
    let mut consumer = channel.consume(consume).await?;
    for numbers in meter.phases() {
        let count = numbers.end - numbers.start;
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
    }
    Ok(())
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
