//! Declares a topology, and records it for the next connection.
//!
//! An *item* is an exchange, a queue or a binding. After a reconnect, the client *restores* the topology by declaring
//! each recorded item again. It then *repairs* the items that failed, by retrying them in the background.
//!
//! The *local name* of a queue is the name that the application uses. A server-named queue has a different name at the
//! broker, and that name can change after a reconnect.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use amqp_codec::content::Property;
use amqp_codec::{ReplyCode, ShortStr};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::description::{Item, QueueFacts, sort};
use super::undeclared::NotDeclared;
use crate::api::{Binding, Channel, Connection, ExchangeDelete, QueueDeclare, QueueDelete};
use crate::client::event::ClientEvent;
use crate::client::options::ClientOptions;
use crate::client::session::backoff::{Backoff, pause};
use crate::error::{Closed, Error, ErrorKind, Initiator, Operation, UsageError};
use crate::message::{Message, Publication};

/// The topology to declare on each new connection, and the queue names that the server chose.
#[derive(Default)]
pub(in crate::client) struct RecordedTopology {
    inner: Mutex<Inner>,
    /// Whether a server-named queue has ever been declared.
    any_server_named: AtomicBool,
    /// The declarations and deletions that the application or [`Self::repair`] is currently running.
    changes: watch::Sender<Vec<Change>>,
    /// Wakes [`Self::repair`] when there is a new item to repair.
    wake_repair: Notify,
}

#[derive(Default)]
struct Inner {
    items: Vec<Item>,
    /// Maps the local name of each server-named queue to its name at the broker. The value is `None` while the queue is
    /// not restored.
    names: HashMap<ShortStr<'static>, Option<ShortStr<'static>>>,
    /// The items that could not be restored on the current connection.
    not_restored: Vec<Item>,
    /// The items of `not_restored` whose declaration made the broker close the connection. They are not tried again.
    refused: Vec<Item>,
    /// The item that [`RecordedTopology::restore`] is declaring now.
    restoring: Option<Item>,
}

/// How long to retry a declaration that fails with `RESOURCE_LOCKED`. The broker keeps an exclusive queue locked until
/// it notices that the old connection is lost.
const LOCKED_RETRY_TIME: Duration = Duration::from_secs(5);

