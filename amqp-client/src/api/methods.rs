//! The methods that plain, confirm and transactional channels share.

use std::sync::Arc;

use amqp_codec::{ReplyCode, ShortStr, TooLong, basic, channel};

use super::delivery::OnDrop;
use super::{Acker, Channel, Consume, Consumer, Delivery, Got, NoWait, Returns};
use crate::declare::Destination;
use crate::declare::checked;
use crate::declare::{
    Binding, ExchangeDeclare, ExchangeDelete, QueueDeclare, QueueDelete, QueueInfo,
};
use crate::driver::{Gate, View};
use crate::error::{Closed, Error};
use crate::names::short;
use crate::proto::KnownType;
use crate::proto::{ChannelId, DeliveryTag, Gets};

impl<M> Channel<M> {
    /// Returns the channel's id. A later channel that reuses the channel number has a different id.
    pub fn id(&self) -> ChannelId {
        self.core.id()
    }

    /// Waits until the channel has ended, and returns the reason. If the program closes the channel, this does not
    /// wait for the broker's answer. Only [`close`](Self::close) waits for an error that is still on its way.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    ///
    /// ```no_run
    /// use amqp_client::ConfirmChannel;
    ///
    /// # async fn example(channel: ConfirmChannel) {
    /// tokio::spawn(async move { eprintln!("the channel was {}", channel.closed().await) });
    /// # }
    /// ```
    pub async fn closed(&self) -> Arc<Closed> {
        self.core.ended().await
    }

    /// Returns the reason why the channel ended, or `None` while the channel is open. If the broker reports an
    /// error while the program closes the channel, that error replaces the reason "closed by the client".
    pub fn close_reason(&self) -> Option<Arc<Closed>> {
        self.core.closed()
    }

    /// Waits until the broker has read the channel's earlier publishes, acks, requeues and rejects.
    /// Those calls only fill a buffer, which is lost if the program exits. A flush takes one round
    /// trip: a channel.flow that changes nothing.
    ///
    /// A flush is not a confirm. The broker can still drop a message that is unroutable or meets a
    /// full queue, or lose it in a crash. In a transaction, nothing takes effect without a commit.
    ///
    /// RabbitMQ holds back settlements for a busy quorum queue, and no reply tells for how long.
    /// Once more than 15 settlements have added up, or fewer behind many publishes to their queue,
    /// a flush therefore also waits 200 milliseconds, unless this connection has declared the queue
    /// as classic or as a stream, and not passively. A queue that needs longer may deliver those
    /// messages again. [`close`](Self::close) is safer, because it cancels the consumers first.
    ///
    /// Fewer settlements cause the pause if they add up to 32 with the unconfirmed publishes to
    /// their queue. Publishes through a named exchange count only if the queue is declared as a
    /// quorum queue, which may be done passively. Otherwise acks behind many such publishes can be
    /// lost despite a flush. In these rules, a queue in the topology of a `Client` counts as
    /// declared.
    ///
    /// If somebody else replaces a queue while you consume from it, a flush can pause even if the
    /// new queue is classic or a stream. To end that, declare the new queue with its type, and then
    /// start a new consumer. A subscription that resumes by itself does not count as new.
    ///
    /// Before RabbitMQ 3.13, publishes without confirms to a quorum queue can be lost even after
    /// this call has succeeded.
    ///
    /// # Errors
    /// The channel or connection is not open or ends, for example because the broker refuses a
    /// publish (404). Or no reply came within the RPC deadline, as on a blocked connection.
    ///
    /// # Cancel safety
    /// This method is cancel safe. The frames are written even if the future is dropped.
    pub async fn flush(&self) -> Result<(), Error> {
        let call = self.core.send(|view, request| {
            view.check_open()?;
            view.flush(request);
            Ok(())
        })?;
        call.reply::<channel::Flow>().await?;
        self.core.shared().pause_after_flush(&[self.id()]).await;
        Ok(())
    }

