//! The series of RabbitMQ, and the features that each has.

use std::fmt;

/// A series of RabbitMQ, which stands for its newest patch.
///
/// A series before 3.10 has the rules of 3.10, and one after 4.3 those of 4.3.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Series {
    pub major: u32,
    pub minor: u32,
}

impl Series {
    pub(crate) const V3_11: Self = Self::new(3, 11);
    pub(crate) const V3_12: Self = Self::new(3, 12);
    pub(crate) const V3_13: Self = Self::new(3, 13);
    pub(crate) const V4_0: Self = Self::new(4, 0);
    pub(crate) const V4_2: Self = Self::new(4, 2);
    pub(crate) const V4_3: Self = Self::new(4, 3);
    /// The last series whose rules we know.
    pub(crate) const NEWEST: Self = Self::V4_3;

    pub(crate) const fn new(major: u32, minor: u32) -> Self {
        Self { major, minor }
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
