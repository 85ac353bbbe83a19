//! What was released as `amqp_broker::protocol` still compiles: paths, signatures, fields, variants
//! and traits. `scripts/breaking-changes` cannot follow the re-export, and leaves the items that
//! are imported here to this file.

#![allow(
    dead_code,
    deprecated,
    clippy::type_complexity,
    reason = "it only has to compile"
)]

use std::error::Error;
use std::fmt::Debug;
use std::hash::Hash;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::time::{Duration, Instant};

use amqp_broker::protocol::{
    Batch, ChannelEnded, ChannelId, Config, Connection, ConsumerId, Delivered, Ended, Event, Input,
    Login, Message, Negotiated, Outcome, Publish, PublishId, Redelivered,
};
use amqp_codec::basic::{self, Properties};
use amqp_codec::content::RawProperties;
use amqp_codec::{LongStr, Method, ReplyCode, ShortStr, Table};
use bytes::Bytes;

/// The type has these traits, and all auto traits.
macro_rules! has {
    ($type:ty: $($bound:path),*) => {{
        fn check<T: $($bound +)* Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}
        check::<$type>();
    }};
}

fn is<T>(_: T) {}

#[test]
fn traits_and_values() {
    has!(Connection<u8>: Debug);
    has!(Config: Debug, Clone, Default);
    has!(Message: Debug, Clone);
    has!(Event<u8>: Debug);
    has!(Login: Clone, Debug);
    has!(Publish: Debug);
    has!(Outcome: Debug, Clone, Copy, PartialEq, Eq, Hash);
    has!(Redelivered: Debug, Clone, Copy, PartialEq, Eq);
    has!(Delivered<u8>: Debug, PartialEq, Eq);
    has!(ChannelId: Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash);
    has!(ConsumerId: Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash);
    has!(PublishId: Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash);
    has!(ChannelEnded: Debug, Clone, PartialEq, Eq);
    has!(Ended: Debug, Clone, PartialEq, Eq, Error);
    assert_eq!(ChannelId::CONNECTION.number(), 0);
    let outcomes = [Outcome::Acked, Outcome::Requeued, Outcome::Rejected];
    assert_eq!(outcomes.map(|outcome| outcome as u8), [0, 1, 2]);
}

