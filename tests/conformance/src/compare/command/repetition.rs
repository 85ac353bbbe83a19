//! Whether a run with `--steps` has played what its command asks for.

use super::CompareArguments;
use crate::compare::features;
use crate::compare::{Case, Findings};

/// Why these steps cannot pass, even if the brokers agree.
pub(super) fn flaw(arguments: &CompareArguments, findings: &Findings) -> Option<String> {
    let seed = arguments.seed?;
    let steps = arguments.steps.as_ref()?;
    let wanted = features::all().filter(|feature| arguments.uses(feature, &[]));
    let case = Case {
        seed,
        steps: Some(steps.clone()),
        features: wanted.collect(),
        queue_types: arguments.queue_types(&[]),
    };

    if let Some(step) = case.missing_step() {
        return Some(format!("seed {seed} has no step {step}"));
    }
    let step = findings.idle_step?;
    Some(format!("step {step} of seed {seed} has played nothing"))
}
