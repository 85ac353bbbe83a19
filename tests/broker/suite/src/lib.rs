//! Where the in-memory broker differs from RabbitMQ's own profiles by design.

use amqp_broker::Version;
use amqp_conformance::profile::Deviation;
use amqp_conformance::{Profile, checks};
// Only the test `foreign` uses these, but a dev-dependency cannot be optional.
#[cfg(feature = "foreign")]
use {amqprs as _, async_trait as _, futures_util as _, lapin as _};

/// Most of these send what no working client sends, and RabbitMQ answers with a crash or another code than the
/// specification's. The in-memory broker passes them.
const PASSES: &[&str] = &[
    "channel.close/open-before-close-ok-ignored",
    "field-table/arguments-of-unknown-type-refused",
    "field-table/array-beyond-the-table-refused",
    "field-table/key-without-value-refused",
    "field-table/string-beyond-the-table-refused",
    "field-table/unknown-type-refused",
    "field-table/value-cut-off-refused",
    "framing/body-on-channel-0",
    "framing/header-on-channel-0",
    "framing/unknown-class",
    "framing/unknown-method",
    "handshake/channel-before-open",
    "handshake/server-properties-named",
    "handshake/tune-ok-twice",
    "limits/reply-text-about-255-octets-of-utf-8",
    "properties/flag-without-value-refused",
    "properties/octets-after-the-last-refused",
    "properties/string-beyond-the-frame-refused",
    "properties/table-beyond-the-frame-refused",
];

/// A check, and what is found instead.
type Differences = &'static [(&'static str, &'static str)];

/// The field type `U` is unknown, as in RabbitMQ, but that is a syntax error and no crash.
const DIFFERS: Differences = &[(
    "field-table/signed-16-by-the-grammar",
    "connection.close 502",
)];

/// The profiles of 4.3 and 4.4 are those of a node which permits transient queues. The in-memory broker refuses them, as a node
/// with the default settings does.
const NO_TRANSIENT_QUEUES: Differences =
    &[("queue.declare/transient-answered", "connection.close 541")];

/// The profile of this RabbitMQ, with the listed differences.
pub fn profile(version: Version) -> Profile {
    let (name, differences) = match version {
        Version::V4_0 => ("rabbitmq-4.0", DIFFERS.to_vec()),
        Version::V4_4 => ("rabbitmq-4.4", [DIFFERS, NO_TRANSIENT_QUEUES].concat()),
        _ => ("rabbitmq-4.3", [DIFFERS, NO_TRANSIENT_QUEUES].concat()),
    };
    let theirs = Profile::load(name, &checks::all()).expect("a built-in profile");
    let shared = theirs.deviations().iter().filter(|it| {
        let check = it.check.as_str();
        !PASSES.contains(&check) && differences.iter().all(|(listed, _)| *listed != check)
    });
    let own = differences.iter().map(|&(check, instead)| Deviation {
        check: check.to_owned(),
        instead: vec![instead.to_owned()],
        reason: "differs by design".to_owned(),
    });
    Profile::new(
        "amqp-broker".to_owned(),
        shared.cloned().chain(own).collect(),
    )
    .with_newer_checks()
}
