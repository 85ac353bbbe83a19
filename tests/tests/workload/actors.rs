//! The kinds of actors, and which of them a run uses.

use std::sync::Arc;

use fastrand::Rng;

use crate::seed::Seed;
use crate::set_aside::{self, Shares};
use crate::{channels, client};

#[derive(Clone, Copy)]
pub(crate) enum Actors {
    Channels,
    Client,
}

impl Actors {
    pub(crate) fn chosen() -> Vec<Actors> {
        let mut kinds = vec![Actors::Client, Actors::Channels];
        if let Ok(name) = std::env::var("AMQP_WORKLOAD_ACTORS") {
            kinds.retain(|kind| kind.name() == name);
        }
        assert!(
            !kinds.is_empty(),
            "AMQP_WORKLOAD_ACTORS is neither client nor channels"
        );
        kinds
    }

    pub(crate) fn shares(self) -> Shares {
        match self {
            Actors::Channels => set_aside::ON_CHANNELS,
            Actors::Client => set_aside::ON_CLIENT,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Actors::Channels => "channels",
            Actors::Client => "client",
        }
    }

    pub(crate) async fn run(self, seed: Arc<Seed>, rng: Rng) -> Option<()> {
        match self {
            Actors::Channels => channels::run(seed, rng).await,
            Actors::Client => client::run(seed, rng).await,
        }
    }
}
