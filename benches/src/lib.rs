//! What the benchmarks share: a broker that costs next to nothing, the same work written for several clients, and
//! the machinery that measures what a message costs.
//!
//! | command | says |
//! |---|---|
//! | `cargo bench -p amqp-benches --bench cost` | cost of a confirmed publish and of a delivery, with targets |
//! | `cargo bench -p amqp-benches --bench scale` | what many channels and idle connections cost, with targets |
//! | `cargo bench -p amqp-benches --features peers --bench codec` | time to decode and encode each kind of frame |
//! | `cargo bench -p amqp-benches --bench codec_cost` | instructions and allocations of the same, with targets |
//! | `scripts/bench [PART...]` | `Client` beside its peers, into `results/` (module `side_by_side`, feature `peers`) |
//!
//! They start the binary `null-broker` and, as its child, one of the binaries whose names have a `load` in them under
//! the tools that count system calls and instructions. All can be run by hand.

pub mod blast;
pub mod codec;
pub mod command_line;
pub mod load;
pub mod measure;
pub mod null_broker;
#[cfg(feature = "peers")]
pub mod side_by_side;
pub mod wire;
pub mod workload;

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

// Only the benchmark `codec` uses it, but a dev-dependency cannot be optional.
#[cfg(feature = "peers")]
use criterion as _;

/// The cryptography that every client is measured with.
#[expect(
    deprecated,
    reason = "rustls advises against ring, which is not post-quantum"
)]
pub fn crypto_provider() -> CryptoProvider {
    ring::default_provider()
}
