//! The words in which a client's faults and styles are written. Each is said of the client inside the shim.

use std::collections::HashMap;

use amqp_client::codec::basic::Properties;
use amqp_client::codec::{
    ContentHeader, Frame, Limits, MethodFields, MethodId, OwnedFrame, OwnedMethod, Table, Value,
    frame,
};
use bytes::BytesMut;
use serde_json::Value as Json;

use super::shim::To::{Client, Server};
use super::shim::{Change, Item, To};

pub(crate) fn change(act: impl FnMut(Item) -> Vec<Item> + 'static) -> Change {
    Change(Box::new(act))
}

impl Change {
    /// `next` gets what this change lets through.
    pub(crate) fn and(mut self, mut next: Change) -> Change {
        change(move |item| self.0(item).into_iter().flat_map(&mut next.0).collect())
    }
}

impl Item {
    pub(crate) fn method(to: To, channel: u16, method: &impl MethodFields) -> Self {
        Self::Frame(
            to,
            encoded(|bytes| frame::encode_method(channel, method, bytes).unwrap()),
        )
    }

    pub(crate) fn frame(&self, direction: To) -> Option<&OwnedFrame> {
        match self {
            Self::Frame(to, frame) if *to == direction => Some(frame),
            _ => None,
        }
    }

    pub(crate) fn id(&self, to: To) -> Option<MethodId> {
        Some(self.frame(to)?.method()?.id())
    }

    /// The channel and the method, if it is this one.
    pub(crate) fn typed<M: OwnedMethod>(&self, to: To) -> Option<(u16, M)> {
        let frame = self.frame(to)?;
        Some((frame.channel, M::try_from(frame.method()?).ok()?))
    }

    pub(crate) fn header(&self, to: To) -> Option<(u16, ContentHeader<'static>)> {
        match self.frame(to)?.decode(&Limits::UNLIMITED).ok()? {
            Frame::Header { channel, header } => Some((channel, header.into_owned())),
            _ => None,
        }
    }

    pub(crate) fn of_header(to: To, channel: u16, header: &ContentHeader<'_>) -> Self {
        Self::Frame(
            to,
            encoded(|bytes| frame::encode_header(channel, header, bytes).unwrap()),
        )
    }

    pub(crate) fn of_body(to: To, channel: u16, payload: Vec<u8>) -> Self {
        let (kind, payload) = (frame::BODY, payload.into());
        Self::Frame(
            to,
            OwnedFrame {
                kind,
                channel,
                payload,
            },
        )
    }

    pub(crate) fn on_channel(mut self, channel: u16) -> Self {
        if let Self::Frame(_, frame) = &mut self {
            frame.channel = channel;
        }
        self
    }
}

fn encoded(encode: impl FnOnce(&mut BytesMut)) -> OwnedFrame {
    let mut bytes = BytesMut::new();
    encode(&mut bytes);
    OwnedFrame::split_from(&mut bytes, &Limits::UNLIMITED)
        .unwrap()
        .unwrap()
}

// Which items.

pub(crate) trait Which: FnMut(&Item) -> bool + 'static {}
impl<F: FnMut(&Item) -> bool + 'static> Which for F {}

pub(crate) fn hears(id: MethodId) -> impl Which {
    move |item: &Item| item.id(Client) == Some(id)
}

pub(crate) fn sends(id: MethodId) -> impl Which {
    move |item: &Item| item.id(Server) == Some(id)
}

pub(crate) fn frame_of(kind: u8, to: To) -> impl Which {
    move |item: &Item| item.frame(to).is_some_and(|frame| frame.kind == kind)
}

pub(crate) fn result(call: &'static str, result: &'static str) -> impl Which {
    move |item: &Item| matches!(item, Item::Report(it) if it["of"]["call"] == call && it["result"] == result)
}

pub(crate) fn event(name: &'static str) -> impl Which {
    move |item: &Item| matches!(item, Item::Report(it) if it["event"] == name)
}

// What becomes of them.

pub(crate) fn replaces(
    mut which: impl Which,
    mut by: impl FnMut(Item) -> Vec<Item> + 'static,
) -> Change {
    change(move |item| if which(&item) { by(item) } else { vec![item] })
}

pub(crate) fn drops(which: impl Which) -> Change {
    replaces(which, |_| vec![])
}

/// The client gives up the connection.
pub(crate) fn chokes_on(which: impl Which) -> Change {
    replaces(which, |_| vec![Item::End(Client)])
}

/// The change begins with this item.
pub(crate) fn from(mut which: impl Which, mut then: Change) -> Change {
    let mut begun = false;
    change(move |item| {
        begun |= which(&item);
        if begun { then.0(item) } else { vec![item] }
    })
}

