//! The bugs of RabbitMQ 4.3 and 4.4 that the broker in memory does not copy.
//!
//! A kind alone would also cover other faults: `messages:prefetch+same-tag` covers each loss in a
//! sequence with those features. So each bug also has a test of what the brokers have answered.

use std::collections::BTreeSet;

use amqp_broker::Version::{self, V4_3, V4_4};

use super::difference::Difference;
use super::seen::{Role, Seen};
use super::sequence::QueueType;
use crate::difference::kind::Kind;

/// A stream drops a `reply-to` of this many bytes.
const LONG_REPLY_TO: u64 = 248;

struct Bug {
    text: &'static str,
    /// The series of RabbitMQ on which it has been seen.
    series: &'static [Version],
    /// It shows as one of these kinds, or as a narrower one.
    kinds: &'static [&'static str],
    fits: fn(&Evidence<'_>) -> bool,
}

/// docs/broker-bugs.md has the shortest sequence of each.
const BUGS: [Bug; 11] = [
    Bug {
        text: "a consumer is served with the priority of a cancelled one with its tag",
        series: &[V4_3, V4_4],
        kinds: &["order:quorum+same-tag+x-priority"],
        fits: |evidence| {
            evidence.difference.place == Some(QueueType::Quorum) && evidence.swaps_with_reused_tag()
        },
    },
    Bug {
        text: "a consumer with the tag of a cancelled one gets more than its prefetch",
        series: &[V4_3, V4_4],
        kinds: &["messages:prefetch+same-tag", "order:prefetch+same-tag"],
        fits: |evidence| evidence.favours_reused_tag() || evidence.swaps_with_reused_tag(),
    },
    Bug {
        text: "541 if a channel has used a queue whose name a queue of another type has now",
        series: &[V4_3, V4_4],
        kinds: &["internal-error:new-type"],
        fits: |evidence| evidence.is_541(),
    },
    Bug {
        text: "541 if a message with a decimal in a header reaches a stream",
        series: &[V4_3],
        kinds: &["internal-error:decimals+stream"],
        fits: |evidence| evidence.is_541() && evidence.model_streams_a_decimal(),
    },
    Bug {
        text: "541 if the text of a refusal has more than 255 bytes after it is cut",
        series: &[V4_3, V4_4],
        kinds: &["internal-error:long-name"],
        fits: |evidence| {
            let is_cut = evidence.expected().contains("ο...");
            evidence.is_541() && evidence.model.has(Role::Refusal) && is_cut
        },
    },
    Bug {
        text: "541 if a queue is declared again with a decimal as its type",
        series: &[V4_3, V4_4],
        kinds: &["internal-error:queue.declare"],
        fits: |evidence| {
            evidence.is_541() && evidence.last_move().contains(r#""x-queue-type"=Decimal"#)
        },
    },
    Bug {
        text: "a channel cannot find its own reply address",
        series: &[V4_3, V4_4],
        kinds: &["answer:queue.declare+reply-address"],
        fits: |evidence| {
            evidence.found().contains("no queue 'REPLY-ADDRESS'")
                && evidence.expected().contains("queue.declare-ok")
        },
    },
    Bug {
        text: "a commit succeeds if a full quorum queue refuses a message that a classic one refuses too",
        series: &[V4_3, V4_4],
        kinds: &["answer:quorum+transactions+tx.commit+x-overflow"],
        fits: |evidence| {
            evidence.found().ends_with(" gets tx.commit-ok")
                && evidence.expected().ends_with("partial tx completion")
                && evidence.has_refusing_quorum_queue()
        },
    },
    Bug {
        text: "a stream drops a long reply-to",
        series: &[V4_3, V4_4],
        kinds: &["property:reply-to+stream"],
        fits: |evidence| {
            evidence.is_read_from_stream()
                && evidence.found().ends_with(" without reply-to")
                && number_after("... (", evidence.expected()) >= Some(LONG_REPLY_TO)
        },
    },
    Bug {
        text: "a stream changes a timestamp that overflows in milliseconds",
        series: &[V4_3, V4_4],
        kinds: &["property:stream+timestamp"],
        fits: |evidence| {
            evidence.is_read_from_stream()
                && number_after("timestamp = ", evidence.found()).is_some()
                && number_after("timestamp = ", evidence.expected()) > Some(u64::MAX / 1000)
        },
    },
    Bug {
        text: "the refusal of a queue type that is not UTF-8 shows its reason as numbers",
        series: &[V4_3, V4_4],
        kinds: &["reply-text:queue.declare"],
        fits: |evidence| {
            evidence.last_move().contains(r#""x-queue-type"="\xff"#)
                && evidence.found().contains("invalid arg 'x-queue-type'")
                && number_after(": [", evidence.found()).is_some()
        },
    },
];

/// Whether the broker with this name is the RabbitMQ that `like` imitates, and has known bugs.
pub(crate) fn has_bugs(name: &str, like: Version) -> bool {
    name.starts_with(&format!("RabbitMQ {like}."))
        && BUGS.iter().any(|bug| bug.series.contains(&like))
}

/// The bug that explains a difference between this series of RabbitMQ and the broker in memory. The
/// views are theirs of the last move, in that order.
pub(super) fn bug(
    series: Version,
    difference: &Difference,
    [rabbitmq, model]: [&Seen; 2],
) -> Option<&'static str> {
    let evidence = Evidence {
        difference,
        rabbitmq,
        model,
    };
    let narrowest = difference.narrowest_kind();
    let covers = |kind: &&str| kind.parse().is_ok_and(|kind: Kind| kind.covers(&narrowest));
    let explains = |bug: &&Bug| {
        bug.series.contains(&series) && bug.kinds.iter().any(covers) && (bug.fits)(&evidence)
    };
    BUGS.iter().find(explains).map(|bug| bug.text)
}

struct Evidence<'a> {
    difference: &'a Difference,
    rabbitmq: &'a Seen,
    /// The broker in memory.
    model: &'a Seen,
}

