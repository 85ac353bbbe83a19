//! The series of RabbitMQ, and the features that each has.

use std::fmt;

/// A series of RabbitMQ, at one of its patch releases.
///
/// The patch counts only for what came with 4.3.7 or later. In all other rules, a series stands for
/// its newest patch. A series before 3.10 has the rules of 3.10, and one after 4.4 those of 4.4.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Series {
    pub major: u32,
    pub minor: u32,
    pub patch: u32,
}

impl Series {
    pub(crate) const V3_11: Self = Self::new(3, 11);
    pub(crate) const V3_12: Self = Self::new(3, 12);
    pub(crate) const V3_13: Self = Self::new(3, 13);
    pub(crate) const V4_0: Self = Self::new(4, 0);
    pub(crate) const V4_2: Self = Self::new(4, 2);
    pub(crate) const V4_3: Self = Self::new(4, 3);
    pub(crate) const V4_4: Self = Self::new(4, 4);
    /// The last series whose rules we know.
    pub(crate) const NEWEST: Self = Self::V4_4;

    /// The first release of a series.
    pub(crate) const fn new(major: u32, minor: u32) -> Self {
        Self {
            major,
            minor,
            patch: 0,
        }
    }

    /// Reads a version such as `4.3.6`, `5.0.0-rc.1` or `4.3`.
    pub(crate) fn of_version(version: &str) -> Option<Self> {
        let parts = version.split(['.', '-', '+']);
        let mut numbers = parts.map(|number| number.parse().ok());
        let series = Self::new(numbers.next()??, numbers.next()??);
        Some(series.at_patch(numbers.next().flatten().unwrap_or(0)))
    }

    pub(crate) const fn at_patch(self, patch: u32) -> Self {
        Self { patch, ..self }
    }

    /// For comparing two series, whatever their patches are.
    pub(crate) const fn first_release(self) -> Self {
        self.at_patch(0)
    }

    /// Whether this release has what came with these patches of 4.3 and of 4.4.
    fn is_since(self, patch_of_4_3: u32, patch_of_4_4: u32) -> bool {
        (Self::V4_3.at_patch(patch_of_4_3)..Self::V4_4).contains(&self)
            || self >= Self::V4_4.at_patch(patch_of_4_4)
    }

    pub(super) fn numbers(self) -> (u32, u32) {
        (self.major, self.minor)
    }

    /// Whether a policy can mirror classic queues.
    pub(crate) fn has_mirroring(self) -> bool {
        self < Self::V4_0
    }

    /// Whether a node can keep its metadata in Mnesia, which some plugins need.
    pub(crate) fn has_mnesia(self) -> bool {
        self < Self::V4_3
    }

    /// Whether the node's `consumer_timeout` applies to classic queues (`rabbit_channel`).
    pub(crate) fn times_out_classic_consumers(self) -> bool {
        self < Self::V4_3
    }

    /// Whether the failures that a dead letter brings along count towards the delivery limit of its
    /// next queue (`rabbit_fifo`).
    pub(crate) fn limits_inherited_failures(self) -> bool {
        self >= Self::V4_3
    }

    /// Whether a topic exchange refuses a binding with this key. The limit came with 4.3.5, and no
    /// patch of 4.2 has it (`rabbit_exchange_type_topic`).
    pub(crate) fn refuses_binding_key(self, key: &str) -> bool {
        const HASH_WORDS_MAX: usize = 2;
        self >= Self::V4_3 && key.split('.').filter(|word| *word == "#").count() > HASH_WORDS_MAX
    }

    /// Whether a channel's unwritten replies can cost the connection (`rabbit_channel`).
    pub(crate) fn limits_pending_replies(self) -> bool {
        self >= Self::V4_4.at_patch(1)
    }

    /// Whether the definition of a policy has a largest size (`rabbit_policy`).
    pub(super) fn limits_size_of_definition(self) -> bool {
        self >= Self::V4_4.at_patch(1)
    }

    /// Whether the segments of a stream have a smallest size (`rabbit_policies`).
    pub(super) fn refuses_small_segments(self) -> bool {
        self.is_since(8, 1)
    }

    /// The most bytes that the pattern of a policy or a permission can have. The first limit came
    /// with 4.2.8 and 4.3.2 (`rabbit_re`).
    pub(crate) fn pattern_bytes_max(self) -> Option<usize> {
        match self.is_since(8, 1) {
            true => Some(4096),
            false => (self >= Self::V4_2).then_some(1024),
        }
    }

    /// Whether a user's connections end when its permissions change
    /// (`rabbit_auth_backend_internal`).
    pub(crate) fn closes_on_changed_permissions(self) -> bool {
        self.is_since(9, 2)
    }

