//! A command for each fault and inspection of the library.
//!
//! A command reads its keys and returns an [`Action`]. That runs only if no key is left, so a bad line changes nothing.

use std::pin::Pin;
use std::time::Duration;

use amqp_broker::{Broker, Client, Fault, Often};
use amqp_codec::{MethodId, ReplyCode, ShortStr, Table, Value, queue};
use serde_json::Value as Json;

use super::message;
use crate::json::{FromJson, Object, whole};

/// How many faults a program takes. It keeps each, because `fault.times_applied` may ask at any time.
const FAULTS_MAX: usize = 100_000;

type Action<'a> = Pin<Box<dyn Future<Output = Result<Json, String>> + 'a>>;

/// The action that evaluates an expression and answers with its value.
macro_rules! action {
    ($value:expr) => {
        Ok(Box::pin(async move { Ok(Json::from($value)) }))
    };
}

/// A broker, and what earlier answers have given numbers to.
pub(super) struct Commands<'b> {
    broker: &'b Broker,
    faults: Vec<Fault>,
    /// The last answer of `clients`.
    clients: Vec<Client>,
}

impl<'b> Commands<'b> {
    pub(super) fn new(broker: &'b Broker) -> Self {
        Self {
            broker,
            faults: Vec::new(),
            clients: Vec::new(),
        }
    }

    pub(super) async fn run(&mut self, mut request: Object) -> Result<Json, String> {
        let Name(command) = request.need("command")?;
        let action = match command.split_once('.') {
            Some(("queue", _)) => self.queue(&command, &mut request),
            Some(("client", _)) => self.client(&command, &mut request),
            Some(("fault", _)) => self.fault(&command, &mut request),
            _ => self.broker(&command, &mut request),
        }?;
        message::finish(request)?;
        action.await
    }

