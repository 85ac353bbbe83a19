//! Checks that the codec builds without std, and that it has only the expected dependencies.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Output};

fn cargo(arguments: &[&str]) -> Output {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    Command::new(cargo)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .args(arguments)
        .output()
        .unwrap()
}

/// Runs `cargo check` on the crate in `no-std-check`. A check is faster than a build, and is enough to detect a
/// dependency on std.
fn build_check(extra_arguments: &[&str]) -> Output {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).join("no-std-check");
    let target = target.to_str().unwrap();
    let mut arguments = vec![
        "check",
        "--locked",
        "--manifest-path",
        "no-std-check/Cargo.toml",
    ];
    arguments.extend(["--target-dir", target]);
    arguments.extend(extra_arguments);
    cargo(&arguments)
}

#[test]
fn builds_without_std() {
    let output = build_check(&[]);
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    // To prove that the check detects std, enable std. The check must now fail, because std defines a second panic
    // handler.
    let output = build_check(&["--features", "std"]);
    let messages = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{messages}");
    assert!(messages.contains("panic_impl"), "{messages}");
}

#[test]
fn has_only_the_allowed_dependencies() {
    let allowed = BTreeSet::from([
        "amqp-codec",
        "bytes",
        "nom",
        "memchr",
        "thiserror",
        // A procedural macro and its dependencies. They only run in the compiler.
        "thiserror-impl",
        "proc-macro2",
        "quote",
        "syn",
        "unicode-ident",
    ]);
    let output = cargo(&[
        "tree",
        "--offline",
        "--edges",
        "normal",
        "--prefix",
        "none",
        "--format",
        "{p}",
        "--no-dedupe",
    ]);
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let tree = String::from_utf8(output.stdout).unwrap();
    let found: BTreeSet<_> = tree
        .lines()
        .filter_map(|line| line.split_whitespace().next())
        .collect();
    assert_eq!(found, allowed);
}
