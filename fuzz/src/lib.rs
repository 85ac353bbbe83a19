//! What the fuzz targets do with a fuzzer's bytes. Each is a function that panics when something is not as it should be:
//! libFuzzer calls it without end (`fuzz_targets/`), and the tests with all that is in `corpus/`, `packed/`
//! and `regressions/`.

mod answers;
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
#[cfg(feature = "framed")]
mod framed;
mod frames;
mod link;
mod matching;
mod memory;
mod methods;
mod model;
mod observer;
mod properties;
mod round_trip;
mod server;
mod strings;
mod tables;
#[cfg(feature = "client")]
mod uri;
mod watch;

use amqp_codec::EncodeError;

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
pub use differential::differential;
#[cfg(feature = "framed")]
pub use framed::framed;
pub use frames::frames;
pub use link::link;
pub use matching::matching;
pub use methods::methods;
pub use observer::observer;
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
    #[cfg(feature = "framed")]
    ("framed", framed),
    ("methods", methods),
    ("properties", properties),
    ("tables", tables),
    ("matching", matching),
    ("content", content),
    ("round_trip", round_trip),
    ("link", link),
    #[cfg(feature = "client")]
    ("uri", uri),
    #[cfg(feature = "client")]
    ("connection", connection),
    ("server", server),
    ("observer", observer),
    #[cfg(feature = "differential")]
    ("differential", differential),
    #[cfg(feature = "capture")]
    ("capture", capture),
    #[cfg(feature = "client")]
    ("certificates", certificates),
];

fn bit(byte: u8, index: u8) -> bool {
    byte >> index & 1 == 1
}

/// What `encode` writes.
fn encoded<E: std::fmt::Debug>(encode: impl FnOnce(&mut Vec<u8>) -> Result<(), E>) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(&mut bytes).expect("a vector has room, and nothing here is above 4 GiB");
    bytes
}

/// A buffer of the right size is filled with `bytes`, and one that is a byte too small is left as it is.
#[track_caller]
fn check_room(bytes: &[u8], encode: impl Fn(&mut &mut [u8]) -> Result<(), EncodeError>) {
    let mut right: Vec<u8> = vec![0; bytes.len()];
    assert_eq!(encode(&mut &mut right[..]), Ok(()));
    assert_eq!(right, bytes);
    let mut small: Vec<u8> = vec![0; bytes.len() - 1];
    let error: EncodeError = EncodeError::NoRoom {
        needed: bytes.len(),
        room: small.len(),
    };
    assert_eq!(encode(&mut &mut small[..]), Err(error));
    assert_eq!(small, vec![0; bytes.len() - 1]);
}
