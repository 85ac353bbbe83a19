//! What checks are made of: a call with the frames that it must cause, and what the application must be told.

use std::time::Duration;

use amqp_codec::basic::Properties;
use amqp_codec::{
    DecodedFrame, Method, MethodId, ReplyCode, ShortStr, basic, channel, connection, queue,
};
use serde_json::{Value, json};

use super::application::{Answer, Call, Message, Offer, Seen, Told, mistake};
use super::server::{Heard, Mode, Settled, content, method};
use super::{Session, Stop};
use crate::event::{END, SILENCE};
use crate::failure::{Failure, ensure, ensure_eq};

pub(super) const USER: &str = "ann";
pub(super) const PASSWORD: &str = "secret";
pub(super) const VHOST: &str = "shop";
/// The name of the queue, and the routing key.
pub(super) const QUEUE: &str = "orders";
/// Not every client tells a nack from another error.
pub(super) const REFUSED: &[Told] = &[Told::Nacked, Told::Error];
pub(super) const ACKED: &[Told] = &[Told::Acked];
/// Time for what no result and no frame shows. Where it is too short, a check can miss a fault.
pub(super) const MOMENT: Duration = Duration::from_millis(300);

/// A publish that the server has received.
pub(super) struct Publish {
    pub(super) call: Call,
    /// The name of its channel.
    pub(super) name: &'static str,
    pub(super) heard: Heard,
}

/// A consumer that the server knows.
pub(super) struct Consumer {
    /// The name of its channel.
    pub(super) name: &'static str,
    pub(super) queue: &'static str,
    pub(super) channel: u16,
    pub(super) tag: ShortStr<'static>,
}

/// Calls of every kind.
impl Session<'_> {
    pub(super) async fn answer(&mut self, call: Call) -> Result<Answer, Stop> {
        let expected = format!("an end of {}", call.name);
        self.until(expected, |it| it.application.answer(call).cloned())
            .await
    }

    /// The call must end with this result.
    pub(super) async fn expect(&mut self, call: Call, told: Told) -> Result<Answer, Stop> {
        let answer = self.answer(call).await?;
        match answer.result == told {
            true => Ok(answer),
            false => Err(wrong_result(
                format_args!("{}: {told}", call.name),
                call,
                &answer,
            )),
        }
    }

    /// Makes a call that must succeed.
    pub(super) async fn ok(&mut self, name: &'static str, fields: Value) -> Result<Answer, Stop> {
        let call = self.call(name, fields)?;
        self.expect(call, Told::Ok).await
    }

    /// The method that this call must cause.
    pub(super) async fn hear(&mut self, call: Call, id: MethodId) -> Result<Heard, Stop> {
        let heard = self.until(id, |it| {
            let failed = it
                .application
                .answer(call)
                .filter(|it| it.result == Told::Error);
            let failed = failed.map(|answer| Err(wrong_result(id, call, answer)));
            it.server
                .take(|heard| heard.method.id() == id)
                .map(Ok)
                .or(failed)
        });
        heard.await?
    }

    /// Makes a call, and keeps back the answer to its method.
    pub(super) async fn unanswered(
        &mut self,
        name: &'static str,
        fields: Value,
        id: MethodId,
    ) -> Result<(Call, Heard), Stop> {
        self.server.held.push(id);
        self.server.heard.retain(|it| it.method.id() != id);
        let call = self.call(name, fields)?;
        let heard = self.hear(call, id).await?;
        self.server.held.pop();
        match heard.method.no_wait() {
            true => Err(Stop::Unsupported(format!("{id} without no-wait"))),
            false => Ok((call, heard)),
        }
    }

    /// Makes a call on the channel `a` that the client may refuse. If it sends the method, returns the state of the channel
    /// that it uses. The channel `b` must be open.
    pub(super) async fn attempt(
        &mut self,
        name: &'static str,
        fields: Value,
        id: MethodId,
    ) -> Result<(Call, Option<Mode>), Stop> {
        let other = self.round_trip("b").await?;
        let before = self.server.heard.len();
        let sent = |it: &Self| {
            let mut later = it.server.heard[before..].iter();
            Some(
                later
                    .find(|it| it.channel != other && it.method.id() == id)?
                    .mode,
            )
        };
        let call = self.call(name, fields)?;
        let is_over = |it: &mut Self| {
            (sent(it).is_some() || it.application.answer(call).is_some()).then_some(())
        };
        self.until(format_args!("an end of {name}"), is_over)
            .await?;
        if sent(self).is_none() {
            // The result can overtake the frame, but a later frame cannot.
            self.ok("declare", on_queue("b")).await?;
        }
        Ok((call, sent(self)))
    }

    /// The method that the client must send on this channel of its own accord.
    pub(super) async fn reply(&mut self, channel: u16, id: MethodId) -> Result<Heard, Stop> {
        let wanted = |heard: &Heard| heard.channel == channel && heard.method.id() == id;
        let heard = self.until(id, |it| match it.server.take(wanted) {
            None if it.server.has_ended() => Some(Err(Failure::new(id, END).into())),
            heard => heard.map(Ok),
        });
        heard.await?
    }

    pub(super) async fn event(
        &mut self,
        expected: &str,
        wanted: impl Fn(&Seen) -> bool,
    ) -> Result<Seen, Stop> {
        let take = |it: &mut Self| it.application.events.extract_if(.., |it| wanted(it)).next();
        self.until(expected, take).await
    }

    pub(super) async fn send(&mut self, frames: impl AsRef<[DecodedFrame]>) -> Result<(), Stop> {
        Ok(self.server.send(frames.as_ref()).await?)
    }

    pub(super) fn require(&self, offer: Offer) -> Result<(), Stop> {
        self.application.require(&[offer])
    }
}

