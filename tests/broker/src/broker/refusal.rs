use std::fmt::Display;

use amqp_codec::ReplyCode;

/// Why the broker refuses a request, with the error text of RabbitMQ 4.0.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {text}")]
pub struct Refusal {
    /// The reply code that a client gets.
    pub code: ReplyCode,
    /// The reason.
    pub text: String,
}

impl Refusal {
    pub(crate) fn new(code: ReplyCode, text: impl Into<String>) -> Self {
        let text = text.into();
        Self { code, text }
    }

    /// Replaces the text by the second text of the row whose first text it starts with. `{0}`, `{1}` and so on stand for the
    /// names that the old text has in quotes.
    pub(crate) fn reworded(mut self, texts: &[(&str, &str)]) -> Self {
        if let Some((_, words)) = texts.iter().find(|(start, _)| self.text.starts_with(start)) {
            let names = self.text.split('\'').skip(1).step_by(2).take(3).enumerate();
            self.text = names.fold((*words).to_owned(), |text, (number, name)| {
                text.replacen(&format!("{{{number}}}"), name, 1)
            });
        }
        self
    }

    /// 530: the broker has no such virtual host.
    pub(crate) fn no_host(name: &str) -> Self {
        Self::new(ReplyCode::NOT_ALLOWED, format!("vhost {name} not found"))
    }

    /// 404: the exchange or queue does not exist.
    pub(crate) fn missing(kind: &str, name: impl Display, host: &str) -> Self {
        let text = format!("no {kind} '{name}' in vhost '{host}'");
        Self::new(ReplyCode::NOT_FOUND, text)
    }

    /// 403: the name starts with `amq.`.
    pub(crate) fn reserved(kind: &str, name: impl Display) -> Self {
        let text = format!("{kind} name '{name}' contains reserved prefix 'amq.*'");
        Self::new(ReplyCode::ACCESS_REFUSED, text)
    }

    /// 403: declaring, deleting or binding the default exchange.
    pub(crate) fn default_exchange() -> Self {
        let text = "operation not permitted on the default exchange";
        Self::new(ReplyCode::ACCESS_REFUSED, text)
    }

    /// 405: the queue is exclusive to another connection.
    pub(crate) fn locked(queue: impl Display, host: &str) -> Self {
        let text = format!(
            "cannot obtain exclusive access to locked queue '{queue}' in vhost '{host}'. It could be originally \
             declared on another connection or the exclusive property value does not match that of the original \
             declaration."
        );
        Self::new(ReplyCode::RESOURCE_LOCKED, text)
    }

    /// 406: the request does not fit the state or settings of an exchange or queue.
    pub(crate) fn precondition(text: impl Into<String>) -> Self {
        Self::new(ReplyCode::PRECONDITION_FAILED, text)
    }

    /// 406: the exchange or queue exists with another value of this setting.
    pub(crate) fn inequivalent(
        setting: impl Display,
        kind: &str,
        name: impl Display,
        host: &str,
        values: impl Display,
    ) -> Self {
        Self::precondition(format!(
            "inequivalent arg '{setting}' for {kind} '{name}' in vhost '{host}': {values}"
        ))
    }

    /// 540: the broker does not have the feature.
    pub(crate) fn not_implemented(text: impl Into<String>) -> Self {
        Self::new(ReplyCode::NOT_IMPLEMENTED, text)
    }
}