impl RecordedTopology {
    /// Returns the name of a queue at the broker. This name equals the local name unless the queue is server-named.
    ///
    /// # Errors
    /// Fails if the queue is server-named and not restored. The local name is not a safe fallback, because an unrelated
    /// queue at the broker may have that name.
    pub(in crate::client) fn name(&self, local: &ShortStr<'_>) -> Result<ShortStr<'static>, Error> {
        match self.inner.lock().names.get(local) {
            Some(name) => name.clone().ok_or_else(unnamed_queue_error),
            None => Ok(local.clone().into_owned()),
        }
    }

    /// Whether `queue` is a server-named queue that has no name at the broker now. Looks for the queue in the recorded
    /// topology, then in `items`.
    fn is_unnamed(&self, queue: &ShortStr<'_>, items: &[Item]) -> bool {
        let is_server_named = |item: &Item| matches!(item, Item::Queue { local, declare } if local == queue && declare.method.queue.is_empty());
        match self.inner.lock().names.get(queue) {
            Some(name) => name.is_none(),
            None => items.iter().any(is_server_named),
        }
    }

    pub(in crate::client) fn facts(&self, queue: &ShortStr<'_>) -> QueueFacts {
        let facts = self.inner.lock().items.iter().find_map(|item| match item {
            Item::Queue { local, declare } if local == queue => Some(QueueFacts::of(declare)),
            Item::Queue { .. } | Item::Exchange(_) | Item::Binding(_) => None,
        });
        facts.unwrap_or_default()
    }

    /// Returns the name that the server chose for a queue, if any.
    pub(in crate::client) fn server_name(&self, local: &ShortStr<'_>) -> Option<ShortStr<'static>> {
        self.inner.lock().names.get(local).cloned().flatten()
    }

    /// Whether `local` is the local name of a server-named queue.
    pub(in crate::client) fn is_server_named(&self, local: &str) -> bool {
        let local = ShortStr::try_from(local);
        local.is_ok_and(|local| self.inner.lock().names.contains_key(&local))
    }

    /// Whether [`rename`](Self::rename) may be needed: the message has a `reply_to`, and a server-named queue was
    /// declared.
    #[inline]
    pub(in crate::client) fn may_rename(&self, message: &Message) -> bool {
        self.any_server_named.load(Ordering::Relaxed)
            && message.encoded_properties().has(Property::ReplyTo)
    }

    /// If `reply_to` is the local name of a server-named queue, replaces it with the queue's name at the broker.
    /// Returns `None` if that queue is not restored.
    pub(in crate::client) fn rename(&self, publication: Publication) -> Option<Publication> {
        let reply_to = publication.message.properties().reply_to;
        let reply_to = reply_to.map(ShortStr::into_owned);
        let name = match reply_to {
            Some(reply_to) => self.inner.lock().names.get(&reply_to).cloned(),
            None => None,
        };
        match name {
            Some(name) => Some(Publication {
                message: publication.message.reply_to(name?),
                ..publication
            }),
            None => Some(publication),
        }
    }

    /// Declares these items, and records the successful ones for the next connection. Returns the failures.
    ///
    /// # Errors
    /// The connection ended, or no channel can be opened.
    pub(in crate::client) async fn declare(
        &self,
        connection: &Connection,
        items: &Arc<[Item]>,
        options: &ClientOptions,
    ) -> Result<Vec<NotDeclared>, Error> {
        let _guard = self.begin_change(items).await;
        let mut declarer = Declarer::new(self, connection, options, options.call_deadline());
        let mut failures = Vec::new();
        for item in &**items {
            if let Item::Binding(binding) = item
                && binding.binds_queue()
                && self.is_unnamed(&binding.method.destination, items)
            {
                failures.push(NotDeclared::new(item, unnamed_queue_error()));
                continue;
            }
            match declarer.declare_when_unlocked(item).await? {
                Ok(()) => self.remember(item),
                Err(error) => failures.push(NotDeclared::new(item, error)),
            }
        }
        Ok(failures)
    }

    /// Records an item that the application has declared. If the client had failed to restore the item, the item now
    /// counts as repaired. Its bindings may still be missing, so [`repair`](Self::repair) declares them again.
    fn remember(&self, item: &Item) {
        let mut inner = self.inner.lock();
        inner.remember(item);
        if !inner.not_restored.is_empty() {
            self.wake_repair.notify_one();
        }
    }

    /// Declares all recorded items again on a new connection. Reports the items that fail, and schedules them for
    /// [`repair`](Self::repair). The total wait for unanswered declarations is at most one RPC deadline.
    ///
    /// # Errors
    /// The connection ended, or no channel can be opened.
    pub(in crate::client) async fn restore(
        &self,
        connection: &Connection,
        options: &ClientOptions,
    ) -> Result<(), Error> {
        let mut items = self.inner.lock().reset_for_new_connection();
        sort(&mut items);
        let item_timeout = options.call_deadline() / 2;
        let mut declarer = Declarer::new(self, connection, options, item_timeout);
        for item in items {
            // The item may have been removed meanwhile, for example because the application dropped the last
            // subscription to an auto-delete queue.
            if !self.inner.lock().remembers(&item) {
                continue;
            }
            self.inner.lock().restoring = Some(item.clone());
            if let Err(error) = declarer.declare_when_unlocked(&item).await? {
                let error = Arc::new(NotDeclared::new(&item, error));
                options.report(ClientEvent::NotRestored(error));
                self.inner.lock().mark_not_restored(item);
            }
        }
        self.inner.lock().restoring = None;
        Ok(())
    }

    /// Checks whether the broker closed the connection because of the item that was being restored. If so, marks the
    /// item as refused and returns the error to report. A refused item is not declared again, because the broker would
    /// close every new connection for the same reason.
    pub(in crate::client) fn record_refusal(&self, closed: &Arc<Closed>) -> Option<NotDeclared> {
        let mut inner = self.inner.lock();
        let item = inner.restoring.take()?;
        let is_refused =
            closed.initiator == Initiator::Server && closed.method == Some(item.method());
        if !is_refused || !inner.remembers(&item) {
            return None;
        }
        let error = UsageError::ConnectionClosed(closed.clone());
        let error = NotDeclared::new(&item, error.into());
        inner.refused.push(item);
        Some(error)
    }

    /// Returns a description of each item that could not be restored on the current connection.
    pub(in crate::client) fn not_restored(&self) -> Vec<String> {
        let items = self.inner.lock().not_restored.clone();
        items.iter().map(Item::to_string).collect()
    }

    /// Schedules a recorded queue for repair if the queue does not exist at the broker. `error` is the reason why a
    /// subscription to the queue failed to restart.
    ///
    /// An auto-delete queue can be missing even though it was restored. If the broker notices the lost connection late,
    /// it deletes the queue after the client has declared the queue again.
    pub(in crate::client) fn repair_if_missing(&self, queue: &ShortStr<'_>, error: &Error) {
        if !is_missing(error) && self.name(queue).is_ok() {
            return;
        }
        let mut inner = self.inner.lock();
        let is_this_queue =
            |item: &&Item| matches!(item, Item::Queue { local, .. } if local == queue);
        if let Some(item) = inner.items.iter().find(is_this_queue).cloned()
            && !inner.is_not_restored(&item)
        {
            inner.not_restored.push(item);
            self.wake_repair.notify_one();
        }
    }

    /// Declares the items that are missing or could not be restored, and retries with backoff. The future never
    /// completes. The caller drops it when the connection ends.
    pub(in crate::client) async fn repair(&self, connection: &Connection, options: &ClientOptions) {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
        loop {
            if self.inner.lock().to_repair().is_empty() {
                self.wake_repair.notified().await;
                backoff.reset();
            }
            tokio::time::sleep(backoff.next()).await;
            let mut declarer = Declarer::new(self, connection, options, options.call_deadline());
            let mut items = self.inner.lock().to_repair();
            while let Some(item) = items.pop_front() {
                let Some(_guard) = self.begin_repair(&item) else {
                    continue;
                };
                // The application may have deleted or redeclared the item meanwhile.
                if !self.inner.lock().is_not_restored(&item) {
                    continue;
                }
                // Each timeout halves `item_timeout`. Without this reset, the last items would get too little time in
                // every round.
                declarer.item_timeout = options.call_deadline();
                match declarer.declare(&item).await {
                    Ok(Ok(())) => items.extend(self.inner.lock().mark_repaired(&item)),
                    Ok(Err(error)) => {
                        tracing::debug!(%item, error = %format_args!("{error:#}"), "still not restored")
                    }
                    Err(error) => {
                        tracing::debug!(error = %format_args!("{error:#}"), "no channel to restore the topology");
                        break;
                    }
                }
            }
        }
    }

    /// Prevents the [repair](Self::repair) of these items until the returned guard is dropped. If one of the items is
    /// being repaired, waits for that repair to finish.
    async fn begin_change(&self, items: &Arc<[Item]>) -> ChangeGuard<'_> {
        let change = Change {
            items: items.clone(),
            is_repair: false,
        };
        self.changes.send_modify(|changes| changes.push(change));
        let guard = ChangeGuard {
            topology: self,
            items: items.clone(),
        };
        let mut changes = self.changes.subscribe();
        let is_repairing = |change: &Change| change.is_repair && change.overlaps(items);
        // The wait cannot fail, because the sender lives as long as `self`.
        let _ = changes
            .wait_for(|changes| !changes.iter().any(is_repairing))
            .await;
        guard
    }

    /// Marks an item as being repaired. Returns `None` if the application is declaring or deleting the item.
    fn begin_repair(&self, item: &Item) -> Option<ChangeGuard<'_>> {
        let items: Arc<[Item]> = Arc::from([item.clone()]);
        let begins = self.changes.send_if_modified(|changes| {
            let is_free = !changes.iter().any(|change| change.overlaps(&items));
            if is_free {
                changes.push(Change {
                    items: items.clone(),
                    is_repair: true,
                });
            }
            is_free
        });
        begins.then(|| ChangeGuard {
            topology: self,
            items,
        })
    }

