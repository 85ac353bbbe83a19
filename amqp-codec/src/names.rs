//! The queues and exchanges that a request names.

use crate::{Method, ShortStr};

impl<'a> Method<'a> {
    /// The queue that a request is about, to read or to replace. `None` for all other methods,
    /// including queue.declare-ok.
    pub fn queue_mut(&mut self) -> Option<&mut ShortStr<'a>> {
        match self {
            Method::QueueDeclare(declare) => Some(&mut declare.queue),
            Method::QueueBind(bind) => Some(&mut bind.queue),
            Method::QueueUnbind(unbind) => Some(&mut unbind.queue),
            Method::QueuePurge(purge) => Some(&mut purge.queue),
            Method::QueueDelete(delete) => Some(&mut delete.queue),
            Method::BasicGet(get) => Some(&mut get.queue),
            Method::BasicConsume(consume) => Some(&mut consume.queue),
            _ => None,
        }
    }

    /// The exchanges that a request names in its fields, to read or to replace. Those in its
    /// arguments, such as `alternate-exchange`, are left out, and so is that of a message.
    pub fn exchanges_mut(&mut self) -> impl Iterator<Item = &mut ShortStr<'a>> {
        let (first, second) = match self {
            Method::ExchangeDeclare(declare) => (Some(&mut declare.exchange), None),
            Method::ExchangeDelete(delete) => (Some(&mut delete.exchange), None),
            Method::ExchangeBind(bind) => (Some(&mut bind.destination), Some(&mut bind.source)),
            Method::ExchangeUnbind(unbind) => {
                (Some(&mut unbind.destination), Some(&mut unbind.source))
            }
            Method::QueueBind(bind) => (Some(&mut bind.exchange), None),
            Method::QueueUnbind(unbind) => (Some(&mut unbind.exchange), None),
            _ => (None, None),
        };
        first.into_iter().chain(second)
    }
}
