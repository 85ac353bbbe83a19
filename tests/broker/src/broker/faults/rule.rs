use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::watch;

use super::super::sync::{PATIENCE, lock};

/// The faults of one kind that a test has asked for.
#[derive(Debug)]
pub(crate) struct Rules<A> {
    /// False if there are no rules. Saves the lock.
    any: AtomicBool,
    rules: Mutex<Vec<Rule<A>>>,
}

#[derive(Debug)]
struct Rule<A> {
    filter: Filter,
    action: A,
    schedule: Schedule,
    record: Arc<Record>,
}

/// The events that a fault applies to. A field that is `None` matches everything.
#[derive(Debug, Clone, Default)]
pub(crate) struct Filter {
    /// An exchange or a queue.
    pub(crate) name: Option<String>,
    pub(crate) routing_key: Option<String>,
    pub(crate) connection: Option<String>,
}

impl Filter {
    pub(crate) fn named(name: Option<&str>) -> Self {
        Self {
            name: name.map(str::to_owned),
            ..Self::default()
        }
    }
}

/// Which of the matching events have the fault.
#[derive(Debug, Clone)]
pub(crate) struct Schedule {
    /// The number of events before the first one with the fault.
    skip: u64,
    /// The number of events with the fault. `None` for no limit.
    times: Option<u64>,
    /// The part of the events that have the fault, from 0 to 1.
    fraction: f64,
    /// The sum of `fraction` over the events since the last fault.
    owed: f64,
}

impl Schedule {
    /// Every event, as often as `times` says.
    pub(crate) fn every(times: Option<u64>) -> Self {
        Self {
            skip: 0,
            times,
            fraction: 1.0,
            owed: 0.0,
        }
    }

    /// The `n`th event, counted from 1.
    pub(crate) fn nth(n: u64) -> Self {
        Self {
            skip: n.saturating_sub(1),
            ..Self::every(Some(1))
        }
    }

    /// A part of the events, evenly spread.
    pub(crate) fn fraction(fraction: f64) -> Self {
        Self {
            fraction: fraction.clamp(0.0, 1.0),
            ..Self::every(None)
        }
    }

    /// Counts an event that has another fault already.
    fn pass(&mut self) {
        self.skip = self.skip.saturating_sub(1);
    }

    /// Whether the next event has the fault.
    fn strikes(&mut self) -> bool {
        if self.times == Some(0) {
            return false;
        }
        if self.skip > 0 {
            self.skip -= 1;
            return false;
        }
        self.owed += self.fraction;
        // The sum of ten times 0.1 is slightly less than 1.
        let strikes = self.owed > 1.0 - 1e-9;
        if strikes {
            self.owed -= 1.0;
            self.times = self.times.map(|times| times - 1);
        }
        strikes
    }
}

impl<A> Default for Rules<A> {
    fn default() -> Self {
        Self {
            any: AtomicBool::new(false),
            rules: Mutex::default(),
        }
    }
}

impl<A: Clone> Rules<A> {
    pub(crate) fn add(&self, filter: Filter, action: A, schedule: Schedule) -> Fault {
        let record = Arc::new(Record::default());
        let mut rules = lock(&self.rules);
        rules.push(Rule {
            filter,
            action,
            schedule,
            record: Arc::clone(&record),
        });
        self.any.store(true, Ordering::Release);
        Fault(record)
    }

    /// The fault for an event: that of the oldest rule that matches and strikes.
    pub(crate) fn pick(&self, matches: impl Fn(&Filter) -> bool) -> Option<(A, Fault)> {
        if !self.any.load(Ordering::Acquire) {
            return None;
        }
        let mut rules = lock(&self.rules);
        rules.retain(|rule| rule.schedule.times != Some(0) && !rule.record.is_over());
        self.any.store(!rules.is_empty(), Ordering::Release);
        let mut struck: Option<&Rule<A>> = None;
        for rule in rules.iter_mut().filter(|rule| matches(&rule.filter)) {
            if struck.is_some() {
                rule.schedule.pass();
            } else if rule.schedule.strikes() {
                struck = Some(rule);
            }
        }
        let rule = struck?;
        rule.record.strikes.send_modify(|strikes| *strikes += 1);
        Some((rule.action.clone(), Fault(Arc::clone(&rule.record))))
    }
}

/// The state of a fault, shared with the test.
#[derive(Default)]
struct Record {
    strikes: watch::Sender<u64>,
    over: AtomicBool,
    held: Mutex<VecDeque<Box<dyn FnOnce() + Send>>>,
}

impl Record {
    fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fault")
            .field("strikes", &*self.strikes.borrow())
            .field("over", &self.over)
            .field("held", &lock(&self.held).len())
            .finish()
    }
}

/// A fault that a test has chosen. Dropping this value does not end the fault.
#[derive(Debug, Clone)]
pub struct Fault(Arc<Record>);

