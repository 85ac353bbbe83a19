//! Errors of a client.

use amqp_codec::{ContentError, DecodeError, ReplyCode, ShortStr};

/// An error that closes the channel or, by its reply code, the connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) code: ReplyCode,
    pub(super) text: String,
}

impl Fault {
    pub(super) fn new(code: ReplyCode, text: impl Into<String>) -> Self {
        Fault {
            code,
            text: text.into(),
        }
    }

    /// The reply text in the format of RabbitMQ: the name of the code, and the text.
    pub(super) fn reply_text(&self) -> ShortStr<'static> {
        let text = match self.code.name() {
            Some(name) if self.text.is_empty() => name.to_owned(),
            Some(name) => format!("{name} - {}", self.text),
            None => self.text.clone(),
        };
        ShortStr::cut(&text).into_owned()
    }
}

impl From<DecodeError> for Fault {
    fn from(error: DecodeError) -> Self {
        Fault::new(error.reply_code(), error.to_string())
    }
}

impl From<ContentError> for Fault {
    fn from(error: ContentError) -> Self {
        match error {
            // RabbitMQ refuses a large message with 406 instead of 311.
            ContentError::TooLarge { size, max } => Fault::new(
                ReplyCode::PRECONDITION_FAILED,
                format!("message size {size} is larger than configured max size {max}"),
            ),
            error => Fault::new(error.reply_code(), error.to_string()),
        }
    }
}
