//! The loads by lapin.

use amqp_benches::load::{self, Failure};

fn main() -> Result<(), Failure> {
    load::program(load::lapin::run)
}
