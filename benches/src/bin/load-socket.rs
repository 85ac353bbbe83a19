//! The loads by a blocking socket.

use amqp_benches::load::{self, Failure};

fn main() -> Result<(), Failure> {
    load::program(load::socket::run)
}