    /// Closes the channel (channel.close). First waits for the outcomes of the channel's publishes in confirm mode,
    /// and then for the replies to its earlier calls, for at most half of the close deadline.
    ///
    /// On RabbitMQ, `close` first cancels the consumers, requeues their unread deliveries, and waits for cancel-ok.
    /// Otherwise a quorum queue could miss acks, and would count the unread deliveries as failed. No reply confirms the
    /// acks that follow the last cancel or get, so a channel that has sent many pauses as a
    /// [`flush`](Self::flush) does. From RabbitMQ 4.3 on, it also pauses after it has cancelled a
    /// consumer of a known quorum queue, unless the prefetch was between 1 and 15. Before 4.3, it
    /// does so only if an ack or a reject has followed the cancel. A queue that needs longer than
    /// the pause redelivers those messages, so `Ok` does not prove that the last acks took effect.
    ///
    /// Outside confirm mode, `close` does not wait for publishes, so messages that the broker returns after this call are
    /// lost. To receive those messages, await a synchronous method such as a passive
    /// [`queue_declare`](Self::queue_declare) before closing. The broker sends the returns for earlier publishes before
    /// it replies to that method.
    ///
    /// Before RabbitMQ 3.13, publishes without confirms to a quorum queue can be lost even after
    /// this call has succeeded.
    ///
    /// # Errors
    /// The channel or connection had ended already, or the broker ends it during this call, for example because it
    /// refuses the last publish (404). Or no reply came within the close deadline.
    ///
    /// # Cancel safety
    /// After the first poll the channel closes even if the future is dropped.
    pub async fn close(&self) -> Result<(), Error> {
        self.core.close().await
    }

