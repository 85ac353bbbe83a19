//! Remembers what the record says about the way of a message, because finding that out costs
//! several times as much as a publish.
//!
//! Routing keys often contain ids, and then never repeat. But a word that is in no binding's key
//! can only match a wildcard, so keys that differ only in such words get the same answer.

use rustc_hash::FxHashMap;

use super::last_destination::LastDestination;
use super::outgoing::words;
use super::record::Record;
use super::routing::Envelope;
use crate::message::Publication;

/// Beyond this number of answers, all are forgotten.
const MAX_ANSWERS: usize = 4096;

pub(super) struct KnownRoutes<T> {
    /// By their [questions](Self::ask).
    answers: FxHashMap<Vec<u8>, T>,
    /// The [revision](Record::revision) of the record that has given them.
    revision: u64,
    /// Kept for its allocation.
    question: Vec<u8>,
    last: LastDestination<T>,
}

impl<T: Clone> KnownRoutes<T> {
    pub(super) fn new() -> Self {
        KnownRoutes {
            answers: FxHashMap::default(),
            revision: 0,
            question: Vec::new(),
            last: LastDestination::default(),
        }
    }

    /// Returns the answer of `find`, which may depend only on the record and the envelope.
    pub(super) fn get(
        &mut self,
        publication: &Publication,
        record: &Record,
        find: impl FnOnce(&Envelope<'_>, &Record) -> T,
    ) -> T {
        if publication.message.has_further_keys() {
            return find(&Envelope::of(publication), record);
        }
        if self.revision != record.revision() || self.answers.len() == MAX_ANSWERS {
            self.answers = FxHashMap::default();
            self.last = LastDestination::default();
            self.revision = record.revision();
        }
        if let Some(answer) = self.last.get(publication) {
            return answer.clone();
        }

        self.ask(publication, record);
        if let Some(answer) = self.answers.get(&self.question) {
            self.last.set(publication, answer.clone());
            return answer.clone();
        }
        let envelope = Envelope::of(publication);
        let answer: T = find(&envelope, record);
        if !envelope.has_met_headers_exchange.get() {
            self.answers.insert(self.question.clone(), answer.clone());
        }
        answer
    }

    /// Writes down the exchange, and what matters of the routing key.
    fn ask(&mut self, publication: &Publication, record: &Record) {
        let exchange = publication.exchange.as_bytes();
        let routing_key = publication.routing_key.as_bytes();
        let question: &mut Vec<u8> = &mut self.question;
        question.clear();
        question.extend(exchange.len().to_le_bytes());
        // The default exchange has no bindings, and the whole key names a queue.
        if exchange.is_empty() {
            return question.extend(routing_key);
        }
        question.extend(exchange);
        // No word contains a dot, so the dots keep them apart.
        for word in words(routing_key) {
            let is_known: bool = record.has_word(word);
            question.extend([b'.', is_known.into()]);
            if is_known {
                question.extend(word);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::client::topology::description::Topology;
    use crate::client::topology::key::Key;
    use crate::client::topology::routing::{COMPARISONS, Purpose};
    use crate::declare::{Binding, ExchangeDeclare, ExchangeKind, QueueDeclare};
    use crate::message::Message;

    fn declare(record: &mut Record, topology: Topology) {
        for (key, item) in topology.into_items() {
            record.remember(&key, &item, None);
        }
    }

    fn record() -> Record {
        let mut record = Record::default();
        for (name, kind) in [
            ("direct", ExchangeKind::Direct),
            ("topic", ExchangeKind::Topic),
            ("headers", ExchangeKind::Headers),
        ] {
            declare(
                &mut record,
                Topology::new().exchange(ExchangeDeclare::new(name, kind)),
            );
        }
        record
    }

    fn passed(message: &Envelope<'_>, record: &Record) -> Vec<Key> {
        if message.exchange.is_empty() {
            return message.queues(record);
        }
        let bindings = message.bindings(record, Purpose::Publish);
        bindings.into_iter().map(|(binding, _)| binding).collect()
    }

    proptest! {
        #[test]
        fn a_known_route_is_the_one_in_the_record(steps in prop::collection::vec((
            0..12_u8,
            // Two names have the same length, so that only their letters tell them apart.
            select(vec!["direct", "topic", "headers", "absent", ""]),
            prop::collection::vec(select(vec!["a", "b", "", "*", "#"]), 0..3),
        ), 0..120)) {
            let (mut record, mut known) = (record(), KnownRoutes::new());
            for (step, exchange, words) in steps {
                let key = words.join(".");
                let binding = Binding::queue("q").to(exchange).key(&*key).argument("size", 1);
                let onward = Binding::exchange("headers").to(exchange).key(&*key);
                let message = match step {
                    4 => Message::new("").header("size", 1),
                    5 => Message::new("").cc(["a"]),
                    _ => Message::new(""),
                };
                match step {
                    0 => declare(&mut record, Topology::new().binding(binding)),
                    1 => record.assume(vec![onward]),
                    2 => drop(record.forget(&Key::of_binding(&binding))),
                    3 if !key.is_empty() => declare(&mut record, Topology::new().queue(QueueDeclare::new(&*key))),
                    _ => {}
                }
                let publication = Publication::new(exchange, &*key, message).unwrap();
                let expected = passed(&Envelope::of(&publication), &record);
                assert_eq!(known.get(&publication, &record, passed), expected);
            }
        }
    }

    #[test]
    fn keys_that_differ_in_an_id_are_looked_up_once() {
        let (mut record, mut known) = (record(), KnownRoutes::new());
        let binding = Binding::queue("q").to("topic").key("order.*");
        declare(&mut record, Topology::new().binding(binding.clone()));
        COMPARISONS.set(0);
        for id in 0..100 {
            let publication = Publication::new("topic", format!("order.{id}"), Message::new(""));
            assert_eq!(known.get(&publication.unwrap(), &record, passed).len(), 1);
        }
        assert_eq!(COMPARISONS.get(), 1);
        record.forget(&Key::of_binding(&binding));
        assert!(!record.has_word(b"order"));
    }
}
