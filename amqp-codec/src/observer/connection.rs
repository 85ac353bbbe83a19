//! The public calls, and the opening and closing of channels.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use super::channel::{Channel, Past};
use super::content::Content;
use super::event::{Close, Delivery, Event, Publish};
use super::rule::{Breach, Rule, Side};
use super::shrink::Shrink as _;
use crate::{Frame, Method, MethodId};

const DEFAULT_LIMIT: usize = 1_000_000;

/// Follows one connection. The [module](super) shows its use.
#[derive(Debug, Clone)]
pub struct Observer {
    channels: BTreeMap<u16, Box<Channel>>,
    /// What later channels inherit from their number, unless that is `Past::Known`.
    pasts: BTreeMap<u16, Past>,
    /// Channels may be open that are not in `channels`.
    has_gap: bool,
    /// The side that has sent the first connection.close.
    closed_by: Option<Side>,
    frames: u64,
    entries: usize,
    limit: usize,
}

impl Default for Observer {
    fn default() -> Self {
        Self::new()
    }
}

impl Observer {
    /// An observer for a connection that has no channels yet. It does not need the handshake.
    pub fn new() -> Self {
        Self {
            channels: BTreeMap::new(),
            pasts: BTreeMap::new(),
            has_gap: false,
            closed_by: None,
            frames: 0,
            entries: 0,
            limit: DEFAULT_LIMIT,
        }
    }

    /// Sets the most [entries](Self::entries) to keep. The default is 1,000,000. One more causes
    /// [`Event::LimitReached`].
    #[must_use]
    pub fn limit(mut self, entries: usize) -> Self {
        self.limit = entries;
        self
    }

    /// How many channels, consumers, requests, publishes and deliveries the observer keeps. It keeps
    /// no bodies, so a message with short names takes about 300 bytes. Even with the longest names,
    /// the observer holds less than 2 KB for each entry.
    pub fn entries(&self) -> usize {
        self.entries
    }

    /// Takes the next frame that `side` has sent, and returns what it shows. `time` counts from any
    /// moment that you choose, and is only copied into the messages.
    #[must_use]
    pub fn observe(&mut self, side: Side, frame: &Frame<'_>, time: Duration) -> Vec<Event> {
        let mut events: Vec<Event> = Vec::new();
        events.extend(Close::of(side, frame).map(Event::Closed));
        match frame {
            Frame::Method { channel: 0, method } => {
                self.on_connection(side, method.id(), &mut events)
            }
            _ if frame.channel() == 0 => {}
            _ => {
                let number: u16 = frame.channel();
                let others: usize = self.entries.saturating_sub(self.entries_of(number));
                if let Err(rule) = self.on_channel(side, frame, time, &mut events) {
                    self.broken(
                        Breach {
                            side,
                            channel: number,
                            rule,
                        },
                        &mut events,
                    );
                }
                if let Some(channel) = self.channels.get_mut(&number) {
                    channel.shrink();
                }
                self.entries = others.saturating_add(self.entries_of(number));
            }
        }
        self.frames = self.frames.saturating_add(1);
        if self.entries > self.limit {
            events.push(Event::LimitReached);
            events.append(&mut self.gap());
        }
        events
    }

    /// Tells the observer that frames of either side are missing, or cannot be decoded. Returns all
    /// that was open, with the state `Unknown`.
    pub fn gap(&mut self) -> Vec<Event> {
        self.drain(Channel::forget)
    }

    /// Tells the observer that no more frames come, and returns all that was still open.
    pub fn end(&mut self) -> Vec<Event> {
        self.drain(Channel::end)
    }

    /// The publishes of a channel that wait for a confirm or a commit, the oldest first.
    pub fn publishes(&self, channel: u16) -> impl Iterator<Item = &Publish> {
        self.channels
            .get(&channel)
            .into_iter()
            .flat_map(|channel| channel.publishes.iter())
    }

    /// The deliveries of a channel that have not ended. The unsettled ones come first, by their tags.
    pub fn deliveries(&self, channel: u16) -> impl Iterator<Item = &Delivery> {
        self.channels
            .get(&channel)
            .into_iter()
            .flat_map(|channel| channel.deliveries.iter())
    }

    fn entries_of(&self, number: u16) -> usize {
        let past: usize = self.pasts.contains_key(&number).into();
        self.channels
            .get(&number)
            .map_or(past, |channel| channel.len())
    }

    fn past_of(&self, number: u16) -> Past {
        match self.pasts.get(&number) {
            Some(past) => *past,
            None if self.has_gap => Past::Overlapping,
            None => Past::Known,
        }
    }

    fn drain(&mut self, end: fn(Channel, &mut Vec<Event>)) -> Vec<Event> {
        let mut events: Vec<Event> = Vec::new();
        for channel in mem::take(&mut self.channels).into_values() {
            end(*channel, &mut events);
        }
        self.pasts.clear();
        self.entries = 0;
        self.has_gap = true;
        events
    }

