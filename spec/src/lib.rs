//! AMQP 0-9-1 and RabbitMQ's extensions as data, and the generator of `amqp-codec`'s method types.
//!
//! `amqp-0-9-1.toml` is the specification alone. `rabbitmq.toml` is a layer over it, and gives a reason for every
//! deviation. [`load()`] reads and checks both, [`emit()`] generates the Rust source, and [`dictionary()`] and
//! [`reference()`] the data of the fuzz targets. The program of this package writes these files, or checks with
//! `--check` that they are up to date.

mod emit;
mod load;
pub mod model;

pub use emit::{File, dictionary, emit, reference};
pub use load::{LoadError, apply, check, load, parse_base, parse_layer};

/// The specification, as TOML.
pub const BASE: &str = include_str!("../amqp-0-9-1.toml");

/// RabbitMQ's layer over it, as TOML.
pub const RABBITMQ: &str = include_str!("../rabbitmq.toml");
