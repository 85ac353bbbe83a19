//! Metrics, traces and health.

#[cfg(feature = "metrics")]
mod facade;
pub(super) mod health;
pub(super) mod metrics;
pub(super) mod obstacles;
pub(super) mod recorder;
pub(super) mod trace;
