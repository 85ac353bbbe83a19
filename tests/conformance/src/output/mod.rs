//! What every command needs for its files and its output. It knows nothing of AMQP.

pub(crate) mod complaint;
#[cfg(test)]
pub(crate) mod digest;
pub(crate) mod escape;
pub(crate) mod files;
pub(crate) mod input;
pub(crate) mod lines;
pub(crate) mod progress;
pub(crate) mod secrets;
pub(crate) mod under_way;