    /// Closes the channel at once, with a reply code and a text for the server's log. Publishes that are not
    /// yet confirmed have an unknown outcome. A quorum queue can miss the last acks, and counts all unsettled
    /// deliveries as failed. Unlike after [`close`](Self::close), the next single active consumer gets them before any
    /// later message.
    ///
    /// # Errors
    /// Fails in the same cases as [`close`](Self::close), and if the text is longer than 255 bytes.
    ///
    /// # Cancel safety
    /// After the first poll the channel closes even if the future is dropped.
    pub async fn close_with<'a>(
        &self,
        code: ReplyCode,
        text: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
    ) -> Result<(), Error> {
        self.core
            .close_with(code, short("text", text)?.into_owned())
            .await
    }

    /// Returns a handle for calls that do not wait for a reply. See [`NoWait`] for their guarantees.
    pub fn no_wait(&self) -> NoWait<'_> {
        NoWait::new(&self.core)
    }

    // ----- exchanges -----

    /// Declares an exchange (exchange.declare). An exchange that already exists is not changed.
    ///
    /// # Errors
    /// The client refuses to declare the default exchange. It also refuses a name that begins with `amq.`, unless the
    /// declaration is passive or the exchange is predefined. The server reports 404 if a passive declaration finds no
    /// exchange, and 406 if the exchange exists with different options or the type is unknown. For an unknown type,
    /// RabbitMQ before 3.13.3 closes the connection with 503 instead.
    ///
    /// # Cancel safety
    /// If the future is dropped, a method that was already sent still takes effect.
    ///
    /// ```no_run
    /// use amqp_client::{Channel, ExchangeDeclare, ExchangeKind};
    ///
    /// # async fn example(channel: Channel) -> Result<(), amqp_client::Error> {
    /// let unrouted = ExchangeDeclare::new("unrouted", ExchangeKind::Fanout).durable();
    /// channel.exchange_declare(unrouted).await?;
    /// let orders = ExchangeDeclare::new("orders", ExchangeKind::Topic)
    ///     .durable()
    ///     .alternate_exchange("unrouted");
    /// channel.exchange_declare(orders).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn exchange_declare(&self, declare: ExchangeDeclare) -> Result<(), Error> {
        self.core
            .call(&checked::exchange_declare(&declare)?)
            .await?;
        Ok(())
    }

    /// Deletes an exchange (exchange.delete), with all bindings from and to it. Succeeds if the exchange does not
    /// exist.
    ///
    /// # Errors
    /// The client refuses the default exchange, and a name that begins with `amq.`. The server reports 406 if something
    /// is bound to the exchange and [`ExchangeDelete::if_unused`] is set.
    ///
    /// # Cancel safety
    /// If the future is dropped, a method that was already sent still takes effect.
    pub async fn exchange_delete(&self, delete: ExchangeDelete) -> Result<(), Error> {
        self.core.call(checked::exchange_delete(&delete)?).await?;
        Ok(())
    }

    // ----- queues -----

    /// Declares a queue (queue.declare). A queue that already exists is not changed. Returns the queue's name, along
    /// with the queue's message and consumer counts.
    ///
    /// # Errors
    /// The client refuses an invalid argument. It also refuses a name that begins with `amq.`, unless the declaration
    /// is passive. The server reports 405 if the queue belongs to another connection, 406 if the queue exists with
    /// different options, and 404 if a passive declaration finds no queue.
    ///
    /// # Cancel safety
    /// If the future is dropped, a method that was already sent still takes effect.
    ///
    /// ```no_run
    /// use amqp_client::{Binding, Channel, QueueDeclare};
    ///
    /// # async fn example(channel: Channel) -> Result<(), amqp_client::Error> {
    /// // A queue for this connection alone, named by the server.
    /// let mine = channel.queue_declare(QueueDeclare::new("").exclusive()).await?;
    /// channel.bind(Binding::queue(mine.name).to("orders").key("order.#")).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn queue_declare(&self, declare: QueueDeclare) -> Result<QueueInfo, Error> {
        let ok = self.core.call(&checked::queue_declare(&declare)?).await?;
        Ok(QueueInfo {
            name: ok.queue,
            message_count: ok.message_count,
            consumer_count: ok.consumer_count,
        })
    }

    /// Removes all ready messages from a queue (queue.purge), and returns how many were removed. Unacked messages are
    /// not affected.
    ///
    /// # Errors
    /// The server reports 404 if the queue does not exist, and 405 if the queue belongs to another connection. With a
    /// stream, RabbitMQ closes the connection (540).
    ///
    /// # Cancel safety
    /// If the future is dropped, a method that was already sent still takes effect.
    pub async fn queue_purge<'a>(
        &self,
        queue: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
    ) -> Result<u32, Error> {
        let ok = self.core.call(&checked::queue_purge(queue)?).await?;
        Ok(ok.message_count)
    }

    /// Deletes a queue (queue.delete), and returns the number of its ready messages. Succeeds if the queue does not
    /// exist.
    ///
    /// # Errors
    /// The server reports 405 if the queue belongs to another connection. It reports 406 if the queue has consumers and
    /// [`QueueDelete::if_unused`] is set, or has ready messages and [`QueueDelete::if_empty`] is set. These two
    /// options work only on classic queues.
    ///
    /// # Cancel safety
    /// If the future is dropped, a method that was already sent still takes effect.
    pub async fn queue_delete(&self, delete: QueueDelete) -> Result<u32, Error> {
        Ok(self.core.call(delete.method()?).await?.message_count)
    }

    // ----- bindings -----

    /// Binds a queue to an exchange (queue.bind), or an exchange to another exchange (RabbitMQ: exchange.bind).
    /// Repeating a binding has no effect.
    ///
    /// # Errors
    /// The client refuses a binding to the default exchange, because every queue is already bound to that exchange. The
    /// server reports 404 if the queue or exchange does not exist.
    ///
    /// # Cancel safety
    /// If the future is dropped, a method that was already sent still takes effect.
    ///
    /// ```no_run
    /// use amqp_client::{Binding, Channel};
    ///
    /// # async fn example(channel: Channel) -> Result<(), amqp_client::Error> {
    /// channel.bind(Binding::queue("billing").to("orders").key("order.*")).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn bind(&self, binding: Binding) -> Result<(), Error> {
        match checked::binding(binding)? {
            (Destination::Queue, bind) => {
                self.core.call(&checked::queue_bind(bind)).await?;
            }
            (Destination::Exchange, bind) => {
                self.core.call(&bind).await?;
            }
        }
        Ok(())
    }

    /// Removes a binding (queue.unbind, or RabbitMQ's exchange.unbind). The key and arguments must match the existing
    /// binding. Succeeds if the binding does not exist.
    ///
    /// # Errors
    /// The client refuses a binding that names the default exchange. The server reports 405 if the queue belongs to
    /// another connection.
    ///
    /// # Cancel safety
    /// If the future is dropped, a method that was already sent still takes effect.
    pub async fn unbind(&self, binding: Binding) -> Result<(), Error> {
        match checked::binding(binding)? {
            (Destination::Queue, bind) => {
                self.core.call(&checked::queue_unbind(bind)).await?;
            }
            (Destination::Exchange, bind) => {
                self.core.call(&checked::exchange_unbind(bind)).await?;
            }
        }
        Ok(())
    }

    // ----- consuming -----

    /// Limits the total number of unsettled deliveries across all consumers of the channel (basic.qos with `global`). A
    /// value of 0 means no limit. [`Consume::prefetch`] limits each consumer separately. Consumers without acks count
    /// for neither limit, but RabbitMQ sends them nothing while the shared one is used up.
    ///
    /// Each consumer keeps its own limit beside this one, **100 by default**. For a shared limit
    /// above that, also raise the prefetch of each consumer.
    ///
    /// Since 4.3, RabbitMQ does not share this limit: it applies the value to each consumer
    /// separately. In earlier versions, this limit is briefly lifted when a consumer starts with a
    /// different prefetch than the previous consumer. To avoid this, give all consumers of the
    /// channel the same prefetch.
    ///
    /// # Errors
    /// The channel or connection ended. RabbitMQ before 4.3 closes the connection (540) if a channel with a shared
    /// limit consumes from a quorum queue.
    ///
    /// # Cancel safety
    /// If the future is dropped, a method that was already sent still takes effect.
    pub async fn shared_prefetch(&self, deliveries: u16) -> Result<(), Error> {
        let send = |view: &mut View<'_>, request| view.set_shared_prefetch(request, deliveries);
        let call = self.core.send(send)?;
        call.reply::<basic::Qos>().await?;
        Ok(())
    }

    /// Changes the prefetch limit of the running consumers, on a broker that can.
    pub(crate) async fn change_prefetch(&self, deliveries: u16) -> Result<(), Error> {
        let qos = basic::Qos {
            prefetch_count: deliveries,
            ..basic::Qos::default()
        };
        self.core.call(&qos).await.map(drop)
    }

    /// Starts a consumer (basic.consume), which is a stream of deliveries. By default up to 100 deliveries may be
    /// unsettled at a time. See [`Consume::prefetch`].
    ///
    /// # Errors
    /// The client refuses an invalid argument, and a consumer tag that is already in use on the channel. The server
    /// reports 404 if the queue does not exist, 403 if it has an exclusive consumer, and 405 if it belongs to another
    /// connection.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the consumer, and requeues its deliveries. On a
    /// [`TxChannel`](crate::TxChannel), the requeues wait for the next commit.
    ///
    /// ```no_run
    /// use amqp_client::{Channel, Consume};
    /// use futures_util::StreamExt;
    ///
    /// # async fn example(channel: Channel) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut orders = channel.consume(Consume::new("orders").priority(10)).await?;
    /// while let Some(delivery) = orders.next().await {
    ///     let delivery = delivery?;
    ///     println!("{} bytes", delivery.body().len());
    ///     delivery.ack()?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn consume(&self, consume: Consume) -> Result<Consumer, Error> {
        Consumer::start(&self.core, consume, None).await
    }

    /// Like [`consume`](Self::consume), but each delivery has to pass `gate`.
    pub(crate) async fn consume_through(
        &self,
        consume: Consume,
        gate: Option<Arc<dyn Gate>>,
    ) -> Result<Consumer, Error> {
        Consumer::start(&self.core, consume, gate).await
    }

    /// Gets one message from a queue (basic.get), or `None` if the queue is empty.
    ///
    /// **Declare a quorum queue with its type first**, if only passively. Otherwise a flush or close
    /// may not [pause](crate::guide::channels#the-pause-for-quorum-queues) for the acks, so
    /// messages come back. That can happen if one [`Delivery::ack_multiple`] settles many gets.
    ///
    /// # Errors
    /// The server reports 404 if the queue does not exist. With a stream, RabbitMQ closes the connection (540).
    ///
    /// # Cancel safety
    /// If the future is dropped, the message is requeued. On a [`TxChannel`](crate::TxChannel), the
    /// requeue waits for the next commit.
    pub async fn get<'a>(
        &self,
        queue: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
    ) -> Result<Option<Got>, Error> {
        self.send_get(checked::get(queue)?, OnDrop::Log).await
    }

    /// Like [`get`](Self::get), but the message needs no ack. The server removes the message as soon as it is sent.
    ///
    /// # Errors
    /// Like [`get`](Self::get).
    ///
    /// # Cancel safety
    /// If the future is dropped, the message is lost.
    pub async fn get_no_ack<'a>(
        &self,
        queue: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
    ) -> Result<Option<Got>, Error> {
        let get = basic::Get {
            no_ack: true,
            ..checked::get(queue)?
        };
        self.send_get(get, OnDrop::Nothing).await
    }

    async fn send_get(&self, get: basic::Get<'_>, on_drop: OnDrop) -> Result<Option<Got>, Error> {
        let got = self.core.get(&get).await?;
        Ok(got.map(|(message, message_count)| Got {
            delivery: Delivery::new(self.core.clone(), message, on_drop),
            message_count,
        }))
    }

    /// Requeues all unsettled deliveries of the channel (basic.recover with requeue). The broker may redeliver the
    /// messages to any consumer. The old delivery tags can no longer be settled. Deliveries that are still buffered in
    /// a [`Consumer`] are dropped.
    ///
    /// This API omits basic.recover-async, the variant without a reply, because the specification deprecates it.
    ///
    /// # Errors
    /// The channel or connection ended.
    ///
    /// A stream of RabbitMQ would skip the messages. The call therefore fails with
    /// [`NotForStreams`](crate::error::UsageError::NotForStreams), and sends nothing, while the channel
    /// consumes from a stream or may have unsettled deliveries from one. The client knows a stream by the
    /// consumer's [offset](Consume::stream_offset). Unless this connection has declared the queue with
    /// another type, the header `x-stream-offset` of the first delivery counts too. If that
    /// delivery arrives during this call, the channel closes. A stream of 3.10 then ends the connection.
    ///
    /// # Cancel safety
    /// If the future is dropped, a method that was already sent still takes effect.
    pub async fn recover(&self) -> Result<(), Error> {
        self.core
            .call(&basic::Recover {
                requeue: true,
                ..Default::default()
            })
            .await?;
        Ok(())
    }

    /// Returns an [`Acker`] for a delivery tag. Prefer [`Delivery::acker`] if you have the delivery. This method does
    /// not tell the delivery about the acker, so dropping the delivery is still handled as if it were unsettled.
    pub fn acker(&self, tag: DeliveryTag) -> Acker {
        Acker::new(self.core.clone(), tag)
    }

    // ----- returns -----

    /// Creates a stream of the messages that the broker returns on this channel. If a [`Confirm`](super::Confirm)
    /// reports a returned message, that message does not appear in the stream.
    pub fn returns(&self) -> Returns {
        Returns::new(self.core.clone())
    }

    /// Whether a consumer's full buffer keeps the connection from being read.
    pub(crate) fn is_stalled(&self) -> bool {
        self.core.shared().is_stalled()
    }

    /// The reason for a publish whose confirm is overdue.
    pub(crate) fn why_unconfirmed(&self) -> crate::outcome::UnknownReason {
        self.core.why_unconfirmed()
    }

    /// Tells the connection the type of a queue that it may not have declared itself.
    pub(crate) fn note_queue_type(&self, queue: &ShortStr<'_>, known: KnownType) {
        // A channel that has ended reads no queue.
        let _ = self.core.with(|view| {
            view.note_queue_type(queue, known);
            Ok(())
        });
    }

    /// Lets the connection requeue messages that look like those of a stream.
    pub(crate) fn note_no_stream(&self) {
        let _ = self.core.with(|view| {
            view.note_no_stream();
            Ok(())
        });
    }

    /// Holds acks for a few milliseconds, or until there are so many. A cancel ends that.
    pub(crate) fn hold_acks(&self, acks: usize) {
        let _ = self.core.with(|view| {
            view.hold_acks(acks);
            Ok(())
        });
    }

    /// Treats an unsettled delivery like one that is too large. Fails if the channel has ended.
    pub(crate) fn pass_over(&self, tag: DeliveryTag) -> Result<(), Error> {
        self.core.with(|view| {
            view.pass_over(tag);
            Ok(())
        })?;
        Ok(())
    }

    pub(crate) fn requeue_too_large(&self) {
        // If the channel has ended, the messages are back already.
        let _ = self.core.with(|view| {
            view.requeue_too_large();
            Ok(())
        });
    }

    /// Sends each get without waiting for the replies to earlier ones. All must be alike.
    pub(crate) fn with_pipelined_gets(self, gets: Gets) -> Result<Self, Error> {
        self.core.with(|view| {
            view.pipeline_gets(gets);
            Ok(())
        })?;
        Ok(self)
    }

    /// Whether the channel is open, and waits for neither a reply nor a settlement.
    pub(crate) fn is_at_rest(&self) -> bool {
        matches!(self.core.with(|view| Ok(view.is_at_rest())), Ok(true))
    }

    /// Whether a message has begun to arrive, and is not complete yet.
    pub(crate) fn is_receiving(&self) -> bool {
        matches!(self.core.with(|view| Ok(view.is_receiving())), Ok(true))
    }

    /// Whether the channel is at rest, and all its settlements are in effect.
    pub(crate) fn is_finished(&self) -> bool {
        matches!(self.core.with(|view| Ok(view.is_finished())), Ok(true))
    }

    /// Records that a reply has followed all no-wait methods, so that no later error is theirs.
    pub(crate) fn note_all_answered(&self) {
        self.if_open(|view| view.note_all_answered());
    }

    /// Closes the channel as a drop would, even if it has other handles.
    pub(crate) fn start_close(&self) {
        self.if_open(|view| view.close_when_settled(None));
    }

    fn if_open(&self, act: impl FnOnce(&mut View<'_>)) {
        let _ = self.core.with(|view| view.check_open().map(|()| act(view)));
    }

    /// Keeps no messages for [`returns`](Self::returns), which nobody will call.
    pub(crate) fn without_returns(self) -> Self {
        self.core.discard_returns();
        self
    }
}