    async fn declare_one(
        &self,
        channel: &Channel,
        item: &Item,
        options: &ClientOptions,
    ) -> Result<(), Error> {
        match item {
            Item::Exchange(declare) => channel.exchange_declare(declare.clone()).await,
            Item::Queue { local, declare } if declare.method.queue.is_empty() => {
                let old = self.server_name(local);
                let declare = match &old {
                    // The queue may still exist and hold messages. Its name has the reserved prefix `amq.`, so only a
                    // passive declaration is allowed.
                    Some(name) => QueueDeclare::new(name.clone()).passive(),
                    None => declare.clone(),
                };
                let name = channel.queue_declare(declare).await?.name;
                let local = local.clone();
                (self.inner.lock().names).insert(local.clone(), Some(name.clone()));
                self.any_server_named.store(true, Ordering::Relaxed);
                if old.as_ref() != Some(&name) {
                    options.report(ClientEvent::QueueNamed { local, name });
                }
                Ok(())
            }
            Item::Queue { declare, .. } => {
                channel.queue_declare(declare.clone()).await?;
                Ok(())
            }
            Item::Binding(binding) => channel.bind(self.with_broker_name(binding)?).await,
        }
    }

    /// Clears the server-generated name of a deleted queue. Returns whether the queue had such a name.
    fn forget_name(&self, item: &Item) -> bool {
        let Item::Queue { local, .. } = item else {
            return false;
        };
        let mut inner = self.inner.lock();
        let name = inner.names.get_mut(local);
        name.and_then(Option::take).is_some()
    }

