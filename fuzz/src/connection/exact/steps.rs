//! What the bytes of an input choose: a setup, and what user and broker do.

use std::time::Duration;

use amqp_client::{BrokerKind, ConfirmOptions};

use crate::bit;
use crate::model::Mode;

/// Longer inputs reach nothing new.
const STEPS_MAX: usize = 300;
/// The client changes how it stores tags and deadlines above 64 of them.
const LONG_RUN: usize = 70;
/// It joins at most 1,024 acks.
const VERY_LONG_RUN: usize = 1030;

pub(super) const CONFIRM_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy)]
pub(super) struct Setup {
    pub(super) modes: [Mode; 2],
    actions: &'static [Action],
    long_run: usize,
    pub(super) broker: BrokerKind,
    pub(super) joins_acks: bool,
    /// Whether the last byte of each message arrives in a read of its own.
    pub(super) splits_reads: bool,
    pub(super) max_in_flight: usize,
    pub(super) max_bytes: usize,
    pub(super) has_return_numbers: bool,
    pub(super) return_wait: Option<Duration>,
    /// Chooses how the connection ends.
    pub(super) ending: u8,
}

impl Setup {
    pub(super) fn new([theme, broker, confirms, ending]: [u8; 4]) -> Self {
        let (modes, actions) = THEMES[usize::from(theme) % THEMES.len()];
        Setup {
            modes,
            actions,
            long_run: match (broker, confirms) {
                (u8::MAX, u8::MAX) => VERY_LONG_RUN,
                _ => LONG_RUN,
            },
            broker: match broker % 4 {
                0 => BrokerKind::LavinMq,
                1 => BrokerKind::Other,
                _ => BrokerKind::RabbitMq { major: 4, minor: 0 },
            },
            joins_acks: broker >> 2 & 7 != 1,
            splits_reads: bit(broker, 5),
            max_in_flight: if confirms & 3 == 1 { 4 } else { 1024 },
            max_bytes: if confirms >> 2 & 7 == 1 { 40 } else { 1 << 20 },
            has_return_numbers: confirms >> 5 & 3 != 1,
            // One wait ends before the timeout, and one after it.
            return_wait: match broker >> 5 {
                2 => Some(Duration::from_millis(30)),
                3 => Some(Duration::from_millis(150)),
                _ => None,
            },
            ending,
        }
    }

    pub(super) fn confirm_options(&self) -> ConfirmOptions {
        let mut options: ConfirmOptions = ConfirmOptions::default()
            .max_in_flight(self.max_in_flight)
            .max_bytes(self.max_bytes)
            .timeout(CONFIRM_TIMEOUT);
        if !self.has_return_numbers {
            options = options.without_return_numbers();
        }
        if let Some(wait) = self.return_wait {
            options = options.wait_for_returns(wait);
        }
        options
    }

    /// Whether a client without return numbers tells messages apart by their content.
    pub(super) fn compares_contents(&self) -> bool {
        !self.has_return_numbers && !self.may_return_late() && self.return_wait.is_none()
    }

    /// Whether the client has to allow for a return that follows its ack or commit-ok.
    pub(super) fn may_return_late(&self) -> bool {
        self.broker == BrokerKind::Other
    }

    /// The steps that these bytes choose. Some of the bytes repeat the last steps instead.
    pub(super) fn steps(&self, bytes: &[u8]) -> Vec<Step> {
        let most: usize = STEPS_MAX.max(self.long_run * 3);
        let mut steps: Vec<Step> = Vec::new();
        let mut bytes = bytes.iter().copied();
        while steps.len() < most
            && let (Some(kind), Some(which), Some(flags)) =
                (bytes.next(), bytes.next(), bytes.next())
        {
            if kind < 244 {
                steps.push(Step {
                    channel: usize::from(kind >= 208),
                    action: self.action(kind, which),
                    which,
                    flags,
                });
                continue;
            }
            let (start, end) = (
                steps.len().saturating_sub(1 + usize::from(which % 4)),
                steps.len(),
            );
            for _ in 0..if flags >= 224 { self.long_run } else { 2 } {
                steps.extend_from_within(start..end);
            }
        }
        steps.truncate(most);
        steps
    }

