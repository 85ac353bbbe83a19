//! What the application has called and seen, by the adapter's reports. A report that breaks the dialogue is the adapter's
//! mistake, and says nothing about the client.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::Stop;
use super::adapter::LINE_MAX;
use crate::wire::failure::Failure;

/// How many events, and how many bytes of reports, one check takes.
const EVENTS_MAX: usize = 10_000;
const BYTES_MAX: usize = 2 * LINE_MAX;

/// What a client's API can have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Offer {
    ConcurrentCalls,
    ConfirmOutcomes,
    ConfirmEvents,
    ReturnOutcomes,
    ReturnEvents,
    CancelEvents,
    CloseEvents,
    BlockedEvents,
}

/// What the application is told at the end of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Told {
    Ok,
    Error,
    Acked,
    Nacked,
    Returned,
    Unsupported,
    Mistake,
}

impl fmt::Display for Offer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl fmt::Display for Told {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The result of a call.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Answer {
    id: usize,
    pub(super) result: Told,
    pub(super) text: Option<String>,
    pub(super) code: Option<i64>,
    pub(super) messages: Option<u64>,
    pub(super) number: Option<u64>,
    pub(super) message: Option<Message>,
}

/// A message as the application has it.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub(super) struct Message {
    /// Any number, because a client can get it wrong.
    pub(super) tag: serde_json::Number,
    pub(super) redelivered: bool,
    pub(super) routing_key: Value,
    #[serde(deserialize_with = "body")]
    pub(super) body: Vec<u8>,
    #[serde(default)]
    pub(super) message_id: Value,
    pub(super) headers: Option<Map<String, Value>>,
}

/// What the application learns without a call.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
pub(super) enum Seen {
    Delivery {
        channel: String,
        queue: String,
        message: Message,
    },
    Ack {
        channel: String,
        number: u64,
        multiple: bool,
    },
    Nack {
        channel: String,
        number: u64,
        multiple: bool,
    },
    Return {
        channel: String,
        #[serde(deserialize_with = "body")]
        body: Vec<u8>,
    },
    Cancelled {
        channel: String,
        queue: String,
    },
    Closed {
        channel: Option<String>,
    },
    Blocked,
    Unblocked,
}

impl Seen {
    /// The offer that it belongs to, and the channel that it names.
    fn about(&self) -> (Option<Offer>, Option<&String>) {
        match self {
            Self::Delivery { channel, .. } => (None, Some(channel)),
            Self::Ack { channel, .. } | Self::Nack { channel, .. } => {
                (Some(Offer::ConfirmEvents), Some(channel))
            }
            Self::Return { channel, .. } => (Some(Offer::ReturnEvents), Some(channel)),
            Self::Cancelled { channel, .. } => (Some(Offer::CancelEvents), Some(channel)),
            Self::Closed { channel } => (Some(Offer::CloseEvents), channel.as_ref()),
            Self::Blocked | Self::Unblocked => (Some(Offer::BlockedEvents), None),
        }
    }

    /// Whether it tells that this channel is over.
    pub(super) fn ends(&self, name: &str) -> bool {
        matches!(self, Self::Closed { channel } if channel.as_deref().is_none_or(|it| it == name))
    }
}

/// A call that was made.
#[derive(Debug, Clone, Copy)]
pub(super) struct Call {
    pub(super) id: usize,
    pub(super) name: &'static str,
}

#[derive(Debug)]
struct Made {
    call: Call,
    channel: Option<String>,
    /// Its result is the outcome of a publish.
    has_outcome: bool,
    answer: Option<Answer>,
}

#[derive(Debug)]
pub(super) struct Application {
    /// The client's name and version.
    pub(super) client: String,
    offers: Vec<Offer>,
    /// The channels that were opened, each with whether it has confirms.
    channels: Vec<(String, bool)>,
    calls: Vec<Made>,
    pub(super) events: Vec<Seen>,
    bytes: usize,
}