impl Evidence<'_> {
    /// RabbitMQ's answer.
    fn found(&self) -> &str {
        &self.difference.answers[0]
    }

    /// The model's answer.
    fn expected(&self) -> &str {
        &self.difference.answers[1]
    }

    fn last_move(&self) -> &str {
        self.difference.moves.last().map_or("", String::as_str)
    }

    fn has_move(&self, part: &str) -> bool {
        self.difference.moves.iter().any(|text| text.contains(part))
    }

    /// A silence or a dropped connection is of the same class, but is no known bug.
    fn is_541(&self) -> bool {
        self.rabbitmq.has(Role::InternalError)
            && !self.rabbitmq.has(Role::Outage)
            && !self.model.has(Role::InternalError)
    }

    fn has_refusing_quorum_queue(&self) -> bool {
        self.difference.moves.iter().any(|text| {
            text.contains(r#""x-queue-type"="quorum""#)
                && text.contains(r#""x-overflow"="reject-publish""#)
        })
    }

    /// The watcher reads every stream, and no other queue.
    fn model_streams_a_decimal(&self) -> bool {
        let lanes = self.model.lanes.iter();
        let watched = lanes.filter(|(lane, _)| lane.starts_with("watcher's "));
        let events = watched.flat_map(|(_, events)| events);
        let mut values = events.flat_map(|event| event.details.values());
        values.any(|value| value.starts_with("Decimal"))
    }

    fn is_read_from_stream(&self) -> bool {
        let lane = self.found().split(" gets ").next().unwrap_or_default();
        Consumer::of(lane).is_some_and(|Consumer { queue, .. }| {
            self.has_move(&format!("watcher: basic.consume queue={queue:?}"))
        })
    }

    /// A consumer with a reused tag gets more, and no message is missing or comes twice.
    fn favours_reused_tag(&self) -> bool {
        let gets_more = |lane: &&str| {
            let [found, expected] = [self.rabbitmq, self.model].map(|seen| messages(seen, lane));
            found.len() > expected.len() && BTreeSet::from_iter(&found).len() == found.len()
        };
        self.lanes_with_reused_tags().iter().any(gets_more)
            && delivered_or_ready(self.rabbitmq) >= delivered_or_ready(self.model)
    }

    /// The same messages are delivered, but a consumer with a reused tag gets another share.
    fn swaps_with_reused_tag(&self) -> bool {
        let [found, expected] = [self.rabbitmq, self.model].map(|seen| {
            let deliveries = seen.texts(&[Role::Message]).into_iter();
            let mut texts = Vec::from_iter(deliveries.map(|(_, text)| text));
            texts.sort_unstable();
            (texts, delivered_or_ready(seen))
        });
        let has_other_share = |lane: &&str| {
            let share = |seen| BTreeSet::from_iter(messages(seen, lane));
            share(self.rabbitmq) != share(self.model)
        };
        found == expected && self.lanes_with_reused_tags().iter().any(has_other_share)
    }

    /// The consumers of this move whose client has cancelled another one with the same tag.
    fn lanes_with_reused_tags(&self) -> Vec<&str> {
        let is_reused = |lane: &&str| {
            Consumer::of(lane).is_some_and(|Consumer { client, tag, .. }| {
                self.has_move(&format!("{client}: basic.cancel consumer_tag={tag:?}"))
            })
        };
        let lanes = self.rabbitmq.lanes.keys().chain(self.model.lanes.keys());
        lanes.map(String::as_str).filter(is_reused).collect()
    }
}

/// The parts of a lane such as `A's consumer c00 of q0`.
struct Consumer<'a> {
    client: &'a str,
    tag: &'a str,
    queue: &'a str,
}

impl<'a> Consumer<'a> {
    fn of(lane: &'a str) -> Option<Self> {
        let (client, rest) = lane.split_once("'s consumer ")?;
        let (tag, queue) = rest.split_once(" of ")?;
        Some(Self { client, tag, queue })
    }
}

fn messages<'a>(seen: &'a Seen, lane: &str) -> Vec<&'a str> {
    let all = seen.texts(&[Role::Message]).into_iter();
    all.filter_map(|(own, text)| (own == lane).then_some(text))
        .collect()
}

fn delivered_or_ready(seen: &Seen) -> u64 {
    let ready = seen.counts.values().filter_map(|counts| counts.ready);
    seen.texts(&[Role::Message]).len() as u64 + ready.map(u64::from).sum::<u64>()
}

/// The number that follows the last `mark` in the text.
fn number_after(mark: &str, text: &str) -> Option<u64> {
    let (_, rest) = text.rsplit_once(mark)?;
    let digits = rest.split(|char: char| !char.is_ascii_digit()).next()?;
    digits.parse().ok()
}
