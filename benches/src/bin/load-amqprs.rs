//! The loads by amqprs.

use amqp_benches::load::{self, Failure};

fn main() -> Result<(), Failure> {
    load::program(load::amqprs::run)
}