    /// Returns a copy of the binding that uses the queue's current name at the broker.
    fn with_broker_name(&self, binding: &Binding) -> Result<Binding, Error> {
        let mut binding = binding.clone();
        if binding.binds_queue() {
            binding.method.destination = self.name(&binding.method.destination)?;
        }
        Ok(binding)
    }

    /// Deletes these items at the broker, bindings first, and removes them from the topology.
    pub(in crate::client) async fn delete(
        &self,
        channel: &Channel,
        items: &Arc<[Item]>,
    ) -> Result<(), Error> {
        let _guard = self.begin_change(items).await;
        let is_unnamed = |queue: &ShortStr<'_>| self.is_unnamed(queue, items);
        for item in items.iter().rev() {
            match item {
                // The server has not named this queue. Deleting by the local name could delete an unrelated queue.
                Item::Queue { local, .. } if is_unnamed(local) => {}
                Item::Binding(binding)
                    if binding.binds_queue() && is_unnamed(&binding.method.destination) => {}
                Item::Binding(binding) => channel.unbind(self.with_broker_name(binding)?).await?,
                Item::Queue { local, .. } => {
                    let delete = QueueDelete::new(self.name(local)?);
                    channel.queue_delete(delete).await?;
                }
                Item::Exchange(declare) => {
                    let name = declare.method.exchange.clone();
                    channel.exchange_delete(ExchangeDelete::new(name)).await?;
                }
            }
            self.inner.lock().forget(item);
        }
        Ok(())
    }

    /// Removes `queue` from the topology if it is an auto-delete queue. Called when the application has cancelled its
    /// last consumer of the queue. The broker deletes the queue at that point, so the client must not restore it.
    pub(in crate::client) fn forget_if_auto_delete(&self, queue: &ShortStr<'_>) {
        let mut inner = self.inner.lock();
        let is_auto_deleted = |item: &&Item| match item {
            Item::Queue { local, declare } => local == queue && declare.method.auto_delete,
            Item::Exchange(_) | Item::Binding(_) => false,
        };
        if let Some(item) = inner.items.iter().find(is_auto_deleted).cloned() {
            inner.forget(&item);
        }
    }
}

/// A declaration or deletion that is in progress.
struct Change {
    items: Arc<[Item]>,
    is_repair: bool,
}

impl Change {
    fn overlaps(&self, items: &[Item]) -> bool {
        (self.items.iter()).any(|one| items.iter().any(|other| one.is_same(other)))
    }
}

