//! What `fuzz` and `compare` were playing when they lost a broker.

use serde::Serialize;

use crate::output::escape;
use crate::output::lines::cut;

const LAST_STEPS: usize = 4;
const WIDTH: usize = 200;

/// A sequence or conversation that may have cost the broker.
#[derive(Debug, Serialize)]
pub(crate) struct UnderWay {
    seed: u64,
    last_steps: Vec<String>,
    repeat: String,
}

impl UnderWay {
    pub(crate) fn new(seed: u64, mut steps: Vec<String>, repeat: String) -> Self {
        Self {
            seed,
            last_steps: steps.split_off(steps.len().saturating_sub(LAST_STEPS)),
            repeat,
        }
    }
}

/// Lists them, and says how to find the guilty one.
pub(crate) fn text(all: &[UnderWay]) -> String {
    let mut text = String::new();
    for UnderWay {
        seed,
        last_steps,
        repeat,
    } in all
    {
        text += &format!("\nseed {seed} was under way when the broker was lost. Its last steps:\n");
        for step in last_steps {
            text += &format!("  | {}\n", cut(step, WIDTH));
        }
        text += &format!("  repeat: {}\n", escape::line(repeat));
    }

    if !all.is_empty() {
        text += "\nTo find the cause, restart the broker, and run each command above by itself. \
            The guilty one ends with exit status 3.\n\
            If none does, it takes several at once, or an earlier one: repeat the run with --jobs 1.\n";
    }
    text
}
