//! Compares amqp-client and amqp-codec with their peers; `scripts/bench` builds and starts it.

use std::process::ExitCode;

use amqp_benches::load::Failure;
use amqp_benches::{command_line, side_by_side};

fn main() -> Result<ExitCode, Failure> {
    let reached = side_by_side::run(&command_line::parse())?;
    if reached {
        Ok(ExitCode::SUCCESS)
    } else {
        eprintln!("a figure is worse than its floor");
        Ok(ExitCode::FAILURE)
    }
}
