//! The names that differ between two brokers by necessity.

use std::cell::RefCell;
use std::rc::Rc;

use super::sequence::{Name, short};

/// A shorter name could be a part of any text by chance.
const DISTINCT_LEN: usize = 8;

/// A sort of name that a broker makes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Made {
    Queue,
    Tag,
    ReplyAddress,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Names {
    /// What the names of all queues and exchanges begin with.
    pub(super) prefix: String,
    pub(super) user: String,
    pub(super) vhost: String,
    /// The names that the broker has made for any client.
    pub(super) made: Rc<RefCell<Vec<(Made, Name)>>>,
}

impl Names {
    /// A name that nobody else on the broker has.
    pub(super) fn own(&self, name: &str) -> Name {
        short(&format!("{}{name}", self.prefix))
    }

    pub(super) fn is_own(&self, name: &Name) -> bool {
        name.as_bytes().starts_with(self.prefix.as_bytes())
    }

    /// A name stays of the sort of which it was first, in whichever field it comes back.
    pub(super) fn learn(&self, sort: Made, name: &Name) {
        let mut made = self.made.borrow_mut();
        let is_of_another_sort = made.iter().any(|known| known.0 != sort && known.1 == *name);
        if !name.is_empty() && !is_of_another_sort {
            made.push((sort, name.clone()));
        }
    }

    /// The last name of this sort, or a harmless one until the broker has made any.
    pub(super) fn latest(&self, sort: Made) -> Name {
        let made = self.made.borrow();
        let latest = made.iter().rfind(|(known, _)| *known == sort);
        latest.map_or_else(|| self.own("unmade"), |(_, name)| name.clone())
    }

    /// Takes these names out of a text, and the random part of a name that a refusal has.
    pub(super) fn hide(&self, text: &str) -> String {
        let mut text = text
            .replace(&self.prefix, "")
            .replace(&format!("vhost '{}'", self.vhost), "vhost 'VHOST'")
            .replace(&format!("'{}'", self.user), "'USER'");
        for (sort, name) in self.made.borrow().iter() {
            let label = match sort {
                Made::Queue => "amq.gen",
                Made::Tag => "amq.ctag",
                Made::ReplyAddress => "REPLY-ADDRESS",
            };
            if name.len() >= DISTINCT_LEN {
                text = text.replace(&*name.to_string_lossy(), label);
            }
        }

        let is_random = |char: char| char.is_ascii_alphanumeric() || "-_".contains(char);
        let mut parts = text.split("amq.gen-");
        let first = parts.next().unwrap_or_default().to_owned();
        parts.fold(first, |text, part| {
            text + "amq.gen" + part.trim_start_matches(is_random)
        })
    }
}
