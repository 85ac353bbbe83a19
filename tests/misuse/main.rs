//! What must not compile: mixing the modes of a channel, and what a broker answers by ending the connection.
//!
//! In each program in `cases/`, the lines that end in a comment must get the error that it names,
//! with any compiler. The `.stderr` files have the words of the Rust in `scripts/rust-version`, and
//! `TRYBUILD=overwrite` updates them. With another Rust, other words are only printed, unless
//! `AMQP_STRICT` is 1.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

mod futures;
mod right;

/// Makes the test only compile the programs in this directory.
const COPIES: &str = "AMQP_MISUSE_COPIES";

#[test]
fn misuse_does_not_compile() {
    if let Some(copies) = env::var_os(COPIES) {
        return compile(Path::new(&copies));
    }

    let originals = Path::new("cases");
    let compiled = if wording_is_fatal() {
        compile(originals);
        originals.to_owned()
    } else {
        compile_copies(originals)
    };

    let cases = programs(&compiled);
    assert_eq!(cases.len(), 8, "{cases:?}");
    for case in cases {
        let errors = fs::read_to_string(case.with_extension("stderr")).unwrap();
        assert_named_errors(&case, &errors);
        print_other_wording(&originals.join(case.file_name().unwrap()), &errors);
    }
}

fn wording_is_fatal() -> bool {
    let named = include_str!("../../scripts/rust-version").trim();
    let rustc = Command::new("rustc").arg("--version").output().unwrap();
    let is_named = rustc
        .stdout
        .starts_with(format!("rustc {named}.").as_bytes());
    is_named || env::var("AMQP_STRICT").is_ok_and(|value| value == "1")
}

fn programs(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    paths
        .filter(|path| path.extension().is_some_and(|extension| extension == "rs"))
        .collect()
}

fn compile(directory: &Path) {
    // A case that must pass would make trybuild build the dependencies, instead of checking them.
    trybuild::TestCases::new().compile_fail(directory.join("*.rs"));
}

/// Returns a directory with copies of the programs, and with this compiler's errors for them.
fn compile_copies(originals: &Path) -> PathBuf {
    let copies = Path::new(env!("CARGO_TARGET_TMPDIR")).join("misuse");
    let _ = fs::remove_dir_all(&copies);
    fs::create_dir_all(&copies).unwrap();
    for program in programs(originals) {
        fs::copy(&program, copies.join(program.file_name().unwrap())).unwrap();
    }

    // trybuild takes its mode only from the environment, so this needs a process of its own.
    let run = Command::new(env::current_exe().unwrap())
        .args(["--exact", "misuse_does_not_compile"])
        .env(COPIES, &copies)
        .env("TRYBUILD", "overwrite")
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&run.stderr);
    assert!(run.status.success(), "{said}");
    copies
}

/// Asserts that each line with a comment has the error that it names, and no other line has one.
fn assert_named_errors(case: &Path, errors: &str) {
    let source = fs::read_to_string(case).unwrap();
    let file = case.file_name().unwrap().display();
    let lines: Vec<_> = errors.lines().collect();
    let error_at = |number: usize| {
        let place = format!("{file}:{number}:");
        let mut pairs = lines.windows(2);
        let found = pairs.find(|pair| pair[0].starts_with("error") && pair[1].contains(&place));
        found.map(|pair| pair[0])
    };

    for (number, line) in (1..).zip(source.lines()) {
        let named = line.split_once("; // ").map(|(_, comment)| comment);
        match (named, error_at(number)) {
            (None, None) => {}
            (Some(named), Some(error)) if error.contains(named) => {}
            (named, error) => panic!("{file}:{number}: expected {named:?}, but got {error:?}"),
        }
    }
}

fn print_other_wording(original: &Path, errors: &str) {
    let expected = original.with_extension("stderr");
    // These lines have the path, which differs for a copy.
    let words = |text: &str| -> Vec<String> {
        let lines = text.lines().filter(|line| !line.contains("--> "));
        lines.map(str::to_owned).collect()
    };
    if words(errors) != words(&fs::read_to_string(&expected).unwrap()) {
        eprintln!("In place of {}, this compiler says:", expected.display());
        eprintln!("{errors}");
    }
}
