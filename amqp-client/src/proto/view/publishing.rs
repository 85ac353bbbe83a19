//! Checks and publishes messages.

use amqp_codec::connection::TuneOk;
use amqp_codec::content::Property;
use amqp_codec::frame::FRAME_OVERHEAD;
use amqp_codec::{MethodId, ReplyCode};

use super::{ChannelView, Refusal, check_fits};
use crate::error::{CloseCause, NotSent, PublishError, UsageError};
use crate::message::{Message, Publication, Unsent};
use crate::proto::channel::Mode;
use crate::proto::ids::PublishSeq;
use crate::proto::publication::RETURN_HEADER_LEN;
use crate::proto::publishes::{ConfirmStatus, PublishData, RoomNeeded};

/// The size of the fields that precede the properties in a content header: class, weight and body size.
const CONTENT_HEADER_FIXED: usize = 12;
/// The size of a table's length field.
const TABLE_PREFIX_LEN: usize = 4;
/// Makes a message a direct reply on LavinMQ, whatever its exchange.
const DIRECT_REPLY_PREFIX: &[u8] = b"amq.direct.reply-to.";

impl<P: PublishData> ChannelView<'_, P> {
    /// Publishes a message. In confirm mode, returns its sequence number, and
    /// [`Event::Settled`](crate::proto::Event::Settled) later reports the outcome with `data`. In the other modes,
    /// returns `None` and drops `data`.
    ///
    /// A publish never overtakes an earlier request of its channel, such as a binding. While a request waits for its
    /// turn, the channel keeps the message, and sends it right behind that request.
    ///
    /// # Errors
    /// The error has the reason and the message. If the reason [is temporary](NotSent::is_temporary), try again after
    /// the next write, input or timeout; no event says that there is room again. A permanent reason takes precedence.
    pub fn publish(
        &mut self,
        publication: Publication,
        data: P,
    ) -> Result<Option<PublishSeq>, PublishError> {
        let mut unsent = Unsent::new(publication);
        let published = self.publish_unsent(&mut unsent, || data);
        published.map_err(|reason| PublishError::new(reason, unsent.take()))
    }

    /// Like [`publish`](Self::publish), but moves the publication only once.
    #[inline]
    pub(crate) fn publish_unsent(
        &mut self,
        unsent: &mut Unsent,
        data: impl FnOnce() -> P,
    ) -> Result<Option<PublishSeq>, NotSent> {
        let publication: &Publication = unsent.publication();
        self.check_publication(publication)?;
        self.room((&publication.message).into(), Some(publication))?;
        Ok(self.channel.publish(unsent, data(), self.shared))
    }

    /// Checks whether this message can be published now. This is the first half of [`publish`](Self::publish), for a
    /// tuned driver that makes `P` only for a message that is sent.
    ///
    /// # Errors
    /// Returns the reason why the message cannot be published. A permanent error takes precedence over a temporary
    /// error.
    pub fn permit(&mut self, message: &Message) -> Result<Permit<'_, P>, NotSent> {
        self.check_message(message)?;
        self.room_for(message.into())?;
        Ok(Permit(ChannelView {
            channel: self.channel,
            shared: self.shared,
            ..*self
        }))
    }

    /// Fails if the channel has ended, or if it can never send this publication.
    #[inline]
    pub(crate) fn check_publication(&self, publication: &Publication) -> Result<(), UsageError> {
        self.check_message(&publication.message)?;
        if matches!(self.channel.mode, Mode::Tx(_))
            && self.shared.broker.direct_reply_corrupts_commit
            && publication
                .routing_key
                .as_bytes()
                .starts_with(DIRECT_REPLY_PREFIX)
        {
            return Err(direct_reply_error());
        }
        Ok(())
    }

    #[inline]
    fn check_message(&self, message: &Message) -> Result<(), UsageError> {
        self.check_open()?;
        if let Some(property) = message.invalid_property() {
            return Err(invalid_property_error(message, property));
        }
        if !message.encoded_properties().is_empty() {
            self.check_header(message)?;
        }
        Ok(())
    }

    /// Checks that the content header fits in a frame. Counts the `x-return-number` header if the channel may add it.
    #[expect(
        clippy::arithmetic_side_effects,
        reason = "adds a few bytes to the length of a message that is in memory"
    )]
    fn check_header(&self, message: &Message) -> Result<(), UsageError> {
        let properties = message.encoded_properties();
        let numbered = matches!(
            &self.channel.mode,
            Mode::Confirm(publishes) if publishes.may_number(message)
        );
        let return_header_len = match properties.has(Property::Headers) {
            _ if !numbered => 0,
            true => RETURN_HEADER_LEN,
            false => TABLE_PREFIX_LEN + RETURN_HEADER_LEN,
        };
        let header = CONTENT_HEADER_FIXED + properties.encoded_len() + return_header_len;
        check_fits(FRAME_OVERHEAD + header, self.negotiated)
    }

    /// Checks whether flow control, the in-flight limits and the outgoing buffer allow a publish now. `need` has the
    /// body length and the mandatory flag of the message. Without return numbers, the answer for a
    /// mandatory message assumes that it looks like each one in flight.
    ///
    /// # Errors
    /// If [`NotSent::is_temporary`] is true for the error, the caller can try again later. Any other error means that
    /// the connection is closing.
    #[inline]
    pub fn room_for(&self, need: RoomNeeded) -> Result<(), NotSent> {
        self.room(need, None)
    }

    // Without `always`, each publish takes 30 more instructions.
    #[inline(always)]
    fn room(&self, need: RoomNeeded, next: Option<&Publication>) -> Result<(), NotSent> {
        match self.refusal {
            Refusal::None => {}
            Refusal::Blocked => return Err(NotSent::Blocked),
            Refusal::Closing(closed) => {
                return Err(UsageError::ConnectionClosed(closed.clone()).into());
            }
        }
        let room_in_channel = if let Mode::Confirm(publishes) = &self.channel.mode {
            publishes.has_room(need, next)
        } else {
            self.channel.can_publish_without_confirms()
        };
        let outgoing = &self.shared.outgoing;
        if !room_in_channel
            || !self.channel.flow
            || !outgoing.has_room(&self.channel.backlog, need.body_len)
            || (self.channel.request_ahead().is_some()
                && self.shared.deferred_bytes > self.shared.bounds.limits.outgoing_bytes)
        {
            return Err(channel_full_error(&self.channel.mode, need, next));
        }
        Ok(())
    }

    /// Returns the state of the channel's publishes, or `None` if the channel is not in confirm mode.
    pub fn confirm_status(&self) -> Option<ConfirmStatus> {
        self.channel.confirm_status()
    }

    /// The number of entries in memory for tracking confirms. Tests check that this number stays bounded.
    #[cfg(test)]
    pub(in crate::proto) fn tracker_footprint(&self) -> usize {
        match &self.channel.mode {
            Mode::Confirm(publishes) => publishes.footprint(),
            Mode::Plain | Mode::Selecting(_) | Mode::Tx(_) => 0,
        }
    }
}