/// The connection and its channels.
impl Session<'_> {
    /// The fields of the call `connect`.
    pub(super) fn address(&self) -> Value {
        let port = self.server.port;
        let url = format!("amqp://{USER}:{PASSWORD}@127.0.0.1:{port}/{VHOST}");
        json!({"host": "127.0.0.1", "port": port, "user": USER, "password": PASSWORD, "vhost": VHOST, "url": url})
    }

    pub(super) async fn connect(&mut self) -> Result<(), Stop> {
        self.ok("connect", self.address()).await.map(drop)
    }

    pub(super) async fn open(&mut self, name: &str, mode: &str) -> Result<(), Stop> {
        self.ok("open", json!({"channel": name, "mode": mode}))
            .await
            .map(drop)
    }

    /// Connects, and opens the channel `a`.
    pub(super) async fn begin(&mut self, mode: &str) -> Result<(), Stop> {
        self.connect().await?;
        self.open("a", mode).await
    }

    /// Shows that a channel works, and that the client has read all that was sent on it. Returns its number.
    pub(super) async fn round_trip(&mut self, name: &str) -> Result<u16, Stop> {
        self.server
            .heard
            .retain(|it| it.method.id() != MethodId::QUEUE_DECLARE);
        let call = self.call("declare", on_queue(name))?;
        let heard = self.hear(call, MethodId::QUEUE_DECLARE).await?;
        self.expect(call, Told::Ok).await?;
        Ok(heard.channel)
    }

    /// The server closes a channel, and the client agrees.
    pub(super) async fn close_channel(&mut self, channel: u16) -> Result<(), Stop> {
        self.send([channel_close(channel)]).await?;
        self.reply(channel, MethodId::CHANNEL_CLOSE_OK)
            .await
            .map(drop)
    }

    /// After the channel `a` was closed, opens channels until one has its number. The server must allow two channels. Returns its name.
    pub(super) async fn reopen(&mut self, number: u16, mode: &str) -> Result<&'static str, Stop> {
        for name in ["b", "c"] {
            let call = self.call("open", json!({"channel": name, "mode": mode}))?;
            if self.answer(call).await?.result == Told::Ok && self.round_trip(name).await? == number
            {
                return Ok(name);
            }
        }
        match self.server.mode(number) {
            Mode::Closed => Err(Stop::Unsupported(
                "using the number of a channel again".to_owned(),
            )),
            // The client has opened it again by itself.
            Mode::Plain | Mode::Confirm(_) | Mode::Tx => Ok("a"),
        }
    }

    /// The check cannot go on without this capability in the client's properties.
    pub(super) fn require_capability(&self, capability: &str) -> Result<(), Stop> {
        match self.server.is_announced(capability) {
            true => Ok(()),
            false => Err(Stop::Unsupported(format!("the capability {capability}"))),
        }
    }

    /// The client must have announced the capability without which no broker would send what it offers to tell.
    pub(super) fn require_announced(&self, offer: Offer, capability: &str) -> Result<(), Stop> {
        self.require(offer)?;
        let expected = format_args!("the capability {capability} in connection.start-ok");
        Ok(ensure(
            self.server.is_announced(capability),
            expected,
            "no such capability",
        )?)
    }

    /// Records what the client makes of something that no server should send, by a call on the channel `a`.
    pub(super) async fn observe_the_channel(&mut self) -> Result<(), Stop> {
        let call = self.call("declare", on_queue("a"))?;
        let told = self
            .watch(self.patience, |it| {
                Some(it.application.answer(call)?.result)
            })
            .await?;
        self.idle(MOMENT).await?;
        let close = self.server.heard.iter().find_map(|it| match &it.method {
            Method::ConnectionClose(close) => {
                Some(format!("connection.close {}; ", close.reply_code.0))
            }
            Method::ChannelClose(close) => Some(format!("channel.close {}; ", close.reply_code.0)),
            _ => None,
        });
        let next = match told {
            Some(Told::Ok) => "the next call succeeds",
            Some(_) => "the next call fails",
            None => "the next call hangs",
        };
        let settled = self
            .server
            .settled
            .first()
            .map(|(_, _, fate)| format!("{fate:?}; ").to_lowercase());
        let is_delivered = self
            .application
            .events
            .iter()
            .any(|it| matches!(it, Seen::Delivery { .. }));
        let delivered = is_delivered.then(|| "delivered; ".to_owned());
        self.observed = Some(
            [delivered, settled, close]
                .into_iter()
                .flatten()
                .collect::<String>()
                + next,
        );
        Ok(())
    }
}

