//! What a check says about itself to reports and profiles.

use amqp_codec::Table;

use crate::judge::edition::Change;
use crate::judge::harm::Harm;
use crate::wire::extension::Extension;

/// The [`Builder`](crate::check::Builder) of a check sets them.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Labels {
    pub(crate) stated_harm: Option<Harm>,
    pub(crate) since: u32,
    pub(crate) changes: &'static [Change],
    pub(crate) promised_by: Option<Extension>,
    /// The observer's rules and the checks of clients state no damage, because they fail only at
    /// what they guard.
    pub(crate) failure_is_damage: bool,
}

impl Default for Labels {
    fn default() -> Self {
        Self {
            stated_harm: None,
            since: 1,
            changes: &[],
            promised_by: None,
            failure_is_damage: false,
        }
    }
}

impl Labels {
    pub(crate) fn harm(&self) -> Harm {
        self.stated_harm.unwrap_or(Harm::Valid)
    }

    /// Whether a broker with these capabilities has promised to pass the check.
    pub(crate) fn is_promised(&self, capabilities: &Table<'_>) -> bool {
        self.promised_by
            .is_some_and(|extension| capabilities.get_bool(extension.capability) == Some(true))
    }
}
