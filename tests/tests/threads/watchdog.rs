//! Ends the process of a life that panics or hangs.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;
use std::{panic, process, thread};

/// A life takes well under a second. This limit is below the client's deadlines, because one of
/// those would hide a lost wake-up.
const HANG: Duration = Duration::from_secs(25);

/// What the life waits for, to name it if the life hangs.
static UNDER_WAY: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Names something that the life waits for, until it is dropped.
pub(crate) struct UnderWay(String);

/// tokio and the client catch the panics of tasks and handlers, but here each is a broken promise.
pub(crate) fn start() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        print(panic);
        process::exit(1);
    }));
    thread::spawn(|| {
        thread::sleep(HANG);
        panic!(
            "after {HANG:?}, these still wait: {:?}",
            UNDER_WAY.lock().unwrap()
        );
    });
}

pub(crate) fn wait_until(what: &str, holds: impl Fn() -> bool) {
    let _under_way = UnderWay::new(what.to_owned());
    while !holds() {
        thread::sleep(Duration::from_millis(2));
    }
}

impl UnderWay {
    pub(crate) fn new(name: String) -> Self {
        UNDER_WAY.lock().unwrap().insert(name.clone());
        UnderWay(name)
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        UNDER_WAY.lock().unwrap().remove(&self.0);
    }
}
