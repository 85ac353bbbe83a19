//! The search for a message that the broker refuses, from one batch to the next.
//!
//! The broker closes the channel for such a message, and discards those behind it. A batch sends
//! nothing twice, so all that were in flight fail. If the program puts them into another batch, they
//! would fail together again. They therefore go with fewer and fewer in flight, as the retries of a
//! publisher do, until the refused one is alone.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use amqp_codec::basic::Properties;

use crate::client::publish::decision::SEARCH_FACTOR;
use crate::message::Publication;

/// A program need not repeat its failures, so beyond this number all are forgotten.
const MAX_SUSPECTS: usize = 1 << 16;

/// So much of a body goes into its fingerprint.
const BODY_PREFIX: usize = 1024;

/// The suspects by their fingerprints.
#[derive(Default)]
pub(super) struct Search(HashMap<u64, Suspects>);

/// Messages with the same fingerprint.
#[derive(Default)]
struct Suspects {
    count: usize,
    window: usize,
}

impl Search {
    /// Notes a message that has failed with up to `together` messages in flight. After its first
    /// failure it may go with as many again, because the program may have corrected the cause.
    pub(super) fn add(&mut self, suspect: u64, together: usize, earlier_window: Option<usize>) {
        let window: usize = match earlier_window {
            Some(earlier) => earlier.min(together).div_ceil(SEARCH_FACTOR),
            None => together,
        };
        if self.0.len() == MAX_SUSPECTS {
            self.0.clear();
        }
        let suspects: &mut Suspects = self.0.entry(suspect).or_default();
        suspects.count += 1;
        suspects.window = suspects.window.max(window);
    }

    /// If a message is a suspect, forgets that, and returns how many may be in flight with it.
    pub(super) fn take(&mut self, publication: &Publication) -> Option<usize> {
        if self.0.is_empty() {
            return None;
        }
        let key: u64 = fingerprint(publication);
        let suspects: &mut Suspects = self.0.get_mut(&key)?;
        let window: usize = suspects.window;
        suspects.count -= 1;
        if suspects.count == 0 {
            self.0.remove(&key);
        }
        Some(window)
    }
}

/// Has only those properties that a program corrects after a refusal. Others, such as the id, may
/// change whenever it builds its message again.
pub(super) fn fingerprint(publication: &Publication) -> u64 {
    let body: &[u8] = publication.message.body();
    let prefix: &[u8] = body.get(..BODY_PREFIX).unwrap_or(body);
    let route = (&publication.exchange, &publication.routing_key);
    let properties: Properties<'_> = publication.message.properties();
    let refusable = (properties.user_id, properties.expiration);
    BuildHasherDefault::<DefaultHasher>::new().hash_one((route, refusable, body.len(), prefix))
}
