//! The option `--generator` of `compare` and `fuzz`.

use clap::Args;

// Saved commands have this option. It selects nothing, because the steps of a seed never change.
#[derive(Debug, Args)]
pub(super) struct Generator {
    #[arg(long, hide = true, value_parser = ["0.1.7"])]
    generator: Option<String>,
}
