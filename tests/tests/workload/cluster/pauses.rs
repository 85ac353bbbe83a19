//! For how long each kind of outage has stopped the control and the client. This judges nothing.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;
use std::time::Duration;

#[derive(Default, Clone, Copy)]
pub(super) struct Pause {
    pub(super) control: Duration,
    pub(super) client: Duration,
}

/// The longest pause of each lane in each round.
#[derive(Default)]
pub(super) struct Pauses(Mutex<BTreeMap<String, Vec<Pause>>>);

impl Pauses {
    pub(super) fn add(&self, lane: String, pause: Pause) {
        self.0.lock().unwrap().entry(lane).or_default().push(pause);
    }
}

impl fmt::Display for Pauses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "longest pause in each round, in seconds (control/client):"
        )?;
        for (lane, pauses) in self.0.lock().unwrap().iter() {
            write!(f, "\n  {lane:<56}")?;
            for Pause { control, client } in pauses {
                write!(
                    f,
                    " {:.1}/{:.1}",
                    control.as_secs_f32(),
                    client.as_secs_f32()
                )?;
            }
        }
        Ok(())
    }
}
