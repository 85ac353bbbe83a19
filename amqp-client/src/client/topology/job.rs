//! Declares or deletes items on one channel.

use std::sync::Arc;
use std::time::Duration;

use amqp_codec::{MethodId, ShortStr};
use tokio::time::timeout;

use super::description::Item;
use super::key::Key;
use super::order::Id;
use crate::api::Channel;
use crate::client::session::links::Session;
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

impl Job {
    /// `channel` is one that an earlier job has left on the main connection. Returns the channel for the next job.
    pub(super) async fn run(
        &self,
        session: &Session,
        channel: Option<Channel>,
    ) -> (JobEnding, Option<Channel>) {
        let main = &session.main;
        let run = async {
            let pool = match self.on_spare {
                true => session.spare.get().await.ok_or(JobEnding::NoSpare)?,
                false => main.clone(),
            };
            let channel = match channel {
                Some(channel) => channel,
                None => pool.channel().await.map_err(JobEnding::NoChannel)?,
            };
            let operation = Operation::Reply(self.action.method(&self.last.key()));
            let late = |_| Err(Error::timeout(operation, self.within));
            let sent = timeout(self.within, self.send(&channel)).await;
            Ok((
                sent.unwrap_or_else(late).map_err(JobEnding::Failed)?,
                channel,
            ))
        };
        let result = tokio::select! {
            biased;
            result = run => result,
            _ = main.connection.closed() => Err(JobEnding::Interrupted),
        };
        match result {
            Ok((name, channel)) => (JobEnding::Done(name), (!self.on_spare).then_some(channel)),
            Err(_) if !main.connection.is_open() => (JobEnding::Interrupted, None),
            Err(ending) => (ending, None),
        }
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
