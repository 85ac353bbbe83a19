//! What all connections of a run know about a memory or disk alarm of their broker.
//!
//! RabbitMQ sends connection.blocked only to a connection that publishes, and then reads no more
//! from it, not even its end. So one connection has to tell the others, and the exclusive queues of
//! a blocked one stay until the alarm ends.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use amqp_codec::{Method, ShortStr};

use crate::output::escape;

/// Far more than a run has at once.
const QUEUES_MAX: usize = 1000;
/// How RabbitMQ begins the names that it makes for queues.
const SERVER_NAMED: &[u8] = b"amq.gen-";
/// How the names begin that the commands make. No other name may ever be deleted.
const OWN: [&[u8]; 2] = [b"amqp-conformance.", b"fuzz."];

#[derive(Debug, Default)]
pub(crate) struct Alarm(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    phase: Phase,
    /// The latest queues that no clean-up knows: exclusive ones, and those that the broker named.
    queues: VecDeque<ShortStr<'static>>,
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Quiet,
    /// The run raises alarms itself.
    Expected,
    /// With the broker's reason. The run ends, even if the alarm ends first.
    Raised(String),
}

impl Alarm {
    /// Takes a method that the run sends.
    pub(crate) fn sent(&self, method: &Method<'_>) {
        if let Method::QueueDeclare(declare) = method
            && declare.exclusive
            && OWN
                .iter()
                .any(|own| declare.queue.as_bytes().starts_with(own))
        {
            self.state().remember(&declare.queue);
        }
    }

    /// Takes a method from the broker.
    pub(crate) fn received(&self, method: &Method<'_>) {
        match method {
            Method::QueueDeclareOk(ok) if ok.queue.as_bytes().starts_with(SERVER_NAMED) => {
                self.state().remember(&ok.queue);
            }
            Method::ConnectionBlocked(blocked) => {
                let mut state = self.state();
                if let Phase::Quiet = state.phase {
                    state.phase = Phase::Raised(escape::line(&blocked.reason.to_string()));
                }
            }
            _ => {}
        }
    }

    /// From now on connection.blocked stops nothing. An operator's command may return before its
    /// alarm has ended, so this holds for the rest of the run.
    pub(crate) fn expect(&self) {
        let mut state = self.state();
        if let Phase::Quiet = state.phase {
            state.phase = Phase::Expected;
        }
    }

    pub(crate) fn is_raised(&self) -> bool {
        matches!(self.state().phase, Phase::Raised(_))
    }

    /// Says that the broker has an alarm, and why, if it has blocked a connection unexpectedly.
    pub(crate) fn description(&self) -> Option<String> {
        match &self.state().phase {
            Phase::Raised(reason) => Some(format!("it has an alarm ({reason})")),
            Phase::Quiet | Phase::Expected => None,
        }
    }

    /// The queues that a blocked connection may hold, the newest first. Most of them are gone.
    pub(crate) fn queues(&self) -> Vec<ShortStr<'static>> {
        self.state().queues.iter().cloned().collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn remember(&mut self, queue: &ShortStr<'_>) {
        if !self.queues.iter().any(|known| known == queue) {
            self.queues.push_front(queue.clone().into_owned());
            self.queues.truncate(QUEUES_MAX);
        }
    }
}
