//! Consumers, their prefetch, and settling deliveries.

use amqp_codec::{MethodId, ShortStr, basic};

use super::{Channel, Mode, Shared};
use crate::proto::delivery::Settle;
use crate::proto::ids::{ConsumerId, RequestId};
use crate::proto::publishes::PublishData;
use crate::proto::rpc::Rpc;

impl<P: PublishData> Channel<P> {
    /// Starts a consumer. basic.qos and basic.consume are sent together, because RabbitMQ gives each consumer the
    /// prefetch of the last basic.qos before it.
    pub(in crate::proto) fn consume(
        &mut self,
        request: RequestId,
        consume: &basic::Consume<'_>,
        prefetch: Option<u16>,
        shared: &mut Shared<P>,
    ) {
        let mut rpc = self.rpc(Some(request), consume, consume.no_ack);
        rpc.consumer_tag = consume.consumer_tag.clone().into_owned();
        rpc.prefetch = prefetch;
        self.rpcs.push(rpc);
        self.send_next_rpc(shared);
    }

    /// Starts a consumer without a reply. Messages for it can arrive from now on.
    pub(in crate::proto) fn consume_no_wait(
        &mut self,
        id: ConsumerId,
        consume: &basic::Consume<'_>,
        prefetch: Option<u16>,
        shared: &mut Shared<P>,
    ) {
        let tag = consume.consumer_tag.clone().into_owned();
        self.consumers.start(tag, Some(id), consume.no_ack);
        self.set_prefetch(prefetch, shared);
        self.send(consume, shared);
    }

    /// Limits the unsettled deliveries on the whole channel.
    pub(in crate::proto) fn set_shared_prefetch(
        &mut self,
        request: RequestId,
        deliveries: u16,
        shared: &mut Shared<P>,
    ) {
        let mut rpc = self.rpc(Some(request), &prefetch_of(deliveries, true), false);
        rpc.prefetch = Some(deliveries);
        self.rpcs.push(rpc);
        self.send_next_rpc(shared);
    }

    /// Sends the prefetch for the next consumer, if it differs from the last one. RabbitMQ then drops the limit of the
    /// whole channel, so that limit is sent again.
    pub(super) fn set_prefetch(&mut self, prefetch: Option<u16>, shared: &mut Shared<P>) {
        let Some(prefetch) = prefetch.filter(|_| prefetch != self.prefetch) else {
            return;
        };
        self.prefetch = Some(prefetch);
        let of_channel = self.shared_prefetch;
        let of_channel = (of_channel > 0).then(|| prefetch_of(of_channel, true));
        for qos in [prefetch_of(prefetch, false)].into_iter().chain(of_channel) {
            self.rpcs.prefetch_sent();
            self.send(&qos, shared);
        }
    }

    /// Whether the tag is still in use when the server receives a new basic.consume. `after_queued_methods` is true if
    /// that consume waits behind the queued methods, and false if it is sent at once.
    pub(in crate::proto) fn has_consumer(
        &self,
        tag: &ShortStr<'_>,
        after_queued_methods: bool,
    ) -> bool {
        match self.rpcs.last_of_consumer(tag) {
            _ if tag.is_empty() => false,
            Some(_) if !after_queued_methods => true,
            // If `request` is `None`, the caller has abandoned the consume. The client then cancels that consumer
            // before it sends the next consume, so the tag is free.
            Some(last) => last.method == MethodId::BASIC_CONSUME && last.request.is_some(),
            None => self.consumers.has(tag.as_bytes()),
        }
    }

    pub(in crate::proto) fn cancel(
        &mut self,
        request: RequestId,
        tag: ShortStr<'static>,
        shared: &mut Shared<P>,
    ) {
        let cancel = self.cancel_rpc(Some(request), tag);
        self.rpcs.push(cancel);
        self.send_next_rpc(shared);
    }

    pub(in crate::proto) fn get(
        &mut self,
        request: RequestId,
        get: &basic::Get<'_>,
        shared: &mut Shared<P>,
    ) {
        let rpc = self.rpc(Some(request), get, get.no_ack);
        self.rpcs.push(rpc);
        self.send_next_rpc(shared);
    }

    /// Cancels a consumer that the program has dropped. Messages that arrive for it meanwhile are requeued.
    pub(in crate::proto) fn forget_consumer(&mut self, id: ConsumerId, shared: &mut Shared<P>) {
        let tag = self.consumers.forget(id);
        if let Some(head) = self.incoming.method_mut() {
            head.forget_consumer(id);
        }
        // If a cancel for this tag is already queued, a new consumer with the tag may be queued behind it. A second
        // cancel would end that one.
        if let Some(tag) = tag.filter(|tag| !self.rpcs.cancels(tag)) {
            let cancel = self.cancel_rpc(None, tag);
            self.rpcs.push(cancel);
            self.send_next_rpc(shared);
        }
    }

    /// Builds a basic.cancel. The channel awaits cancel-ok even if no caller does (`request` is `None`), because
    /// deliveries can arrive until the cancel-ok.
    pub(super) fn cancel_rpc(
        &self,
        request: Option<RequestId>,
        consumer_tag: ShortStr<'static>,
    ) -> Rpc {
        let cancel = basic::Cancel {
            consumer_tag: consumer_tag.as_borrowed(),
            ..Default::default()
        };
        Rpc {
            consumer_tag: consumer_tag.clone(),
            ..self.rpc(request, &cancel, false)
        }
    }

    /// Settles an unsettled delivery. With `multiple`, also settles all earlier deliveries.
    pub(in crate::proto) fn settle(
        &mut self,
        delivery_tag: u64,
        multiple: bool,
        how: Settle,
        shared: &mut Shared<P>,
    ) {
        let mode = &mut self.mode;
        self.consumers.settle(delivery_tag, multiple, |delivery| {
            if let Mode::Tx(transaction) = mode {
                transaction.settled(delivery, multiple);
            }
        });
        self.send_settle(delivery_tag, multiple, how, shared);
    }

    pub(super) fn send_settle(
        &mut self,
        delivery_tag: u64,
        multiple: bool,
        how: Settle,
        shared: &mut Shared<P>,
    ) {
        match how {
            Settle::Ack => {
                let ack = basic::Ack {
                    delivery_tag,
                    multiple,
                    ..Default::default()
                };
                self.send(&ack, shared);
            }
            Settle::Nack { requeue } => {
                let nack = basic::Nack {
                    delivery_tag,
                    multiple,
                    requeue,
                    ..Default::default()
                };
                self.send(&nack, shared);
            }
            Settle::Reject { requeue } => {
                let reject = basic::Reject {
                    delivery_tag,
                    requeue,
                    ..Default::default()
                };
                self.send(&reject, shared);
            }
        }
    }
}

/// basic.qos for the whole channel (`global`), or for each consumer that is started after it.
fn prefetch_of(prefetch_count: u16, global: bool) -> basic::Qos {
    basic::Qos {
        prefetch_count,
        global,
        ..Default::default()
    }
}
