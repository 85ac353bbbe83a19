//! A client's connection. Its events are rewritten, and wait in a queue for the broker.

use std::{collections::VecDeque, sync::Arc, task::Context, time::Instant};

use amqp_client::proto::DeliveryTag;
use amqp_codec::server::{Batch, Config, Connection, Event, Input};
use amqp_codec::{Method, ReplyCode};
use tokio::net::TcpStream;

use crate::{Args, Refusal, names::Names, socket, temporary::Temporary};

/// A client that leaves more bytes than this unread is disconnected.
const UNREAD_MAX: usize = 320 << 20;

pub(crate) struct Client {
    pub(crate) connection: Connection<DeliveryTag>,
    pub(crate) names: Names,
    /// `connection` bounds the queue: it stops reading while too much is unanswered.
    pub(crate) events: VecDeque<Event<DeliveryTag>>,
    pub(crate) output: Batch,
    input: Input,
    stream: TcpStream,
}

impl Client {
    pub(crate) fn new(args: &Args, stream: TcpStream) -> Self {
        let _ = stream.set_nodelay(true);
        let config = Config::proxy().message_max(args.message_max);
        let config = Arc::new(config.output_max(UNREAD_MAX));
        let (connection, input) =
            Connection::accept_with_id(config, fastrand::u64(1..), Instant::now());
        Client {
            connection,
            names: Names::default(),
            events: VecDeque::new(),
            output: Batch::new(),
            input,
            stream,
        }
    }

    pub(crate) fn poll(
        &mut self,
        cx: &mut Context,
        now: Instant,
        args: &Args,
        temporary: &Temporary,
    ) {
        let input = self.connection.wants_input().then(|| self.input.buffer());
        if !socket::transfer(cx, &mut self.stream, &mut self.output, input) {
            self.connection.disconnected();
        }
        while let Some(mut event) = self.connection.poll(&mut self.input, now) {
            match self.admit(args, temporary, &mut event) {
                Ok(()) => self.events.push_back(event),
                Err((code, text)) => self.connection.fail(event.channel(), code, text),
            }
        }
    }

    /// The gateway's policy.
    fn admit(
        &mut self,
        args: &Args,
        temporary: &Temporary,
        event: &mut Event<DeliveryTag>,
    ) -> Result<(), Refusal> {
        let connection = &mut self.connection;
        match event {
            Event::Login(login) if self.names.log_in(args, login) => connection.accept_login(),
            Event::Login(_) => connection.refuse_login("wrong user or password"),
            Event::Open { virtual_host } if *virtual_host == "/" => connection.accept_open(),
            Event::Open { .. } => return Err((ReplyCode::NOT_ALLOWED, "no such vhost")),
            Event::Request {
                method: Method::ConnectionUpdateSecret(_),
                ..
            } => return Err((ReplyCode::NOT_IMPLEMENTED, "update-secret")),
            Event::Request { method, .. } => {
                self.names.add_to_request(method)?;
                temporary.admit(connection.id(), method)?;
            }
            Event::Consume { consume, .. } => {
                consume.queue = self.names.add(&consume.queue)?;
                temporary.check(connection.id(), &consume.queue)?;
            }
            Event::Publish(publish) => self.names.add_to_message(&mut publish.message)?,
            _ => {}
        }
        Ok(())
    }
}
