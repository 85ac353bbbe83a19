//! Seeds in which the client breaks an invariant by a documented choice, which no broker forces.
//!
//! The tests expect that result, so that the invariants need no excuse for it. If one fails, see
//! whether the client has been mended, or the seed no longer reaches the case.

use crate::service;

/// Requires that this seed of the services fails in each of these ways, and in no other.
fn fails_with(seed: u64, complaints: &[&str]) {
    let faults = service::simulate(seed, None, false).faults;
    for complaint in complaints {
        let is_found = faults.iter().any(|fault| fault.contains(complaint));
        assert!(is_found, "seed {seed} does not say: {complaint}");
    }
    for fault in faults {
        let is_known = complaints.iter().any(|complaint| fault.contains(complaint));
        assert!(is_known, "seed {seed}: {fault}");
    }
}

#[test]
fn fire_and_forget_goes_on_after_a_binding_was_not_restored() {
    fails_with(900_050, &["before its binding"]);
}
