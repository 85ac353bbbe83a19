//! The methods that the client sends.

use amqp_codec::{Method, ShortStr, basic, channel, confirm, exchange, queue, short, tx};

use super::model::{Channel, Model};
use super::steps::Send;
use crate::bit;

impl Model {
    pub(super) fn method(&self, number: u16, send: Send, which: u8, flags: u8) -> Method<'static> {
        let (first, second, is_rare): (bool, bool, bool) =
            (bit(flags, 0), bit(flags, 1), flags == 62);
        let queue: ShortStr<'static> = if which < 248 { short!("q") } else { short!("") };
        let tag = |index: usize| ShortStr::cut(&index.to_string()).into_owned();
        let earlier: usize = usize::from(which) % self.consumers.len().max(1);
        match send {
            Send::Publish => basic::Publish {
                routing_key: short!("q"),
                mandatory: first,
                immediate: is_rare,
                ..Default::default()
            }
            .into(),
            Send::Settle => self.settlement(number, which, flags),
            Send::Consume => basic::Consume {
                queue,
                consumer_tag: tag(if which < 8 {
                    earlier
                } else {
                    self.consumers.len()
                }),
                no_ack: first && bit(flags, 2),
                no_wait: second,
                ..Default::default()
            }
            .into(),
            Send::Cancel => basic::Cancel {
                consumer_tag: tag(earlier),
                no_wait: second,
                ..Default::default()
            }
            .into(),
            Send::Get => basic::Get {
                queue,
                no_ack: first && second,
                ..Default::default()
            }
            .into(),
            Send::Qos => basic::Qos {
                prefetch_size: is_rare.into(),
                prefetch_count: (which % 4).into(),
                global: first,
                ..Default::default()
            }
            .into(),
            Send::EndTransaction if which < 176 => tx::Commit {}.into(),
            Send::EndTransaction => tx::Rollback {}.into(),
            Send::Other => other_method(which, flags),
        }
    }

    fn settlement(&self, number: u16, which: u8, flags: u8) -> Method<'static> {
        let channel: Option<&Channel> = self.channels.get(&number);
        let open = channel.map_or(&[][..], |channel| &channel.deliveries);
        let (delivery_tag, multiple): (u64, bool) =
            match open.get(usize::from(which) % open.len().max(1)) {
                _ if which >= 248 => ((which % 8).into(), bit(flags, 0)),
                Some(delivery) if which < 224 => (delivery.tag, flags.is_multiple_of(3)),
                _ => (0, true),
            };
        let requeue: bool = bit(flags, 1);
        match flags >> 2 & 3 {
            0 => basic::Nack {
                delivery_tag,
                multiple,
                requeue,
                ..Default::default()
            }
            .into(),
            1 if !multiple => basic::Reject {
                delivery_tag,
                requeue,
                ..Default::default()
            }
            .into(),
            _ => basic::Ack {
                delivery_tag,
                multiple,
                ..Default::default()
            }
            .into(),
        }
    }
}

fn other_method(which: u8, flags: u8) -> Method<'static> {
    let (first, is_rare): (bool, bool) = (bit(flags, 0), flags % 32 >= 30);
    let name = |is_given: bool| if is_given { short!("name") } else { short!("") };
    let (queue, routing_key) = (name(bit(flags, 1)), name(bit(flags, 2)));
    match which % 16 {
        0 if is_rare => channel::Open::default().into(),
        1 if is_rare => channel::CloseOk {}.into(),
        2 if is_rare => basic::QosOk {}.into(),
        0 | 1 => channel::Close::default().into(),
        2 | 3 => channel::Flow {
            active: first,
            ..Default::default()
        }
        .into(),
        4 => confirm::Select {
            no_wait: first,
            ..Default::default()
        }
        .into(),
        5 => tx::Select {}.into(),
        6 => basic::Recover {
            requeue: !is_rare,
            ..Default::default()
        }
        .into(),
        7 => basic::RecoverAsync {
            requeue: !is_rare,
            ..Default::default()
        }
        .into(),
        8 => queue::Bind {
            queue,
            routing_key,
            no_wait: first,
            ..Default::default()
        }
        .into(),
        9 => queue::Unbind {
            queue,
            routing_key,
            ..Default::default()
        }
        .into(),
        10 => queue::Purge {
            queue,
            no_wait: first,
            ..Default::default()
        }
        .into(),
        11 => queue::Delete {
            queue,
            no_wait: first,
            ..Default::default()
        }
        .into(),
        12 => exchange::Bind::default().into(),
        13 => exchange::Unbind::default().into(),
        _ => queue::Declare {
            no_wait: first,
            ..Default::default()
        }
        .into(),
    }
}