/// Publishing.
impl Session<'_> {
    pub(super) async fn publish(
        &mut self,
        name: &'static str,
        body: impl AsRef<[u8]>,
    ) -> Result<Publish, Stop> {
        self.publish_with(name, message(name, body)).await
    }

    pub(super) async fn mandatory(
        &mut self,
        name: &'static str,
        body: impl AsRef<[u8]>,
    ) -> Result<Publish, Stop> {
        self.publish_with(name, with(message(name, body), "mandatory", true))
            .await
    }

    /// Publishes on the channel `a`, with the bodies `1`, `2` and so on. Returns the number of the channel too.
    pub(super) async fn publishes(&mut self, count: usize) -> Result<(u16, Vec<Publish>), Stop> {
        let mut publishes = Vec::new();
        for number in 1..=count {
            publishes.push(self.publish("a", number.to_string()).await?);
        }
        Ok((publishes[0].heard.channel, publishes))
    }

    /// Waits until the server has the message, but not for its outcome.
    pub(super) async fn publish_with(
        &mut self,
        name: &'static str,
        fields: Value,
    ) -> Result<Publish, Stop> {
        let call = self.call("publish", fields.clone())?;
        let heard = self.published(call).await?;
        let is_mandatory = matches!(&heard.method, Method::BasicPublish(it) if it.mandatory);
        ensure_eq(
            "the flag mandatory:",
            &is_mandatory,
            &(fields["mandatory"] == true),
        )?;
        ensure(
            fields["body"] == hex::encode(&heard.body),
            "the body that was published",
            "another body",
        )?;
        let is_counted = matches!(heard.mode, Mode::Confirm(_));
        ensure(
            is_counted || !self.application.has_confirms(name),
            "confirm.select",
            "a publish without it",
        )?;
        if !self.application.has_outcome(call) {
            self.expect(call, Told::Ok).await?;
        }
        Ok(Publish { call, name, heard })
    }

    /// The next message that the server receives.
    pub(super) async fn published(&mut self, call: Call) -> Result<Heard, Stop> {
        match self.hear(call, MethodId::BASIC_PUBLISH).await {
            // A client may wait for one confirm before it sends the next message.
            Err(Stop::Failed(failure))
                if failure.found == SILENCE && self.application.open_calls() > 1 =>
            {
                Err(Stop::Unsupported("so many open publishes".to_owned()))
            }
            heard => heard,
        }
    }

    /// The application must be told one of these.
    pub(super) async fn told(
        &mut self,
        call: Call,
        label: &str,
        one_of: &[Told],
    ) -> Result<(), Stop> {
        // A confirm can be reported after the end of its channel, so that end decides only where an error is right.
        let outcome = self.until(format!("an outcome of {label}"), |it| {
            let is_over = one_of.contains(&Told::Error) && it.application.is_abandoned(call);
            it.application
                .outcome(call)
                .or(is_over.then_some(Told::Error))
        });
        let told = outcome.await?;
        if one_of.contains(&told) {
            return Ok(());
        }
        let names: Vec<String> = one_of.iter().map(Told::to_string).collect();
        let mut failure = Failure::new(
            format_args!("{label}: {}", names.join(" or ")),
            format_args!("{label}: {told}"),
        );
        failure.detail = self.application.answer(call).and_then(|it| it.text.clone());
        Err(failure.into())
    }

    /// For each publish, what the application must be told.
    pub(super) async fn outcomes<'p>(
        &mut self,
        publishes: impl IntoIterator<Item = &'p Publish>,
        expected: &[&[Told]],
    ) -> Result<(), Stop> {
        for ((publish, one_of), number) in publishes.into_iter().zip(expected).zip(1..) {
            self.told(publish.call, &format!("publish {number}"), one_of)
                .await?;
        }
        Ok(())
    }

    /// Where confirms are events, an application learns that none will come from the event that ends the channel.
    pub(super) fn require_an_end_of_confirms(&self) -> Result<(), Stop> {
        self.application
            .require(&[Offer::ConfirmOutcomes, Offer::CloseEvents])
    }

    /// The application must get this returned message as an event.
    pub(super) async fn return_event(&mut self, publish: &Publish) -> Result<(), Stop> {
        self.require(Offer::ReturnEvents)?;
        let event = self
            .event("a returned message", |it| matches!(it, Seen::Return { .. }))
            .await?;
        let expected = Seen::Return {
            channel: publish.name.to_owned(),
            body: publish.heard.body.to_vec(),
        };
        Ok(ensure(
            event == expected,
            "the message that was returned, on its channel",
            "another one",
        )?)
    }
}

