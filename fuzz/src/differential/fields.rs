//! The fields of a method or a header in both codecs, side by side. Each is read from its codec's own
//! struct by its name.

use std::collections::BTreeMap;

use amq_protocol::protocol::{self as peer, AMQPClass};
use amq_protocol::types::{AMQPValue, FieldTable, LongString, ShortString};
use amqp_codec::basic::Properties;
use amqp_codec::{Limits, LongStr, Method, RawTable, ReplyCode, ShortStr, Table};

use crate::answers::entries_of;
use crate::model::{Entries, Plain};

/// The name of a field, its value here, and its value there.
pub(super) type Pair = (&'static str, Plain, Plain);

/// `None` if they are different methods. The other codec drops reserved fields, the prefetch size and
/// the access ticket.
pub(super) fn of_methods(here: &Method<'_>, there: &AMQPClass) -> Option<Vec<Pair>> {
    macro_rules! methods {
        ($($class:ident $module:ident { $($ours:ident $theirs:ident [$($field:ident)*],)* })*) => {
            match (here, there) {
                $($(
                    (Method::$ours(_here), AMQPClass::$class(peer::$module::AMQPMethod::$theirs(_there))) => {
                        Some(vec![$((stringify!($field), _here.$field.plain(), theirs!(_there.$field).plain())),*])
                    }
                )*)*
                _ => None,
            }
        };
    }
    macro_rules! theirs {
        ($method:ident.no_wait) => {
            $method.nowait
        };
        ($method:ident.$field:ident) => {
            $method.$field
        };
    }
    methods! {
        Connection connection {
            ConnectionStart Start [version_major version_minor server_properties mechanisms locales],
            ConnectionStartOk StartOk [client_properties mechanism response locale],
            ConnectionSecure Secure [challenge],
            ConnectionSecureOk SecureOk [response],
            ConnectionTune Tune [channel_max frame_max heartbeat],
            ConnectionTuneOk TuneOk [channel_max frame_max heartbeat],
            ConnectionOpen Open [virtual_host],
            ConnectionOpenOk OpenOk [],
            ConnectionClose Close [reply_code reply_text class_id method_id],
            ConnectionCloseOk CloseOk [],
            ConnectionBlocked Blocked [reason],
            ConnectionUnblocked Unblocked [],
            ConnectionUpdateSecret UpdateSecret [new_secret reason],
            ConnectionUpdateSecretOk UpdateSecretOk [],
        }
        Channel channel {
            ChannelOpen Open [],
            ChannelOpenOk OpenOk [],
            ChannelFlow Flow [active],
            ChannelFlowOk FlowOk [active],
            ChannelClose Close [reply_code reply_text class_id method_id],
            ChannelCloseOk CloseOk [],
        }
        Access access {
            AccessRequest Request [realm exclusive passive active write read],
            AccessRequestOk RequestOk [],
        }
        Exchange exchange {
            ExchangeDeclare Declare [exchange kind passive durable auto_delete internal no_wait arguments],
            ExchangeDeclareOk DeclareOk [],
            ExchangeDelete Delete [exchange if_unused no_wait],
            ExchangeDeleteOk DeleteOk [],
            ExchangeBind Bind [destination source routing_key no_wait arguments],
            ExchangeBindOk BindOk [],
            ExchangeUnbind Unbind [destination source routing_key no_wait arguments],
            ExchangeUnbindOk UnbindOk [],
        }
        Queue queue {
            QueueDeclare Declare [queue passive durable exclusive auto_delete no_wait arguments],
            QueueDeclareOk DeclareOk [queue message_count consumer_count],
            QueueBind Bind [queue exchange routing_key no_wait arguments],
            QueueBindOk BindOk [],
            QueueUnbind Unbind [queue exchange routing_key arguments],
            QueueUnbindOk UnbindOk [],
            QueuePurge Purge [queue no_wait],
            QueuePurgeOk PurgeOk [message_count],
            QueueDelete Delete [queue if_unused if_empty no_wait],
            QueueDeleteOk DeleteOk [message_count],
        }
        Basic basic {
            BasicQos Qos [prefetch_count global],
            BasicQosOk QosOk [],
            BasicConsume Consume [queue consumer_tag no_local no_ack exclusive no_wait arguments],
            BasicConsumeOk ConsumeOk [consumer_tag],
            BasicCancel Cancel [consumer_tag no_wait],
            BasicCancelOk CancelOk [consumer_tag],
            BasicPublish Publish [exchange routing_key mandatory immediate],
            BasicReturn Return [reply_code reply_text exchange routing_key],
            BasicDeliver Deliver [consumer_tag delivery_tag redelivered exchange routing_key],
            BasicGet Get [queue no_ack],
            BasicGetOk GetOk [delivery_tag redelivered exchange routing_key message_count],
            BasicGetEmpty GetEmpty [],
            BasicAck Ack [delivery_tag multiple],
            BasicReject Reject [delivery_tag requeue],
            BasicRecoverAsync RecoverAsync [requeue],
            BasicRecover Recover [requeue],
            BasicRecoverOk RecoverOk [],
            BasicNack Nack [delivery_tag multiple requeue],
        }
        Tx tx {
            TxSelect Select [],
            TxSelectOk SelectOk [],
            TxCommit Commit [],
            TxCommitOk CommitOk [],
            TxRollback Rollback [],
            TxRollbackOk RollbackOk [],
        }
        Confirm confirm {
            ConfirmSelect Select [no_wait],
            ConfirmSelectOk SelectOk [],
        }
    }
}

pub(super) fn of_properties(here: &Properties<'_>, there: &peer::BasicProperties) -> Vec<Pair> {
    macro_rules! properties {
        ($($field:ident)*) => {
            vec![$((stringify!($field), here.$field.plain(), there.$field().plain())),*]
        };
    }
    properties! {
        content_type content_encoding headers delivery_mode priority correlation_id reply_to
        expiration message_id timestamp kind user_id app_id cluster_id
    }
}

/// Converts the field types of both codecs to one type.
trait ToPlain {
    fn plain(&self) -> Plain;
}

macro_rules! to_plain {
    ($($($type:ty),* => |$field:ident| $plain:expr;)*) => {$(
        to_plain!(@each $field, $plain, $($type),*);
    )*};
    (@each $field:ident, $plain:expr, $($type:ty),*) => {$(
        impl ToPlain for $type {
            fn plain(&self) -> Plain {
                let $field: &Self = self;
                $plain
            }
        }
    )*};
}

to_plain! {
    bool => |flag| Plain::Bool(*flag);
    u8, u16, u32 => |number| Plain::Integer(b'l', (*number).into());
    u64 => |number| Plain::Timestamp(*number);
    ReplyCode => |code| code.0.plain();
    ShortStr<'_>, LongStr<'_>, LongString => |text| Plain::Text(text.as_bytes().to_vec());
    ShortString => |text| Plain::Text(text.as_str().into());
    Table<'_> => |table| as_their_map(Plain::Table(entries_of(table)));
    RawTable<'_> => |raw| raw.decode(&Limits::default()).ok().plain();
    FieldTable => |table| Plain::Table(their_entries(table));
}

impl<T: ToPlain> ToPlain for Option<T> {
    fn plain(&self) -> Plain {
        self.as_ref().map_or(Plain::Void, T::plain)
    }
}

/// The other codec sorts the keys, and keeps the last entry of a key that repeats.
fn as_their_map(value: Plain) -> Plain {
    match value {
        Plain::Table(entries) => {
            let mut map: BTreeMap<Vec<u8>, Plain> = BTreeMap::new();
            map.extend(
                entries
                    .into_iter()
                    .map(|(key, value)| (key, as_their_map(value))),
            );
            Plain::Table(map.into_iter().collect())
        }
        Plain::Array(values) => Plain::Array(values.into_iter().map(as_their_map).collect()),
        other => other,
    }
}

fn their_entries(table: &FieldTable) -> Entries {
    let entries = table.inner().iter();
    entries
        .map(|(key, value)| (key.as_str().into(), their_value(value)))
        .collect()
}

fn their_value(value: &AMQPValue) -> Plain {
    match *value {
        AMQPValue::Boolean(value) => Plain::Bool(value),
        AMQPValue::ShortShortInt(number) => Plain::Integer(b'b', number.into()),
        AMQPValue::ShortShortUInt(number) => Plain::Integer(b'B', number.into()),
        AMQPValue::ShortInt(number) => Plain::Integer(b's', number.into()),
        AMQPValue::ShortUInt(number) => Plain::Integer(b'u', number.into()),
        AMQPValue::LongInt(number) => Plain::Integer(b'I', number.into()),
        AMQPValue::LongUInt(number) => Plain::Integer(b'i', number.into()),
        AMQPValue::LongLongInt(number) => Plain::Integer(b'l', number),
        AMQPValue::Float(float) => Plain::F32(float.to_bits()),
        AMQPValue::Double(float) => Plain::F64(float.to_bits()),
        // Signed in the errata, unsigned in the other codec.
        AMQPValue::DecimalValue(decimal) => Plain::Decimal(decimal.scale, decimal.value as i32),
        AMQPValue::Timestamp(seconds) => Plain::Timestamp(seconds),
        AMQPValue::ShortString(ref text) => text.plain(),
        AMQPValue::LongString(ref text) => text.plain(),
        AMQPValue::ByteArray(ref bytes) => Plain::Bytes(bytes.as_slice().to_vec()),
        AMQPValue::Void => Plain::Void,
        AMQPValue::FieldArray(ref array) => {
            Plain::Array(array.as_slice().iter().map(their_value).collect())
        }
        AMQPValue::FieldTable(ref table) => table.plain(),
    }
}
