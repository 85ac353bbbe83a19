//! The jobs of the part `rates` by `Client`.

use amqp_benches::load::{Failure, rates};

fn main() -> Result<(), Failure> {
    rates::program(rates::client::run)
}
