//! Keeps a number of futures in flight.

use std::fmt::Display;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::{MaybeDone, maybe_done};

use super::Failure;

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
