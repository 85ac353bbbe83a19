//! The publishes of one channel that wait for a confirm, or for the end of their transaction.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::content::{Content, Digest};
use super::event::{Event, Publish, PublishState, Return};
use super::rule::Rule;
use super::shrink::Shrink;
use crate::ReplyCode;

#[derive(Debug, Clone, Default)]
pub(super) struct Publishes {
    /// The number of the last publish since confirm.select or tx.select.
    last: u64,
    open: BTreeMap<u64, (Box<Publish>, Option<Digest>)>,
    /// The open publishes that can still be returned.
    returnable: BTreeSet<(Digest, u64)>,
    /// How many ended publishes can still be returned. Only a confirm rules that out.
    late_returns: u64,
}

impl Publishes {
    pub(super) fn len(&self) -> usize {
        self.open.len()
    }

    pub(super) fn last(&self) -> u64 {
        self.last
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Publish> {
        self.open.values().map(|(publish, _)| publish.as_ref())
    }

    /// Adds a publish that waits for an answer.
    pub(super) fn add(&mut self, content: Content, state: PublishState) {
        self.last = self.last.saturating_add(1);
        let publish = Publish {
            message: content.message,
            number: (state == PublishState::Unconfirmed).then_some(self.last),
            returned: None,
            state,
        };
        self.returnable
            .extend(content.digest.map(|digest| (digest, self.last)));
        self.open
            .insert(self.last, (Box::new(publish), content.digest));
    }

    /// Reports a publish that waits for nothing.
    pub(super) fn pass(&mut self, content: Content, state: PublishState, events: &mut Vec<Event>) {
        self.late_returns = self
            .late_returns
            .saturating_add(content.digest.is_some().into());
        events.push(Event::PublishEnded(Publish {
            message: content.message,
            number: None,
            returned: None,
            state,
        }));
    }

    pub(super) fn returned(
        &mut self,
        content: Content,
        reply_code: ReplyCode,
        events: &mut Vec<Event>,
    ) -> Result<(), Rule> {
        let number: Option<Option<u64>> = content.digest.and_then(|digest| {
            let (_, oldest) = *self
                .returnable
                .range((digest, 0)..=(digest, u64::MAX))
                .next()?;
            self.returnable.remove(&(digest, oldest));
            let (publish, _) = self.open.get_mut(&oldest)?;
            publish.returned = Some(reply_code);
            Some(publish.number)
        });
        events.push(Event::Returned(Return {
            message: content.message,
            number: number.flatten(),
            reply_code,
        }));
        if number.is_none() {
            self.late_returns = self
                .late_returns
                .checked_sub(1)
                .ok_or(Rule::UnexpectedReturn)?;
        }
        Ok(())
    }

    pub(super) fn confirm(
        &mut self,
        number: u64,
        multiple: bool,
        state: PublishState,
        events: &mut Vec<Event>,
    ) -> Result<(), Rule> {
        let before: usize = self.len();
        match (number, multiple) {
            (0, true) => self.end_up_to(self.last, state, events),
            _ if number == 0 || number > self.last => return Err(Rule::UnknownPublish(number)),
            (_, true) => self.end_up_to(number, state, events),
            (_, false) => self.end(number, state, events),
        }
        match number != 0 && self.len() == before {
            true => Err(Rule::ConfirmedTwice(number)),
            false => Ok(()),
        }
    }

    pub(super) fn end_up_to(&mut self, last: u64, state: PublishState, events: &mut Vec<Event>) {
        while let Some((&number, _)) = self.open.range(..=last).next() {
            self.end(number, state, events);
        }
    }

    fn end(&mut self, number: u64, state: PublishState, events: &mut Vec<Event>) {
        let Some((publish, digest)) = self.open.remove(&number) else {
            return;
        };
        let was_returnable: bool =
            digest.is_some_and(|digest| self.returnable.remove(&(digest, number)));
        // The specification does not say when the returns of a transaction come.
        if was_returnable && state == PublishState::Committed {
            self.late_returns = self.late_returns.saturating_add(1);
        }
        events.push(Event::PublishEnded(Publish { state, ..*publish }));
    }
}

impl Shrink for Publishes {
    fn shrink(&mut self) {
        self.open.shrink();
        self.returnable.shrink();
    }
}