/// A guard that removes its [`Change`] from `RecordedTopology::changes` when dropped.
struct ChangeGuard<'d> {
    topology: &'d RecordedTopology,
    items: Arc<[Item]>,
}

impl Drop for ChangeGuard<'_> {
    fn drop(&mut self) {
        let is_other = |change: &Change| !Arc::ptr_eq(&change.items, &self.items);
        (self.topology.changes).send_modify(|changes| changes.retain(is_other));
    }
}

impl Inner {
    /// Resets the state that belonged to the previous connection. Returns the items to declare again.
    fn reset_for_new_connection(&mut self) -> Vec<Item> {
        self.not_restored = self.refused.clone();
        for item in &self.items {
            // The broker deletes exclusive queues with their connection, so their server-generated names are obsolete.
            // Other queues may still exist.
            if let Item::Queue { local, declare } = item
                && declare.method.exclusive
                && let Some(name) = self.names.get_mut(local)
            {
                *name = None;
            }
        }
        let mut items = self.items.clone();
        items.retain(|item| !self.is_not_restored(item));
        items
    }

    /// Records a declared item, replacing any earlier declaration of the same item. A passive declaration only replaces
    /// another passive declaration.
    fn remember(&mut self, item: &Item) {
        // A replaced item keeps its position in the list, because later items may depend on it.
        match self.items.iter_mut().find(|other| other.is_same(item)) {
            Some(recorded) if item.is_passive() && !recorded.is_passive() => return,
            Some(recorded) => *recorded = item.clone(),
            None => self.items.push(item.clone()),
        }
        if let Item::Queue { local, declare } = item
            && !declare.method.queue.is_empty()
        {
            self.names.remove(local);
        }
        if self.is_not_restored(item) {
            self.mark_repaired(item);
        } else {
            self.clear_failure(item);
        }
    }

    fn remembers(&self, item: &Item) -> bool {
        self.items.iter().any(|other| other.is_same(item))
    }

    /// Marks an item as not restored, unless the application has deleted the item meanwhile.
    fn mark_not_restored(&mut self, item: Item) {
        if self.remembers(&item) {
            self.not_restored.push(item);
        }
    }

    fn is_not_restored(&self, item: &Item) -> bool {
        self.not_restored.iter().any(|other| other.is_same(item))
    }

    fn clear_failure(&mut self, item: &Item) {
        self.not_restored.retain(|other| !other.is_same(item));
        self.refused.retain(|other| !other.is_same(item));
    }

    /// Returns the items that [`RecordedTopology::repair`] should declare.
    fn to_repair(&self) -> VecDeque<Item> {
        let is_refused = |item: &Item| self.refused.iter().any(|other| other.is_same(item));
        let items = self.not_restored.iter().filter(|item| !is_refused(item));
        items.cloned().collect()
    }

    /// Marks an item as repaired. Schedules its bindings for repair and returns them. The bindings must be declared
    /// again, because an operator may have resolved a conflict by deleting the exchange or queue, which also deletes
    /// its bindings.
    fn mark_repaired(&mut self, item: &Item) -> Vec<Item> {
        self.clear_failure(item);
        let bindings = self.items.iter().filter(|other| other.is_binding_of(item));
        let bindings = bindings.filter(|binding| !self.is_not_restored(binding));
        let bindings: Vec<_> = bindings.cloned().collect();
        self.not_restored.extend_from_slice(&bindings);
        bindings
    }

    /// Removes an item, and everything that the broker deletes with it: the bindings of an exchange or queue, and
    /// auto-delete exchanges that lose their last binding.
    fn forget(&mut self, gone: &Item) {
        self.items.retain(|item| !item.is_same(gone));
        self.clear_failure(gone);
        match gone {
            Item::Queue { local, .. } => _ = self.names.remove(local),
            Item::Exchange(_) => {}
            Item::Binding(binding) => self.forget_exchange_if_unused(&binding.method.source),
        }
        let is_gone = |item: &mut Item| item.is_binding_of(gone);
        let bindings: Vec<_> = self.items.extract_if(.., is_gone).collect();
        for item in bindings {
            self.clear_failure(&item);
            if let Item::Binding(binding) = item {
                self.forget_exchange_if_unused(&binding.method.source);
            }
        }
    }

