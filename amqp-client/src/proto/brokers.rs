//! What differs from broker to broker. Other code asks for a behaviour, and never for the name of a broker.

use amqp_codec::Table;

use crate::config::BrokerKind;

/// What the client may rely on, or must allow for, with one broker.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Behaviour {
    /// The basic.return of a message comes before its ack, so an ack alone proves that the message was routed.
    pub(crate) returns_before_ack: bool,
    /// A returned message has the id and the headers that it was sent with.
    pub(crate) returns_properties: bool,
    /// The close of a channel may discard its last settlements, unless its consumers are cancelled first.
    pub(crate) holds_back_settlements: bool,
    /// A basic.cancel from the broker can mean that it has requeued the consumer's deliveries.
    pub(crate) requeues_before_cancel: bool,
    /// A quorum queue drops a message after 20 failed deliveries, unless it has another limit.
    pub(crate) limits_deliveries: bool,
    /// A requeue with basic.nack counts as a failed delivery.
    pub(crate) counts_requeues: bool,
    /// A classic queue puts a requeued message back in its old place. A close returns the messages
    /// of any queue in their order.
    pub(crate) requeues_in_order: bool,
    /// The close of a channel may count as a failed delivery where basic.nack does not.
    pub(crate) close_costs_more_than_requeue: bool,
    /// When two channel.close cross, the broker always answers ours, unless our close-ok comes
    /// first. It can also send its close after it has forgotten the channel, and then takes our
    /// close-ok for an error.
    pub(crate) mishandles_crossed_closes: bool,
    /// A channel that the broker has closed can deliver even after the next open-ok of its number.
    /// Each channel counts its delivery tags from 1, without gaps.
    pub(crate) delivers_after_next_open: bool,
    /// After basic.recover, a stream does not deliver the unsettled messages again.
    pub(crate) recover_skips_streams: bool,
    /// A message that was published in a transaction is gone after tx.rollback.
    pub(crate) rolls_back: bool,
    /// A commit fails if a full classic queue rejects one of its messages.
    pub(crate) refuses_commit_when_full: bool,
    /// A message whose routing key begins with `amq.direct.reply-to.` bypasses its transaction, and
    /// the messages of that commit get each other's bodies.
    pub(crate) direct_reply_corrupts_commit: bool,
    /// A rejected message goes to the dead-letter exchange of its queue.
    pub(crate) dead_letters: bool,
    /// A quorum queue can keep a dead letter until a full queue has room for it.
    pub(crate) keeps_dead_letters: bool,
    /// basic.qos changes the limit of a running consumer. RobustMQ may drop a message when that limit falls.
    pub(crate) changes_prefetch: bool,
    /// A consumer with a lower `x-priority` gets messages only while all higher ones are full.
    pub(crate) ranks_consumers: bool,
    /// basic.get-ok tells how many messages are left.
    pub(crate) counts_in_get: bool,
    /// The broker closes the connection if a channel has two messages of the largest size waiting
    /// to be written as replies, and gets another method.
    pub(crate) limits_pending_replies: bool,
    /// A channel handles what follows channel.open or confirm.select, even if that is sent before
    /// their replies. The broker refuses neither of them without closing the connection.
    pub(crate) reads_ahead: bool,
    /// Direct reply-to works, whether or not the broker announces it.
    pub(crate) replies_directly: bool,
    /// Only a stream accepts a consumer with `x-stream-offset`, so such a consumer finds out the type of a queue.
    pub(crate) refuses_offset_without_stream: bool,
    /// A consumer of a stream that names no offset starts at the oldest message.
    pub(crate) starts_at_oldest: bool,
    /// The offset of the first message of a stream.
    pub(crate) first_offset: u64,
    /// The argument `x-stream-initial-offset` gives a new stream another first offset.
    pub(crate) takes_initial_offset: bool,
    /// A passive declare tells the exact number of messages in a stream.
    pub(crate) counts_streams: bool,
    /// A stream may accept an exclusive consumer without keeping others out.
    pub(crate) streams_ignore_exclusive: bool,
    /// When a stream gets a new leader, a channel sends its unconfirmed messages again under the
    /// channel's numbers instead of the stream's. If those are higher, because the channel has also
    /// served other queues, the stream takes the next messages for duplicates: it confirms them,
    /// and drops them.
    pub(crate) misnumbers_stream_messages: bool,
    /// If a channel first publishes to a quorum queue while its leader is down, the channel keeps
    /// asking that node, and nacks each message for the queue.
    pub(crate) keeps_asking_lost_leader: bool,
}

impl Default for Behaviour {
    fn default() -> Self {
        Behaviour::CAREFUL
    }
}