    fn action(&self, kind: u8, which: u8) -> Action {
        match self.actions[usize::from(kind) % self.actions.len()] {
            // Both undo much of what the steps before them have built up.
            Action::Close | Action::Recover if which >= 96 => Action::Write,
            Action::Pass(_) => {
                let millis: u64 = [1, 29, 30, 49, 50, 70, 99, 100][usize::from(which % 8)];
                Action::Pass(Duration::from_millis(millis))
            }
            action => action,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    /// The index of the channel.
    pub(super) channel: usize,
    pub(super) action: Action,
    /// Picks a publish, a delivery or a consumer among those that the action makes sense for.
    pub(super) which: u8,
    pub(super) flags: u8,
}

impl Step {
    /// The broker can only answer what it has read, so its steps mostly begin with a write.
    pub(super) fn writes_first(&self) -> bool {
        matches!(
            self.action,
            Action::Confirm | Action::Return | Action::Answer
        ) && self.flags < 224
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Action {
    Publish,
    Confirm,
    Return,
    /// The user gives up an open publish.
    Forget,
    /// The user takes an outcome that has no event.
    TakeOutcome,
    Consume,
    Cancel,
    Get,
    Deliver,
    Settle,
    /// The user drops a delivery without settling it.
    Drop,
    Recover,
    Commit,
    Rollback,
    Declare,
    /// The broker answers the request that it has read.
    Answer,
    Write,
    Pass(Duration),
    Close,
}

/// The modes of the channels, and the actions that the bytes choose from. Among all actions at
/// once, those that depend on each other would seldom meet.
const THEMES: [([Mode; 2], &[Action]); 9] = {
    use Action::*;
    use Mode::{Confirms, Plain, Transactions};
    const PASS: Action = Pass(Duration::ZERO);
    const ALL: &[Action] = &[
        Publish,
        Publish,
        Confirm,
        Return,
        Forget,
        TakeOutcome,
        Consume,
        Cancel,
        Get,
        Deliver,
        Deliver,
        Deliver,
        Settle,
        Settle,
        Settle,
        Drop,
        Recover,
        Commit,
        Rollback,
        Declare,
        Answer,
        Answer,
        Answer,
        Answer,
        PASS,
        Close,
    ];
    [
        (
            [Confirms; 2],
            &[Publish, Publish, Publish, Confirm, Confirm, Return, Answer],
        ),
        (
            [Confirms; 2],
            &[
                Publish,
                Publish,
                Publish,
                Publish,
                Publish,
                Confirm,
                Confirm,
                Return,
                Return,
                Answer,
                Declare,
                Forget,
                TakeOutcome,
                PASS,
                PASS,
                Close,
            ],
        ),
        (
            [Plain; 2],
            &[
                Deliver, Deliver, Deliver, Settle, Settle, Settle, Drop, Close,
            ],
        ),
        (
            [Plain; 2],
            &[
                Deliver, Deliver, Deliver, Deliver, Deliver, Settle, Settle, Settle, Settle, Drop,
                Consume, Cancel, Get, Answer, Answer, Recover,
            ],
        ),
        (
            [Transactions; 2],
            &[
                Deliver, Deliver, Deliver, Deliver, Settle, Settle, Settle, Drop, Commit, Rollback,
                Answer, Answer, Answer,
            ],
        ),
        (
            [Transactions; 2],
            &[
                Publish, Publish, Publish, Return, Return, Commit, Rollback, Declare, Answer,
                Answer, Answer, Answer, Close,
            ],
        ),
        ([Transactions, Confirms], ALL),
        ([Confirms, Plain], ALL),
        ([Plain, Transactions], ALL),
    ]
};

/// Returns one of the first eight `items`, or for a high `which` one of the last eight.
pub(super) fn pick<T>(
    items: impl IntoIterator<IntoIter: DoubleEndedIterator<Item = T>>,
    which: u8,
) -> Option<T> {
    let mut nearest: Vec<T> = match which {
        ..128 => items.into_iter().take(8).collect(),
        128.. => items.into_iter().rev().take(8).collect(),
    };
    let index: usize = usize::from(which % 8).checked_rem(nearest.len())?;
    Some(nearest.swap_remove(index))
}
