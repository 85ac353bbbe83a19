//! Lets things happen to a handshake, and compares its steps with those that a script expects.

use std::fmt::Debug;

use amqp_codec::connection::CloseOk;
use amqp_codec::link::handshake::{HandshakeError, Negotiated};
use amqp_codec::{Frame, Method, MethodId};

use super::values;
use crate::link::choices::Choices;

/// The client's or the server's handshake.
pub trait Side: Clone {
    type Step: Debug + Clone + PartialEq;
    /// A call that answers a step.
    type Answer;

    fn sending(frame: Frame<'static>) -> Self::Step;
    fn any_answer(choices: &mut Choices<'_>) -> Self::Answer;
    fn step(&mut self) -> Result<Self::Step, HandshakeError>;
    fn receive(&mut self, frame: &Frame<'_>);
    fn answer(&mut self, answer: &Self::Answer);
    /// The values so far, if this side shows them.
    fn so_far(&self) -> Option<&Negotiated>;
}

pub enum Event<'a, A> {
    /// A method on channel 0.
    Method(Method<'a>),
    /// Any other frame.
    Frame(Frame<'a>),
    Answer(A),
}

impl<A> Event<'_, A> {
    /// The error for an event that the script has no place for.
    pub fn unexpected(self) -> HandshakeError {
        match self {
            Event::Method(method) => HandshakeError::UnexpectedMethod(method.id()),
            Event::Frame(Frame::Heartbeat) => unreachable!("a heartbeat has a place everywhere"),
            Event::Frame(
                Frame::Method { channel, .. }
                | Frame::Header { channel, .. }
                | Frame::Body { channel, .. },
            ) => HandshakeError::UnexpectedFrame { channel },
            Event::Answer(_) => HandshakeError::NotAsked,
        }
    }
}

pub struct Dialog<'a, S> {
    pub choices: Choices<'a>,
    /// What the script has agreed on so far.
    pub negotiated: Negotiated,
    side: S,
    /// What the next steps must send.
    unsent: Vec<Method<'static>>,
}

impl<'a, S: Side> Dialog<'a, S> {
    pub fn new(side: S, choices: Choices<'a>) -> Self {
        Dialog {
            choices,
            negotiated: Negotiated::default(),
            side,
            unsent: Vec::new(),
        }
    }

    pub fn sends(&mut self, method: impl Into<Method<'static>>) {
        self.unsent.push(method.into());
    }

    /// The side has come to `step`, where the methods `allowed` have a place. Returns what happens
    /// to it next, which is mostly the `usual`.
    pub fn waits(
        &mut self,
        step: S::Step,
        allowed: &[MethodId],
        usual: impl Fn(&mut Choices<'a>) -> Event<'a, S::Answer>,
    ) -> Result<Event<'a, S::Answer>, HandshakeError> {
        self.refuses_all_but(allowed);
        loop {
            // A caller may pass on what has arrived before it has sent everything.
            if !self.choices.one_in(4) {
                self.compare(Ok(step.clone()));
            }
            let event: Event<'a, S::Answer> = match self.choices.one_in(8) {
                true => self.any_event(),
                false => usual(&mut self.choices),
            };
            self.apply(&event);
            match event {
                Event::Frame(Frame::Heartbeat) => {}
                Event::Method(Method::ConnectionClose(close)) => {
                    self.sends(CloseOk {});
                    return Err(HandshakeError::RefusedByPeer {
                        code: close.reply_code,
                        text: close.reply_text.into_owned(),
                    });
                }
                event => return Ok(event),
            }
        }
    }

    /// The connection is open. Returns the error for whatever happens to the handshake after that.
    pub fn opens(&mut self, done: fn(Negotiated) -> S::Step) -> HandshakeError {
        let step: S::Step = done(self.negotiated.clone());
        self.compare(Ok(step.clone()));
        for name in values::CAPABILITIES {
            let has: bool = values::has_capability(&self.negotiated.peer_properties, name);
            assert_eq!(self.negotiated.peer_has_capability(name), has);
        }
        match self.waits(step, &[], |choices| Event::Method(values::method(choices))) {
            Ok(event) => event.unexpected(),
            Err(error) => error,
        }
    }

    /// The first error stays, and nothing more is sent, whatever happens afterwards.
    pub fn fails(mut self, error: HandshakeError) {
        for _ in 0..self.choices.below(4) {
            if self.choices.any() {
                self.compare(Err(error.clone()));
            }
            let event: Event<'a, S::Answer> = self.any_event();
            self.apply(&event);
        }
        self.compare(Err(error));
    }

    /// Each frame comes once, and then `last` repeats.
    pub fn compare(&mut self, last: Result<S::Step, HandshakeError>) {
        for method in self.unsent.drain(..) {
            let frame = Frame::Method { channel: 0, method };
            assert_eq!(self.side.step(), Ok(S::sending(frame)));
        }
        assert_eq!(self.side.step(), last);
        assert_eq!(self.side.step(), last);
        if let Some(so_far) = self.side.so_far() {
            assert_eq!(*so_far, self.negotiated);
        }
    }

    /// Tries each method of the handshake on a copy, because chance seldom brings a given method to
    /// a given state.
    fn refuses_all_but(&self, allowed: &[MethodId]) {
        let methods = values::of_the_handshake().into_iter();
        for method in methods.filter(|method| !allowed.contains(&method.id())) {
            let error = HandshakeError::UnexpectedMethod(method.id());
            let mut side: S = self.side.clone();
            side.receive(&Frame::Method { channel: 0, method });
            for _ in &self.unsent {
                assert!(side.step().is_ok());
            }
            assert_eq!(side.step(), Err(error));
        }
    }

    fn any_event(&mut self) -> Event<'a, S::Answer> {
        if self.choices.one_in(4) {
            return Event::Answer(S::any_answer(&mut self.choices));
        }
        match values::frame(&mut self.choices) {
            Frame::Method { channel: 0, method } => Event::Method(method),
            other => Event::Frame(other),
        }
    }

    fn apply(&mut self, event: &Event<'a, S::Answer>) {
        match event {
            Event::Method(method) => self.side.receive(&Frame::Method {
                channel: 0,
                method: method.clone(),
            }),
            Event::Frame(frame) => self.side.receive(frame),
            Event::Answer(answer) => self.side.answer(answer),
        }
    }
}
