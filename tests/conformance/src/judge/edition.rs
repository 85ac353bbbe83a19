//! The editions of the suite. A profile names its edition, and so says which checks existed when it
//! was written.
//!
//! A check that is added, or that may judge the same broker differently, needs a new edition.

/// The edition of this program.
pub(crate) const LATEST: u32 = 10;
/// The last edition whose profiles and results do not name it.
pub(crate) const LAST_UNNAMED: u32 = 2;
/// The first edition that tries an extension which the broker does not announce.
pub(crate) const TRIES_EXTENSIONS: u32 = 3;

/// A change to existing checks. What an older profile says about them may be out of date.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Change {
    pub(crate) edition: u32,
    /// An older check that needs what the changed ones need now. A broker that deviates from it may
    /// no longer pass them.
    pub(crate) like: Option<&'static str>,
    /// If not empty, only a deviation that lists one of these findings is out of date.
    pub(crate) corrects: &'static [&'static str],
}

const fn change(edition: u32) -> Change {
    Change {
        edition,
        like: None,
        corrects: &[],
    }
}

/// The check does without transient queues, or without a consumer on an exclusive queue.
pub(crate) const PLAINER_QUEUES: Change = change(2);
/// The check does not publish to a missing queue through the default exchange.
pub(crate) const AVOIDS_DEFAULT_EXCHANGE: Change = Change {
    like: Some("basic.return/says-why-and-where-to"),
    ..change(3)
};
/// The client may wait for the server's close-ok before it sends its own.
pub(crate) const ALLOWS_LATE_CLOSE_OK: Change = change(4);
/// The client may hold a call until its confirm has come.
pub(crate) const ALLOWS_HELD_CALL: Change = change(5);
/// The check does not mind frames beyond frame_max.
pub(crate) const IGNORES_FRAME_MAX: Change = change(5);
/// The check waits for a cancel that comes after the deletion of its queue was answered.
pub(crate) const AWAITS_LATE_CANCEL: Change = change(5);
/// The check waits for all messages before it looks at their order and their flags.
pub(crate) const AWAITS_ALL_MESSAGES: Change = change(6);
/// The check publishes no empty body, which has its own rule.
pub(crate) const AVOIDS_EMPTY_BODY: Change = change(6);
/// The check also publishes an empty body to a direct exchange.
pub(crate) const EMPTY_BODY_TO_DIRECT: Change = Change {
    like: Some("routing.direct/empty-key"),
    ..change(6)
};
/// The check also publishes an empty body to a fanout exchange.
pub(crate) const EMPTY_BODY_TO_FANOUT: Change = Change {
    like: Some("routing.fanout/ignores-keys"),
    ..change(6)
};
/// The check does not send the user's password outside a well-formed login.
pub(crate) const KEEPS_PASSWORD: Change = change(7);
/// The check does not depend on others' names, on rights to them, or on the default queue type.
pub(crate) const FITS_SHARED_BROKERS: Change = change(7);
/// The check sends no `expiration`, or counts its reading as milliseconds as RabbitMQ's extension.
pub(crate) const LEAVES_EXPIRATION_OPEN: Change = change(9);
/// The check lets each consumer of a stream get its own copy of a message.
pub(crate) const COPIES_IN_STREAMS: Change = Change {
    corrects: &["a message twice", "more messages than there were"],
    ..change(10)
};
/// The check also compares the size of each body.
pub(crate) const COMPARES_BODY_SIZES: Change = Change {
    like: Some("frames/frame-max-is-kept"),
    ..change(10)
};