impl Publish {
    fn number(&self) -> u64 {
        match self.heard.mode {
            Mode::Confirm(number) => number,
            Mode::Closed | Mode::Plain | Mode::Tx => 0,
        }
    }

    pub(super) fn ack(&self) -> DecodedFrame {
        ack(self.heard.channel, self.number(), false)
    }

    pub(super) fn nack(&self) -> DecodedFrame {
        nack(self.heard.channel, self.number(), false)
    }

    /// basic.return with this message, and then these frames.
    pub(super) fn returned(
        &self,
        then: impl IntoIterator<Item = DecodedFrame>,
    ) -> Vec<DecodedFrame> {
        let returned = basic::Return {
            reply_code: ReplyCode::NO_ROUTE,
            reply_text: ShortStr::from_static("NO_ROUTE"),
            exchange: ShortStr::default(),
            routing_key: ShortStr::from_static(QUEUE),
        };
        let mut frames = content(
            self.heard.channel,
            returned,
            self.heard.properties.clone(),
            &self.heard.body,
        );
        frames.extend(then);
        frames
    }
}

/// Consuming.
impl Session<'_> {
    pub(super) async fn consume(
        &mut self,
        name: &'static str,
        queue: &'static str,
    ) -> Result<Consumer, Stop> {
        let call = self.call("consume", json!({"channel": name, "queue": queue}))?;
        let heard = self.hear(call, MethodId::BASIC_CONSUME).await?;
        self.expect(call, Told::Ok).await?;
        Consumer::new(name, queue, &heard)
    }

    /// Connects, and consumes on the channel `a`.
    pub(super) async fn begin_consuming(&mut self) -> Result<Consumer, Stop> {
        self.begin("plain").await?;
        self.consume("a", QUEUE).await
    }

    /// The next message of this consumer, which must have this tag and body.
    pub(super) async fn delivery(
        &mut self,
        consumer: &Consumer,
        tag: u64,
        body: impl AsRef<[u8]>,
    ) -> Result<Message, Stop> {
        let message = self
            .until("a delivery", |it| consumer.take(&mut it.application.events))
            .await?;
        is_whole(&message, tag, body.as_ref())?;
        Ok(message)
    }

    /// Delivers messages with these tags, and waits until the application has them.
    pub(super) async fn deliver(&mut self, consumer: &Consumer, tags: &[u64]) -> Result<(), Stop> {
        let body = |tag: u64| format!("{} {tag}", consumer.name);
        let frames: Vec<DecodedFrame> = tags
            .iter()
            .flat_map(|&tag| consumer.delivers(tag, body(tag)))
            .collect();
        self.send(frames).await?;
        for &tag in tags {
            self.delivery(consumer, tag, body(tag)).await?;
        }
        Ok(())
    }

    pub(super) async fn ack(&mut self, name: &str, tag: u64) -> Result<(), Stop> {
        self.ok(
            "ack",
            json!({"channel": name, "tag": tag, "multiple": false}),
        )
        .await
        .map(drop)
    }

    /// Since the last such step, the client must have settled exactly these deliveries, with whichever methods.
    pub(super) async fn settled(&mut self, expected: &[(u16, u64, Settled)]) -> Result<(), Stop> {
        let enough = |it: &mut Self| (it.server.settled.len() >= expected.len()).then_some(());
        self.watch(self.patience, enough).await?;
        let found = std::mem::take(&mut self.server.settled);
        let words = |list: &[(u16, u64, Settled)]| {
            let word = |(channel, tag, fate): &(u16, u64, Settled)| {
                let place = if *channel == expected[0].0 {
                    ""
                } else {
                    " on another channel"
                };
                format!("tag {tag} {fate:?}{place}").to_lowercase()
            };
            let words: Vec<String> = list.iter().take(5).map(word).collect();
            if words.is_empty() {
                SILENCE.to_owned()
            } else {
                words.join(", ")
            }
        };
        Ok(ensure(found == expected, words(expected), words(&found))?)
    }
}