impl Application {
    /// From the adapter's first line.
    pub(super) fn ready(line: &[u8]) -> Result<Self, Stop> {
        #[derive(Deserialize)]
        #[serde(tag = "event", rename_all = "kebab-case")]
        enum First {
            Ready { client: String, offers: Vec<Offer> },
        }
        let First::Ready { client, offers } = parse(json(line)?)?;
        let has = |offer: Offer| offers.contains(&offer);
        if has(Offer::ConfirmOutcomes) && has(Offer::ConfirmEvents) {
            return Err(mistake(
                "it offers both confirm-outcomes and confirm-events",
            ));
        }
        if has(Offer::ReturnOutcomes) && !has(Offer::ConfirmOutcomes) {
            return Err(mistake(
                "it offers return-outcomes without confirm-outcomes",
            ));
        }
        Ok(Self {
            client: client.chars().take(100).collect(),
            offers,
            channels: Vec::new(),
            calls: Vec::new(),
            events: Vec::new(),
            bytes: 0,
        })
    }

    pub(super) fn offers(&self, offer: Offer) -> bool {
        self.offers.contains(&offer)
    }

    /// The check cannot go on without one of these.
    pub(super) fn require(&self, one_of: &[Offer]) -> Result<(), Stop> {
        let names: Vec<String> = one_of.iter().map(Offer::to_string).collect();
        match one_of.iter().any(|it| self.offers(*it)) {
            true => Ok(()),
            false => Err(Stop::Unsupported(names.join(" or "))),
        }
    }

    /// Records a call, and returns it with its line.
    pub(super) fn call(
        &mut self,
        name: &'static str,
        mut fields: Value,
    ) -> Result<(Call, String), Stop> {
        if self.open_calls() > 0 {
            self.require(&[Offer::ConcurrentCalls])?;
        }
        let call = Call {
            id: self.calls.len() + 1,
            name,
        };
        let channel = fields["channel"].as_str().map(str::to_owned);
        if name == "open" {
            let confirms = fields["mode"] == "confirm";
            if confirms {
                self.require(&[Offer::ConfirmOutcomes, Offer::ConfirmEvents])?;
            }
            self.channels
                .extend(channel.clone().map(|it| (it, confirms)));
        }
        let confirms = channel.as_deref().is_some_and(|it| self.has_confirms(it));
        self.calls.push(Made {
            call,
            channel,
            has_outcome: name == "publish" && confirms && self.offers(Offer::ConfirmOutcomes),
            answer: None,
        });
        (fields["id"], fields["call"]) = (call.id.into(), name.into());
        Ok((call, fields.to_string()))
    }

    pub(super) fn has_confirms(&self, name: &str) -> bool {
        self.channels
            .iter()
            .any(|(it, confirms)| it == name && *confirms)
    }

    pub(super) fn open_calls(&self) -> usize {
        self.calls.iter().filter(|it| it.answer.is_none()).count()
    }

    /// Whether a call with this name has ended with an error.
    pub(super) fn has_failed(&self, name: &str) -> bool {
        self.calls
            .iter()
            .filter(|made| made.call.name == name)
            .filter_map(|made| made.answer.as_ref())
            .any(|answer| answer.result == Told::Error)
    }

    pub(super) fn answer(&self, call: Call) -> Option<&Answer> {
        self.calls[call.id - 1].answer.as_ref()
    }

    pub(super) fn has_outcome(&self, call: Call) -> bool {
        self.calls[call.id - 1].has_outcome
    }

    /// What the application knows of a publish on a channel with confirms, if anything yet. From events, it concludes what
    /// a careful application would: the first confirm that covers the number counts.
    pub(super) fn outcome(&self, publish: Call) -> Option<Told> {
        let made = &self.calls[publish.id - 1];
        let answer = made.answer.as_ref()?;
        if answer.result != Told::Ok {
            return Some(answer.result);
        }
        let counts = |it: &&Made| {
            let sent = it.answer.as_ref().is_some_and(|it| it.result == Told::Ok);
            sent && it.call.name == "publish" && it.channel == made.channel
        };
        let counted = self.calls[..publish.id].iter().filter(counts).count() as u64;
        let own = answer.number.unwrap_or(counted);
        let name = made.channel.as_deref()?;
        let covers = |channel: &str, number: u64, multiple: bool| {
            channel == name && (number == own || multiple && (number > own || number == 0))
        };
        self.events.iter().find_map(|event| match event {
            Seen::Ack {
                channel,
                number,
                multiple,
            } if covers(channel, *number, *multiple) => Some(Told::Acked),
            Seen::Nack {
                channel,
                number,
                multiple,
            } if covers(channel, *number, *multiple) => Some(Told::Nacked),
            _ => None,
        })
    }

