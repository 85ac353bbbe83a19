//! What the four adapters share, apart from the dialogue.

#![allow(dead_code, reason = "no adapter needs everything")]

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde_json::{Number, Value};

use crate::lines::{Event, Failure};

/// How often an adapter looks at something for which its client has no notification.
pub(crate) const POLL: Duration = Duration::from_millis(5);

/// Objects of the client, under the names by which the suite refers to them.
pub(crate) struct Kept<K, V>(Mutex<BTreeMap<K, V>>);

impl<K: Ord + Debug, V> Kept<K, V> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    pub(crate) fn put(&self, key: K, value: V) {
        self.lock().insert(key, value);
    }

    pub(crate) fn get(&self, key: &K) -> Result<V, Failure>
    where
        V: Clone,
    {
        self.lock().get(key).cloned().ok_or_else(|| unknown(key))
    }

    pub(crate) fn take(&self, key: &K) -> Result<V, Failure> {
        self.lock().remove(key).ok_or_else(|| unknown(key))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<K, V>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn unknown(key: impl Debug) -> Failure {
    Failure::mistake(format!("nothing is kept as {key:?}"))
}

/// Reports `closed` as soon as the client's flag says so. Without a channel, the flag is that of the connection.
pub(crate) fn watch(channel: Option<String>, is_open: impl Fn() -> bool + Send + 'static) {
    tokio::spawn(async move {
        while is_open() {
            tokio::time::sleep(POLL).await;
        }
        let channel = channel.as_deref();
        Event::Closed { channel }.report();
    });
}

/// The value of a number in the headers of a publish.
pub(crate) fn integer(number: &Number) -> Result<i64, Failure> {
    number.as_i64().ok_or(Failure::Unsupported)
}

/// A decimal, as the suite wants it.
pub(crate) fn decimal(scale: u8, digits: impl Into<f64>) -> Value {
    (digits.into() / 10_f64.powi(scale.into())).into()
}