    fn on_connection(&mut self, side: Side, method: MethodId, events: &mut Vec<Event>) {
        if (side, method) == (Side::Server, MethodId::CONNECTION_CLOSE)
            && self.closed_by != Some(side)
        {
            let channels = self.channels.iter_mut();
            events.extend(channels.filter_map(|(number, channel)| channel.progress.doubt(*number)));
        }
        match (method, self.closed_by) {
            (MethodId::CONNECTION_CLOSE, None) => self.closed_by = Some(side),
            (MethodId::CONNECTION_CLOSE | MethodId::CONNECTION_CLOSE_OK, Some(first))
                if first != side =>
            {
                events.append(&mut self.end());
            }
            _ => {}
        }
    }

    fn on_channel(
        &mut self,
        side: Side,
        frame: &Frame<'_>,
        time: Duration,
        events: &mut Vec<Event>,
    ) -> Result<(), Rule> {
        let number: u16 = frame.channel();
        let id: Option<MethodId> = match frame {
            Frame::Method { method, .. } => Some(method.id()),
            Frame::Header { .. } | Frame::Body { .. } | Frame::Heartbeat => None,
        };
        match (side, id) {
            (Side::Client, Some(MethodId::CHANNEL_OPEN)) => self.open(number, events)?,
            (Side::Server, Some(MethodId::CHANNEL_OPEN_OK)) => self.opened(number, events),
            (_, Some(id @ (MethodId::CHANNEL_CLOSE | MethodId::CHANNEL_CLOSE_OK))) => {
                self.close(side, number, id, events);
                return Ok(());
            }
            _ => {}
        }
        let past: Past = self.past_of(number);
        if (self.has_gap || past == Past::Unknown) && !self.channels.contains_key(&number) {
            self.replace(number, Past::Unknown, events);
        }
        let Some(channel) = self.channels.get_mut(&number) else {
            return match id {
                Some(MethodId::BASIC_DELIVER) if past == Past::Overlapping => Ok(()),
                Some(id) => Err(Rule::ChannelNotOpen(id)),
                None => Ok(()),
            };
        };
        channel.closed_by = channel.closed_by.or(self.closed_by);
        if side == Side::Server
            && channel.hears_predecessor()
            && id != Some(MethodId::CHANNEL_OPEN_OK)
        {
            return Ok(());
        }
        let method: &Method<'_> = match frame {
            Frame::Method { method, .. } => method,
            Frame::Header { header, .. } => return channel.header(side, header, events),
            Frame::Body { payload, .. } => return channel.body(side, payload, events),
            Frame::Heartbeat => return Ok(()),
        };
        let content: Option<Content> = Content::begin(side, method, number, self.frames, time);
        channel.begin(side, content, events)?;
        match side {
            Side::Client => channel.client_sends(method, events),
            Side::Server => channel.server_sends(number, method, events),
        }
    }

    fn open(&mut self, number: u16, events: &mut Vec<Event>) -> Result<(), Rule> {
        match self.channels.get(&number) {
            // The client has not waited for the close-ok, so any answer may be for either channel.
            Some(earlier) if earlier.closed_by.is_some() => {
                self.pasts.insert(number, Past::Unknown);
            }
            Some(earlier) if earlier.past != Past::Unknown => return Err(Rule::ChannelOpenedTwice),
            Some(_) | None => {}
        }
        self.replace(number, self.past_of(number), events);
        Ok(())
    }

    /// RabbitMQ can repeat its close for the last channel, which then seems to close the new one.
    fn opened(&mut self, number: u16, events: &mut Vec<Event>) {
        let seems_closed: bool = self
            .channels
            .get(&number)
            .is_none_or(|channel| channel.closed_by == Some(Side::Server));
        if seems_closed && self.past_of(number) != Past::Known {
            self.replace(number, Past::Unknown, events);
        }
    }

    /// A close or close-ok that fits no channel is left over from closes that crossed.
    fn close(&mut self, side: Side, number: u16, method: MethodId, events: &mut Vec<Event>) {
        let Some(channel) = self.channels.get_mut(&number) else {
            return;
        };
        if (side, method) == (Side::Server, MethodId::CHANNEL_CLOSE) {
            self.pasts.entry(number).or_insert(Past::Overlapping);
            events.extend(channel.progress.doubt(number));
        }
        match channel.closed_by {
            None if method == MethodId::CHANNEL_CLOSE => channel.closed_by = Some(side),
            Some(first) if first != side => {
                if let Some(channel) = self.channels.remove(&number) {
                    channel.end(events);
                }
            }
            _ => {}
        }
    }

    fn replace(&mut self, number: u16, past: Past, events: &mut Vec<Event>) {
        if let Some(earlier) = self.channels.insert(number, Box::new(Channel::new(past))) {
            earlier.forget(events);
        }
    }

    fn broken(&mut self, breach: Breach, events: &mut Vec<Event>) {
        if let Some(channel) = self.channels.get(&breach.channel)
            && channel.past == Past::Unknown
        {
            return;
        }
        events.push(Event::Broken(breach));
        // Nobody can say what the other side makes of these, so it must not be blamed for it.
        let inherited: Past = match (breach.side, breach.rule) {
            (Side::Client, Rule::ChannelNotOpen(_) | Rule::ChannelOpenedTwice) => Past::Unknown,
            (_, Rule::ContentOrder | Rule::WrongMode(_)) => Past::Overlapping,
            _ => return,
        };
        self.pasts.insert(breach.channel, inherited);
        self.replace(breach.channel, Past::Unknown, events);
    }
}
