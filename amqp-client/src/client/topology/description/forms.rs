//! The forms in which a queue for failed messages is declared.
//!
//! A new queue gets all the arguments that keep its messages safe, but one that exists stays as it
//! is. The broker tells a client neither the arguments of a queue nor the default type of its virtual
//! host. So the client sends one form after the other, until the broker takes one. It does so
//! again when it restores the queue.

use super::{Item, Role};
use crate::declare::{QueueDeclare, QueueOverflow};

const OVERFLOW: &str = "x-overflow";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client::topology) enum Form {
    Stated,
    /// Without the stated overflow, or with `reject-publish` if none is stated. Another release, or
    /// a worker with another topology, may have made the queue.
    OtherOverflow,
    /// Without the overflow, and behind a passive declaration, so that it creates no queue.
    Existing,
    /// Durable, and without arguments.
    Plain,
}

impl Item {
    /// The forms to try, in their order. The broker logs each refusal as an error, so the most likely
    /// one comes first.
    pub(in crate::client::topology) fn forms(&self) -> &'static [Form] {
        let Item::Queue { declare, role, .. } = self else {
            return &[Form::Stated];
        };
        let arguments = &declare.method.arguments;
        match role {
            Role::DeadLetters => &[Form::Stated, Form::OtherOverflow],
            Role::Parked if arguments.is_empty() => &[Form::Stated],
            Role::Parked if self.states_type() || !arguments.contains_key(OVERFLOW) => {
                &[Form::Stated, Form::OtherOverflow, Form::Plain]
            }
            // The queue is usually a classic one. Once that exists, it ignores a delivery limit in
            // a declaration, but would refuse the overflow at each start.
            Role::Parked => &[Form::Existing, Form::Stated, Form::Plain],
            Role::Application | Role::Requests | Role::Retries => &[Form::Stated],
        }
    }

    pub(in crate::client::topology) fn in_form(&self, form: Form) -> Item {
        let mut item = self.clone();
        if let Item::Queue { local, declare, .. } = &mut item {
            match form {
                Form::Stated => {}
                Form::OtherOverflow if !declare.method.arguments.contains_key(OVERFLOW) => {
                    *declare = declare.clone().overflow(QueueOverflow::RejectPublish);
                }
                Form::OtherOverflow | Form::Existing => {
                    declare.method.arguments.remove(OVERFLOW);
                }
                Form::Plain => *declare = QueueDeclare::new(local.clone()).durable(),
            }
        }
        item
    }
}
