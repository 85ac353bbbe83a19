//! Judges how the other side closes channels and the connection.

use alloc::format;
use alloc::string::String;
use core::fmt;

use super::violation::{Scope, Violation};
use crate::{MethodId, ReplyCode};

/// The other side did not behave as the conversation required. `Display` and `Debug` both show the reason and the
/// transcript, so that `unwrap` prints them readably.
#[derive(Clone)]
pub struct Failure {
    reason: String,
    harm: Harm,
    close: Option<(Scope, ReplyCode)>,
    pub(super) transcript: String,
}

/// What a [`Failure`] would mean to users. The worst comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Harm {
    /// A message does not arrive, and its publisher is not told.
    Lost,
    /// A message arrives changed.
    Changed,
    /// A message arrives that should not: again, uncommitted, or from the wrong queue.
    Surplus,
    /// Messages arrive in the wrong order.
    Reordered,
    /// Valid input gets a wrong answer, or none.
    Protocol,
    /// A [`Violation`] gets a wrong answer, or none.
    Violation,
}

impl fmt::Display for Harm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Lost => "lost messages",
            Self::Changed => "changed messages",
            Self::Surplus => "surplus messages",
            Self::Reordered => "wrong order",
            Self::Protocol => "wrong or missing answer",
            Self::Violation => "wrong answer to invalid input",
        })
    }
}

/// How much a [`Workload`](super::Workload) has checked. A broker that nacks every publish passes
/// with nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Checked {
    /// The deliveries that it has compared with their publishes.
    pub deliveries: u64,
    /// Those of them whose message had to survive a restart.
    pub after_restart: u64,
}

impl Failure {
    /// What went wrong, in one line.
    pub fn reason(&self) -> &str {
        &self.reason
    }

    /// What it would mean to users.
    pub fn harm(&self) -> Harm {
        self.harm
    }

    /// Whether both have the same reason, apart from numbers and the details after a colon.
    pub fn is_like(&self, other: &Self) -> bool {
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
        self.fail_with(what, Harm::Protocol, None);
    }

    pub(super) fn fail_with(
        &mut self,
        what: impl fmt::Display,
        harm: Harm,
        close: Option<(Scope, ReplyCode)>,
    ) {
        let (reason, harm): (String, Harm) = match self.progress {
            Progress::Committed(violation, _) if harm == Harm::Protocol => {
                let (scope, code) = (violation.scope(), violation.reply_code());
                let reason =
                    format!("{what}, but {violation:?} must close the {scope:?} with {code}");
                (reason, Harm::Violation)
            }
            _ => (format!("{what}"), harm),
        };
        let transcript = String::new();
        self.failure.get_or_insert(Failure {
            reason,
            harm,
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
                Harm::Protocol,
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
    pub(super) fn end_of_stream(&mut self, request: Option<MethodId>) {
        let ended: &str = "the stream ended without connection.close and its close-ok";
        match self.progress {
            // Specification, section 4.2.3.
            Progress::Committed(it @ (Violation::UnknownFrameType | Violation::BadFrameEnd), _) => {
                self.progress = Progress::Answered(it);
            }
            _ => match request.filter(|_| self.is_judging()) {
                Some(request) => self.fail(format_args!("{ended}: {request} has no answer")),
                None => self.fail(ended),
            },
        }
    }
}
