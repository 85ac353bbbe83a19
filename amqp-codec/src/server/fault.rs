//! Errors of a client.

use std::borrow::ToOwned;
use std::format;
use std::string::{String, ToString};

use crate::{ContentError, DecodeError, MethodId, ReplyCode, ShortStr, channel};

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

    /// The close that tells the client of the fault. connection.close has the same fields.
    pub(super) fn to_close(&self, method: MethodId) -> channel::Close<'static> {
        channel::Close {
            reply_code: self.code,
            reply_text: self.reply_text(),
            class_id: method.class,
            method_id: method.method,
        }
    }

    /// The reply text in the format of RabbitMQ: the name of the code, and the text. Three dots mark a cut.
    fn reply_text(&self) -> ShortStr<'static> {
        const KEPT: usize = ShortStr::MAX_LEN - "...".len();
        let text = match self.code.name() {
            Some(name) if self.text.is_empty() => name.to_owned(),
            Some(name) => format!("{name} - {}", self.text),
            None => self.text.clone(),
        };
        if text.len() <= ShortStr::MAX_LEN {
            return ShortStr::cut(&text).into_owned();
        }
        let start = (0..=KEPT).rev().find_map(|end| text.get(..end));
        ShortStr::cut(&format!("{}...", start.unwrap_or_default())).into_owned()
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
