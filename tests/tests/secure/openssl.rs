//! Runs the openssl program.

use std::path::Path;
use std::process::Command;

/// Returns whether it has succeeded, and all that it has printed.
pub(crate) fn try_run(directory: &Path, arguments: &str) -> (bool, String) {
    let output = Command::new("openssl")
        .args(arguments.split_whitespace())
        .current_dir(directory)
        .output()
        .expect("scripts/setup installs openssl");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.success(), text)
}

pub(crate) fn run(directory: &Path, arguments: &str) -> String {
    let (succeeded, text) = try_run(directory, arguments);
    assert!(succeeded, "openssl {arguments}: {text}");
    text
}
