//! Lets the same steps await a `Confirm` or a `BareConfirm`.

use std::pin::Pin;
use std::task::{Context, Poll};

use amqp_client::{BareConfirm, BareOutcome, Confirm, Outcome};

pub(super) enum AnyConfirm {
    Ordinary(Confirm),
    Bare(BareConfirm),
}

pub(super) enum AnyOutcome {
    Ordinary(Outcome),
    Bare(BareOutcome),
}

impl AnyConfirm {
    pub(super) fn sequence_number(&self) -> u64 {
        match self {
            AnyConfirm::Ordinary(confirm) => confirm.sequence_number(),
            AnyConfirm::Bare(confirm) => confirm.sequence_number(),
        }
    }

    pub(super) fn without_message(self) -> Self {
        match self {
            AnyConfirm::Ordinary(confirm) => AnyConfirm::Bare(confirm.without_message()),
            AnyConfirm::Bare(_) => self,
        }
    }
}

impl Future for AnyConfirm {
    type Output = AnyOutcome;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<AnyOutcome> {
        match self.get_mut() {
            AnyConfirm::Ordinary(confirm) => Pin::new(confirm).poll(cx).map(AnyOutcome::Ordinary),
            AnyConfirm::Bare(confirm) => Pin::new(confirm).poll(cx).map(AnyOutcome::Bare),
        }
    }
}
