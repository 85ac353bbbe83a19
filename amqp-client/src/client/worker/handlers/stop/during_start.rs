//! Lets the application stop a worker or server that cannot start because of an outage.

use std::future::{pending, poll_fn};

use crate::client::session::connections::Connections;

/// Runs `start`, and returns its result with what is left of `stop`. Returns `None` if `stop`
/// completes while the broker cannot be reached.
///
/// At other times `stop` is not polled, because it may use the queues that `start` declares.
pub(in crate::client) async fn start_unless_stopped<T>(
    connections: &Connections,
    start: impl Future<Output = T>,
    stop: impl Future<Output = ()>,
) -> Option<(T, impl Future<Output = ()>)> {
    let mut stop = Box::pin(stop);
    let mut has_stopped = false;
    let stopped_in_outage = async {
        let mut was_pending = false;
        while !has_stopped {
            let polling = poll_fn(|cx| {
                let poll = stop.as_mut().poll(cx);
                was_pending |= poll.is_pending();
                poll
            });
            let changed = connections.state.changed();
            tokio::select! {
                biased;
                () = changed => {}
                () = polling, if connections.is_unreachable() => has_stopped = true,
            }
        }
        // With a stop that is ready at once, the program wants nothing but the queues.
        if !was_pending {
            pending().await
        }
    };
    let started = tokio::select! {
        biased;
        started = start => started,
        () = stopped_in_outage => return None,
    };
    let rest_of_stop = async move {
        if !has_stopped {
            stop.await;
        }
    };
    Some((started, rest_of_stop))
}
