//! The model of the methods that are requests only if the broker takes their decision.

use amqp_codec::server::{ChannelEnded, ChannelId};
use amqp_codec::{Method, ReplyCode, channel, connection};

use super::model::Model;
use super::seen::Seen;
use crate::server::decisions::of_method;

impl Model {
    /// Passes the method to the broker if that takes its decision. Otherwise it has its effect now.
    pub(super) fn ask_or_apply(&mut self, number: u16, method: Method<'static>) {
        let (decision, _) = of_method(&method).expect("it has a decision");
        if !self.setup.takes(decision) {
            return match method {
                Method::BasicQos(qos) => self.qos(number, &qos),
                method => self.apply(number, method),
            };
        }
        match self.channels.get_mut(&number) {
            Some(channel) => channel.request = Some(method.clone()),
            None => self.is_close_asked = true,
        }
        self.expected_events.push(Seen::Request(number, method));
    }

    /// The broker grants the request.
    pub(super) fn grant(&mut self, number: u16, request: Method<'static>, answer: Method<'static>) {
        self.wire.show(format_args!("broker {number}: {answer:?}"));
        self.wire.connection.reply(self.id(number), answer);
        self.channel(number).request = None;
        self.apply(number, request);
    }

    fn apply(&mut self, number: u16, method: Method<'static>) {
        let (_, answer) = of_method(&method).expect("it has a decision");
        match &method {
            Method::ChannelClose(close) => {
                let (code, text) = (close.reply_code, String::new());
                self.end_channel(number, ChannelEnded::ByClient { code, text });
            }
            Method::ConnectionClose(_) => self.expected_events.push(Seen::Closed),
            Method::BasicCancel(cancel) => self.cancelled(number, &cancel.consumer_tag),
            _ => {}
        }
        if !method.no_wait() {
            self.expect(number, answer);
        }
    }

    /// The broker answers the client's connection.close, refuses it, or lets its time pass.
    pub(super) fn decide_close(&mut self, choice: usize) {
        let close_ok = connection::CloseOk {};
        match choice % 3 {
            0 => {
                self.wire.connection.reply(ChannelId::CONNECTION, close_ok);
                self.expect(0, close_ok);
            }
            1 => {
                let code = ReplyCode::CONNECTION_FORCED;
                let refusal = channel::Close::new(code, "");
                self.wire
                    .connection
                    .fail_with(ChannelId::CONNECTION, refusal);
                self.refuse_connection(code, Default::default());
                self.expect(0, close_ok);
            }
            _ => self.wire.now += self.setup.config.close_timeout,
        }
        self.expected_events.push(Seen::Closed);
        self.run();
    }

    /// Grants the requests that open a channel and choose its mode, so that a step gets beyond them.
    pub(super) fn grant_opening(&mut self, number: u16) {
        while let Some(Method::ChannelOpen(_) | Method::ConfirmSelect(_) | Method::TxSelect(_)) =
            self.channels
                .get(&number)
                .and_then(|channel| channel.request.as_ref())
        {
            self.answer(number, 0);
            self.run();
        }
    }
}
