//! A shared channel that its first user opens.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use tokio::runtime;
use tokio::sync::Notify;

use crate::error::{CloseCause, Closed, Error, UsageError};
use crate::mutex::Mutex;

/// A value that a task of its own opens. The next caller can therefore use it even if the first one gives up.
pub(in crate::client) struct Opening<T>(Arc<Cell<T>>);

/// A handle to a value that is open.
pub(in crate::client) struct Opened<T>(Arc<Cell<T>>);

struct Cell<T> {
    result: OnceLock<Result<T, Error>>,
    is_set: Notify,
}

impl<T> Cell<T> {
    fn new(result: OnceLock<Result<T, Error>>) -> Arc<Self> {
        let is_set = Notify::new();
        Arc::new(Cell { result, is_set })
    }
}

/// Wakes those who wait for a value, even if the runtime drops the task that opens it.
struct Opener<T>(Arc<Cell<T>>);

impl<T> Drop for Opener<T> {
    fn drop(&mut self) {
        self.0.result.get_or_init(|| Err(runtime_ended()));
        self.0.is_set.notify_waiters();
    }
}

pub(super) fn runtime_ended() -> Error {
    UsageError::ConnectionClosed(Arc::new(Closed::by_transport(CloseCause::Abandoned))).into()
}

impl<T: Send + Sync + 'static> Opening<T> {
    pub(super) fn new() -> Self {
        Opening(Cell::new(OnceLock::new()))
    }

    pub(super) fn start(
        &self,
        runtime: &runtime::Handle,
        open: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) {
        let opener = Opener(self.0.clone());
        runtime.spawn(async move { drop(opener.0.result.set(open.await)) });
    }

    pub(super) async fn wait(self) -> Result<Opened<T>, Error> {
        loop {
            let is_set = self.0.is_set.notified();
            match self.0.result.get() {
                Some(Ok(_)) => return Ok(Opened(self.0.clone())),
                Some(Err(error)) => return Err(error.duplicate()),
                None => is_set.await,
            }
        }
    }

    #[inline]
    pub(super) fn opened(&self) -> Option<Opened<T>> {
        matches!(self.0.result.get(), Some(Ok(_))).then(|| Opened(self.0.clone()))
    }

    pub(super) fn value(&self) -> Option<&T> {
        self.0.result.get()?.as_ref().ok()
    }

    /// Whether opening has failed, or the value is no longer usable.
    pub(super) fn is_spent(&self, is_usable: impl FnOnce(&T) -> bool) -> bool {
        (self.0.result.get()).is_some_and(|result| !result.as_ref().is_ok_and(is_usable))
    }

    pub(super) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(super) fn is_done(&self) -> bool {
        self.0.result.get().is_some()
    }

    /// Whether nobody uses the value, or waits for it.
    pub(super) fn is_unused(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }
}

impl<T> Clone for Opening<T> {
    fn clone(&self) -> Self {
        Opening(self.0.clone())
    }
}

impl<T> Opened<T> {
    pub(in crate::client) fn new(value: T) -> Self {
        Opened(Cell::new(OnceLock::from(Ok(value))))
    }
}

impl<T> Deref for Opened<T> {
    type Target = T;

    #[inline]
    #[expect(clippy::expect_used, reason = "no input decides this")]
    fn deref(&self) -> &T {
        let value = self.0.result.get().and_then(|result| result.as_ref().ok());
        value.expect("only a cell with a value becomes `Opened`")
    }
}

/// The place of one shared value, which is opened again when it is no longer usable.
pub(in crate::client) struct Slot<T>(Mutex<Option<Opening<T>>>);

impl<T> Default for Slot<T> {
    fn default() -> Self {
        Slot(Mutex::new(None))
    }
}

impl<T: Send + Sync + 'static> Slot<T> {
    pub(super) fn opened(&self) -> Option<Opened<T>> {
        self.0.lock().as_ref()?.opened()
    }

    pub(in crate::client) async fn get<F>(
        &self,
        runtime: &runtime::Handle,
        is_usable: impl FnOnce(&T) -> bool,
        open: impl FnOnce() -> F,
    ) -> Result<Opened<T>, Error>
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let (opening, replaced) = {
            let mut slot = self.0.lock();
            match &*slot {
                Some(opening) if !opening.is_spent(is_usable) => (opening.clone(), None),
                _ => {
                    let opening = Opening::new();
                    (opening.clone(), Some(slot.replace(opening)))
                }
            }
        };
        if let Some(old) = replaced {
            drop(old);
            opening.start(runtime, open());
        }
        opening.wait().await
    }
}
