//! Reads the reply texts of RabbitMQ and LavinMQ.
//!
//! A text quotes names without escaping them, and ends with `...` after 255 bytes. A name can therefore contain any
//! phrase, and can push out all that follows it. So a reader looks only at the words before the first name or after the
//! last one, and compares a name with those that the client has sent.

use std::borrow::Cow;

use amqp_codec::{MethodId, ReplyCode};

use super::{Closed, Initiator};
use crate::message::Publication;

/// No queue can have this name, and it leaves room for the end of a refusal.
pub(crate) const SHORT_QUEUE: &str = "amq.none";

/// Comes before the last name of a refusal.
const BEFORE_USER: &str = "refused for user";

/// Whether these names can pass for the end of a refusal. Short ones cannot, because the true end stays in the text.
#[inline]
pub(crate) fn can_imitate_a_refusal(names: &[&[u8]]) -> bool {
    let has_phrase = |name: &&[u8]| {
        let mut parts = name.windows(BEFORE_USER.len());
        parts.any(|part| part == BEFORE_USER.as_bytes())
    };
    names.iter().map(|name| name.len()).sum::<usize>() > 100 && names.iter().any(has_phrase)
}

/// Whether `text` begins with `name` and its closing quote, as far as the text goes.
pub(crate) fn begins_with_name(text: &str, name: &str) -> bool {
    let ended = format!("{name}'");
    // RabbitMQ 3.10 cuts even within a character.
    let cut = (text.strip_suffix("...")).map(|it| it.trim_end_matches('\u{fffd}'));
    (text.strip_prefix(&ended)).is_some_and(|rest| !rest.starts_with(char::is_alphanumeric))
        || cut.is_some_and(|start| ended.starts_with(start))
}

impl Closed {
    /// The text without the name of the code: `no queue 'q'` for `NOT_FOUND - no queue 'q'`.
    pub(crate) fn reason(&self) -> String {
        let text: Cow<'_, str> = self.text.to_string_lossy();
        let is_code = |it: &str| it.bytes().all(|it| it.is_ascii_uppercase() || it == b'_');
        match text.split_once(" - ") {
            Some((code, reason)) if is_code(code) => reason.to_owned(),
            _ => text.into_owned(),
        }
    }

    /// What a refusal says after the name of the user, such as `, backend ldap returned an error: timeout`.
    #[cfg(feature = "client")]
    pub(crate) fn after_user(&self) -> Option<String> {
        let reason: String = self.reason();
        let (words, _) = reason.split_once('\'')?;
        let is_imitated = self.may_be_imitated && reason.ends_with("...");
        if !words.contains("access to ") || reason.ends_with('\'') || is_imitated {
            return None;
        }
        let (_, user) = reason.rsplit_once(&format!("' {BEFORE_USER} '"))?;
        let ends = ["', backend ", "' by backend "].map(|end| user.find(end));
        let rest: &str = user.get(ends.into_iter().flatten().min()?..)?;
        rest.strip_prefix('\'').map(str::to_owned)
    }

    /// Whether basic.publish is the method that failed.
    pub(crate) fn is_about_a_publish(&self) -> bool {
        self.initiator == Initiator::Server && self.method == Some(MethodId::BASIC_PUBLISH)
    }

    /// Whether this is a 403 or 404 that can be about the destination of `publication`. RabbitMQ names the exchange, as
    /// in "no exchange 'orders' in vhost '/'", or the key too: "access to topic 'order.new' in exchange 'orders'".
    /// LavinMQ also says "Exchange 'orders' in vhost '/' is internal".
    pub(crate) fn may_name(&self, publication: &Publication) -> bool {
        if ![ReplyCode::NOT_FOUND, ReplyCode::ACCESS_REFUSED].contains(&self.code) {
            return false;
        }
        let exchange = match publication.exchange.is_empty() {
            true => "amq.default".into(),
            false => publication.exchange.to_string_lossy(),
        };
        match self.reason().split_once('\'') {
            Some((words, rest)) if words.ends_with("access to topic ") => {
                let key = publication.routing_key.to_string_lossy();
                begins_with_name(rest, &format!("{key}' in exchange '{exchange}"))
            }
            Some(("User ", rest)) => {
                let exchange = publication.exchange.to_string_lossy();
                rest.ends_with(&format!(
                    "' not allowed to publish to exchange '{exchange}'"
                ))
            }
            Some((words, rest)) => {
                (words.ends_with("exchange ") || words == "Exchange ")
                    && begins_with_name(rest, &exchange)
            }
            None => false,
        }
    }

    /// Whether the text tells which of these publishes have failed. It does not if it fits several destinations.
    pub(crate) fn singles_out<'p>(&self, sent: impl Iterator<Item = &'p Publication>) -> bool {
        let reason: String = self.reason();
        let has_key = reason
            .split('\'')
            .next()
            .is_some_and(|it| it.ends_with("topic "));
        let mut named = (sent.filter(|it| self.may_name(it)))
            .map(|it| (&it.exchange, has_key.then_some(&it.routing_key)));
        named
            .next()
            .is_some_and(|first| named.all(|it| it == first))
    }
}
