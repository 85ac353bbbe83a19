//! Captures what `tracing` logs, as text.

use std::cell::RefCell;
use std::io;
use std::sync::{Arc, Mutex, Once, OnceLock, Weak};

use tracing::Level;
use tracing_subscriber::filter::dynamic_filter_fn;
use tracing_subscriber::fmt::format::FmtSpan;
use tracing_subscriber::prelude::*;

thread_local! {
    static OF_THIS_THREAD: RefCell<Weak<Log>> = const { RefCell::new(Weak::new()) };
}

static OF_ALL_THREADS: OnceLock<Weak<Log>> = OnceLock::new();

/// The events and spans that were logged since it was made. The capture ends when it is dropped.
#[derive(Debug)]
pub struct Log {
    level: Level,
    bytes: Mutex<Vec<u8>>,
}

impl Log {
    /// Captures what this thread logs at this level or above.
    pub fn of_this_thread(level: Level) -> Arc<Self> {
        let log = Self::new(level);
        OF_THIS_THREAD.set(Arc::downgrade(&log));
        log
    }

    /// Captures what all threads log that have no log of their own. Only one test of a program can do that.
    pub fn of_all_threads(level: Level) -> Arc<Self> {
        let log = Self::new(level);
        OF_ALL_THREADS
            .set(Arc::downgrade(&log))
            .expect("the only log of all threads");
        log
    }

    fn new(level: Level) -> Arc<Self> {
        install();
        let bytes = Mutex::default();
        Arc::new(Self { level, bytes })
    }

    fn current() -> Option<Arc<Self>> {
        // A thread that ends can log after its variables are gone.
        let own = OF_THIS_THREAD.try_with(|log| log.borrow().upgrade());
        own.ok()
            .flatten()
            .or_else(|| OF_ALL_THREADS.get()?.upgrade())
    }

    /// All lines so far.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.bytes.lock().unwrap()).into_owned()
    }

    /// How often this text was logged.
    pub fn count(&self, text: &str) -> usize {
        self.text().matches(text).count()
    }

    /// Returns all lines so far, and forgets them.
    pub fn take(&self) -> String {
        let bytes = std::mem::take(&mut *self.bytes.lock().unwrap());
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

/// Sets the subscriber of the process. A test that gives its thread another subscriber calls this first: if only some
/// threads have one, `tracing` caches an event as disabled when another thread reaches it first.
pub fn install() {
    static SUBSCRIBER: Once = Once::new();
    SUBSCRIBER.call_once(|| {
        let wanted = dynamic_filter_fn(|what, _| {
            Log::current().is_some_and(|log| *what.level() <= log.level)
        });
        let lines = tracing_subscriber::fmt::layer()
            .with_span_events(FmtSpan::FULL)
            .with_writer(|| ToCurrent)
            .with_ansi(false);
        tracing_subscriber::registry()
            .with(lines)
            .with(wanted)
            .init();
    });
}

struct ToCurrent;

impl io::Write for ToCurrent {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(log) = Log::current() {
            log.bytes.lock().unwrap().extend_from_slice(bytes);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
