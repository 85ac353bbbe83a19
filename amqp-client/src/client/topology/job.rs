//! Declares or deletes items on one channel.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use amqp_codec::{MethodId, ShortStr};
use tokio::time::timeout;

use super::description::Item;
use super::key::Key;
use super::order::Id;
use crate::api::{Channel, OpeningChannel};
use crate::client::broker_errors::may_have_caused;
use crate::client::session::links::Session;
use crate::client::session::pool::Pool;
use crate::declare::{ExchangeDelete, QueueDelete};
use crate::error::{Error, Operation};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum Action {
    Declare,
    Delete,
}

/// Only the last item of a job gets a reply. The broker handles the methods of a channel in order and closes the
/// channel at the first error, so that reply stands for all.
pub(super) struct Job {
    pub(super) id: Id,
    pub(super) action: Action,
    /// These items have the names that their queues have at the broker.
    pub(super) earlier: Vec<Arc<Item>>,
    pub(super) last: Arc<Item>,
    pub(super) on_spare: bool,
    pub(super) within: Duration,
}

pub(super) enum JobEnding {
    /// Has the name of the queue, if the job has declared one.
    Done(Option<ShortStr<'static>>),
    Failed(Error),
    NoChannel(Error),
    NoSpare,
    /// The main connection has ended.
    Interrupted,
}

impl Action {
    pub(super) fn method(self, key: &Key) -> MethodId {
        let (declare, delete) = match key {
            Key::Exchange(_) => (MethodId::EXCHANGE_DECLARE, MethodId::EXCHANGE_DELETE),
            Key::Queue(_) => (MethodId::QUEUE_DECLARE, MethodId::QUEUE_DELETE),
            Key::Binding(_) if key.queue().is_some() => {
                (MethodId::QUEUE_BIND, MethodId::QUEUE_UNBIND)
            }
            Key::Binding(_) => (MethodId::EXCHANGE_BIND, MethodId::EXCHANGE_UNBIND),
        };
        match self {
            Action::Declare => declare,
            Action::Delete => delete,
        }
    }
}

/// What the writer knows of the link when it starts a job.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LinkCheck {
    HasJustAnswered,
    MayBeSilent,
}

impl Job {
    pub(super) async fn run(&self, session: &Session, link: LinkCheck) -> JobEnding {
        let main = &session.main;
        let run = async {
            let pool = match self.on_spare {
                true => session.spare.get().await.ok_or(JobEnding::NoSpare)?,
                false => main.clone(),
            };
            self.run_on(&pool, link).await
        };
        let result = tokio::select! {
            biased;
            result = run => result,
            _ = main.connection.closed() => Err(JobEnding::Interrupted),
        };
        match result {
            Ok(name) => JobEnding::Done(name),
            Err(_) if !main.connection.is_open() => JobEnding::Interrupted,
            Err(ending) => ending,
        }
    }

    async fn run_on(
        &self,
        pool: &Pool,
        link: LinkCheck,
    ) -> Result<Option<ShortStr<'static>>, JobEnding> {
        let opening = match (self.action, link) {
            (Action::Declare, _) => pool.opening_channel().await,
            // A deletion must not wait on a silent link, and take effect long after its timeout.
            (Action::Delete, LinkCheck::MayBeSilent) => {
                pool.new_channel().await.map(OpeningChannel::of_open)
            }
            (Action::Delete, LinkCheck::HasJustAnswered) => {
                pool.channel().await.map(OpeningChannel::of_open)
            }
        };
        let mut opening = opening.map_err(JobEnding::NoChannel)?;
        let channel = opening.use_early().await.map_err(JobEnding::NoChannel)?;

        // The close of a connection can overtake open-ok.
        let method = self.action.method(&self.last.key());
        let not_opened = |error: Error| match error.closed() {
            Some(closed) if may_have_caused(closed, method, None) => JobEnding::Failed(error),
            Some(_) | None => JobEnding::NoChannel(error),
        };
        // The time for the answer begins with open-ok.
        let mut send = pin!(self.send(&channel));
        let mut opened = pin!(opening.opened());
        let (opened, sent) = tokio::select! {
            biased;
            opened = &mut opened => (opened.map_err(not_opened)?, timeout(self.within, send).await),
            sent = &mut send => (opened.await.map_err(not_opened)?, Ok(sent)),
        };

        let late = |_| Err(Error::timeout(Operation::Reply(method), self.within));
        let name = sent.unwrap_or_else(late).map_err(JobEnding::Failed)?;
        pool.keep_idle(opened);
        Ok(name)
    }

    async fn send(&self, channel: &Channel) -> Result<Option<ShortStr<'static>>, Error> {
        for item in &self.earlier {
            match &**item {
                Item::Exchange(declare) => channel.no_wait().exchange_declare(declare.clone()),
                Item::Queue { declare, .. } => channel.no_wait().queue_declare(declare.clone()),
                Item::Binding(binding) => channel.no_wait().bind(binding.clone()),
            }?;
        }
        match (self.action, Item::clone(&self.last)) {
            (Action::Declare, Item::Exchange(declare)) => channel.exchange_declare(declare).await?,
            (Action::Declare, Item::Queue { declare, .. }) => {
                return Ok(Some(channel.queue_declare(declare).await?.name));
            }
            (Action::Declare, Item::Binding(binding)) => channel.bind(binding).await?,
            (Action::Delete, Item::Exchange(declare)) => {
                let delete = ExchangeDelete::new(declare.method.exchange);
                channel.exchange_delete(delete).await?;
            }
            (Action::Delete, Item::Queue { declare, .. }) => {
                let delete = QueueDelete::new(declare.method.queue);
                channel.queue_delete(delete).await?;
            }
            (Action::Delete, Item::Binding(binding)) => channel.unbind(binding).await?,
        }
        Ok(None)
    }
}