/// From this item on, the application hears nothing.
pub(crate) fn hangs_at(which: impl Which) -> Change {
    from(which, drops(|item: &Item| matches!(item, Item::Report(_))))
}

// Calls and reports.

/// The client understands something else by this call.
pub(crate) fn mistakes(name: &'static str, mut edit: impl FnMut(&mut Json) + 'static) -> Change {
    change(move |mut item| {
        if let Item::Call(call) = &mut item
            && call["call"] == name
        {
            edit(call);
        }
        vec![item]
    })
}

pub(crate) fn misreports(which: impl Which, mut edit: impl FnMut(&mut Json) + 'static) -> Change {
    replaces(which, move |mut item| {
        if let Item::Report(report) = &mut item {
            edit(report);
        }
        vec![item]
    })
}

pub(crate) fn tells(call: &'static str, truth: &'static str, lie: &'static str) -> Change {
    misreports(result(call, truth), move |it| {
        it["result"] = lie.into();
        // The result `ok` of a declaration needs it.
        it["messages"] = 0.into();
    })
}

// Methods.

pub(crate) fn method<M: OwnedMethod>(
    to: To,
    mut by: impl FnMut(u16, M) -> Vec<Item> + 'static,
) -> Change {
    change(move |item| match item.typed(to) {
        Some((channel, method)) => by(channel, method),
        None => vec![item],
    })
}

fn rewrites<M: OwnedMethod>(to: To, mut edit: impl FnMut(&mut M) + 'static) -> Change {
    method(to, move |channel, mut it: M| {
        edit(&mut it);
        vec![Item::method(to, channel, &it)]
    })
}

pub(crate) fn misreads<M: OwnedMethod>(edit: impl FnMut(&mut M) + 'static) -> Change {
    rewrites(Client, edit)
}

pub(crate) fn miswrites<M: OwnedMethod>(edit: impl FnMut(&mut M) + 'static) -> Change {
    rewrites(Server, edit)
}

/// These methods, with their contents, wait until the next other method without a content has passed.
pub(crate) fn postpones(to: To, id: MethodId) -> Change {
    let mut held = Vec::new();
    change(move |item| {
        let is_content = item
            .frame(to)
            .is_some_and(|it| [frame::HEADER, frame::BODY].contains(&it.kind));
        if item.id(to) == Some(id) && (held.is_empty() || id.carries_content())
            || is_content && id.carries_content()
        {
            held.push(item);
            return vec![];
        }
        let releases = item.id(to).is_some_and(|it| !it.carries_content());
        [
            vec![item],
            if releases {
                std::mem::take(&mut held)
            } else {
                vec![]
            },
        ]
        .concat()
    })
}

// Contents.

/// `by` gets each whole message: its method, its header, and its body frames.
pub(crate) fn messages(to: To, mut by: impl FnMut(Vec<Item>) -> Vec<Item> + 'static) -> Change {
    let mut open = HashMap::<u16, Vec<Item>>::new();
    change(move |item| {
        let begins = item.id(to).is_some_and(|id| id.carries_content());
        let Some(channel) = item
            .frame(to)
            .map(|it| it.channel)
            .filter(|it| begins || open.contains_key(it))
        else {
            return vec![item];
        };
        let items = open.entry(channel).or_default();
        items.push(item);
        let size: usize = items
            .iter()
            .skip(2)
            .map(|it| it.frame(to).unwrap().payload.len())
            .sum();
        match items.get(1).and_then(|it| it.header(to)) {
            Some((_, header)) if size as u64 >= header.body_size => {
                by(open.remove(&channel).unwrap())
            }
            _ => vec![],
        }
    })
}

/// `by` gets the messages two at a time.
pub(crate) fn pairs(to: To, by: fn(Vec<Item>, Vec<Item>) -> Vec<Item>) -> Change {
    let mut held = None;
    messages(to, move |message| match held.take() {
        Some(first) => by(first, message),
        None => {
            held = Some(message);
            vec![]
        }
    })
}

pub(crate) fn properties(
    to: To,
    mut edit: impl FnMut(&mut Properties<'static>) + 'static,
) -> Change {
    change(move |item| match item.header(to) {
        Some((channel, mut header)) => {
            edit(&mut header.properties);
            vec![Item::of_header(to, channel, &header)]
        }
        None => vec![item],
    })
}

/// Replaces each header for which `by` has another value.
pub(crate) fn headers(
    to: To,
    by: impl Fn(&Value<'_>) -> Option<Value<'static>> + 'static,
) -> Change {
    properties(to, move |properties| {
        let old = properties.headers.take().unwrap_or_default();
        let old = old.into_table(&Limits::UNLIMITED).unwrap();
        let new: Table<'static> = old
            .iter()
            .map(|(key, value)| (key, by(&value).unwrap_or(value)))
            .collect();
        properties.headers = Some(new.into());
    })
}
