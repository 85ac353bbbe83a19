//! Why the broker does not do what a client asks for.

use amqp_codec::{ReplyCode, Table};

pub(super) type Result<T> = std::result::Result<T, Failure>;

pub(super) enum Failure {
    /// Closes the client's channel or connection. A handler refuses before it changes anything.
    Refused(ReplyCode, String),
    /// Ends the broker: after a failed write, nobody knows what is on the disk.
    Store(rusqlite::Error),
}

impl From<rusqlite::Error> for Failure {
    fn from(error: rusqlite::Error) -> Self {
        Self::Store(error)
    }
}

pub(super) fn refuse<T>(code: ReplyCode, text: impl ToString) -> Result<T> {
    Err(Failure::Refused(code, text.to_string()))
}

/// A client that asks for dead letters or a time to live must not believe that it has them.
pub(super) fn refuse_extensions(arguments: &Table<'_>) -> Result<()> {
    for (name, _) in arguments {
        if name.as_bytes().starts_with(b"x-") || name == "alternate-exchange" {
            return refuse(ReplyCode::NOT_IMPLEMENTED, format!("argument '{name}'"));
        }
    }
    Ok(())
}
