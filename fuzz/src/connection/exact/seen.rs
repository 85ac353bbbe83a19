//! The client's events, in a form that the model can build and compare.

use amqp_client::proto::{
    ChannelId, ConsumerId, DeliveryTag, PublishId, Reply, RequestError, RequestId,
};
use amqp_client::{Counts, FollowedBy, Outcome, Publication, Returned, UnknownReason};
use amqp_codec::{MethodId, ReplyCode, ShortStr};

#[derive(Debug, PartialEq)]
pub(super) enum Seen {
    Opened,
    Settled(PublishId, SeenOutcome),
    Returned(ChannelId, SeenReturn),
    Delivered(ConsumerId, SeenTag),
    TooLarge(ConsumerId, SeenTag),
    Recovering(ChannelId, Vec<u64>),
    Cancelled(ChannelId, ConsumerId),
    Reply(RequestId, SeenReply),
    ChannelClosed(ChannelId, Counts),
    Closed,
}

#[derive(Debug, PartialEq)]
pub(super) struct SeenTag(pub(super) ChannelId, pub(super) u64);

impl From<DeliveryTag> for SeenTag {
    fn from(tag: DeliveryTag) -> Self {
        SeenTag(tag.channel(), tag.number())
    }
}

#[derive(Debug, PartialEq)]
pub(super) enum SeenOutcome {
    Acked,
    Returned(SeenReturn),
    Nacked(Publication),
    Unknown(Publication, Reason),
}

impl From<Outcome> for SeenOutcome {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Acked => SeenOutcome::Acked,
            Outcome::Returned(returned) => SeenOutcome::Returned((*returned).into()),
            Outcome::Nacked(publication) => SeenOutcome::Nacked(*publication),
            Outcome::Unknown {
                publication,
                reason,
            } => SeenOutcome::Unknown(*publication, reason.into()),
        }
    }
}

/// Why an outcome is unknown.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Reason {
    TimedOut,
    Refused,
    ChannelClosed,
    ConnectionClosed { written: bool },
    UnknownReturn,
}

impl From<UnknownReason> for Reason {
    fn from(reason: UnknownReason) -> Self {
        match reason {
            UnknownReason::TimedOut => Reason::TimedOut,
            UnknownReason::Refused(_) => Reason::Refused,
            UnknownReason::ChannelClosed(_) => Reason::ChannelClosed,
            UnknownReason::ConnectionClosed { written, .. } => Reason::ConnectionClosed { written },
            UnknownReason::UnknownReturn => Reason::UnknownReturn,
            other => panic!("no step leads to {other:?}"),
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct SeenReturn {
    pub(super) code: ReplyCode,
    /// Each return has a text of its own.
    pub(super) text: ShortStr<'static>,
    pub(super) publication: Publication,
    pub(super) number: Option<u64>,
    pub(super) followed_by: FollowedBy,
}

impl From<Returned> for SeenReturn {
    fn from(returned: Returned) -> Self {
        SeenReturn {
            code: returned.code,
            text: returned.text,
            publication: returned.publication,
            number: returned.number,
            followed_by: returned.followed_by,
        }
    }
}

#[derive(Debug, PartialEq)]
pub(super) enum SeenReply {
    Method(MethodId),
    Channel(ChannelId),
    Committed(Vec<SeenReturn>),
    RolledBack(Vec<SeenReturn>),
    Got(Option<SeenTag>),
    /// The channel or the connection has ended.
    Failed,
}

impl From<&Result<Reply, RequestError>> for SeenReply {
    fn from(result: &Result<Reply, RequestError>) -> Self {
        let seen = |returns: &[Returned]| returns.iter().cloned().map(SeenReturn::from).collect();
        match result {
            Ok(Reply::Method(method)) => SeenReply::Method(method.id()),
            Ok(Reply::Channel(id)) => SeenReply::Channel(*id),
            Ok(Reply::Committed(returns)) => SeenReply::Committed(seen(returns)),
            Ok(Reply::RolledBack(returns)) => SeenReply::RolledBack(seen(returns)),
            Ok(Reply::Got(got)) => {
                SeenReply::Got(got.as_ref().map(|(delivery, _)| delivery.tag().into()))
            }
            Err(RequestError::ChannelClosed { .. } | RequestError::ConnectionClosed { .. }) => {
                SeenReply::Failed
            }
            other => panic!("no step leads to {other:?}"),
        }
    }
}