impl Fault {
    /// How often the fault has happened.
    pub fn times_applied(&self) -> u64 {
        *self.0.strikes.borrow()
    }

    /// Waits until the fault has happened this often. Returns false if it has not within ten seconds.
    #[must_use = "the fault may not have happened"]
    pub async fn wait_until_applied(&self, times: u64) -> bool {
        let mut strikes = self.0.strikes.subscribe();
        let struck = strikes.wait_for(|strikes| *strikes >= times);
        tokio::time::timeout(PATIENCE, struck).await.is_ok()
    }

    /// Ends the fault, and sends the confirms that it has held back, in their order.
    pub fn release(&self) {
        self.0.over.store(true, Ordering::Release);
        for send in std::mem::take(&mut *lock(&self.0.held)) {
            send();
        }
    }

    /// Runs `action` at the [`release`](Self::release), or at once if that has happened.
    pub(crate) fn hold(&self, action: impl FnOnce() + Send + 'static) {
        let mut held = lock(&self.0.held);
        if !self.0.is_over() {
            return held.push_back(Box::new(action));
        }
        drop(held);
        action();
    }
}

/// Chooses how often a fault happens. The fault starts with one of the calls [`once`](Self::once),
/// [`times`](Self::times), [`nth`](Self::nth), [`fraction`](Self::fraction) and [`always`](Self::always).
#[must_use = "the fault starts with `once`, `times`, `nth`, `fraction` or `always`"]
pub struct Often<'b>(Box<dyn FnOnce(Schedule) -> Fault + 'b>);

impl fmt::Debug for Often<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Often").finish_non_exhaustive()
    }
}

impl<'b> Often<'b> {
    pub(super) fn new<A: Clone>(rules: &'b Rules<A>, filter: Filter, action: A) -> Self {
        Self(Box::new(move |schedule| {
            rules.add(filter, action, schedule)
        }))
    }

    /// The next time.
    pub fn once(self) -> Fault {
        self.times(1)
    }

    /// The next `count` times.
    pub fn times(self, count: u64) -> Fault {
        (self.0)(Schedule::every(Some(count)))
    }

    /// The `n`th time from now on, counted from 1, and only then.
    pub fn nth(self, n: u64) -> Fault {
        (self.0)(Schedule::nth(n))
    }

    /// In a part of all cases, evenly spread: 0.1 stands for every tenth case.
    pub fn fraction(self, fraction: f64) -> Fault {
        (self.0)(Schedule::fraction(fraction))
    }

    /// Each time, until [`Fault::release`].
    pub fn always(self) -> Fault {
        (self.0)(Schedule::every(None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn strikes(schedule: Schedule, events: usize) -> Vec<usize> {
        let rules = Rules::default();
        rules.add(Filter::default(), (), schedule);
        let struck = |_: &usize| rules.pick(|_| true).is_some();
        (1..=events).filter(struck).collect()
    }

    #[test]
    fn schedules_choose_events() {
        assert_eq!(strikes(Schedule::every(Some(2)), 5), [1, 2]);
        assert_eq!(strikes(Schedule::every(None), 3), [1, 2, 3]);
        assert_eq!(strikes(Schedule::nth(3), 5), [3]);
        assert_eq!(strikes(Schedule::fraction(0.1), 30), [10, 20, 30]);
    }

    #[test]
    fn the_oldest_rule_that_matches_strikes_first() {
        let rules = Rules::default();
        let named = |name| Filter::named(Some(name));
        rules.add(named("a"), 1, Schedule::every(Some(1)));
        rules.add(named("b"), 2, Schedule::every(Some(1)));
        rules.add(named("a"), 3, Schedule::every(Some(1)));
        let pick = |name: &str| {
            let found = rules.pick(|filter| filter.name.as_deref() == Some(name));
            found.map(|(action, _)| action)
        };
        assert_eq!(pick("c"), None);
        assert_eq!(pick("a"), Some(1));
        assert_eq!(pick("a"), Some(3));
        assert_eq!(pick("a"), None);
        assert_eq!(pick("b"), Some(2));
        // Both count the first event.
        rules.add(named("c"), 4, Schedule::nth(1));
        rules.add(named("c"), 5, Schedule::nth(2));
        assert_eq!([pick("c"), pick("c"), pick("c")], [Some(4), Some(5), None]);
    }

    #[test]
    fn what_is_held_is_done_at_the_release() {
        let rules = Rules::default();
        let fault = rules.add(Filter::default(), (), Schedule::every(None));
        let done = Arc::new(Mutex::new(Vec::new()));
        let add = |number: i32| {
            let done = Arc::clone(&done);
            move || lock(&done).push(number)
        };
        fault.hold(add(1));
        fault.hold(add(2));
        assert!(lock(&done).is_empty());
        fault.release();
        fault.hold(add(3));
        assert_eq!(*lock(&done), [1, 2, 3]);
        assert!(rules.pick(|_| true).is_none());
    }
}