/// Permission to publish one message. [`ChannelView::permit`] returns it when the message has passed all checks.
pub struct Permit<'a, P>(ChannelView<'a, P>);

impl<P: PublishData> Permit<'_, P> {
    /// Takes the message out of `unsent`, and publishes it like [`ChannelView::publish`]. Returns the sequence number of
    /// the publish, or `None` outside confirm mode.
    ///
    /// `unsent` should hold the message for which the permit was given. Another message that cannot be sent stays in
    /// `unsent`. This function cannot return that error, so it closes the channel with [`CloseCause::WrongPermit`], and
    /// later calls on the channel fail with a [`UsageError`].
    ///
    /// A permit does not cover the routing key, so the same happens to a direct reply in a
    /// transaction on LavinMQ.
    pub fn publish(self, unsent: &mut Unsent, data: P) -> Option<PublishSeq> {
        let Permit(mut view) = self;
        let message: &Message = &unsent.publication().message;
        // A body that is larger than permitted harms no other publish.
        let need = RoomNeeded {
            body_len: 0,
            ..message.into()
        };
        if view.check_publication(unsent.publication()).is_err() || view.room_for(need).is_err() {
            view.close_because(ReplyCode::PRECONDITION_FAILED, CloseCause::WrongPermit);
            return None;
        }
        view.channel.publish(unsent, data, view.shared)
    }
}

#[cold]
fn direct_reply_error() -> UsageError {
    UsageError::WrongFunction {
        method: MethodId::BASIC_PUBLISH,
        advice: "publish a direct reply outside of the transaction, or this broker mixes up the bodies of the commit",
    }
}

impl Message {
    /// Fails if a channel in confirm mode can never send this message.
    pub(crate) fn check_for_confirms(&self, negotiated: Option<TuneOk>) -> Result<(), UsageError> {
        if let Some(property) = self.invalid_property() {
            return Err(invalid_property_error(self, property));
        }
        let added = FRAME_OVERHEAD + CONTENT_HEADER_FIXED + TABLE_PREFIX_LEN + RETURN_HEADER_LEN;
        let size = self.encoded_properties().encoded_len();
        check_fits(size.saturating_add(added), &negotiated)
    }
}

/// The error for a message with an invalid property.
#[cold]
fn invalid_property_error(message: &Message, property: Property) -> UsageError {
    match message.headers_checked() {
        Err(error) if property == Property::Headers => UsageError::InvalidHeaders(error),
        Ok(_) | Err(_) => UsageError::InvalidProperty(property),
    }
}

/// Returns the error for a message that the channel cannot accept now.
#[cold]
fn channel_full_error<P: PublishData>(
    mode: &Mode<P>,
    need: RoomNeeded,
    next: Option<&Publication>,
) -> NotSent {
    match mode {
        Mode::Confirm(publishes) if publishes.is_blocked_by_timeouts(need, next) => {
            let timed_out = publishes.timed_out();
            NotSent::Unconfirmed { timed_out }
        }
        Mode::Plain | Mode::Selecting(_) | Mode::Confirm(_) | Mode::Tx(_) => NotSent::Full,
    }
}
