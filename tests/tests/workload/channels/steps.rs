//! What an actor can do with a channel, and how often.

use fastrand::Rng;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Publish,
    PublishLarge,
    AwaitConfirms,
    ConcurrentCalls,
    JoinedCalls,
    NoWaitCalls,
    DirectReply,
    Consume,
    Read,
    CatchUp,
    Cancel,
    CancelDuringDelete,
    DropConsumer,
    Restart,
    Get,
    Settle,
    SettleMultiple,
    Recover,
    Commit,
    Rollback,
}

/// The last step on a channel.
#[derive(Debug, Clone, Copy)]
pub(super) enum Ending {
    Close,
    WindDown,
    CloseAtOnce,
    Drop,
    DropCommit,
    RefusedCall,
    RefusedBodies,
    CrossingCloses,
}

const USUAL_STEPS: [Step; 6] = [
    Step::Publish,
    Step::Publish,
    Step::AwaitConfirms,
    Step::Consume,
    Step::Read,
    Step::Commit,
];

const OPTIONAL_STEPS: [Step; 17] = [
    Step::ConcurrentCalls,
    Step::PublishLarge,
    Step::JoinedCalls,
    Step::NoWaitCalls,
    Step::DirectReply,
    Step::Consume,
    Step::Read,
    Step::CatchUp,
    Step::Cancel,
    Step::CancelDuringDelete,
    Step::DropConsumer,
    Step::Restart,
    Step::Get,
    Step::Settle,
    Step::SettleMultiple,
    Step::Recover,
    Step::Rollback,
];

const OPTIONAL_ENDINGS: [Ending; 7] = [
    Ending::WindDown,
    Ending::CloseAtOnce,
    Ending::Drop,
    Ending::DropCommit,
    Ending::RefusedCall,
    Ending::RefusedBodies,
    Ending::CrossingCloses,
];

/// The steps of one seed. It leaves out about half of them, so that the others meet more often,
/// and a frequent fault does not hide a rare one.
#[derive(Clone)]
pub(super) struct Mix {
    pub(super) steps: Vec<Step>,
    pub(super) endings: Vec<Ending>,
    /// How many of 100 futures are dropped early.
    pub(super) dropped: u8,
}

impl Mix {
    pub(super) fn random(rng: &mut Rng) -> Self {
        let mut steps = USUAL_STEPS.to_vec();
        steps.extend(OPTIONAL_STEPS.iter().filter(|_| rng.bool()));
        let mut endings = vec![Ending::Close];
        endings.extend(OPTIONAL_ENDINGS.iter().filter(|_| rng.bool()));
        let dropped = rng.choice([0, 10, 30]).unwrap();
        Mix {
            steps,
            endings,
            dropped,
        }
    }
}
