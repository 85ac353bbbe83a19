//! A client as its virtual host sees it.

use std::fmt::{Debug, Display};

use amqp_codec::server::{ChannelId, Delivered, Message};
use amqp_codec::{ReplyCode, ShortStr};

use super::super::access::{Access, Right};
use super::super::refusal::Refusal;
use super::held::Held;

/// A client's consumer.
pub(crate) trait Subscriber: Clone + PartialEq + Debug {
    /// Delivers a message from this queue, if the consumer has room for it.
    fn deliver(
        &self,
        queue: &ShortStr<'_>,
        message: &Message,
        redelivered: bool,
        held: Held,
    ) -> Delivered<Held>;

    /// Ends the consumer, because its queue is gone.
    fn cancel(&self);
}

/// Identifies a connection among all that a broker has ever had.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ConnectionId(pub(crate) u64);

impl ConnectionId {
    /// The id that no connection has.
    pub(crate) const NONE: Self = Self(0);
}

/// The client that asks for something.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    pub(crate) connection: ConnectionId,
    pub(crate) access: Access,
    /// Its credentials have expired, so that it has no rights.
    pub(crate) has_expired: bool,
    /// The name of the default exchange in its permissions.
    pub(crate) default_exchange: &'static str,
}

impl Client {
    pub(crate) fn new(connection: ConnectionId, access: Access) -> Self {
        Self {
            connection,
            access,
            has_expired: false,
            default_exchange: "amq.default",
        }
    }

    /// Checks a permission on a queue or exchange.
    pub(super) fn check(
        &self,
        right: Right,
        kind: &str,
        name: &(impl Display + ?Sized),
        host: &str,
    ) -> Result<(), Refusal> {
        if !self.has_expired {
            return self
                .access
                .check(right, kind, name, self.default_exchange, host);
        }
        let (name, user) = (name.to_string(), self.access.user());
        let name = if name.is_empty() {
            self.default_exchange
        } else {
            &name
        };
        let text = format!(
            "access to {kind} '{name}' in vhost '{host}' refused for user '{user}', backend rabbit_auth_backend_oauth2 \
             returned an error: Provided JWT token has expired"
        );
        Err(Refusal::new(ReplyCode::ACCESS_REFUSED, text))
    }

    /// Checks that the client has any of the three permissions.
    pub(super) fn check_any(
        &self,
        kind: &str,
        name: &ShortStr<'_>,
        host: &str,
    ) -> Result<(), Refusal> {
        let check = |right| self.check(right, kind, name, host);
        check(Right::Read)
            .or_else(|_| check(Right::Write))
            .or_else(|_| check(Right::Configure))
    }
}

/// A channel of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Origin {
    pub(crate) connection: ConnectionId,
    pub(crate) channel: ChannelId,
}
