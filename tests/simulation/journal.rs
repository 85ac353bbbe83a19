//! What every simulation keeps: its trace, the failures, and the waiting callers.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::sync::{Arc, Mutex};
use std::task::Waker;

use tokio::time::Instant;

pub(crate) struct Journal {
    pub(crate) seed: u64,
    began: Instant,
    trace: Mutex<Trace>,
    faults: Mutex<Vec<String>>,
    /// The waiting callers, and since when they wait.
    waiting: Mutex<BTreeMap<u64, (String, Instant)>>,
    next: Mutex<u64>,
    /// The actions of other threads while the task of a connection runs.
    meanwhile: Mutex<BTreeMap<usize, Meanwhile>>,
    /// The events that have occurred, to check that the simulation reaches the important ones.
    seen: Mutex<BTreeMap<&'static str, u64>>,
}

/// An action during a poll of a connection's task.
pub(crate) type Act = Box<dyn FnOnce() + Send>;

/// An action between the last check of a connection's task and its sleep.
#[derive(Default)]
struct Meanwhile {
    acts: Vec<Act>,
    task: Option<Waker>,
}

/// A hash of all events. It is equal only if all events are.
struct Trace {
    hash: u64,
    events: u64,
    line: String,
    /// The events in words, if the trace is wanted.
    lines: Option<Vec<String>>,
}

/// The result of a simulation.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) hash: u64,
    pub(crate) events: u64,
    pub(crate) faults: Vec<String>,
    pub(crate) lines: Vec<String>,
    pub(crate) seen: BTreeMap<&'static str, u64>,
}

/// A waiting caller, until this value is dropped.
pub(crate) struct Waiting {
    journal: Arc<Journal>,
    key: u64,
}

impl Journal {
    pub(crate) fn new(seed: u64, record: bool) -> Arc<Self> {
        Arc::new(Journal {
            seed,
            began: Instant::now(),
            trace: Mutex::new(Trace {
                hash: 0xCBF2_9CE4_8422_2325,
                events: 0,
                line: String::new(),
                lines: record.then(Vec::new),
            }),
            faults: Mutex::default(),
            waiting: Mutex::default(),
            next: Mutex::new(1),
            meanwhile: Mutex::default(),
            seen: Mutex::default(),
        })
    }

    /// Records an event.
    pub(crate) fn note(&self, what: fmt::Arguments<'_>) {
        let at = self.now();
        let mut trace = self.trace.lock().unwrap();
        let Trace {
            hash,
            events,
            line,
            lines,
        } = &mut *trace;
        line.clear();
        let _ = write!(line, "{at:>7} {what}");
        for byte in line.bytes() {
            *hash = (*hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01B3);
        }
        *events += 1;
        if let Some(lines) = lines {
            lines.push(line.clone());
        }
    }

    /// Whether somebody will read the trace, so that details are worth their cost.
    pub(crate) fn is_recorded(&self) -> bool {
        self.trace.lock().unwrap().lines.is_some()
    }

    /// Records a failure.
    pub(crate) fn fault(&self, what: fmt::Arguments<'_>) {
        self.note(format_args!("FAULT: {what}"));
        let at = self.now();
        self.faults
            .lock()
            .unwrap()
            .push(format!("after {at} ms: {what}"));
    }

    pub(crate) fn saw(&self, what: &'static str) {
        *self.seen.lock().unwrap().entry(what).or_default() += 1;
    }

    /// The virtual milliseconds since the simulation began.
    pub(crate) fn now(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    /// A number that is unique in this simulation.
    pub(crate) fn number(&self) -> u64 {
        let mut next = self.next.lock().unwrap();
        *next += 1;
        *next
    }

    /// Registers a waiting caller.
    pub(crate) fn waits(self: &Arc<Self>, what: String) -> Waiting {
        self.note(format_args!("{what}"));
        let key = self.number();
        self.waiting
            .lock()
            .unwrap()
            .insert(key, (what, Instant::now()));
        Waiting {
            journal: self.clone(),
            key,
        }
    }

    /// The waiting callers, and how long they have waited.
    pub(crate) fn waiting(&self) -> Vec<String> {
        let waiting = self.waiting.lock().unwrap();
        waiting
            .values()
            .map(|(what, since)| format!("{what}, for {:?}", since.elapsed()))
            .collect()
    }

    /// Acts like another thread after the task of the connection has found nothing to do, and before it sleeps. Returns
    /// the action if there is no such task.
    pub(crate) fn act_meanwhile(&self, connection: usize, act: Act) -> Result<(), Act> {
        let mut all = self.meanwhile.lock().unwrap();
        let Some(meanwhile) = all.get_mut(&connection) else {
            return Err(act);
        };
        meanwhile.acts.push(act);
        let task = meanwhile.task.take();
        drop(all);
        task.into_iter().for_each(Waker::wake);
        Ok(())
    }

    /// The task of the connection finds nothing to read, and other threads act.
    pub(crate) fn finds_nothing(&self, connection: usize, task: &Waker) {
        let mut all = self.meanwhile.lock().unwrap();
        let meanwhile = all.entry(connection).or_default();
        meanwhile.task = Some(task.clone());
        let acts = std::mem::take(&mut meanwhile.acts);
        drop(all);
        for act in acts {
            act();
        }
    }

    /// The task of the connection has ended, and nobody waits for it.
    pub(crate) fn task_is_gone(&self, connection: usize) {
        let gone = self.meanwhile.lock().unwrap().remove(&connection);
        // Outside the lock.
        drop(gone);
    }

    pub(crate) fn report(&self) -> Report {
        let mut trace = self.trace.lock().unwrap();
        Report {
            hash: trace.hash,
            events: trace.events,
            faults: self.faults.lock().unwrap().clone(),
            lines: trace.lines.take().unwrap_or_default(),
            seen: self.seen.lock().unwrap().clone(),
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.journal.waiting.lock().unwrap().remove(&self.key);
    }
}