    fn broker(&mut self, command: &str, request: &mut Object) -> Result<Action<'_>, String> {
        let broker = self.broker;
        match command {
            "url" => action!(broker.url()),
            "address" => action!(broker.address().to_string()),
            "on_publish" => self.start(on_publish(broker, request)?, request),
            "on_deliver" => self.start(on_deliver(broker, request)?, request),
            "on_connect" => self.start(on_connect(broker, request)?, request),
            "block" => {
                let Name(reason) = request.need("reason")?;
                action!(broker.block(&reason))
            }
            "unblock" => action!(broker.unblock()),
            "restart" => action!(broker.restart()),
            "delete_exchange" => {
                let Name(exchange) = request.need("exchange")?;
                action!((broker.delete_exchange(&exchange)).map_err(|error| error.to_string())?)
            }
            "add_password" => {
                let (user, password) = credentials(request)?;
                action!(broker.add_password(&user, &password))
            }
            "expire_password" => {
                let (user, password) = credentials(request)?;
                action!(broker.expire_password(&user, &password))
            }
            "clients" => action!({
                self.clients = broker.clients();
                self.clients.iter().map(Client::name).collect::<Json>()
            }),
            _ => Err(unknown(command)),
        }
    }

    /// Starts a fault as often as the request says, and answers with its number.
    fn start(&mut self, fault: Often<'b>, request: &mut Object) -> Result<Action<'_>, String> {
        let schedule: Schedule = request.need("often")?;
        if self.faults.len() == FAULTS_MAX {
            return Err(format!("the program takes at most {FAULTS_MAX} faults"));
        }
        action!({
            self.faults.push(match schedule {
                Schedule::Times(count) => fault.times(count),
                Schedule::Nth(n) => fault.nth(n),
                Schedule::Fraction(fraction) => fault.fraction(fraction),
                Schedule::Always => fault.always(),
            });
            self.faults.len()
        })
    }

    fn fault(&self, command: &str, request: &mut Object) -> Result<Action<'_>, String> {
        let number: u64 = request.need("fault")?;
        let index = usize::try_from(number)
            .ok()
            .and_then(|number| number.checked_sub(1));
        let fault = index.and_then(|index| self.faults.get(index));
        let fault = fault.ok_or_else(|| format!("there is no fault {number}"))?;
        match command {
            "fault.times_applied" => action!(fault.times_applied()),
            "fault.wait_until_applied" => {
                let times = request.need("times")?;
                action!(if !fault.wait_until_applied(times).await {
                    let applied = fault.times_applied();
                    return Err(format!(
                        "the fault {number} happened {applied} of {times} times within 10s"
                    ));
                })
            }
            "fault.release" => action!(fault.release()),
            _ => Err(unknown(command)),
        }
    }

    fn queue(&self, command: &str, request: &mut Object) -> Result<Action<'_>, String> {
        let name: ShortStr<'static> = request.need("queue")?;
        let host: Option<String> = request.get("virtual_host")?;
        let queue = self
            .broker
            .queue_in(host.as_deref().unwrap_or("/"), &name.to_string());
        match command {
            "queue.declare" => action!(queue.declare()),
            "queue.declare_with" => {
                let declare = declaration(request)?;
                action!(
                    queue
                        .declare_with(declare)
                        .map_err(|error| error.to_string())?
                )
            }
            "queue.delete" => action!(queue.delete()),
            "queue.purge" => action!(queue.purge()),
            "queue.put" => {
                let body = message::body(request)?;
                action!(queue.put(body))
            }
            "queue.put_message" => {
                let message = message::read(request, name)?;
                action!(queue.put_message(message))
            }
            "queue.messages" => action!(message::write(&queue.messages())),
            "queue.wait_for" => {
                let messages = request.need("messages")?;
                action!(message::write(
                    &queue
                        .wait_for(messages)
                        .await
                        .map_err(|error| error.to_string())?
                ))
            }
            "queue.wait_until_empty" => action!(
                queue
                    .wait_until_empty()
                    .await
                    .map_err(|error| error.to_string())?
            ),
            "queue.ready" => action!(queue.ready()),
            "queue.unacked" => action!(queue.unacked()),
            "queue.consumers" => action!(queue.consumers()),
            "queue.exists" => action!(queue.exists()),
            "queue.make_unavailable" => action!(queue.make_unavailable()),
            "queue.make_available" => action!(queue.make_available()),
            _ => Err(unknown(command)),
        }
    }

    fn client(&self, command: &str, request: &mut Object) -> Result<Action<'_>, String> {
        let client = self.find_client(request)?;
        match command {
            "client.name" => action!(client.name()),
            "client.close" => {
                let (code, text) = reply(request)?;
                action!(client.close(code, &text))
            }
            "client.close_channel" => {
                let (channel, (code, text)) = (request.need("channel")?, reply(request)?);
                action!(client.close_channel(channel, code, &text))
            }
            "client.cut" => action!(client.cut()),
            "client.cut_after" => {
                let bytes = request.need("bytes")?;
                action!(client.cut_after(bytes))
            }
            "client.cut_at" => {
                let method = request.need("method")?;
                action!(client.cut_at(method))
            }
            "client.stop_reading" => action!(client.stop_reading()),
            "client.silence" => action!(client.silence()),
            "client.resume" => action!(client.resume()),
            "client.block" => {
                let Name(reason) = request.need("reason")?;
                action!(client.block(&reason))
            }
            "client.unblock" => action!(client.unblock()),
            _ => Err(unknown(command)),
        }
    }

    fn find_client(&self, request: &mut Object) -> Result<Client, String> {
        let client: Value<'_> = request.need("client")?;
        if let Some(name) = client.as_str() {
            return self
                .broker
                .client(name)
                .ok_or_else(|| format!("no client with the name {name:?} is connected"));
        }
        let index = whole(client)
            .as_u64()
            .and_then(|index| usize::try_from(index).ok());
        let client = index.and_then(|index| self.clients.get(index)).cloned();
        client.ok_or_else(|| {
            request.wrong(
                "client",
                "a name, or an index into the last answer of `clients`",
            )
        })
    }
}

fn on_publish<'b>(broker: &'b Broker, request: &mut Object) -> Result<Often<'b>, String> {
    let name = request.get("name")?.map(|Name(name)| name);
    let mut on = broker.on_publish(name.as_deref());
    if let Some(Name(key)) = request.get("key")? {
        on = on.key(&key);
    }
    if let Some(Name(name)) = request.get("connection")? {
        on = on.connection(&name);
    }
    Ok(match request.need::<String>("fault")?.as_str() {
        "nack" => on.nack(),
        "lose" => on.lose(),
        "hold" => on.hold(),
        "delay" => on.delay(delay(request)?),
        "return_message" => on.return_message(),
        "ack_before_return" => on.ack_before_return(),
        "close" => reply(request).map(|(code, text)| on.close(code, &text))?,
        "cut" => on.cut(),
        _ => {
            return Err(request.wrong(
                "fault",
                "nack, lose, hold, delay, return_message, ack_before_return, close or cut",
            ));
        }
    })
}

