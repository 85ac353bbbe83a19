//! The programs for which cargo gives a test no path: examples, and the tools of other packages.

use std::env;
use std::path::PathBuf;

/// Finds a program by its path in the folder of the profile, such as `examples/rpc` in
/// `target/debug`. Returns `None` if the program is not built.
pub fn find(path: &str) -> Option<PathBuf> {
    let file = format!("{path}{}", env::consts::EXE_SUFFIX);
    // Cargo does not promise how deep in that folder a test program lies.
    let test = env::current_exe().ok()?;
    let mut candidates = test.ancestors().map(|folder| folder.join(&file));
    candidates.find(|candidate| candidate.is_file())
}