impl Consumer {
    pub(super) fn new(
        name: &'static str,
        queue: &'static str,
        heard: &Heard,
    ) -> Result<Self, Stop> {
        match &heard.method {
            Method::BasicConsume(consume) if !consume.no_ack => Ok(Self {
                name,
                queue,
                channel: heard.channel,
                tag: consume.consumer_tag.clone(),
            }),
            _ => Err(mistake("consume is sent with no-ack")),
        }
    }

    /// Takes its first message out of the events.
    pub(super) fn take(&self, events: &mut Vec<Seen>) -> Option<Message> {
        let own = |it: &mut Seen| matches!(it, Seen::Delivery { channel, queue, .. } if channel == self.name && queue == self.queue);
        match events.extract_if(.., own).next()? {
            Seen::Delivery { message, .. } => Some(message),
            _ => None,
        }
    }

    pub(super) fn deliver(&self, delivery_tag: u64) -> basic::Deliver<'static> {
        basic::Deliver {
            consumer_tag: self.tag.clone(),
            delivery_tag,
            routing_key: ShortStr::from_static(self.queue),
            ..Default::default()
        }
    }

    pub(super) fn cancel(&self) -> DecodedFrame {
        let cancel = basic::Cancel {
            consumer_tag: self.tag.clone(),
            no_wait: true,
            ..Default::default()
        };
        method(self.channel, cancel)
    }

    /// The frames of a delivery without properties.
    pub(super) fn delivers(&self, tag: u64, body: impl AsRef<[u8]>) -> Vec<DecodedFrame> {
        content(
            self.channel,
            self.deliver(tag),
            Properties::EMPTY,
            body.as_ref(),
        )
    }
}

