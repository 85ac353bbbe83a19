//! The copy of a failed message, for a retry queue, the parked queue or a replay. Pure.

use std::collections::BTreeSet;

use amqp_codec::basic::Properties;
use amqp_codec::{EncodeError, ShortStr, Table};

use super::original_route;
use crate::client::consume::build_copy::{self, Target};
use crate::client::publish::failure::FailureReason;
use crate::error::UsageError;
use crate::message::Message;
use crate::proto;

/// The header that is set on a parked message if some of its sender's headers were dropped.
const HEADERS_DROPPED: &str = "x-headers-dropped";

/// The header until whose time a quorum queue of RabbitMQ 4.4 holds a message back.
const DELIVERY_TIME: &str = "x-opt-delivery-time";

pub(in crate::client) fn of(delivery: &proto::Delivery) -> Message {
    build_copy::of(delivery, Target::OtherQueue)
        // A quorum queue or stream keeps even a transient message on disk. A classic queue would not.
        .persistent()
        // RabbitMQ before 4.0 could see a cycle when the copy leaves its retry queue, and drop it.
        .without_header("x-death")
        .without_header(original_route::OFFSET)
        // The sender's time was meant for the first queue. A quorum queue would hide the copy.
        .without_header(DELIVERY_TIME)
}

/// A copy that gives up headers until it can be published.
pub(super) struct Trimmed {
    without_headers: Message,
    /// `None` if the headers cannot be decoded, so that none is kept.
    headers: Option<Table<'static>>,
    /// The size and the name of each header that is kept, the largest last.
    kept: Vec<(usize, ShortStr<'static>)>,
    dropped: BTreeSet<ShortStr<'static>>,
}

impl Trimmed {
    /// Drops only the headers that cannot be published at any size.
    pub(super) fn new(copy: &Message) -> Self {
        let properties = Properties {
            headers: None,
            ..copy.properties()
        };
        let decoded = copy.headers_checked().ok();
        let headers = decoded.map(|headers| headers.unwrap_or_default().into_owned());

        let mut kept = Vec::new();
        let mut dropped = BTreeSet::new();
        for (name, value) in headers.iter().flatten() {
            let name = name.into_owned();
            if value.has_non_finite() {
                dropped.insert(name);
            } else {
                let entry = Table::from_iter([(name.clone(), value)]);
                kept.push((entry.as_bytes().len(), name));
            }
        }
        kept.sort_by_key(|(size, _)| *size);

        Trimmed {
            without_headers: Message::with_properties(copy.body().clone(), &properties),
            headers,
            kept,
            dropped,
        }
    }

    pub(super) fn is_whole(&self) -> bool {
        self.headers.is_some() && self.dropped.is_empty()
    }

    pub(super) fn message(&self) -> Message {
        let headers = self.headers.iter().flatten();
        let kept = Table::from_iter(headers.filter(|(name, _)| !self.dropped.contains(name)));
        let message = self.without_headers.clone().headers(kept);
        match self.is_whole() {
            true => message,
            false => message.header(HEADERS_DROPPED, true),
        }
    }

    /// Drops the largest headers, as far as the last [`message`](Self::message) has exceeded a
    /// frame. Returns `false` if that cannot help.
    pub(super) fn shrink_after(&mut self, refusal: &FailureReason) -> bool {
        let FailureReason::Invalid(UsageError::Encode(EncodeError::FrameTooLarge {
            size,
            frame_max,
        })) = refusal
        else {
            return false;
        };
        let mut excess = size.saturating_sub((*frame_max).into());
        let before = self.kept.len();
        while excess > 0
            && let Some((size, name)) = self.kept.pop()
        {
            excess = excess.saturating_sub(size as u64);
            self.dropped.insert(name);
        }
        self.kept.len() < before
    }
}
