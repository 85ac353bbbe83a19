//! Writes messages and methods into the output.

use std::vec::Vec;

use crate::link::Outgoing;
use crate::server::channel::Channel;
use crate::server::{Config, Message, Quirk};
use crate::{Method, MethodFields, content, frame};

/// Sends a message that counts as a reply, see [`Outgoing::has_too_many_replies`].
pub(super) fn send_owed<D>(
    outgoing: &mut Outgoing,
    config: &Config,
    channel: &mut Channel<D>,
    method: &impl MethodFields,
    message: &Message,
) {
    let backlog = &mut channel.backlog;
    let before = outgoing.waiting();
    send(
        outgoing,
        config,
        backlog,
        channel.id.number(),
        method,
        message,
    );
    outgoing.count_as_reply(backlog, outgoing.waiting().saturating_sub(before));
}

/// Sends a method with a message. Copies the encoded properties. A header frame can exceed the client's `frame_max`, as
/// on RabbitMQ.
pub(super) fn send(
    outgoing: &mut Outgoing,
    config: &Config,
    backlog: &mut crate::link::Backlog,
    number: u16,
    method: &impl MethodFields,
    message: &Message,
) {
    let body = message.to_body();
    #[expect(
        clippy::expect_used,
        reason = "strings and tables of the server's methods have less than 4 GiB"
    )]
    let encode = |buf: &mut Vec<u8>| {
        let properties = message.raw_properties();
        content::relay_head(number, method, properties, body.len() as u64, buf)
            .expect("a vector has room");
        if body.is_empty() && config.imitates(Quirk::OneBodyFrame) {
            frame::encode_body(number, &[], buf).expect("a vector has room");
        }
    };
    outgoing.content(number, backlog, None, encode, &body);
}

/// Writes a frame with any method.
#[expect(
    clippy::expect_used,
    reason = "strings and tables of the server's methods have less than 4 GiB"
)]
pub(super) fn put_any(channel: u16, method: Method<'_>, buf: &mut Vec<u8>) {
    method
        .encode_frame(channel, buf)
        .expect("a vector has room");
}
