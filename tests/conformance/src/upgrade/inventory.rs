//! All that an export gives to a run: the shapes to try, what can be read, and what is left out.

use std::collections::{BTreeMap, BTreeSet};

use amqp_broker::{Export, ExportedBinding};

use super::change::Change;
use super::copy;
use super::known;
use super::names::Names;
use super::reading::Reading;
use super::rules::{Refusals, Series, is_standard_exchange_type};
use super::shape::Shapes;
use super::side::{Sides, type_argument};

/// Stands in for an operator's queues. Each queue is named for its shape.
const COMMON_QUEUES: &str = include_str!("common-queues.json");

/// What was not tried, in words, with the queues or exchanges that this concerns.
pub(crate) type NotTried = BTreeMap<String, BTreeSet<String>>;

#[derive(Default)]
pub(crate) struct Inventory {
    /// The names of the queues that share each pair of copies.
    pub(crate) shapes: BTreeMap<Shapes, Vec<String>>,
    /// Whether those are the queues of an export, and not the common ones.
    pub(super) has_exported_queues: bool,
    /// The bindings whose topic key has more than two `#`. `None` without an export.
    pub(super) bindings: Option<BTreeSet<String>>,
    /// The changes that are read from the export, or known from the versions.
    pub(crate) read: Vec<Change>,
    pub(crate) left_out: NotTried,
}

impl Inventory {
    /// Takes the common queues if there is no export, or if the export has no queues.
    pub(crate) fn new(export: Option<&Export>, sides: &Sides) -> Self {
        let mut inventory = Self::default();
        if let Some(export) = export {
            inventory.add_export(export, sides);
        }
        if export.is_none_or(|export| export.queues.is_empty()) {
            let common = common_queues(sides);
            let additions = Refusals::of_additions(&common, sides.rules());
            inventory.add_queues(&common, &additions, sides, None);
        }
        let known = known::changes(sides.rules(), &inventory.shapes);
        inventory.read.extend(known);
        inventory
    }

    fn add_export(&mut self, export: &Export, sides: &Sides) {
        let names = Names::new(export);
        let bindings = with_many_wildcards(export).map(|binding| names.of_binding(binding));
        let bindings = BTreeSet::from_iter(bindings);

        let additions = Refusals::of_additions(export, sides.rules());
        let mut reading = Reading::new(export, sides);
        self.add_queues(export, &additions, sides, Some(&mut reading));
        self.read = reading.finish(&bindings);
        self.has_exported_queues = !export.queues.is_empty();
        self.bindings = Some(bindings);

        self.leave_out_exchanges(export);
        self.leave_out_skipped_bindings(export, sides);
    }

    fn add_queues<'e>(
        &mut self,
        export: &'e Export,
        additions: &'e Refusals<'e>,
        sides: &Sides,
        mut reading: Option<&mut Reading<'e>>,
    ) {
        let names = Names::new(export);
        let [exporter, _] = sides.rules();
        for exported in &export.queues {
            let name = names.of(&exported.declaration.queue, &exported.virtual_host);
            let resolved = sides.resolve(export, additions, exported);
            match (&mut reading, &resolved) {
                (Some(reading), Ok(queue)) => reading.add_queue(queue, &name),
                (Some(reading), Err(queue_type)) => reading.unknown_type(queue_type, &name),
                (None, _) => {}
            }
            let Ok(queue) = resolved else { continue };

            let [old, new] = [&queue.old, &queue.new].map(|effective| {
                copy::shape(exported, effective, exporter, |what| {
                    self.leave_out(what, &name)
                })
            });
            self.shapes
                .entry(Shapes { old, new })
                .or_default()
                .push(name);
        }
    }

    /// For a run on one broker, which plays nothing on a queue that keeps its type.
    pub(crate) fn leave_out_unchanged_queues(&mut self) {
        for (shapes, names) in &self.shapes {
            if shapes.old == shapes.new {
                let what = "quorum queues and streams, which stay as they are";
                self.left_out
                    .entry(what.to_owned())
                    .or_default()
                    .extend(names.clone());
            }
        }
    }

    fn leave_out_exchanges(&mut self, export: &Export) {
        let names = Names::new(export);
        for exchange in &export.exchanges {
            let kind = exchange.declaration.kind.to_string_lossy();
            if !is_standard_exchange_type(&kind) {
                let name = names.of(&exchange.declaration.exchange, &exchange.virtual_host);
                self.leave_out(format!("the exchange type {kind}"), &name);
            }
        }
    }

    /// Such a queue is server-named as a rule, and its application binds it again. So the skipped
    /// binding is no change that should fail a run.
    fn leave_out_skipped_bindings(&mut self, export: &Export, sides: &Sides) {
        let [_, new] = sides.rules();
        if !new.skips_bindings_to_reserved_queues() {
            return;
        }

        let names = Names::new(export);
        for binding in &export.bindings {
            if binding.is_to_queue && binding.destination.starts_with("amq.") {
                let what = "bindings to queues whose names begin with amq., which an import skips";
                self.leave_out(what.to_owned(), &names.of_binding(binding));
            }
        }
    }

    fn leave_out(&mut self, what: String, name: &str) {
        self.left_out
            .entry(what)
            .or_default()
            .insert(name.to_owned());
    }
}

fn common_queues(sides: &Sides) -> Export {
    let mut common = Export::read(COMMON_QUEUES).expect("the common queues are valid");
    for queue in &mut common.queues {
        if type_argument(queue).is_none() {
            queue.queue_type = sides.old.assumed_default_type().name().to_owned();
        }
    }
    common
}

fn with_many_wildcards(export: &Export) -> impl Iterator<Item = &ExportedBinding> {
    let mut topic_exchanges = BTreeSet::new();
    for exchange in &export.exchanges {
        if exchange.declaration.kind == "topic" {
            let name = exchange.declaration.exchange.to_string();
            topic_exchanges.insert((&exchange.virtual_host, name));
        }
    }

    export.bindings.iter().filter(move |binding| {
        Series::V4_3.refuses_binding_key(&binding.routing_key)
            && (["amq.topic", "amq.rabbitmq.trace", "amq.rabbitmq.event"]
                .contains(&&*binding.source)
                || topic_exchanges.contains(&(&binding.virtual_host, binding.source.clone())))
    })
}

#[cfg(test)]
mod tests;
