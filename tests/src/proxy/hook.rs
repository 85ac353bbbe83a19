//! What a hook sees of a connection, and what it can do.

use std::time::Duration;

use amqp_codec::{
    Method, MethodFields, MethodId, OwnedFrame, OwnedMethod, ReplyCode, connection, frame,
};

/// Sees all that goes over one connection, and says what becomes of it.
pub type Hook = Box<dyn FnMut(Passing, &mut Out) + Send>;

/// What goes by.
pub enum Passing {
    /// From the broker: a frame, or a method with its whole content.
    Server(Unit),
    /// From the broker: what is no frame, as a protocol header.
    ServerBytes(Vec<u8>),
    /// The broker ends the stream.
    ServerEnd,
    /// From the client.
    Client(OwnedFrame),
    /// From the client: what is no frame.
    ClientBytes(Vec<u8>),
}

/// What a broker says at once.
#[derive(Debug, Clone)]
pub struct Unit {
    /// The channel.
    pub channel: u16,
    /// One frame; or the method, the header and the bodies of a content.
    pub frames: Vec<OwnedFrame>,
}

/// What goes on from here.
#[derive(Debug, Default)]
pub struct Out {
    /// In their order.
    pub actions: Vec<Action>,
}

/// What the proxy does.
#[derive(Debug)]
pub enum Action {
    /// Sends bytes to the client.
    ToClient(Vec<u8>),
    /// Sends bytes to the broker.
    ToServer(Vec<u8>),
    /// Nothing goes to the client for this long.
    Wait(Duration),
    /// Ends the stream to the broker. The client does not notice that.
    LeaveServer,
    /// Ends the connection, after the bytes that were sent to the client.
    Cut,
    /// The same with a TCP reset.
    Reset,
}

impl Out {
    /// Passes it on unchanged.
    pub fn pass(&mut self, passing: Passing) {
        match passing {
            Passing::Server(unit) => self.tell_client(&unit),
            Passing::ServerBytes(bytes) => self.act(Action::ToClient(bytes)),
            Passing::ServerEnd => self.act(Action::Cut),
            Passing::Client(frame) => self.tell_server(&frame),
            Passing::ClientBytes(bytes) => self.act(Action::ToServer(bytes)),
        }
    }

    /// Sends this to the client.
    pub fn tell_client(&mut self, unit: &Unit) {
        let bytes = unit.frames.iter().flat_map(bytes).collect();
        self.actions.push(Action::ToClient(bytes));
    }

    /// Sends this to the broker.
    pub fn tell_server(&mut self, frame: &OwnedFrame) {
        self.actions.push(Action::ToServer(bytes(frame)));
    }

    /// Adds an action.
    pub fn act(&mut self, action: Action) {
        self.actions.push(action);
    }
}

fn bytes(frame: &OwnedFrame) -> Vec<u8> {
    let mut bytes = Vec::new();
    let raw = amqp_codec::RawFrame {
        kind: frame.kind,
        channel: frame.channel,
        payload: &frame.payload,
    };
    raw.encode(&mut bytes).expect("it came in such a frame");
    bytes
}

impl Unit {
    /// A method without content.
    pub fn method(channel: u16, method: &impl MethodFields) -> Self {
        Self {
            channel,
            frames: vec![method_frame(channel, method)],
        }
    }

    /// Which method it begins with, if any.
    pub fn id(&self) -> Option<MethodId> {
        self.frames.first()?.method().map(|method| method.id())
    }

    /// The method, if it is this one.
    pub fn typed<M: OwnedMethod>(&self) -> Option<M> {
        M::try_from(self.frames.first()?.method()?).ok()
    }
}

/// The frame of a method.
pub fn method_frame(channel: u16, method: &impl MethodFields) -> OwnedFrame {
    let mut encoded = Vec::new();
    frame::encode_method(channel, method, &mut encoded).expect("the method fits a frame");
    OwnedFrame {
        kind: frame::METHOD,
        channel,
        payload: encoded[7..encoded.len() - 1].to_vec().into(),
    }
}

/// A hook that passes everything on until `rule` returns a code and a text for a method of the client. Then it closes
/// the connection in the broker's name.
pub(super) fn closing(
    mut rule: impl FnMut(&Method<'_>) -> Option<(ReplyCode, String)> + Send + 'static,
) -> Hook {
    let mut is_closing = false;
    Box::new(move |passing, out| {
        let method = match &passing {
            Passing::Client(frame) => frame.method(),
            _ => None,
        };
        if is_closing {
            if let Some(Method::ConnectionCloseOk(_)) = method {
                out.act(Action::Cut);
            }
        } else if let Some(method) = method
            && let Some((reply_code, text)) = rule(&method)
        {
            is_closing = true;
            let close = connection::Close {
                reply_code,
                reply_text: text.try_into().expect("the text is short"),
                class_id: method.id().class,
                method_id: method.id().method,
            };
            out.act(Action::LeaveServer);
            out.tell_client(&Unit::method(0, &close));
        } else {
            out.pass(passing);
        }
    })
}