impl Behaviour {
    /// For a broker that is not in the table. If a value is wrong for that broker, no message is lost.
    const CAREFUL: Behaviour = Behaviour {
        returns_before_ack: false,
        returns_properties: false,
        holds_back_settlements: true,
        // The queue may have been deleted, and then an unread delivery is the only copy of its message.
        requeues_before_cancel: false,
        limits_deliveries: false,
        counts_requeues: true,
        requeues_in_order: false,
        close_costs_more_than_requeue: true,
        mishandles_crossed_closes: false,
        delivers_after_next_open: false,
        recover_skips_streams: true,
        rolls_back: false,
        refuses_commit_when_full: false,
        direct_reply_corrupts_commit: true,
        dead_letters: false,
        keeps_dead_letters: false,
        changes_prefetch: false,
        ranks_consumers: false,
        counts_in_get: false,
        limits_pending_replies: false,
        reads_ahead: false,
        replies_directly: false,
        refuses_offset_without_stream: false,
        starts_at_oldest: false,
        first_offset: 0,
        takes_initial_offset: false,
        counts_streams: false,
        streams_ignore_exclusive: true,
        misnumbers_stream_messages: true,
        keeps_asking_lost_leader: false,
    };

    pub(super) fn of(broker: BrokerKind) -> Behaviour {
        match broker {
            BrokerKind::RabbitMq { major, minor } => Behaviour {
                returns_before_ack: true,
                returns_properties: true,
                holds_back_settlements: true,
                requeues_before_cancel: (major, minor) >= (4, 3),
                limits_deliveries: major >= 4,
                counts_requeues: (major, minor) < (4, 3),
                requeues_in_order: true,
                close_costs_more_than_requeue: (major, minor) >= (4, 3),
                mishandles_crossed_closes: true,
                delivers_after_next_open: true,
                recover_skips_streams: true,
                rolls_back: true,
                refuses_commit_when_full: true,
                direct_reply_corrupts_commit: false,
                dead_letters: true,
                keeps_dead_letters: true,
                changes_prefetch: false,
                ranks_consumers: true,
                counts_in_get: true,
                limits_pending_replies: (major, minor) >= (4, 4),
                reads_ahead: true,
                replies_directly: true,
                refuses_offset_without_stream: true,
                starts_at_oldest: false,
                first_offset: 0,
                takes_initial_offset: (major, minor) >= (4, 4),
                counts_streams: false,
                streams_ignore_exclusive: true,
                misnumbers_stream_messages: major < 4,
                keeps_asking_lost_leader: (major, minor) < (3, 13),
            },
            BrokerKind::LavinMq => Behaviour {
                returns_before_ack: true,
                returns_properties: true,
                holds_back_settlements: false,
                requeues_before_cancel: false,
                limits_deliveries: false,
                counts_requeues: true,
                requeues_in_order: true,
                close_costs_more_than_requeue: false,
                mishandles_crossed_closes: false,
                delivers_after_next_open: false,
                recover_skips_streams: false,
                rolls_back: true,
                refuses_commit_when_full: false,
                direct_reply_corrupts_commit: true,
                dead_letters: true,
                keeps_dead_letters: false,
                changes_prefetch: true,
                ranks_consumers: false,
                counts_in_get: true,
                limits_pending_replies: false,
                reads_ahead: false,
                replies_directly: true,
                refuses_offset_without_stream: false,
                starts_at_oldest: true,
                first_offset: 1,
                takes_initial_offset: false,
                counts_streams: true,
                streams_ignore_exclusive: false,
                misnumbers_stream_messages: false,
                keeps_asking_lost_leader: false,
            },
            BrokerKind::Other => Behaviour::CAREFUL,
        }
    }
}

/// Recognizes a broker by the properties of its connection.start. `amqp-broker` names the broker that it plays in
/// `behaves_like`.
pub(super) fn recognize(properties: &Table<'_>) -> BrokerKind {
    let text = |key: &str| properties.get_str(key).unwrap_or_default();
    let (product, version): (&str, &str) =
        (text("behaves_like").split_once(' ')).unwrap_or((text("product"), text("version")));
    let mut numbers = version.split('.').map_while(|it| it.parse::<u16>().ok());
    if product.contains("RabbitMQ") {
        BrokerKind::RabbitMq {
            major: numbers.next().unwrap_or(0),
            minor: numbers.next().unwrap_or(0),
        }
    } else if product == "LavinMQ" {
        BrokerKind::LavinMq
    } else {
        BrokerKind::Other
    }
}

#[cfg(test)]
mod tests {
    use amqp_codec::table;

    use super::*;

    #[test]
    fn a_broker_is_recognized_by_its_properties() {
        let rabbit = |major, minor| BrokerKind::RabbitMq { major, minor };
        for (properties, kind) in [
            (
                table! { "product" => "RabbitMQ", "version" => "4.3.1" },
                rabbit(4, 3),
            ),
            (
                table! { "product" => "Tanzu RabbitMQ", "version" => "3.13.0+1" },
                rabbit(3, 13),
            ),
            (
                table! { "product" => "RabbitMQ", "version" => 4 },
                rabbit(0, 0),
            ),
            (
                table! { "product" => "LavinMQ", "version" => "2.9.1" },
                BrokerKind::LavinMq,
            ),
            (
                table! { "product" => "amqp-broker", "behaves_like" => "RabbitMQ 4.0" },
                rabbit(4, 0),
            ),
            (
                table! { "product" => "garagemq", "version" => "0.1" },
                BrokerKind::Other,
            ),
            (Table::default(), BrokerKind::Other),
        ] {
            assert_eq!(recognize(&properties), kind, "{properties:?}");
        }
    }
}
