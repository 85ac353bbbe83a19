//! The forms in which a queue for failed messages is declared.
//!
//! A new queue gets all the arguments that keep its messages safe, but one that exists stays as it
//! is. The broker tells a client neither the arguments of a queue nor the default type of its virtual
//! host. So the client sends one form after the other, until the broker takes one.

use super::{Item, Role};
use crate::declare::QueueDeclare;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client::topology) enum Form {
    Stated,
    /// Queues from before 0.1.11 have no `x-overflow`.
    WithoutOverflow,
    /// The same, behind a passive declaration, so that it creates no queue.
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
        match role {
            Role::DeadLetters => &[Form::Stated, Form::WithoutOverflow],
            Role::Parked if declare.method.arguments.is_empty() => &[Form::Stated],
            Role::Parked if self.states_type() => {
                &[Form::Stated, Form::WithoutOverflow, Form::Plain]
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
                Form::WithoutOverflow | Form::Existing => {
                    declare.method.arguments.remove("x-overflow");
                }
                Form::Plain => *declare = QueueDeclare::new(local.clone()).durable(),
            }
        }
        item
    }
}
