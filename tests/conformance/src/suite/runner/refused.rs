//! Gives the cases that met a limit of the broker another try, while nothing else runs.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use super::Run;
use super::case::{Case, Ran};
use crate::wire::transport::record::Leftover;

/// How often a case is repeated. The last time it [waits](Run::wait_for_room) first.
const REPEATS: u8 = 2;
/// A broker goes on counting what a closed connection had for a moment, and does not tell how long.
const RELEASE: Duration = Duration::from_millis(250);

/// What has to wait until the other cases have ended.
#[derive(Default)]
pub(super) struct Refused {
    pub(super) cases: VecDeque<Case>,
    /// What a teardown could not delete, because it got no connection or no channel.
    leftovers: Vec<Leftover>,
}

impl Refused {
    /// Returns the outcome if it counts, and keeps the case otherwise. Not even a pass counts: the
    /// check may have taken the refusal for the error that it expects.
    pub(super) fn sift(&mut self, mut ran: Ran) -> Option<Ran> {
        if !ran.met_a_limit() {
            return Some(ran);
        }
        self.leftovers.append(&mut ran.leftovers);
        // A heavy check has run alone, and would only take the room from other programs again.
        if ran.limit.is_none() || ran.size.is_some() || ran.case.refusals == REPEATS {
            return Some(ran);
        }
        ran.case.refusals += 1;
        self.cases.push_back(ran.case);
        None
    }
}

impl Run {
    pub(super) async fn wait_for_room(&self, case: &Case) {
        if case.refusals == REPEATS {
            tokio::time::sleep(RELEASE.mul_f64(self.factor())).await;
        }
    }

    /// Deletes what has stayed behind, because it counts against the limits too.
    pub(super) async fn make_room(&self, refused: &mut Refused) {
        if !refused.leftovers.is_empty() && !self.gone.get() {
            tokio::time::sleep(RELEASE.mul_f64(self.factor())).await;
            self.clean_up_again(mem::take(&mut refused.leftovers)).await;
        }
    }
}