    /// Removes the exchange `source` from the topology if it is auto-delete and has no bindings left.
    fn forget_exchange_if_unused(&mut self, source: &ShortStr<'_>) {
        let is_bound = |item: &Item| matches!(item, Item::Binding(binding) if binding.method.source == *source);
        if self.items.iter().any(is_bound) {
            return;
        }
        let is_auto_deleted = |item: &&Item| match item {
            Item::Exchange(declare) => {
                declare.method.auto_delete && declare.method.exchange == *source
            }
            Item::Queue { .. } | Item::Binding(_) => false,
        };
        if let Some(item) = self.items.iter().find(is_auto_deleted).cloned() {
            self.forget(&item);
        }
    }
}

/// Declares items on a connection, one after the other.
struct Declarer<'d> {
    topology: &'d RecordedTopology,
    connection: &'d Connection,
    options: &'d ClientOptions,
    /// The channel for the next declaration, or `None` if a new channel must be opened. A channel is not reused after a
    /// failure. If the broker refused the declaration, the channel is closed. If the declaration timed out, further
    /// calls on the channel would wait for the missing reply.
    channel: Option<Channel>,
    /// The deadline for retrying a declaration that fails with `RESOURCE_LOCKED`.
    locked_until: Instant,
    /// How long the next declaration may take. Each timeout halves this value, so that all timeouts add up to less than
    /// twice the initial value.
    item_timeout: Duration,
}

impl<'d> Declarer<'d> {
    fn new(
        topology: &'d RecordedTopology,
        connection: &'d Connection,
        options: &'d ClientOptions,
        item_timeout: Duration,
    ) -> Self {
        Declarer {
            topology,
            connection,
            options,
            channel: None,
            locked_until: Instant::now() + LOCKED_RETRY_TIME,
            item_timeout,
        }
    }

    /// Declares an item like [`declare`](Self::declare). If the item is an exclusive queue of another connection,
    /// retries until `locked_until`.
    async fn declare_when_unlocked(&mut self, item: &Item) -> Result<Result<(), Error>, Error> {
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));
        loop {
            match self.declare(item).await? {
                Err(error)
                    if is_locked(&error) && pause(backoff.next(), self.locked_until).await => {}
                result => return Ok(result),
            }
        }
    }

    /// Declares an item. Returns `Ok(Err(_))` if this item failed but other items can still be declared.
    ///
    /// # Errors
    /// The connection ended, or no channel can be opened.
    async fn declare(&mut self, item: &Item) -> Result<Result<(), Error>, Error> {
        loop {
            let channel = match self.channel.take() {
                Some(channel) => channel,
                None => self.connection.open_channel().await?,
            };
            let declare = self.topology.declare_one(&channel, item, self.options);
            let declared = timeout(self.item_timeout, declare).await;
            let timeout_error = |_| {
                Err(Error::timeout(
                    Operation::Reply(item.method()),
                    self.item_timeout,
                ))
            };
            let error = match declared.unwrap_or_else(timeout_error) {
                Ok(()) => {
                    self.channel = Some(channel);
                    return Ok(Ok(()));
                }
                Err(error) if !self.connection.is_open() => return Err(error),
                Err(error) => error,
            };
            if error.kind() == ErrorKind::Timeout {
                self.item_timeout /= 2;
            }
            if !(is_missing(&error) && self.topology.forget_name(item)) {
                return Ok(Err(error));
            }
        }
    }
}

fn unnamed_queue_error() -> Error {
    Error::other("the server-named queue is not declared")
}

fn is_missing(error: &Error) -> bool {
    (error.closed()).is_some_and(|closed| closed.code == ReplyCode::NOT_FOUND)
}

/// Whether the error says that the queue is exclusive to another connection, which may be the connection that the
/// client has just lost.
fn is_locked(error: &Error) -> bool {
    error.kind() == ErrorKind::ChannelClosed
        && (error.closed()).is_some_and(|closed| closed.code == ReplyCode::RESOURCE_LOCKED)
}
