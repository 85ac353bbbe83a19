//! Where, and what with.

use std::fs;
use std::process::{Command, Output};

use serde::{Deserialize, Serialize};

use crate::load::Failure;

/// Each lock file, and the packages that are measured in its versions.
const COMPARED: [(&str, &[&str]); 2] = [
    (
        include_str!("../../../Cargo.lock"),
        &["amqp-client", "amqprs", "amq-protocol", "tokio"],
    ),
    (
        include_str!("../../peers/Cargo.lock"),
        &["amqp-client", "bunny-rs", "hopf-amqp", "lapin", "tokio"],
    ),
];

/// A machine, as far as it matters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Machine {
    /// The processor's model.
    pub processor: String,
    /// How many of them.
    pub cores: usize,
    /// The kernel's name and version.
    pub kernel: String,
}

impl Machine {
    pub(super) fn this() -> Result<Machine, Failure> {
        let processors = fs::read_to_string("/proc/cpuinfo")?;
        let model = processors
            .lines()
            .find_map(|line| line.strip_prefix("model name")?.split_once(": "))
            .map_or("unknown", |(_, model)| model);
        let release = fs::read_to_string("/proc/sys/kernel/osrelease")?;
        // What comes behind the version says who built it.
        let version = release.trim().split('-').next().unwrap_or_default();
        Ok(Machine {
            processor: model.into(),
            cores: std::thread::available_parallelism()?.get(),
            kernel: format!("Linux {version}"),
        })
    }
}

/// The state of the source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Commit {
    /// The abbreviated hash.
    pub id: String,
    /// Whether the tree differs from it outside `benches/results`.
    pub has_changes: bool,
}

impl Commit {
    /// Of the tree in which this program was built. `None` without git or a repository.
    pub(super) fn current() -> Option<Commit> {
        Some(Commit {
            id: git(&["rev-parse", "--short=8", "HEAD"])?,
            has_changes: !git(&["status", "--porcelain", "--", "..", ":!results"])?.is_empty(),
        })
    }
}

/// What git prints in the directory of this package.
fn git(args: &[&str]) -> Option<String> {
    let output: Output = Command::new("git")
        .args(args)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .ok()?;
    let text: String = String::from_utf8_lossy(&output.stdout).trim().into();
    output.status.success().then_some(text)
}

/// Of what is compared, from the lock file this program was built with.
pub(super) fn versions() -> Result<Vec<(String, String)>, Failure> {
    #[derive(Deserialize)]
    struct Lock {
        package: Vec<Package>,
    }
    #[derive(Deserialize)]
    struct Package {
        name: String,
        version: String,
        source: Option<String>,
    }
    let mut packages: Vec<Package> = Vec::new();
    for (text, names) in COMPARED {
        let mut lock: Lock = toml::from_str(text)?;
        lock.package
            .retain(|package| names.contains(&&*package.name));
        packages.append(&mut lock.package);
    }
    let mut versions: Vec<(String, String)> = packages
        .into_iter()
        .map(|package| match (&*package.name, package.source) {
            ("amqp-client", Some(_)) => ("CloudAMQP's amqp-client".into(), package.version),
            _ => (package.name, package.version),
        })
        .collect();
    versions.sort();
    versions.dedup();
    let rustc = Command::new("rustc").arg("--version").output()?.stdout;
    let rustc = String::from_utf8_lossy(&rustc);
    let version = rustc.split(' ').nth(1).unwrap_or("unknown");
    versions.push(("rustc".into(), version.into()));
    Ok(versions)
}