fn signatures<D>() {
    let _: fn(bool) -> Redelivered = Redelivered;
    let _: fn(Arc<Config>, Instant) -> (Connection<D>, Input) = Connection::accept;
    let _: fn(&mut Connection<D>, &mut Input, Instant) -> Option<Event<D>> = Connection::poll;
    let _: fn(&mut Connection<D>, &mut Batch, Instant) = Connection::take_output;
    let _: fn(&Connection<D>) -> bool = Connection::wants_input;
    let _: fn(&mut Connection<D>, Instant) = Connection::excuse_silence;
    let _: fn(&Connection<D>) -> Option<Instant> = Connection::deadline;
    let _: fn(&Connection<D>) -> bool = Connection::has_ended;
    let _: fn(&mut Connection<D>) = Connection::disconnected;
    let _: fn(&mut Connection<D>) -> bool = Connection::take_wake;
    let _: fn(&mut Connection<D>, ChannelId, basic::QosOk) = Connection::reply;
    let _: fn(&mut Connection<D>, ChannelId, &Message, Redelivered, u32, D) -> Delivered<D> =
        Connection::reply_get;
    let _: fn(&mut Connection<D>, ConsumerId) = Connection::accept_consumer;
    let _: fn(&mut Connection<D>, ChannelId, ReplyCode, &str) = Connection::fail;
    let _: fn(&mut Connection<D>, PublishId) = Connection::confirm;
    let _: fn(&mut Connection<D>, PublishId) = Connection::reject;
    let _: fn(&mut Connection<D>, PublishId, ReplyCode, &Message) = Connection::return_message;
    let _: fn(&Connection<D>, ConsumerId, usize) -> bool = Connection::has_room;
    let _: fn(&mut Connection<D>, ConsumerId, &Message, Redelivered, D) -> Delivered<D> =
        Connection::deliver;
    let _: fn(&mut Connection<D>, ConsumerId) = Connection::reserve;
    let _: fn(&mut Connection<D>, ConsumerId) = Connection::release;
    let _: fn(&mut Connection<D>, ConsumerId) = Connection::cancel;
    let _: fn(&mut Connection<D>, ChannelId) = Connection::stop_flow;
    let _: fn(&mut Connection<D>, ChannelId) = Connection::resume_flow;
    let _: fn(&mut Connection<D>, &str) = Connection::block;
    let _: fn(&mut Connection<D>) = Connection::unblock;
    let _: fn(&Connection<D>, ChannelId) -> bool = Connection::has_channel_prefetch;
    let _: fn(&Connection<D>, u16) -> Option<ChannelId> = Connection::channel;
    let _: fn(&Connection<D>) -> &Table<'static> = Connection::client_properties;
    let _: fn(&Connection<D>) -> Option<&Negotiated> = Connection::negotiated;
    let _: fn(&mut Connection<D>) = Connection::accept_login;
    let _: fn(&mut Connection<D>, &[u8]) = Connection::challenge;
    let _: fn(&mut Connection<D>, &str) = Connection::refuse_login;
    let _: fn(&mut Connection<D>) = Connection::accept_open;
    let _: fn(&Login) -> Option<(String, String)> = Login::user_and_password;
    let _: fn(ChannelId) -> u16 = ChannelId::number;
    let _: fn(ConsumerId) -> ChannelId = ConsumerId::channel;
    let _: fn(PublishId) -> ChannelId = PublishId::channel;
    let _: fn(PublishId) -> u64 = PublishId::number;
    let _: fn(&ShortStr<'_>, &ShortStr<'_>, &Properties<'_>, Bytes) -> Message = Message::new;
    let _: fn(&Message) -> ShortStr<'_> = Message::exchange;
    let _: fn(&Message) -> ShortStr<'_> = Message::routing_key;
    let _: fn(&Message) -> Properties<'_> = Message::properties;
    let _: fn(&Message) -> RawProperties<'_> = Message::raw_properties;
    let _: fn(&Message) -> Table<'_> = Message::headers;
    let _: fn(&Message) -> &[u8] = Message::body;
    let _: fn(&Message) -> Bytes = Message::to_body;
    let _: fn(&Message) -> usize = Message::size;
    let _: fn(Config, Table<'static>) -> Config = Config::server_properties;
    let _: fn(Config, String) -> Config = Config::mechanisms;
    let _: fn(Config, u16) -> Config = Config::channel_max;
    let _: fn(Config, u32) -> Config = Config::frame_max;
    let _: fn(Config, u16) -> Config = Config::heartbeat;
    let _: fn(Config, Duration) -> Config = Config::handshake_timeout;
    let _: fn(Config, Duration) -> Config = Config::close_timeout;
    let _: fn(Config, u64) -> Config = Config::message_max;
    let _: fn(Config, usize) -> Config = Config::assembly_max;
    let _: fn(Config, usize) -> Config = Config::consumer_max;
    let _: fn(Config, usize) -> Config = Config::unconfirmed_max;
    let _: fn(Config, usize) -> Config = Config::output_max;
}

fn config(config: Config) {
    let _: Table<'static> = config.server_properties;
    let _: String = config.mechanisms;
    let _: u16 = config.channel_max;
    let _: u32 = config.frame_max;
    let _: u16 = config.heartbeat;
    let _: Duration = config.handshake_timeout;
    let _: Duration = config.close_timeout;
    let _: u64 = config.message_max;
    let _: usize = config.assembly_max;
    let _: usize = config.consumer_max;
    let _: usize = config.unconfirmed_max;
    let _: usize = config.output_max;
}

fn event<D>(value: Event<D>) {
    match value {
        Event::Login(field) => is::<Login>(field),
        Event::Open { virtual_host } => is::<ShortStr<'static>>(virtual_host),
        Event::Request { channel, method } => is::<(ChannelId, Method<'static>)>((channel, method)),
        Event::Consume { consumer, consume } => {
            is::<(ConsumerId, basic::Consume<'static>)>((consumer, consume))
        }
        Event::Publish(field) => is::<Publish>(field),
        Event::Settled {
            channel,
            outcome,
            deliveries,
        } => is::<(ChannelId, Outcome, Vec<D>)>((channel, outcome, deliveries)),
        Event::Room { consumer } => is::<ConsumerId>(consumer),
        Event::Cancelled { consumer } => is::<ConsumerId>(consumer),
        Event::ChannelClosed {
            channel,
            ended,
            consumers,
            unsettled,
        } => is::<(ChannelId, ChannelEnded, Vec<ConsumerId>, Vec<D>)>((
            channel, ended, consumers, unsettled,
        )),
        Event::Closed(field) => is::<Ended>(field),
    }
}

fn login(value: Login) {
    let Login {
        mechanism,
        response,
        client_properties,
    } = value;
    is::<(ShortStr<'static>, LongStr<'static>, Table<'static>)>((
        mechanism,
        response,
        client_properties,
    ));
}

fn publish(value: Publish) {
    let Publish {
        id,
        message,
        mandatory,
        in_transaction,
    } = value;
    is::<(PublishId, Message, bool, bool)>((id, message, mandatory, in_transaction));
}

fn outcome(value: Outcome) {
    match value {
        Outcome::Acked => {}
        Outcome::Requeued => {}
        Outcome::Rejected => {}
    }
}

fn delivered<D>(value: Delivered<D>) {
    match value {
        Delivered::Unsettled => {}
        Delivered::Settled(field) => is::<D>(field),
        Delivered::NoRoom(field) => is::<D>(field),
        Delivered::Gone(field) => is::<D>(field),
    }
}

fn channel_ended(value: ChannelEnded) {
    match value {
        ChannelEnded::ByClient { code, text } => is::<(ReplyCode, String)>((code, text)),
        ChannelEnded::ByServer { code, text } => is::<(ReplyCode, String)>((code, text)),
        ChannelEnded::WithConnection => {}
    }
}

fn ended(value: Ended) {
    match value {
        Ended::ByClient { code, text } => is::<(ReplyCode, String)>((code, text)),
        Ended::ByServer { code, text } => is::<(ReplyCode, String)>((code, text)),
        Ended::LoginRefused(field) => is::<String>(field),
        Ended::WrongProtocol => {}
        Ended::InvalidHandshake(field) => is::<String>(field),
        Ended::HandshakeTimeout(field) => is::<Duration>(field),
        Ended::HeartbeatTimeout(field) => is::<Duration>(field),
        Ended::Disconnected => {}
        _ => {}
    }
}
