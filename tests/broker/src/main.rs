//! The in-memory broker as a program, for tests in any language. docs/broker-program.md is its manual.

mod json;
mod program;

use std::io::{self, Write as _};
use std::process::ExitCode;

use program::{Task, say, without_uri};

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let done = match Task::from_command_line() {
        Ok(Task::Run(options)) => program::run(options).await,
        Ok(Task::Print(text)) => {
            writeln!(io::stdout(), "{text}").map_err(|error| error.to_string())
        }
        Err(error) => {
            say(&format!(
                "{}\nTry --help.",
                json::printable(&without_uri(error.to_string()))
            ));
            return ExitCode::from(2);
        }
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            say(&without_uri(error));
            ExitCode::FAILURE
        }
    }
}