pub(super) fn is_whole(message: &Message, tag: u64, body: &[u8]) -> Result<(), Failure> {
    let found = &message.tag;
    ensure(
        found.as_u64() == Some(tag),
        format_args!("delivery {tag}"),
        format_args!("delivery {found}"),
    )?;
    let found = format_args!("another body, of {} bytes", message.body.len());
    ensure(
        message.body == body,
        format_args!("the body of {} bytes", body.len()),
        found,
    )
}

fn wrong_result(expected: impl std::fmt::Display, call: Call, answer: &Answer) -> Stop {
    let mut failure = Failure::new(expected, format_args!("{}: {}", call.name, answer.result));
    failure.detail.clone_from(&answer.text);
    failure.into()
}

/// The fields of a call about a channel.
pub(super) fn on(name: &str) -> Value {
    json!({"channel": name})
}

pub(super) fn on_queue(name: &str) -> Value {
    json!({"channel": name, "queue": QUEUE})
}

/// The fields of a plain publish.
pub(super) fn message(name: &str, body: impl AsRef<[u8]>) -> Value {
    json!({"channel": name, "exchange": "", "routing_key": QUEUE, "mandatory": false, "body": hex::encode(body)})
}

pub(super) fn with(mut fields: Value, key: &str, value: impl Into<Value>) -> Value {
    fields[key] = value.into();
    fields
}

/// A body in which a misplaced piece shows.
pub(super) fn large(size: usize) -> Vec<u8> {
    (0..=250).cycle().take(size).collect()
}

pub(super) fn ack(channel: u16, delivery_tag: u64, multiple: bool) -> DecodedFrame {
    method(
        channel,
        basic::Ack {
            delivery_tag,
            multiple,
            ..Default::default()
        },
    )
}

pub(super) fn nack(channel: u16, delivery_tag: u64, multiple: bool) -> DecodedFrame {
    method(
        channel,
        basic::Nack {
            delivery_tag,
            multiple,
            ..Default::default()
        },
    )
}

/// The answer to a declaration that was kept back.
pub(super) fn declared(channel: u16, message_count: u32) -> DecodedFrame {
    let queue = ShortStr::from_static(QUEUE);
    method(
        channel,
        queue::DeclareOk {
            queue,
            message_count,
            consumer_count: 0,
        },
    )
}

pub(super) fn channel_close(channel: u16) -> DecodedFrame {
    method(
        channel,
        channel::Close::new(ReplyCode::NOT_FOUND, "NOT_FOUND - no such thing"),
    )
}

pub(super) fn connection_close() -> DecodedFrame {
    method(
        0,
        connection::Close::new(
            ReplyCode::CONNECTION_FORCED,
            "CONNECTION_FORCED - closed by an operator",
        ),
    )
}
