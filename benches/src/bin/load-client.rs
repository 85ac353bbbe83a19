//! The loads by `Client`.

use amqp_benches::load::{self, Failure};

fn main() -> Result<(), Failure> {
    load::program(load::client::run)
}
