//! Finds out whether the broker has an extension that it does not announce.

use std::rc::Rc;

use super::Run;
use super::case::{Care, Case};
use crate::suite::checks;
use crate::wire::extension::{Extension, not_announced};
use crate::wire::failure::Failure;
use crate::wire::transport::record::Record;

impl Run {
    /// The outcome of a check, unless it has tried an extension that the broker turns out to lack.
    pub(super) async fn unless_lacking(
        self: &Rc<Self>,
        case: &Case,
        record: &Record,
        outcome: Result<(), Failure>,
    ) -> Result<(), Failure> {
        for extension in record.trials.tried() {
            if !self.unannounced.borrow().contains_key(&extension) {
                self.learn(extension, case, outcome.is_ok()).await;
            }
            if self.unannounced.borrow().get(&extension) == Some(&false) {
                let lacking = not_announced(extension.capability);
                return Err(match outcome {
                    Ok(()) => lacking,
                    Err(failure) => lacking.detail(format_args!("tried anyway: {failure}")),
                });
            }
        }
        outcome
    }

    /// The capabilities of the extensions that the broker has turned out to have.
    pub(super) fn unannounced_capabilities(&self) -> Vec<&'static str> {
        let known = self.unannounced.borrow();
        let present = known.iter().filter(|(_, has)| **has);
        present.map(|(extension, _)| extension.capability).collect()
    }

    /// The plainest check of the extension decides. It runs for this purpose if `case` is another one.
    async fn learn(self: &Rc<Self>, extension: Extension, case: &Case, passed: bool) {
        if case.check.name == extension.check {
            // A broker that is lost fails any check.
            if passed || self.lost().await.is_none() {
                let mut known = self.unannounced.borrow_mut();
                known.entry(extension).or_insert(passed);
            }
        } else if let Some(check) = checks::all()
            .into_iter()
            .find(|it| it.name == extension.check)
        {
            let plainest = Case {
                check: Rc::new(check),
                ..*case
            };
            Box::pin(Rc::clone(self).case(plainest, Care::Never)).await;
        }
    }
}
