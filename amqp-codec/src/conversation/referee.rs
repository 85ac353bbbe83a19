//! Judges how the other side closes channels and the connection.

use alloc::format;
use alloc::string::String;
use core::fmt;

use super::violation::{Scope, Violation};
use crate::ReplyCode;

/// The other side did not behave as the conversation required. `Display` and `Debug` both show the reason and the
/// transcript, so that `unwrap` prints them readably.
#[derive(Clone)]
pub struct Failure {
    reason: String,
    close: Option<(Scope, ReplyCode)>,
    pub(super) transcript: String,
}

impl Failure {
    /// What went wrong, in one line.
    pub fn reason(&self) -> &str {
        &self.reason
    }

    /// Whether both have the same reason, apart from numbers and the details after a colon.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        let kind = |failure: &Self| -> String {
            let general = failure.reason.chars().take_while(|letter| *letter != ':');
            general.filter(|letter| !letter.is_ascii_digit()).collect()
        };
        kind(self) == kind(other)
    }

    /// The unexpected close that the other side sent, or `None` if the failure has another reason.
    pub fn close(&self) -> Option<(Scope, ReplyCode)> {
        self.close
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n{}", self.reason, self.transcript)
    }
}

impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl core::error::Error for Failure {}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Progress {
    #[default]
    Valid,
    Planned(Violation),
    /// It was committed on this channel.
    Committed(Violation, u16),
    /// A client's ordinary close has crossed it, so the client may ignore it.
    Crossed(Violation),
    Answered(Violation),
}

#[derive(Clone, Default)]
pub(super) struct Referee {
    pub(super) progress: Progress,
    /// Only the first one is kept.
    pub(super) failure: Option<Failure>,
}

impl Referee {
    /// Whether the other side must keep to the rules. While it deals with a violation, it need not.
    pub(super) fn is_judging(&self) -> bool {
        !matches!(
            self.progress,
            Progress::Committed(..) | Progress::Crossed(_)
        )
    }

    pub(super) fn fail(&mut self, what: impl fmt::Display) {
        self.fail_with(what, None);
    }

    fn fail_with(&mut self, what: impl fmt::Display, close: Option<(Scope, ReplyCode)>) {
        let reason = match self.progress {
            Progress::Committed(violation, _) => {
                let (scope, code) = (violation.scope(), violation.reply_code());
                format!("{what}, but {violation:?} must close the {scope:?} with {code}")
            }
            _ => format!("{what}"),
        };
        let transcript = String::new();
        self.failure.get_or_insert(Failure {
            reason,
            close,
            transcript,
        });
    }

    /// The other side closes a channel because of an error. Channel 0 stands for the connection.
    pub(super) fn error(&mut self, channel: u16, code: ReplyCode) {
        let scope = if channel == 0 {
            Scope::Connection
        } else {
            Scope::Channel
        };
        let deserves = |it: Violation| (it.scope(), it.reply_code()) == (scope, code);
        match self.progress {
            Progress::Committed(it, on) if deserves(it) && [0, on].contains(&channel) => {
                self.progress = Progress::Answered(it);
            }
            Progress::Crossed(it) if deserves(it) => self.progress = Progress::Answered(it),
            _ => self.fail_with(
                format_args!("the other side closed the {scope:?} with {code}"),
                Some((scope, code)),
            ),
        }
    }

    /// A client closes a channel or the connection, which it may do at any time.
    pub(super) fn client_closes(&mut self, channel: u16, code: ReplyCode) {
        match self.progress {
            _ if code.0 >= 300 => self.error(channel, code),
            Progress::Committed(it, on) if [0, on].contains(&channel) => {
                self.progress = Progress::Crossed(it);
            }
            _ => {}
        }
    }

    /// The other side has answered a request on this channel. After a violation, that shows that it has ignored it.
    pub(super) fn reply(&mut self, channel: u16) {
        if matches!(self.progress, Progress::Committed(_, on) if on == channel) {
            self.fail("the other side carried on");
        }
    }

    /// The stream has ended before the connection was closed.
    pub(super) fn end_of_stream(&mut self) {
        match self.progress {
            // Specification, section 4.2.3.
            Progress::Committed(it @ (Violation::UnknownFrameType | Violation::BadFrameEnd), _) => {
                self.progress = Progress::Answered(it);
            }
            _ => self.fail("the stream ended without connection.close and its close-ok"),
        }
    }
}
