//! The queues whose basic.consume or basic.get has cost a connection, or has timed out. They are read over the spare
//! connection until the broker answers.
//!
//! A timeout counts because the error is still to come. RabbitMQ needs a minute to give up on a quorum queue, and if
//! another channel hangs too, it resets the connection without a reason.

use std::collections::HashMap;
use std::time::Duration;

use amqp_codec::{MethodId, ShortStr};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::api::Connection;
use crate::client::broker_errors::accuses;
use crate::error::{Closed, Error, ErrorKind};

/// A queue that nobody has tried for this long is forgotten.
const MEMORY: Duration = Duration::from_secs(600);

/// Queues often fail together, and the broker names only the first. A call that was unanswered for this long is next.
const HANGING: Duration = Duration::from_secs(2);

/// A method, and the local name of the queue that it reads.
pub(in crate::client) type Reading = (MethodId, ShortStr<'static>);

#[derive(Default)]
pub(in crate::client) struct Suspects(Mutex<HashMap<Reading, Unanswered>>);

/// A call that was cancelled stays unanswered, because the broker may still close the connection for it.
struct Unanswered {
    name_at_broker: ShortStr<'static>,
    since: Instant,
    is_suspect: bool,
}

impl Suspects {
    pub(in crate::client) fn contains(&self, reading: &Reading) -> bool {
        (self.0.lock().get(reading)).is_some_and(|call| call.is_suspect)
    }

    /// Runs `call`, and notes whether the broker has answered it.
    pub(in crate::client) async fn watch<T>(
        &self,
        reading: Reading,
        name_at_broker: ShortStr<'static>,
        connection: &Connection,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let since = Instant::now();
        {
            let mut calls = self.0.lock();
            let unanswered = Unanswered {
                name_at_broker,
                since,
                is_suspect: calls.get(&reading).is_some_and(|call| call.is_suspect),
            };
            calls.insert(reading.clone(), unanswered);
        }
        let result = call.await;
        match result.as_ref().err().map(Error::kind) {
            Some(ErrorKind::ConnectionClosed) => {}
            Some(ErrorKind::Timeout) => {
                let is_blocked = connection.blocked().is_some();
                if let Some(call) = self.0.lock().get_mut(&reading) {
                    call.is_suspect |= !is_blocked;
                }
            }
            Some(_) | None => drop(self.0.lock().remove(&reading)),
        }
        result
    }

    /// Looks for the reason why the main connection has ended.
    pub(in crate::client) fn accuse(&self, closed: &Closed) {
        self.0.lock().retain(|(method, _), call| {
            let name = (call.since.elapsed() < HANGING).then_some(&call.name_at_broker);
            call.is_suspect |= accuses(closed, *method, name);
            call.is_suspect
        });
    }

    pub(in crate::client) fn forget_old(&self) {
        (self.0.lock()).retain(|_, call| call.since.elapsed() < MEMORY);
    }
}
