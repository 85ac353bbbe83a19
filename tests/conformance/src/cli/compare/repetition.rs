//! Whether a run with `--steps` has played what its command asks for.

use super::CompareArguments;
use crate::compare::features::{self, Features};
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
    if let Some(step) = findings.idle_step {
        return Some(format!("step {step} of seed {seed} has played nothing"));
    }

    // The `--only` of a `repeat:` line has just the features that its steps use. With any other,
    // the line is from a release in which these numbers meant other steps, or it was edited. An
    // edited line that gets a message has compared something, so it only gets the warning.
    let may_be_old =
        arguments.generator.is_none() && arguments.only.is_some() && findings.deliveries == 0;
    let unused = match may_be_old {
        true => case.unused_features(),
        false => Features::new(),
    };
    let unused = Vec::from_iter(unused).join(",");
    (!unused.is_empty()).then(|| format!("--only names {unused}, which these steps do not use"))
}
