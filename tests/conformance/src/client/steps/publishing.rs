//! Publishes, their confirms and their returns.

use amqp_codec::{DecodedFrame, Method, MethodId, ReplyCode, ShortStr, basic};
use serde_json::{Value, json};

use super::{QUEUE, with};
use crate::client::application::{Call, Offer, Seen, Told};
use crate::client::frames::{content, method};
use crate::client::server::{Heard, Mode};
use crate::client::{Session, Stop};
use crate::wire::event::SILENCE;
use crate::wire::failure::{Failure, ensure, ensure_eq};

/// A publish that the server has received.
pub(in crate::client) struct Publish {
    pub(in crate::client) call: Call,
    /// The name of its channel.
    pub(in crate::client) name: &'static str,
    pub(in crate::client) heard: Heard,
}

impl Session<'_> {
    pub(in crate::client) async fn publish(
        &mut self,
        name: &'static str,
        body: impl AsRef<[u8]>,
    ) -> Result<Publish, Stop> {
        self.publish_with(name, message(name, body)).await
    }

    pub(in crate::client) async fn mandatory(
        &mut self,
        name: &'static str,
        body: impl AsRef<[u8]>,
    ) -> Result<Publish, Stop> {
        self.publish_with(name, with(message(name, body), "mandatory", true))
            .await
    }

    /// Publishes on the channel `a`, with the bodies `1`, `2` and so on. Returns the number of the channel too.
    pub(in crate::client) async fn publishes(
        &mut self,
        count: usize,
    ) -> Result<(u16, Vec<Publish>), Stop> {
        let mut publishes = Vec::new();
        for number in 1..=count {
            publishes.push(self.publish("a", number.to_string()).await?);
        }
        Ok((publishes[0].heard.channel, publishes))
    }

    /// Waits until the server has the message, but not for its outcome.
    pub(in crate::client) async fn publish_with(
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
        let is_counted = heard.mode == Mode::Confirm;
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
    pub(in crate::client) async fn published(&mut self, call: Call) -> Result<Heard, Stop> {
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
    pub(in crate::client) async fn told(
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
    pub(in crate::client) async fn outcomes<'p>(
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
    pub(in crate::client) fn require_an_end_of_confirms(&self) -> Result<(), Stop> {
        self.application
            .require(&[Offer::ConfirmOutcomes, Offer::CloseEvents])
    }

    /// The application must get this returned message as an event.
    pub(in crate::client) async fn return_event(&mut self, publish: &Publish) -> Result<(), Stop> {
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
        self.heard.number.unwrap_or(0)
    }

    pub(in crate::client) fn ack(&self) -> DecodedFrame {
        ack(self.heard.channel, self.number(), false)
    }

    pub(in crate::client) fn nack(&self) -> DecodedFrame {
        nack(self.heard.channel, self.number(), false)
    }

    /// basic.return with this message, and then these frames.
    pub(in crate::client) fn returned(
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

/// The fields of a plain publish.
pub(in crate::client) fn message(name: &str, body: impl AsRef<[u8]>) -> Value {
    json!({"channel": name, "exchange": "", "routing_key": QUEUE, "mandatory": false, "body": hex::encode(body)})
}

pub(in crate::client) fn ack(channel: u16, delivery_tag: u64, multiple: bool) -> DecodedFrame {
    method(
        channel,
        basic::Ack {
            delivery_tag,
            multiple,
            ..Default::default()
        },
    )
}

pub(in crate::client) fn nack(channel: u16, delivery_tag: u64, multiple: bool) -> DecodedFrame {
    method(
        channel,
        basic::Nack {
            delivery_tag,
            multiple,
            ..Default::default()
        },
    )
}
