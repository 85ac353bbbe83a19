//! The steps that publish.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use amqp_codec::basic::{self, Properties};
use amqp_codec::{Array, Method, MethodId, Table, Value, content, frame, table};

use super::channel::{ACCEPTED, Mode};
use super::{Application, CHANNEL, Message, REPLY_TO, Seen, list};
use crate::difference::describe;
use crate::upgrade::step::Form;
use crate::wire::failure::Failure;
use crate::wire::shorthand::short;

const PERSISTENT: u8 = 2;
const DAY: Duration = Duration::from_hours(24);

impl Application {
    pub(super) async fn publish_all(&mut self, count: usize, form: Form) -> Seen {
        let mut problems = Vec::new();
        for index in 0..count {
            self.published += 1;
            let message = self.compose(form, index);
            match self.publish(&message).await? {
                None => self.taken += 1,
                Some(how) => problems.push(format!("{} is {how}", describe::body(&message.body))),
            }
        }
        Ok(list(&problems, "confirmed"))
    }

    pub(super) async fn publish_empty(&mut self, count: usize) -> Seen {
        let publish = basic::Publish {
            exchange: self.exchange.clone(),
            ..Default::default()
        };
        self.last_sent = Some(MethodId::BASIC_PUBLISH);
        let connection = self.connection()?;
        let mut bytes = Vec::new();
        content::encode(
            CHANNEL,
            &publish,
            &Properties::EMPTY,
            b"",
            connection.frame_max(),
            &mut bytes,
        )?;
        connection.send_repeated(&bytes, count).await?;
        Ok(ACCEPTED.to_owned())
    }

    pub(super) async fn publish_with_empty_frame(&mut self) -> Seen {
        let publish = basic::Publish {
            routing_key: self.queue.clone(),
            ..Default::default()
        };
        self.last_sent = Some(MethodId::BASIC_PUBLISH);
        let connection = self.connection()?;
        let mut head = Vec::new();
        content::encode_head(CHANNEL, &publish, &Properties::EMPTY, 2, &mut head)?;
        connection.send_bytes(&head).await?;
        for part in ["m", "", "1"].map(str::as_bytes) {
            connection.send_frame(frame::BODY, CHANNEL, part).await?;
        }
        Ok(self.confirm().await?.unwrap_or("confirmed").to_owned())
    }

    fn compose(&self, form: Form, index: usize) -> Message {
        let mut key = self.queue.clone();
        let mut body = format!("m{}", self.published);
        let mut properties = Properties::EMPTY;
        properties.delivery_mode = Some(PERSISTENT);

        match form {
            Form::Plain => {}
            Form::Bare => properties = Properties::EMPTY,
            Form::Full => properties = full_properties(),
            Form::Bytes(size) => body += &".".repeat(size - body.len()),
            Form::Priorities(priorities) => match priorities[index] {
                0 => body = "none".to_owned(),
                priority => {
                    body = priority.to_string();
                    properties.priority = Some(priority);
                }
            },
            Form::Expiring(millis) => properties.expiration = Some(short(&millis.to_string())),
            Form::Keys(keys) => {
                key = short(keys[index]);
                body = format!("key:{}", keys[index]);
                properties.headers = Some(table! { "key" => keys[index] }.into());
            }
            Form::CopiedBy(header) => {
                let headers = Table::from_iter([(short(header), Array::from_iter(["copy"]))]);
                properties.headers = Some(headers.into());
            }
            Form::CopiedWithOthers(header, others) => {
                let others = (0..others).map(|number| format!("other-{number}"));
                let keys = Array::from_iter(others.chain(["copy".to_owned()]));
                properties.headers = Some(Table::from_iter([(short(header), keys)]).into());
            }
            Form::DueTomorrow => {
                let now = SystemTime::now().duration_since(UNIX_EPOCH);
                let millis = i64::try_from((now.unwrap_or_default() + DAY).as_millis());
                let headers = table! { "x-opt-delivery-time" => millis.unwrap_or(i64::MAX) };
                properties.headers = Some(headers.into());
            }
            Form::Request => properties.reply_to = Some(REPLY_TO),
            Form::Reply => key = self.last.properties.reply_to.clone().unwrap_or_default(),
        }

        let mut message = Message::default();
        message.method.routing_key = key;
        message.properties = properties;
        message.body = body.into();
        message
    }

    /// Waits for the confirm, except in a transaction. Tells if the message is nacked or returned.
    pub(super) async fn publish(
        &mut self,
        message: &Message,
    ) -> Result<Option<&'static str>, Failure> {
        let publish = basic::Publish {
            exchange: self.exchange.clone(),
            routing_key: message.method.routing_key.clone(),
            mandatory: self.mode == Mode::Confirms,
            ..Default::default()
        };
        self.last_sent = Some(MethodId::BASIC_PUBLISH);
        let connection = self.connection()?;
        let sending = connection.send_content(CHANNEL, publish, &message.properties, &message.body);
        sending.await?;
        self.confirm().await
    }

    async fn confirm(&mut self) -> Result<Option<&'static str>, Failure> {
        let mut problem = None;
        while self.mode == Mode::Confirms {
            match self.answer().await? {
                Method::BasicReturn(_) => problem = Some("returned"),
                Method::BasicAck(_) => break,
                _ => return Ok(Some("nacked")),
            }
        }
        Ok(problem)
    }
}

/// There is no decimal, because RabbitMQ cannot store one in a stream.
fn full_properties() -> Properties<'static> {
    let headers = table! {
        "text" => "grüß", "truth" => true, "small" => 7_i32, "large" => 1_i64 << 50, "real" => 0.5,
        "time" => Value::Timestamp(1_600_000_000), "bytes" => Value::Bytes(b"\0\xff".into()),
        "null" => Value::Void, "list" => Array::from_iter(["a", "b"]), "map" => table! { "a" => 1 },
        "x-own" => "text",
    };
    Properties {
        content_type: Some(short("application/json")),
        content_encoding: Some(short("gzip")),
        headers: Some(headers.into()),
        delivery_mode: Some(PERSISTENT),
        correlation_id: Some(short("request-1")),
        reply_to: Some(short("replies")),
        message_id: Some(short("message-1")),
        kind: Some(short("order.created")),
        app_id: Some(short("shop")),
        ..Properties::EMPTY
    }
}
