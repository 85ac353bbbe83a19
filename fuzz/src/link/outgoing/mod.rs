//! `Outgoing` and its batches: each byte that comes out, and each count that is reported.

mod model;
mod steps;
mod transport;

pub use steps::run;
