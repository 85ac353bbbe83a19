//! Handles the deliveries that have the same key one after the other.

use std::collections::HashMap;
use std::fmt;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::Arc;

use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{Semaphore, oneshot};

use crate::client::consume::control::Control;
use crate::client::consume::delivery::{Delivery, Verdict};
use crate::client::user_code;

/// The application's function for the key of a delivery. Two keys with the same hash only wait for each other.
pub(in crate::client) struct KeyOf(Box<dyn Fn(&Delivery) -> u64 + Send + Sync>);

impl KeyOf {
    pub(in crate::client) fn new<K: Hash>(
        key: impl Fn(&Delivery) -> K + Send + Sync + 'static,
    ) -> Self {
        let hasher = RandomState::new();
        KeyOf(Box::new(move |delivery| {
            user_code::call(|| hasher.hash_one(key(delivery))).unwrap_or(0)
        }))
    }
}

impl fmt::Debug for KeyOf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyOf")
    }
}

pub(in crate::client) struct Turns {
    key_of: KeyOf,
    /// For each key, the end of its latest turn. No value comes if its task is aborted.
    latest: HashMap<u64, oneshot::Receiver<End>>,
    /// The size of `latest` at which the turns that are over are forgotten.
    sweep_at: usize,
    /// Deliveries that wait for their turn do not count towards the concurrency.
    running: Arc<Semaphore>,
}

impl Turns {
    pub(in crate::client) fn new(key_of: KeyOf, concurrency: u16) -> Self {
        Turns {
            key_of,
            latest: HashMap::new(),
            sweep_at: 0,
            running: Arc::new(Semaphore::new(concurrency.into())),
        }
    }

    /// Queues a delivery behind the earlier ones that have its key.
    pub(in crate::client) fn take(&mut self, delivery: &Delivery) -> Turn {
        if self.latest.len() >= self.sweep_at {
            (self.latest).retain(|_, end| end.try_recv() == Err(TryRecvError::Empty));
            self.sweep_at = 2 * self.latest.len() + 16;
        }
        let (ending, end) = oneshot::channel();
        Turn {
            earlier: self.latest.insert((self.key_of.0)(delivery), end),
            ending,
            running: self.running.clone(),
        }
    }
}

#[derive(Debug, PartialEq)]
enum End {
    Done,
    /// The message is left to the next worker, so the later ones must not overtake it.
    WentBack,
}

pub(in crate::client) struct Turn {
    earlier: Option<oneshot::Receiver<End>>,
    ending: oneshot::Sender<End>,
    running: Arc<Semaphore>,
}

impl Turn {
    /// Waits for the turn, and runs `work`, unless the broker has taken the delivery back meanwhile,
    /// or a stop can leave it to the next worker.
    pub(in crate::client) async fn run<W: Future<Output = ()>, F: Future<Output = bool>>(
        self,
        delivery: &Delivery,
        work: impl FnOnce() -> W,
        is_stopping: impl Fn() -> bool,
        has_stopped: impl Fn() -> F,
    ) {
        let earlier = match self.earlier {
            Some(earlier) => earlier.await.ok(),
            None => Some(End::Done),
        };
        // A dropped worker aborts its tasks one at a time, and has not come to this one yet.
        if earlier.is_none() && has_stopped().await {
            return;
        }

        let permit = self.running.acquire().await;
        let control = Control::of(delivery);
        if earlier == Some(End::WentBack) || (is_stopping() && control.returns_in_key_order()) {
            control.give_up();
        } else if delivery.is_outstanding() {
            work().await;
        }
        let mut end = End::Done;
        if delivery.verdict().is_some_and(Verdict::is_requeue) {
            match has_stopped().await {
                true => end = End::WentBack,
                false => control.send_requeue(),
            }
        }
        // A message that already waits for the permit goes before the next one of this key.
        drop(permit);
        let _ = self.ending.send(end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Message;

    #[test]
    fn turns_that_are_over_are_forgotten_and_others_keep_their_place() {
        let mut turns = Turns::new(KeyOf::new(|it| it.body().to_vec()), 1);
        let mut take = |key: u32| {
            let delivery = Delivery::builder(Message::new(key.to_string())).build();
            turns.take(&delivery.unwrap())
        };
        let _running = take(0);
        (1..1000).for_each(|key| drop(take(key)));
        assert!(take(0).earlier.is_some());
        assert!(turns.latest.len() < 100, "{}", turns.latest.len());
    }

    #[tokio::test]
    async fn during_a_stop_a_message_follows_a_finished_one_but_not_an_aborted_one() {
        for is_aborted in [false, true] {
            let mut turns = Turns::new(KeyOf::new(|_| ()), 1);
            let delivery = Delivery::builder(Message::new("tea")).build().unwrap();
            let [first, second, third] = [(); 3].map(|()| turns.take(&delivery));
            match is_aborted {
                true => drop(first),
                false => {
                    first
                        .run(&delivery, || async {}, || true, || async { true })
                        .await
                }
            }

            let mut handled = 0;
            for turn in [second, third] {
                turn.run(
                    &delivery,
                    || async { handled += 1 },
                    || true,
                    || async { true },
                )
                .await;
            }
            assert_eq!(handled, if is_aborted { 0 } else { 2 });
        }
    }
}
