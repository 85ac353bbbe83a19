//! The script of the client.

use amqp_codec::connection::{Open, OpenOk, SecureOk, Start, StartOk, Tune, TuneOk};
use amqp_codec::link::Wanted;
use amqp_codec::link::handshake::{ClientHandshake, ClientStep, HandshakeError, Negotiated};
use amqp_codec::{Frame, Method, MethodId, ShortStr, Table, TooLong};

use super::dialog::{Dialog, Event, Side};
use super::values::{self, cut};
use crate::link::choices::Choices;
use crate::link::tune;

type Client<'a> = Dialog<'a, ClientHandshake>;

struct Settings {
    virtual_host: String,
    locale: String,
    properties: Table<'static>,
    wanted: Wanted,
    /// What the server usually proposes. `wanted` is close to it.
    proposal: Tune,
}

pub enum Answer {
    LogInPlain {
        user: String,
        password: String,
    },
    LogIn {
        mechanism: String,
        response: Vec<u8>,
    },
    Respond(Vec<u8>),
}

pub fn run(mut choices: Choices<'_>) {
    let mut client = ClientHandshake::new();
    let mut settings = Settings {
        virtual_host: "/".into(),
        locale: "en_US".into(),
        properties: values::default_properties(),
        wanted: Wanted::default(),
        proposal: tune::proposal(&mut choices),
    };
    if choices.any() {
        settings.virtual_host = values::text(&mut choices);
        settings.locale = values::text(&mut choices);
        settings.properties = values::properties(&mut choices);
        settings.wanted = tune::wanted(&mut choices, settings.proposal);
        client = client
            .virtual_host(settings.virtual_host.as_str())
            .locale(&settings.locale)
            .properties(settings.properties.clone())
            .wanted(settings.wanted);
    }
    let mut dialog = Dialog::new(client, choices);
    let Err(error) = script(&mut dialog, &settings);
    dialog.fails(error);
}

fn script(dialog: &mut Client<'_>, settings: &Settings) -> Result<!, HandshakeError> {
    if let len @ 256.. = settings.virtual_host.len() {
        return Err(HandshakeError::VirtualHost(TooLong { len }));
    }
    let start: Start<'static> = start(dialog)?;
    log_in(dialog, settings, start)?;
    let proposed: Tune = challenges(dialog, settings.proposal)?;
    let chosen: TuneOk = tune::choose(proposed, settings.wanted).map_err(HandshakeError::Tune)?;
    dialog.negotiated.tune = chosen;
    dialog.negotiated.virtual_host = cut(&settings.virtual_host);
    dialog.sends(chosen);
    dialog.sends(Open {
        virtual_host: cut(&settings.virtual_host),
        ..Open::default()
    });
    let open_ok = |_: &mut Choices<'_>| Event::Method(OpenOk::default().into());
    match dialog.waits(
        ClientStep::Receive,
        &[MethodId::CONNECTION_OPEN_OK],
        open_ok,
    )? {
        Event::Method(Method::ConnectionOpenOk(_)) => Err(dialog.opens(ClientStep::Done)),
        other => Err(other.unexpected()),
    }
}

fn start(dialog: &mut Client<'_>) -> Result<Start<'static>, HandshakeError> {
    let event = dialog.waits(
        ClientStep::Receive,
        &[MethodId::CONNECTION_START],
        |choices| Event::Method(values::start(choices)),
    )?;
    let Event::Method(Method::ConnectionStart(start)) = event else {
        return Err(event.unexpected());
    };
    match (start.version_major, start.version_minor) {
        (0, 9) => Ok(start.into_owned()),
        (major, minor) => Err(HandshakeError::Version { major, minor }),
    }
}

fn log_in(
    dialog: &mut Client<'_>,
    settings: &Settings,
    start: Start<'static>,
) -> Result<(), HandshakeError> {
    let step = ClientStep::Login(start.clone());
    let event = dialog.waits(step, &[], |choices| Event::Answer(login(choices)))?;
    let (mechanism, response): (ShortStr<'static>, Vec<u8>) = match event {
        Event::Answer(Answer::LogInPlain { user, password }) => {
            let parts: [&[u8]; 3] = [b"", user.as_bytes(), password.as_bytes()];
            (cut("PLAIN"), parts.join(&0))
        }
        Event::Answer(Answer::LogIn {
            mechanism,
            response,
        }) => (cut(&mechanism), response),
        other => return Err(other.unexpected()),
    };
    if !values::is_offered(mechanism.as_bytes(), start.mechanisms.as_bytes()) {
        return Err(HandshakeError::Mechanism(mechanism));
    }
    dialog.negotiated.peer_properties = start.server_properties;
    dialog.negotiated.mechanism = mechanism.clone();
    dialog.sends(StartOk {
        client_properties: settings.properties.clone(),
        mechanism,
        response: response.into(),
        locale: cut(&settings.locale),
    });
    Ok(())
}

/// Any number of challenges, until the server proposes its limits.
fn challenges(dialog: &mut Client<'_>, proposal: Tune) -> Result<Tune, HandshakeError> {
    const ALLOWED: &[MethodId] = &[MethodId::CONNECTION_SECURE, MethodId::CONNECTION_TUNE];
    loop {
        let event = dialog.waits(ClientStep::Receive, ALLOWED, |choices| {
            match choices.one_in(3) {
                true => Event::Method(values::secure(choices)),
                false => Event::Method(proposal.into()),
            }
        })?;
        let step: ClientStep = match event {
            Event::Method(Method::ConnectionTune(proposed)) => return Ok(proposed),
            Event::Method(Method::ConnectionSecure(secure)) => {
                ClientStep::Challenge(secure.challenge.into_owned())
            }
            other => return Err(other.unexpected()),
        };
        match dialog.waits(step, &[], |choices| Event::Answer(response(choices)))? {
            Event::Answer(Answer::Respond(response)) => dialog.sends(SecureOk {
                response: response.into(),
            }),
            other => return Err(other.unexpected()),
        }
    }
}

fn login(choices: &mut Choices<'_>) -> Answer {
    match choices.any() {
        false => Answer::LogInPlain {
            user: values::text(choices),
            password: values::text(choices),
        },
        true => Answer::LogIn {
            mechanism: values::mechanism(choices),
            response: choices.bytes().to_vec(),
        },
    }
}

fn response(choices: &mut Choices<'_>) -> Answer {
    Answer::Respond(choices.bytes().to_vec())
}

impl Side for ClientHandshake {
    type Step = ClientStep;
    type Answer = Answer;

    fn sending(frame: Frame<'static>) -> ClientStep {
        ClientStep::Send(frame)
    }

    fn any_answer(choices: &mut Choices<'_>) -> Answer {
        match choices.any() {
            false => login(choices),
            true => response(choices),
        }
    }

    fn step(&mut self) -> Result<ClientStep, HandshakeError> {
        ClientHandshake::step(self)
    }

    fn receive(&mut self, frame: &Frame<'_>) {
        ClientHandshake::receive(self, frame);
    }

    fn answer(&mut self, answer: &Answer) {
        match answer {
            Answer::LogInPlain { user, password } => self.log_in_plain(user, password),
            Answer::LogIn {
                mechanism,
                response,
            } => self.log_in(mechanism, response),
            Answer::Respond(response) => self.respond(response),
        }
    }

    fn so_far(&self) -> Option<&Negotiated> {
        None
    }
}
