//! Comparisons of messages that state the [`Damage`] which they find. Only the first damage of a
//! check is kept, and it counts only if the check fails.

use std::fmt;

use amqp_codec::{Method, MethodId, OwnedMethod, ShortStr};

use super::Connection;
use crate::wire::damage::Damage;
use crate::wire::event::Event;
use crate::wire::failure::{Failure, ensure_eq};
use crate::wire::verify;

impl Connection {
    pub(crate) fn report_damage(&self, damage: impl Into<Option<Damage>>) {
        let first = self.record.damage.get().or(damage.into());
        self.record.damage.set(first);
    }

    /// Passes the outcome on. If it is a failure, it shows this damage.
    pub(crate) fn or_damage<T>(
        &self,
        damage: impl Into<Option<Damage>>,
        outcome: Result<T, Failure>,
    ) -> Result<T, Failure> {
        outcome.inspect_err(|_| self.report_damage(damage))
    }

    /// For a failure that looks like damage, if the check has seen that it is none.
    pub(crate) fn harmless_if(&self, is_harmless: bool, reason: &str, failure: Failure) -> Failure {
        if !is_harmless {
            return failure;
        }
        self.record.damage.set(None);
        failure.detail(format_args!("no message was harmed: {reason}"))
    }

    /// As [`Failure::unexpected`]. An unexpected delivery, confirm or return is damage.
    pub(crate) fn unexpected(&self, expected: impl fmt::Display, event: &Event) -> Failure {
        self.report_damage(of_stray(event));
        Failure::unexpected(expected, event)
    }

    /// As [`verify::method`].
    pub(crate) fn verify<M: OwnedMethod>(&self, event: &Event, channel: u16) -> Result<M, Failure> {
        verify::method(event, channel)
            .inspect_err(|_| self.report_damage(of_other_answer(M::ID, event)))
    }

    /// As [`ensure_eq`], for a part of a message.
    pub(crate) fn ensure_unchanged<T: PartialEq<U> + fmt::Debug, U: fmt::Debug>(
        &self,
        what: &str,
        found: &T,
        expected: &U,
    ) -> Result<(), Failure> {
        self.or_damage(Damage::Changed, ensure_eq(what, found, expected))
    }

    /// As [`ensure_eq`], for a number of messages that the check has counted.
    pub(crate) fn ensure_messages<T: Ord + Copy + fmt::Debug>(
        &self,
        what: &str,
        found: T,
        expected: T,
    ) -> Result<(), Failure> {
        let outcome = ensure_eq(what, &found, &expected);
        self.or_damage(Damage::of_count(found, expected), outcome)
    }

    /// As [`ensure_eq`], for the bodies of messages.
    pub(crate) fn ensure_bodies(
        &self,
        what: &str,
        found: &[String],
        expected: &[&str],
    ) -> Result<(), Failure> {
        let outcome = ensure_eq(what, &found, &expected);
        self.or_damage(Damage::of_bodies(found, expected), outcome)
    }

    /// Empties the queue, which must have these messages in this order.
    pub(crate) async fn expect_bodies(
        &mut self,
        channel: u16,
        queue: &ShortStr<'_>,
        expected: &[&str],
    ) -> Result<(), Failure> {
        let bodies = self.drain(channel, queue, expected.len()).await?;
        self.ensure_bodies("bodies", &bodies, expected)
    }

    /// The queue must have no message ready. `what` begins the texts of the failure.
    pub(crate) async fn expect_empty(
        &mut self,
        what: &str,
        channel: u16,
        queue: &ShortStr<'_>,
    ) -> Result<(), Failure> {
        let bodies = self.drain(channel, queue, 0).await?;
        self.ensure_messages(what, bodies.len(), 0)
    }
}

/// What it means that this event has come in place of that method.
fn of_other_answer(expected: MethodId, event: &Event) -> Option<Damage> {
    match (expected, event, event.method()) {
        (MethodId::BASIC_DELIVER, Event::Silence(_), _)
        | (MethodId::BASIC_DELIVER, _, Some(Method::BasicCancel(_))) => Some(Damage::Missing),
        (MethodId::BASIC_RETURN, Event::Silence(_), _)
        | (MethodId::BASIC_RETURN, _, Some(Method::TxCommitOk(_))) => Some(Damage::FalselyAnswered),
        // A delivery that comes early is no extra one.
        (MethodId::BASIC_CONSUME_OK, _, Some(Method::BasicDeliver(_))) => None,
        _ => of_stray(event),
    }
}

fn of_stray(event: &Event) -> Option<Damage> {
    let (Event::Frame(frame) | Event::Elsewhere(frame)) = event else {
        return None;
    };
    match frame.method()? {
        // A delivery to another consumer is no extra one.
        Method::BasicDeliver(_) if matches!(event, Event::Frame(_)) => Some(Damage::Extra),
        Method::BasicAck(_) | Method::BasicNack(_) | Method::BasicReturn(_) => {
            Some(Damage::FalselyAnswered)
        }
        _ => None,
    }
}