fn on_deliver<'b>(broker: &'b Broker, request: &mut Object) -> Result<Often<'b>, String> {
    let queue = request.get("queue")?.map(|Name(name)| name);
    let mut on = broker.on_deliver(queue.as_deref());
    if let Some(Name(name)) = request.get("connection")? {
        on = on.connection(&name);
    }
    Ok(match request.need::<String>("fault")?.as_str() {
        "lose" => on.lose(),
        "repeat" => on.repeat(),
        "delay" => on.delay(delay(request)?),
        "cut" => on.cut(),
        _ => return Err(request.wrong("fault", "lose, repeat, delay or cut")),
    })
}

fn on_connect<'b>(broker: &'b Broker, request: &mut Object) -> Result<Often<'b>, String> {
    let mut on = broker.on_connect();
    if let Some(Name(name)) = request.get("connection")? {
        on = on.connection(&name);
    }
    Ok(match request.need::<String>("fault")?.as_str() {
        "refuse" => on.refuse(&request.need::<Name>("reason")?.0),
        "cut_after" => on.cut_after(request.need("bytes")?),
        "cut_at" => on.cut_at(request.need("method")?),
        "silence" => on.silence(),
        _ => return Err(request.wrong("fault", "refuse, cut_after, cut_at or silence")),
    })
}

fn declaration(request: &mut Object) -> Result<queue::Declare<'static>, String> {
    let arguments: Table<'_> = request.get("arguments")?.unwrap_or_default();
    Ok(queue::Declare {
        passive: request.get("passive")?.unwrap_or(false),
        durable: request.get("durable")?.unwrap_or(false),
        exclusive: request.get("exclusive")?.unwrap_or(false),
        auto_delete: request.get("auto_delete")?.unwrap_or(false),
        arguments: arguments
            .iter()
            .map(|(key, value)| (key, whole(value)))
            .collect(),
        ..Default::default()
    })
}

fn credentials(request: &mut Object) -> Result<(String, String), String> {
    Ok((request.need("user")?, request.need("password")?))
}

fn reply(request: &mut Object) -> Result<(ReplyCode, String), String> {
    Ok((
        ReplyCode(request.need("code")?),
        request.need::<Name>("text")?.0,
    ))
}

fn delay(request: &mut Object) -> Result<Duration, String> {
    // The limit keeps the deadline within the range of every clock.
    match request.need("milliseconds")? {
        milliseconds @ ..=86_400_000 => Ok(Duration::from_millis(milliseconds)),
        _ => Err(request.wrong("milliseconds", "at most 86400000, a day")),
    }
}

fn unknown(command: &str) -> String {
    format!("unknown command {command:?}: docs/broker-program.md lists them")
}

/// A text that the broker keeps, and that is therefore short.
struct Name(String);

impl FromJson for Name {
    const EXPECTED: &str = ShortStr::EXPECTED;

    fn from_json(value: Value<'static>) -> Option<Self> {
        ShortStr::from_json(value).map(|text| Self(text.to_string()))
    }
}

impl FromJson for MethodId {
    const EXPECTED: &str =
        "the name of a method, such as \"basic.publish\" or \"queue.declare-ok\"";

    fn from_json(value: Value<'static>) -> Option<Self> {
        let name = value.as_str()?;
        let mut all =
            (0..=255).flat_map(|class| (0..=255).map(move |method| Self { class, method }));
        all.find(|method| method.name() == Some(name))
    }
}

enum Schedule {
    Times(u64),
    Nth(u64),
    Fraction(f64),
    Always,
}

impl FromJson for Schedule {
    const EXPECTED: &str =
        r#""once", "always", {"times": N}, {"nth": N from 1} or {"fraction": 0 to 1}"#;

    fn from_json(value: Value<'static>) -> Option<Self> {
        match value.as_str() {
            Some("once") => return Some(Self::Times(1)),
            Some("always") => return Some(Self::Always),
            _ => {}
        }
        let (key, number) = value
            .as_table()
            .filter(|table| table.len() == 1)?
            .iter()
            .next()?;
        let number = number.into_owned();
        match key.as_bytes() {
            b"times" => u64::from_json(number).map(Self::Times),
            b"nth" => u64::from_json(number).filter(|n| *n > 0).map(Self::Nth),
            b"fraction" => f64::from_json(number)
                .filter(|part| (0.0..=1.0).contains(part))
                .map(Self::Fraction),
            _ => None,
        }
    }
}
