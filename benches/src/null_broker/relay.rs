//! Passes publishes on to a consumer of the same connection, for requests and their replies.

use std::sync::Arc;

use super::flow::Flow;
use crate::wire::{self, Args, Frame, Malformed, kind, method};

/// The queue whose consumer gets what is published to it.
pub const RELAYED_QUEUE: &str = "relayed";
const DIRECT_REPLY_TO: &str = "amq.rabbitmq.reply-to";

#[derive(Default)]
pub(super) struct Relay {
    consumers: Vec<Consumer>,
    /// The channel that gets the content of the last publish. Contents must not interleave.
    content_to: Option<u16>,
}

struct Consumer {
    queue: Vec<u8>,
    channel: u16,
    tag: Vec<u8>,
    flow: Arc<Flow>,
}

impl Relay {
    pub(super) fn is_used(&self) -> bool {
        !self.consumers.is_empty()
    }

    /// Notes a consumer, if its queue is relayed. It has no prefetch limit.
    pub(super) fn consume(&mut self, queue: &[u8], channel: u16, tag: &[u8], flow: &Arc<Flow>) {
        if queue == RELAYED_QUEUE.as_bytes() || queue == DIRECT_REPLY_TO.as_bytes() {
            self.consumers.push(Consumer {
                queue: queue.to_vec(),
                channel,
                tag: tag.to_vec(),
                flow: flow.clone(),
            });
        }
    }

    /// Takes a frame from the client, and appends what a consumer gets of it to `out`.
    #[cold]
    pub(super) fn frame(&mut self, frame: Frame<'_>, out: &mut Vec<u8>) -> Result<(), Malformed> {
        match (frame.kind, frame.method(), self.content_to) {
            (kind::METHOD, Some((method::BASIC_PUBLISH, args)), _) => self.publish(args, out)?,
            (kind::HEADER | kind::BODY, _, Some(channel)) => {
                wire::put_frame(out, frame.kind, channel, |out| out.extend(frame.payload));
            }
            _ => {}
        }
        Ok(())
    }

    fn publish(&mut self, mut args: Args<'_>, out: &mut Vec<u8>) -> Result<(), Malformed> {
        args.take::<2>()?;
        let exchange = args.short()?;
        let key = args.short()?;
        let consumer = self
            .consumers
            .iter()
            .rfind(|consumer| consumer.queue == key);
        self.content_to = consumer.map(|consumer| consumer.channel);
        if let Some(consumer) = consumer {
            wire::put_method(out, consumer.channel, method::BASIC_DELIVER, |out| {
                wire::put_short(out, &consumer.tag);
                out.extend(consumer.flow.tag(1, true).start.to_be_bytes());
                out.push(0);
                wire::put_short(out, exchange);
                wire::put_short(out, key);
            });
        }
        Ok(())
    }
}
