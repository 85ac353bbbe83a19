//! When a heartbeat is due and when the peer is gone, to the nanosecond.

use std::time::{Duration, Instant};

use amqp_codec::link::Heartbeat;

use super::choices::Choices;

const TICK: Duration = Duration::from_nanos(1);
const MAX_STEPS: usize = 32;

struct Model {
    /// Zero while heartbeats are off.
    interval: Duration,
    sent: Instant,
    received: Instant,
}

pub fn run(choices: &mut Choices<'_>) {
    // Leaves room for a tick before the start.
    let mut now: Instant = Instant::now() + TICK;
    let mut heartbeat = Heartbeat::off(now);
    let mut model = Model::new(now, 0);
    for _ in 0..MAX_STEPS {
        for time in model.times(now) {
            model.compare(&heartbeat, time);
        }
        if choices.is_empty() {
            return;
        }
        now = now.max(choices.pick(&model.times(now)));
        match choices.below(4) {
            0 => {
                let seconds = choices.field(&[60, 0, 2, 32_768]) as u16;
                heartbeat.start(now, seconds);
                model = Model::new(now, seconds);
            }
            1 => {
                heartbeat.sent(now);
                model.sent = now;
            }
            2 => {
                heartbeat.received(now);
                model.received = now;
            }
            _ => now += Duration::from_millis(choices.any::<u32>().into()),
        }
    }
}

impl Model {
    fn new(now: Instant, seconds: u16) -> Self {
        Model {
            interval: Duration::from_secs(seconds.into()),
            sent: now,
            received: now,
        }
    }

    fn due(&self) -> Instant {
        self.sent + self.interval / 2
    }

    fn gone(&self) -> Instant {
        self.received + self.interval * 2
    }

    /// The present and the two deadlines, each with its neighbours.
    fn times(&self, now: Instant) -> Vec<Instant> {
        let times = [now, self.due(), self.gone()].into_iter();
        times
            .flat_map(|time| [time, time - TICK, time + TICK])
            .collect()
    }

    fn compare(&self, heartbeat: &Heartbeat, time: Instant) {
        let on: bool = !self.interval.is_zero();
        let silence: Option<Duration> = (on && time >= self.gone()).then(|| time - self.received);
        assert_eq!(heartbeat.is_due(time), on && time >= self.due());
        assert_eq!(heartbeat.peer_gone(time), silence);
        assert_eq!(heartbeat.next(), on.then(|| self.due().min(self.gone())));
    }
}
