//! `amqp-conformance --url amqp://...`: see [`amqp_conformance::cli::Arguments`].

use std::ffi::OsString;
use std::process::ExitCode;

use amqp_conformance::cli::{self, Arguments};
use clap::Parser as _;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments: Arguments = Arguments::try_parse().unwrap_or_else(|error| {
        // clap quotes an argument that it does not expect, such as a URL without `--url`.
        let masked = Arguments::try_parse_from(std::env::args_os().map(mask_url));
        masked.err().unwrap_or(error).exit()
    });
    cli::main(arguments, None, &mut std::io::stdout()).await
}

fn mask_url(argument: OsString) -> OsString {
    match argument.to_string_lossy().split_once("://") {
        Some((scheme, _)) => format!("{scheme}://***").into(),
        None => argument,
    }
}
