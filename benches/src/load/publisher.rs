//! The loads with the `Publisher` of a recovering client.

use std::fmt::Display;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use amqp_client::Message;
use amqp_client::client::{self, Publisher};
use futures_util::future::{MaybeDone, maybe_done};
use metrics_exporter_prometheus::PrometheusBuilder;

use super::messages::Messages;
use super::{Client, Failure, Options, Work, not_done};
use crate::workload::{CONFIRM_TIMEOUT, Kind};

/// A client, and its publisher.
pub struct Publishing {
    client: client::Client,
    publisher: Publisher,
    messages: Messages,
    window: usize,
}

impl Client for Publishing {
    async fn connect(options: &Options) -> Result<Self, Failure> {
        if options.work != Work::Confirmed || options.message != Kind::Standard {
            return not_done("anything but publishing standard messages");
        }
        if options.metrics {
            PrometheusBuilder::new().install_recorder()?;
        }
        let client = client::Client::connect(options.uri().as_str()).await?;
        let publisher = client.publisher().deadline(CONFIRM_TIMEOUT);
        let publisher = publisher.in_flight(options.window, usize::MAX);
        // Opens the channel, so that what follows is published in order.
        publisher.publish("", "first", Message::new("")).await?;
        Ok(Publishing {
            publisher,
            client,
            messages: Messages::new(options.message, options.messages())?,
            window: options.window,
        })
    }

    async fn confirmed(&mut self, count: u64) -> Result<(), Failure> {
        let Publishing {
            publisher,
            messages,
            window,
            ..
        } = self;
        let publish = || {
            let (key, message) = messages.next_for_publisher();
            publisher.publish("", key, message)
        };
        in_flight(*window, count, publish).await
    }

    async fn unconfirmed(&mut self, _: u64) -> Result<(), Failure> {
        not_done("without confirms")
    }

    async fn consume(&mut self, _: u64) -> Result<(), Failure> {
        not_done("consuming")
    }

    async fn close(self) -> Result<(), Failure> {
        Ok(self.client.close().await?)
    }
}

/// Awaits this many futures. Starts each when the one before it by a window has ended. Allocates nothing for each.
pub(super) async fn in_flight<F, T, E: Display>(
    window: usize,
    count: u64,
    mut next: impl FnMut() -> F,
) -> Result<(), Failure>
where
    F: Future<Output = Result<T, E>>,
{
    let mut places: Vec<Pin<Box<MaybeDone<F>>>> = Vec::with_capacity(window);
    for number in 0..count as usize {
        match places.get_mut(number % window) {
            Some(place) => {
                end(place).await?;
                place.set(maybe_done(next()));
            }
            None => places.push(Box::pin(maybe_done(next()))),
        }
        // The first poll sends the message.
        let begin = |cx: &mut Context<'_>| {
            Poll::Ready(places[number % window].as_mut().poll(cx).is_ready())
        };
        poll_fn(begin).await;
    }
    for place in &mut places {
        end(place).await?;
    }
    Ok(())
}

async fn end<F, T, E: Display>(place: &mut Pin<Box<MaybeDone<F>>>) -> Result<(), Failure>
where
    F: Future<Output = Result<T, E>>,
{
    place.as_mut().await;
    match place.as_mut().output_mut() {
        Some(Err(error)) => Err(error.to_string().into()),
        _ => Ok(()),
    }
}
