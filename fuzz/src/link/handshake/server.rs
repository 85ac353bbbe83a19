//! The script of the server.

use amqp_codec::connection::{Close, OpenOk, Secure, Start, StartOk, Tune};
use amqp_codec::link::handshake::{HandshakeError, Negotiated, ServerHandshake, ServerStep};
use amqp_codec::{Frame, Method, MethodId, ReplyCode, Table};

use super::dialog::{Dialog, Event, Side};
use super::values::{self, FAILURE_CLOSE, cut};
use crate::link::choices::Choices;
use crate::link::tune;

type Server<'a> = Dialog<'a, ServerHandshake>;

struct Settings {
    properties: Table<'static>,
    mechanisms: String,
    proposal: Tune,
}

pub enum Answer {
    Accept,
    Challenge(Vec<u8>),
    Refuse(ReplyCode, String),
}

pub fn run(mut choices: Choices<'_>) {
    let mut server = ServerHandshake::new();
    let mut settings = Settings {
        properties: values::default_properties(),
        mechanisms: "PLAIN".into(),
        proposal: Tune {
            channel_max: 2047,
            frame_max: 131_072,
            heartbeat: 60,
        },
    };
    if choices.any() {
        settings = Settings {
            properties: values::properties(&mut choices),
            mechanisms: values::mechanisms(&mut choices),
            proposal: tune::proposal(&mut choices),
        };
        server = server
            .properties(settings.properties.clone())
            .mechanisms(&settings.mechanisms)
            .tune(settings.proposal);
    }
    let mut dialog = Dialog::new(server, choices);
    let Err(error) = script(&mut dialog, &settings);
    dialog.fails(error);
}

fn script(dialog: &mut Server<'_>, settings: &Settings) -> Result<!, HandshakeError> {
    let login: StartOk<'static> = start(dialog, settings)?;
    decide_login(dialog, login)?;
    negotiate(dialog, settings.proposal)?;
    open(dialog)?;
    Err(dialog.opens(ServerStep::Done))
}

fn start(dialog: &mut Server<'_>, settings: &Settings) -> Result<StartOk<'static>, HandshakeError> {
    dialog.sends(Start {
        version_major: 0,
        version_minor: 9,
        server_properties: settings.properties.clone(),
        mechanisms: settings.mechanisms.clone().into(),
        locales: "en_US".into(),
    });
    // The handshake begins with its first step, so nothing happens before that.
    dialog.compare(Ok(ServerStep::Receive));
    let login: StartOk<'static> =
        match receive(dialog, MethodId::CONNECTION_START_OK, values::start_ok)? {
            Event::Method(Method::ConnectionStartOk(login)) => login.into_owned(),
            other => return Err(other.unexpected()),
        };
    if !values::is_offered(login.mechanism.as_bytes(), settings.mechanisms.as_bytes()) {
        return Err(HandshakeError::Mechanism(login.mechanism));
    }
    dialog.negotiated.mechanism = login.mechanism.clone();
    dialog.negotiated.peer_properties = login.client_properties.clone();
    Ok(login)
}

/// Any number of challenges, until the caller accepts or refuses.
fn decide_login(
    dialog: &mut Server<'_>,
    mut login: StartOk<'static>,
) -> Result<(), HandshakeError> {
    loop {
        match decide(dialog, ServerStep::Login(login.clone()))? {
            Event::Answer(Answer::Accept) => return Ok(()),
            Event::Answer(Answer::Challenge(challenge)) => dialog.sends(Secure {
                challenge: challenge.into(),
            }),
            Event::Answer(Answer::Refuse(code, text)) => {
                if values::has_capability(&login.client_properties, FAILURE_CLOSE) {
                    dialog.sends(close(code, &text));
                }
                return Err(refused(code, &text));
            }
            other => return Err(other.unexpected()),
        }
        login.response = match receive(dialog, MethodId::CONNECTION_SECURE_OK, values::secure_ok)? {
            Event::Method(Method::ConnectionSecureOk(answer)) => answer.response.into_owned(),
            other => return Err(other.unexpected()),
        };
    }
}

fn negotiate(dialog: &mut Server<'_>, proposal: Tune) -> Result<(), HandshakeError> {
    dialog.sends(proposal);
    let event = receive(dialog, MethodId::CONNECTION_TUNE_OK, |choices| {
        tune::answer(choices, proposal).into()
    })?;
    let Event::Method(Method::ConnectionTuneOk(answer)) = event else {
        return Err(event.unexpected());
    };
    tune::check(proposal, answer).map_err(HandshakeError::Tune)?;
    dialog.negotiated.tune = answer;
    Ok(())
}

fn open(dialog: &mut Server<'_>) -> Result<(), HandshakeError> {
    dialog.negotiated.virtual_host = match receive(dialog, MethodId::CONNECTION_OPEN, values::open)?
    {
        Event::Method(Method::ConnectionOpen(open)) => open.virtual_host.into_owned(),
        other => return Err(other.unexpected()),
    };
    let step = ServerStep::VirtualHost(dialog.negotiated.virtual_host.clone());
    match decide(dialog, step)? {
        Event::Answer(Answer::Accept) => {
            dialog.sends(OpenOk::default());
            Ok(())
        }
        Event::Answer(Answer::Refuse(code, text)) => {
            dialog.sends(close(code, &text));
            Err(refused(code, &text))
        }
        other => Err(other.unexpected()),
    }
}

fn receive<'a>(
    dialog: &mut Server<'a>,
    allowed: MethodId,
    usual: impl Fn(&mut Choices<'a>) -> Method<'a>,
) -> Result<Event<'a, Answer>, HandshakeError> {
    dialog.waits(ServerStep::Receive, &[allowed], |choices| {
        Event::Method(usual(choices))
    })
}

fn decide<'a>(
    dialog: &mut Server<'a>,
    step: ServerStep,
) -> Result<Event<'a, Answer>, HandshakeError> {
    dialog.waits(step, &[], |choices| {
        Event::Answer(ServerHandshake::any_answer(choices))
    })
}

fn close(reply_code: ReplyCode, text: &str) -> Close<'static> {
    Close {
        reply_code,
        reply_text: cut(text),
        class_id: 0,
        method_id: 0,
    }
}

fn refused(code: ReplyCode, text: &str) -> HandshakeError {
    let text = cut(text);
    HandshakeError::Refused { code, text }
}

impl Side for ServerHandshake {
    type Step = ServerStep;
    type Answer = Answer;

    fn sending(frame: Frame<'static>) -> ServerStep {
        ServerStep::Send(frame)
    }

    fn any_answer(choices: &mut Choices<'_>) -> Answer {
        match choices.below(4) {
            0 | 1 => Answer::Accept,
            2 => Answer::Challenge(choices.bytes().to_vec()),
            _ => Answer::Refuse(values::code(choices), values::text(choices)),
        }
    }

    fn step(&mut self) -> Result<ServerStep, HandshakeError> {
        ServerHandshake::step(self)
    }

    fn receive(&mut self, frame: &Frame<'_>) {
        ServerHandshake::receive(self, frame);
    }

    fn answer(&mut self, answer: &Answer) {
        match answer {
            Answer::Accept => self.accept(),
            Answer::Challenge(data) => self.challenge(data),
            Answer::Refuse(code, text) => self.refuse(*code, text),
        }
    }

    fn so_far(&self) -> Option<&Negotiated> {
        Some(self.negotiated())
    }
}
