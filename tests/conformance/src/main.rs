//! `amqp-conformance --url amqp://...`: see [`amqp_conformance::cli::Arguments`].

use std::process::ExitCode;

use amqp_conformance::cli::{self, Arguments};

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    cli::main(Arguments::of_process(), None, &mut std::io::stdout()).await
}
