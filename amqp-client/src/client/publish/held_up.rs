//! Lists the publishes that wait for a channel or for room, so that health can see them. A publish
//! that need not wait is never listed.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;

use amqp_codec::ShortStr;
use tokio::time::Instant;

use crate::client::session::connections::Route;
use crate::message::Publication;
use crate::mutex::Mutex;

#[derive(Default)]
pub(in crate::client) struct HeldUp(Mutex<State>);

#[derive(Default)]
struct State {
    waits: BTreeMap<u64, Wait>,
    next_key: u64,
}

pub(super) struct Wait {
    pub(super) exchange: ShortStr<'static>,
    pub(super) routing_key: ShortStr<'static>,
    pub(super) route: Route<'static>,
    pub(super) since: Instant,
}

/// Keeps a publish in the list until it is dropped.
pub(in crate::client) struct Listed {
    list: Arc<HeldUp>,
    key: u64,
}

impl HeldUp {
    pub(super) fn add(
        self: &Arc<Self>,
        publication: &Publication,
        route: Route<'static>,
        since: Instant,
    ) -> Listed {
        let wait = Wait {
            exchange: publication.exchange.clone(),
            routing_key: publication.routing_key.clone(),
            route,
            since,
        };
        let mut state = self.0.lock();
        let key = state.next_key;
        state.next_key += 1;
        state.waits.insert(key, wait);
        Listed {
            list: self.clone(),
            key,
        }
    }

    /// `visit` runs under the lock of the list.
    pub(super) fn for_each(&self, visit: impl FnMut(&Wait)) {
        self.0.lock().waits.values().for_each(visit);
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        let wait = self.list.0.lock().waits.remove(&self.key);
        drop(wait);
    }
}

/// Runs a step of a publish. Each time that the step has to wait, calls `list` unless the publish
/// is listed.
#[inline]
pub(in crate::client) fn listing_if_slow<F: Future>(
    mut step: Pin<&mut F>,
    list: impl Fn() -> Option<Listed>,
) -> impl Future<Output = F::Output> {
    let mut listed = None;
    poll_fn(move |cx| {
        let polled = step.as_mut().poll(cx);
        if polled.is_pending() && listed.is_none() {
            listed = list();
        }
        polled
    })
}
