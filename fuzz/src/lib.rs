//! What the fuzz targets do with a fuzzer's bytes. Each is a function that panics when something is not as it should be:
//! libFuzzer calls it without end (`fuzz_targets/`), and the tests with all that is in `corpus/` and `regressions/`.

#[cfg(feature = "capture")]
mod capture;
#[cfg(feature = "client")]
mod certificates;
#[cfg(feature = "client")]
mod connection;
mod content;
mod conversation;
#[cfg(feature = "differential")]
mod differential;
mod frames;
mod memory;
mod methods;
mod properties;
mod round_trip;
mod server;
mod tables;
#[cfg(feature = "client")]
mod uri;
mod watch;

// For the client's sources that `certificates` includes.
#[cfg(feature = "client")]
extern crate self as tokio_rustls;
#[cfg(feature = "client")]
use certificates::host::{auth, config, error, rustls};

#[cfg(feature = "capture")]
pub use capture::capture;
#[cfg(feature = "client")]
pub use certificates::certificates;
#[cfg(feature = "client")]
pub use connection::{connection, connection_with};
pub use content::content;
pub use conversation::SEPARATOR;
#[cfg(feature = "differential")]
pub use differential::{Difference, EXPLAINED, Explained, differential, explain};
pub use frames::frames;
pub use methods::methods;
pub use properties::properties;
pub use round_trip::round_trip;
pub use server::server;
pub use tables::tables;
#[cfg(feature = "client")]
pub use uri::uri;

/// A fuzz target's name and what it does.
pub type Target = (&'static str, fn(&[u8]));

/// The targets of this build.
pub const TARGETS: &[Target] = &[
    ("frames", frames),
    ("methods", methods),
    ("properties", properties),
    ("tables", tables),
    ("content", content),
    ("round_trip", round_trip),
    #[cfg(feature = "client")]
    ("uri", uri),
    #[cfg(feature = "client")]
    ("connection", connection),
    ("server", server),
    #[cfg(feature = "differential")]
    ("differential", differential),
    #[cfg(feature = "capture")]
    ("capture", capture),
    #[cfg(feature = "client")]
    ("certificates", certificates),
];

/// What `encode` writes.
fn encoded<E: std::fmt::Debug>(encode: impl FnOnce(&mut Vec<u8>) -> Result<(), E>) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(&mut bytes).expect("a vector has room, and nothing here is above 4 GiB");
    bytes
}
