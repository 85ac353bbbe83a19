//! The two sizes of a heavy check.

/// How much a heavy check asks of the broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Size {
    /// Within the footprint that docs/running-the-broker-tools.md states.
    Small,
    /// Enough to raise an alarm on a small node, or to use up its channels.
    Full,
}

impl Size {
    pub(crate) fn choose<T>(self, small: T, full: T) -> T {
        match self {
            Self::Small => small,
            Self::Full => full,
        }
    }

    /// How many bytes each message of a large backlog has. Both sizes have the same number of
    /// messages, so that a script and a profile fit both.
    pub(crate) fn backlog_body(self) -> usize {
        self.choose(1 << 10, 32 << 10)
    }
}
