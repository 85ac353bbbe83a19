//! Decides which results have the mark "messages are at risk".

use super::CheckResult;
use crate::judge::harm::Harm;
use crate::judge::verdict::Verdict;
use crate::wire::damage::Damage;
use crate::wire::extension::NOT_ANNOUNCED;
use crate::wire::failure::is_refusal;

impl CheckResult {
    /// What is at stake in this result. Messages are at risk only if the check has found that.
    pub(crate) fn harm(&self) -> Harm {
        match self.labels.harm() {
            // A basic check can have the mark of a check that was blamed on it.
            _ if self.has_broken_its_rule() && self.damage.is_some() => Harm::Messages,
            Harm::Messages if !self.implies_damage() => Harm::Valid,
            harm => harm,
        }
    }

    fn implies_damage(&self) -> bool {
        let is_refused = self.found.as_deref().is_some_and(is_refusal);
        self.labels.failure_is_damage && self.has_broken_its_rule() && !is_refused
    }

    /// A result keeps the first damage that it is to blame for.
    pub(crate) fn mark(&mut self, damage: Option<Damage>) {
        if self.has_broken_its_rule() {
            self.damage = self.damage.or(damage);
        }
    }

    pub(crate) fn may_have_mark(&self) -> bool {
        self.labels.harm() == Harm::Messages && self.has_broken_its_rule()
    }

    /// The check has tried its rule, and has not passed.
    pub(crate) fn has_broken_its_rule(&self) -> bool {
        let is_untried = matches!(self.verdict, Verdict::Unimplemented | Verdict::NotRun)
            || self.found.as_deref() == Some(NOT_ANNOUNCED);
        !is_untried && self.expected.is_some()
    }
}