    /// Whether the dead-letter key of a new queue needs the topic permission to write
    /// (`rabbit_channel`).
    pub(crate) fn authorizes_dead_letter_key(self) -> bool {
        self.is_since(8, 1)
    }

    /// Whether the time in which a node is down counts towards the expiry of a classic queue
    /// (`rabbit_amqqueue_process`).
    pub(crate) fn expires_across_restart(self) -> bool {
        self.is_since(7, 0)
    }

    /// Whether a node has the setting `consumer_timeout_response` (`rabbit_channel`).
    pub(crate) fn has_consumer_timeout_response(self) -> bool {
        self.is_since(7, 0)
    }

    /// Whether a stream stores a message without its decimal headers (`mc_amqpl`).
    pub(crate) fn streams_drop_decimals(self) -> bool {
        self.is_since(8, 1)
    }

    /// Whether an import skips a binding to a missing queue whose name begins with `amq.`
    /// (`rabbit_definitions`).
    pub(crate) fn skips_bindings_to_reserved_queues(self) -> bool {
        self.is_since(8, 1)
    }

    /// Whether a declaration is refused if this integer argument is a double or a string. The
    /// answer is for the types of queue that take the argument (`rabbit_amqqueue`).
    pub(crate) fn checks_type_of(self, argument: &str) -> bool {
        match argument {
            "x-expires"
            | "x-message-ttl"
            | "x-max-length"
            | "x-max-length-bytes"
            | "x-max-in-memory-length"
            | "x-max-in-memory-bytes"
            | "x-max-priority"
            | "x-queue-version"
            | "x-quorum-initial-group-size"
            | "x-initial-cluster-size"
            | "x-stream-max-segment-size-bytes" => true,
            "x-stream-filter-size-bytes" => self >= Self::V4_2,
            "x-consumer-timeout" | "x-consumer-disconnected-timeout" => self >= Self::V4_3,
            _ => false,
        }
    }
}

impl fmt::Display for Series {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.major, self.minor)
    }
}

/// Whether this key of a policy is about the mirroring of classic queues.
pub(crate) fn is_mirroring_key(key: &str) -> bool {
    matches!(
        key,
        "ha-mode"
            | "ha-params"
            | "ha-sync-mode"
            | "ha-sync-batch-size"
            | "ha-promote-on-shutdown"
            | "ha-promote-on-failure"
    )
}

/// Whether each series has this type of exchange without a plugin.
pub(crate) fn is_standard_exchange_type(name: &str) -> bool {
    matches!(name, "direct" | "fanout" | "topic" | "headers")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_sort_by_number() {
        assert!(Series::new(3, 9) < Series::V3_13 && Series::V3_13 < Series::V4_0);
        assert_eq!(Series::V3_13.to_string(), "3.13");
    }

    #[test]
    fn a_version_names_its_series_and_its_patch() {
        let cases = [
            ("4.3.6", Some(Series::V4_3.at_patch(6))),
            ("4.4.12+3.gabc", Some(Series::V4_4.at_patch(12))),
            ("5.0.0-rc.1", Some(Series::new(5, 0))),
            ("4.3", Some(Series::V4_3)),
            ("4", None),
            ("4.x", None),
        ];
        for (version, expected) in cases {
            assert_eq!(Series::of_version(version), expected, "{version}");
        }
    }

    #[test]
    fn mirroring_ends_with_4_0_and_mnesia_with_4_3() {
        assert!(Series::V3_13.has_mirroring() && !Series::V4_0.has_mirroring());
        assert!(Series::V4_2.has_mnesia() && !Series::V4_3.has_mnesia());
    }

    #[test]
    fn three_hash_words_are_refused_from_4_3() {
        let cases = [
            (Series::V4_2, "#.#.#", false),
            (Series::V4_3, "#.#.#", true),
            (Series::V4_3, "#.a.#.b.#", true),
            (Series::V4_3, "#.a.#", false),
            (Series::V4_3, "#.#.a#.##", false),
            (Series::new(5, 0), "#.#.#", true),
        ];
        for (series, key, expected) in cases {
            assert_eq!(series.refuses_binding_key(key), expected, "{series} {key}");
        }
    }

    #[test]
    fn some_integer_arguments_are_not_checked() {
        let cases = [
            (Series::V3_13, "x-message-ttl", true),
            (Series::V4_2, "x-consumer-timeout", false),
            (Series::V4_3, "x-consumer-timeout", true),
            (Series::V4_3, "x-delivery-limit", false),
            (Series::V4_3, "x-delayed-retry-min", false),
        ];
        for (series, argument, expected) in cases {
            let checks = series.checks_type_of(argument);
            assert_eq!(checks, expected, "{series} {argument}");
        }
    }
}
