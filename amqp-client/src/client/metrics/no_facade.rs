//! Takes the place of `facade.rs` without the feature `metrics`.

use std::time::Duration;

use super::snapshot::{Failure, PublishEnding};
use super::tally::{Reading, Subject};

pub(super) struct Facade;

impl Facade {
    pub(super) fn if_recorded() -> Option<Self> {
        None
    }

    pub(super) fn labelled(_: Subject, _: &str) -> Self {
        Facade
    }

    pub(super) fn update(&self, _: impl FnOnce() -> Reading) {}

    pub(super) fn record_publish(&self, _: PublishEnding, _: Duration) {}

    pub(super) fn record_processing(&self, _: Duration, _: Option<Failure>) {}
}
