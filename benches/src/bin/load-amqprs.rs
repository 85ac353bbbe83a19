//! The loads by amqprs.

use amqp_benches::load::{self, Failure};

fn main() -> Result<(), Failure> {
    // A build of the whole workspace has a second provider.
    amqp_benches::crypto_provider()
        .install_default()
        .map_err(|_| "another crypto provider is installed")?;
    load::program(load::amqprs::run)
}
