//! Instructions and allocations of amqp-codec for each frame, with targets.
//!
//! `cargo bench -p amqp-benches --bench codec_cost -- --check` fails when a target or a regression limit is missed.
//! Without `--bench`, which `cargo bench` adds, everything runs once and briefly, to test the program itself.

#![expect(clippy::print_stdout, reason = "its output is its answer")]

use std::process::ExitCode;

use amqp_benches::codec::{Coder, Work};
use amqp_benches::load::Failure;
use amqp_benches::measure::{self, Load};
use clap::{Parser, ValueEnum};

/// Measures the cost of a frame.
#[derive(Parser)]
struct Options {
    /// Fail when a target or a regression limit is missed.
    #[arg(long)]
    check: bool,
    /// Frames in the shorter of the two runs that are compared. A multiple of 3,000, because each pass has this many.
    #[arg(long, default_value_t = 30_000)]
    counted: u64,
    /// Added by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

/// The most instructions for a frame: about 5 % above the present cost. That of a header moves by 12 with the address of
/// the stack.
fn regression_limit(work: Work) -> f64 {
    match work {
        Work::DecodeDeliver => 345.0,
        Work::DecodePublish => 335.0,
        Work::DecodeAck => 285.0,
        Work::DecodePlainHeader => 495.0,
        Work::DecodeRichHeader => 540.0,
        Work::ReadRichHeader => 2_540.0,
        Work::DecodeBody => 185.0,
        Work::DecodePlainStream => 340.0,
        Work::DecodeRichStream => 355.0,
        Work::ReadRichStream => 1_180.0,
        Work::EncodePublish => 135.0,
        Work::EncodeDeliver => 270.0,
        Work::EncodeRichHeader => 605.0,
    }
}

fn main() -> Result<ExitCode, Failure> {
    let mut options = amqp_benches::command_line::parse::<Options>();
    if !options.bench {
        options.counted = 3_000;
    }
    measure::find_valgrind()?;
    println!(
        "| for each frame | instructions | target | regression limit | allocations | target |"
    );
    println!("|---|---|---|---|---|---|");
    let mut fine = true;
    for work in Work::value_variants() {
        let load = Load {
            program: env!("CARGO_BIN_EXE_codec-load").into(),
            args: vec![
                "--coder".into(),
                Coder::AmqpCodec.name(),
                "--work".into(),
                work.name(),
            ],
        };
        let count = options.counted;
        let instructions = measure::per_message(count, |count| load.instructions(count))?;
        let allocations = load.run(count)?.allocations;
        let limit = work.max_instructions();
        fine &= allocations == 0 && limit.is_none_or(|limit| instructions <= limit);
        let regression_limit = regression_limit(*work);
        fine &= instructions <= regression_limit;
        println!(
            "| {} | {instructions:.0} | {} | {regression_limit:.0} | {} | 0 |",
            work.name(),
            limit.map_or(String::new(), |limit| format!("{limit:.0}")),
            allocations as f64 / count as f64,
        );
    }
    if !fine {
        println!("\nover a target or a regression limit");
    }
    Ok(if fine || !options.check {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}
