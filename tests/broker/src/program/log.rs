//! Writes the broker's events to standard error, one line each.
//!
//! Users of the library build what the program depends on, so this does without `tracing-subscriber`.

use std::fmt;
use std::io::{self, Write as _};
use std::time::UNIX_EPOCH;

use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::json::printable;

pub(super) enum Log {
    Everything,
    /// Only the warnings about definitions, which come before the broker is ready.
    Definitions,
}

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let is_wanted: bool = match self {
            Self::Everything => *metadata.level() <= Level::INFO,
            Self::Definitions => metadata.target() == "amqp_broker::definitions",
        };
        metadata.is_event() && is_wanted
    }

    fn event(&self, event: &Event<'_>) {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let (hours, minutes, seconds) = (
            now.as_secs() / 3600 % 24,
            now.as_secs() / 60 % 60,
            now.as_secs() % 60,
        );
        let mut line = format!(
            "{hours:02}:{minutes:02}:{seconds:02}.{:03}Z",
            now.subsec_millis()
        );
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            line += &match field.name() {
                "message" => format!(" {value:?}"),
                name => format!(" {name}={value:?}"),
            };
        });
        // There is nowhere to report that this failed.
        let _ = writeln!(io::stderr(), "{}", printable(&line));
    }

    // Spans are not enabled.
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
