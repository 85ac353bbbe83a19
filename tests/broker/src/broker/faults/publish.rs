use std::time::Duration;

use amqp_codec::ReplyCode;

use super::rule::{Filter, Often, Rules};

/// The fault of a publish.
#[derive(Debug, Clone)]
pub(crate) enum PublishFault {
    Nack,
    Lose,
    HoldConfirm,
    DelayConfirm(Duration),
    Return,
    ReturnAfterAck,
    Close(ReplyCode, String),
    Cut,
}

/// Chooses a fault for publishes. Made by [`Broker::on_publish`](crate::Broker::on_publish).
#[must_use = "nothing happens until a fault is chosen"]
#[derive(Debug)]
pub struct OnPublish<'b> {
    pub(crate) rules: &'b Rules<PublishFault>,
    pub(crate) filter: Filter,
}

impl<'b> OnPublish<'b> {
    /// Only messages with this routing key.
    pub fn key(mut self, routing_key: &str) -> Self {
        self.filter.routing_key = Some(routing_key.to_owned());
        self
    }

    /// Only messages from connections with this name, which clients send as `connection_name`.
    pub fn connection(mut self, name: &str) -> Self {
        self.filter.connection = Some(name.to_owned());
        self
    }

    /// The broker drops the message and sends basic.nack.
    pub fn nack(self) -> Often<'b> {
        self.with(PublishFault::Nack)
    }

    /// The broker drops the message and never confirms it. To lose only the confirm, use [`hold`](Self::hold).
    pub fn lose(self) -> Often<'b> {
        self.with(PublishFault::Lose)
    }

    /// The broker takes the message and confirms it when [`Fault::release`](super::Fault::release) is called. Without that
    /// call, the confirm never comes.
    pub fn hold(self) -> Often<'b> {
        self.with(PublishFault::HoldConfirm)
    }

    /// The broker takes the message and confirms it after this time.
    pub fn delay(self, time: Duration) -> Often<'b> {
        self.with(PublishFault::DelayConfirm(time))
    }

    /// The broker returns the message as unroutable, whether it is mandatory or not, and confirms it.
    pub fn return_message(self) -> Often<'b> {
        self.with(PublishFault::Return)
    }

    /// The broker confirms the message and returns it afterwards, which is the wrong order.
    pub fn ack_before_return(self) -> Often<'b> {
        self.with(PublishFault::ReturnAfterAck)
    }

    /// The broker drops the message and closes the channel, or the connection if the code is a hard error.
    pub fn close(self, code: ReplyCode, text: &str) -> Often<'b> {
        self.with(PublishFault::Close(code, text.to_owned()))
    }

    /// The broker takes the message and cuts the connection instead of confirming it. It ignores what the client sent
    /// later. In a transaction the fault strikes at the commit, which is completed and answered.
    pub fn cut(self) -> Often<'b> {
        self.with(PublishFault::Cut)
    }

    fn with(self, fault: PublishFault) -> Often<'b> {
        Often::new(self.rules, self.filter, fault)
    }
}