    /// Whether an application that counts confirms has learnt that the channel of this publish is over.
    pub(super) fn is_abandoned(&self, publish: Call) -> bool {
        let made = &self.calls[publish.id - 1];
        let ends = |name: &str| self.events.iter().any(|it| it.ends(name));
        !made.has_outcome && made.channel.as_deref().is_some_and(ends)
    }

    /// Takes a line of the adapter's, after the first.
    pub(super) fn hear(&mut self, line: &[u8]) -> Result<(), Stop> {
        let report = json(line)?;
        self.bytes += line.len();
        if self.bytes > BYTES_MAX || self.events.len() == EVENTS_MAX {
            return Err(Failure::new("a few reports", "a flood of reports").into());
        }
        match report.get("event") {
            Some(event) if event == "mistake" => {
                Err(mistake(report["text"].as_str().unwrap_or_default()))
            }
            Some(_) => self.seen(parse(report)?),
            None if !report["id"].is_u64() => Err(mistake(
                "a line has neither an `event` nor a number as its `id`",
            )),
            None => self.answered(parse(report)?),
        }
    }

    fn seen(&mut self, event: Seen) -> Result<(), Stop> {
        match event.about() {
            (Some(offer), _) if !self.offers(offer) => Err(mistake(format_args!(
                "it reports an event of {offer}, which it does not offer"
            ))),
            (_, Some(name)) if !self.channels.iter().any(|(it, _)| it == name) => {
                Err(mistake("an event names a channel that was not opened"))
            }
            _ => {
                self.events.push(event);
                Ok(())
            }
        }
    }

    fn answered(&mut self, answer: Answer) -> Result<(), Stop> {
        let returns = self.offers(Offer::ReturnOutcomes);
        let made = self.calls.iter_mut().find(|it| it.call.id == answer.id);
        let made = made.ok_or_else(|| mistake(format_args!("no call has the id {}", answer.id)))?;
        let (name, told) = (made.call.name, answer.result);
        let possible = match told {
            Told::Unsupported => return Err(Stop::Unsupported(format!("this call of {name}"))),
            Told::Mistake => return Err(mistake(answer.text.unwrap_or_default())),
            Told::Error => true,
            Told::Ok => !made.has_outcome,
            Told::Acked | Told::Nacked => made.has_outcome,
            Told::Returned => made.has_outcome && returns || name == "commit",
        };
        match &made.answer {
            _ if !possible => Err(mistake(format_args!(
                "with these offers and on this channel, {name} cannot have the result {told}"
            ))),
            // A callback that is called twice is the client's doing.
            Some(first) if made.has_outcome => {
                let found = format!("{}, and then {told}", first.result);
                Err(Failure::new("one outcome for each publish", found).into())
            }
            Some(_) => Err(mistake(format_args!("{name} has a second result"))),
            None if name == "declare" && told == Told::Ok && answer.messages.is_none() => {
                Err(mistake("the result of declare lacks `messages`"))
            }
            None => {
                made.answer = Some(answer);
                Ok(())
            }
        }
    }
}

pub(super) fn mistake(what: impl fmt::Display) -> Stop {
    Stop::Mistake(what.to_string().chars().take(1000).collect())
}

fn json(line: &[u8]) -> Result<Value, Stop> {
    if line.len() > LINE_MAX {
        return Err(mistake("a line is longer than 4 MiB"));
    }
    serde_json::from_slice(line).map_err(|error| {
        mistake(format_args!(
            "a line is not JSON ({error}); logs belong on standard error"
        ))
    })
}

fn parse<T: serde::de::DeserializeOwned>(report: Value) -> Result<T, Stop> {
    serde_json::from_value(report)
        .map_err(|error| mistake(format_args!("a line is not a valid report: {error}")))
}

fn body<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
    let digits = String::deserialize(from)
        .ok()
        .and_then(|it| hex::decode(it).ok());
    digits.ok_or_else(|| serde::de::Error::custom("`body` is not a string of hexadecimal digits"))
}
