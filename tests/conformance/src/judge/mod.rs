//! What the suites for brokers and for clients have in common: checks, profiles, results and
//! reports.

pub(crate) mod arguments;
pub mod check;
pub(crate) mod edition;
pub(crate) mod extra_results;
pub(crate) mod files;
pub(crate) mod harm;
pub(crate) mod invariants;
pub(crate) mod labels;
pub(crate) mod page;
pub mod profile;
pub(crate) mod report;
pub(crate) mod status;
pub mod verdict;
