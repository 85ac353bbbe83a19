use std::fmt;
use std::path::{Path, PathBuf};

/// A series of RabbitMQ releases that the project is tested with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Version {
    /// 3.10, from Debian 12.
    V3_10,
    /// 4.0, from Debian 13.
    V4_0,
    /// 4.3, from Debian's testing. If only 4.4 is installed, it takes the place of 4.3.
    V4_3,
}

impl Version {
    /// The versions that live tests run against.
    pub fn all() -> &'static [Self] {
        &[Self::V3_10, Self::V4_0, Self::V4_3]
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::V3_10 => "3.10",
            Self::V4_0 => "4.0",
            Self::V4_3 => "4.3",
        }
    }

    /// The series that a node of this version runs by default. Debian's testing has only one
    /// series at a time, so `scripts/setup testing` installs either 4.3 or 4.4.
    pub(super) fn default_series(self) -> &'static str {
        let is_installed = |series| Install::find(series).is_ok();
        match self {
            Self::V4_3 if !is_installed("4.3") && is_installed("4.4") => "4.4",
            Self::V3_10 | Self::V4_0 | Self::V4_3 => self.name(),
        }
    }

    /// The series that a node of this version runs: its default, unless `AMQP_RABBITMQ` names an
    /// optional series that counts as this version.
    pub(super) fn series(self) -> &'static str {
        let chosen = std::env::var("AMQP_RABBITMQ").unwrap_or_default();
        OPTIONAL
            .into_iter()
            .find(|&(series, version)| series == chosen && version == self)
            .map_or_else(|| self.default_series(), |(series, _)| series)
    }
}

/// The series that are no [`Version`], each with the version whose settings and commands it takes.
pub(super) const OPTIONAL: [(&str, Version); 4] = [
    ("3.13", Version::V4_0),
    ("4.1", Version::V4_0),
    ("4.2", Version::V4_0),
    ("4.4", Version::V4_3),
];

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// This version of RabbitMQ is missing; `scripts/setup` installs it.
#[derive(Debug, thiserror::Error)]
#[error(
    "there is no RabbitMQ {series} in {}: run `scripts/setup` with the argument {} in the repository's root",
    directory.display(),
    self.setup_argument()
)]
pub struct NotInstalled {
    series: &'static str,
    directory: PathBuf,
}

impl NotInstalled {
    fn setup_argument(&self) -> &'static str {
        match self.series {
            "4.3" => "testing",
            series => series,
        }
    }
}

/// A RabbitMQ and its Erlang, extracted by `scripts/extract-broker`.
#[derive(Debug, Clone)]
pub(super) struct Install {
    pub(super) series: &'static str,
    tree: PathBuf,
}

impl Install {
    pub(super) fn find(series: &'static str) -> Result<Self, NotInstalled> {
        // As in scripts/setup, a relative directory is relative to the root of the repository.
        let root = Path::new(env!("CARGO_MANIFEST_DIR"))
            .parent()
            .expect("the crate is in the repository");
        let brokers =
            std::env::var_os("AMQP_BROKERS_DIR").unwrap_or_else(|| "target/brokers".into());
        let tree = root.join(brokers).join(series);
        if tree.join("complete").exists() {
            return Ok(Self { series, tree });
        }
        Err(NotInstalled {
            series,
            directory: tree,
        })
    }

    pub(super) fn erl(&self) -> PathBuf {
        self.tree.join("bin/erl")
    }

    pub(super) fn rabbitmqctl(&self) -> PathBuf {
        self.tree.join("bin/rabbitmqctl")
    }

    pub(super) fn erl_call(&self) -> PathBuf {
        self.tree.join("usr/lib/erlang/bin/erl_call")
    }

    /// The directories in which a node looks for plugins. Without `all` there are only the broker's own parts, and the
    /// node starts twice as fast.
    pub(super) fn plugins(&self, all: bool) -> PathBuf {
        self.tree.join(if all { "plugins" } else { "core" })
    }
}
