//! The real connection, with a client that logs in and a record of what comes out.

use std::sync::Arc;
use std::time::Instant;

use amqp_codec::basic::Properties;
use amqp_codec::server::{Batch, Config, Connection, Event, Input};
use amqp_codec::{Method, ReplyCode, Table, basic, connection, content, short, table};
use bytes::Buf;

use crate::server::client::ServerStream;

pub(super) const FRAME_MAX: u32 = 4096;

pub(super) struct Wire {
    pub(super) connection: Connection<u32>,
    pub(super) now: Instant,
    pub(super) events: Vec<Event<u32>>,
    pub(super) methods: Vec<(u16, Method<'static>)>,
    input: Input,
    client: ServerStream,
    is_shown: bool,
}

impl Wire {
    /// A connection that waits for connection.start-ok.
    pub(super) fn accept(config: Config) -> Self {
        let now = Instant::now();
        let (connection, input) = Connection::accept_with_id(Arc::new(config), 1, now);
        let mut wire = Wire {
            connection,
            now,
            events: Vec::new(),
            methods: Vec::new(),
            input,
            client: ServerStream::default(),
            is_shown: std::env::var_os("FUZZ_SHOW").is_some(),
        };
        wire.bytes(b"AMQP\x00\x00\x09\x01");
        wire.run();
        wire
    }

    /// A connection whose client understands notices, or does not.
    pub(super) fn open(config: Config, frame_max: u32, takes_notices: bool) -> Self {
        let tune_ok = connection::TuneOk {
            channel_max: config.channel_max,
            frame_max,
            heartbeat: config.heartbeat,
        };
        let capabilities: Table<'_> = table! {
            "connection.blocked" => takes_notices,
            "consumer_cancel_notify" => takes_notices,
        };
        let start_ok = connection::StartOk {
            client_properties: table! { "capabilities" => capabilities },
            mechanism: short!("PLAIN"),
            ..Default::default()
        };
        let mut wire = Wire::accept(config);
        wire.send(0, start_ok);
        wire.poll();
        wire.connection.accept_login();
        wire.send(0, tune_ok);
        wire.send(0, connection::Open::default());
        wire.run();
        wire.connection.accept_open();
        wire.run();
        wire.events.clear();
        wire.methods.clear();
        wire
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) {
        self.input.buffer().extend_from_slice(bytes);
    }

    pub(super) fn send<'a>(&mut self, number: u16, method: impl Into<Method<'a>>) {
        let method: Method<'_> = method.into();
        self.show(format_args!("client {number}: {method:?}"));
        self.bytes(&crate::encoded(|bytes| method.encode_frame(number, bytes)));
    }

    pub(super) fn publish(&mut self, number: u16, publish: &basic::Publish<'_>, size: usize) {
        self.show(format_args!("client {number}: {publish:?} of {size} bytes"));
        let body: Vec<u8> = vec![7; size];
        self.bytes(&crate::encoded(|bytes| {
            content::encode(number, publish, &Properties::EMPTY, &body, FRAME_MAX, bytes)
        }));
    }

    pub(super) fn poll(&mut self) {
        while let Some(event) = self.connection.poll(&mut self.input, self.now) {
            self.show(format_args!("{event:?}"));
            self.events.push(event);
        }
    }

    /// Polls and writes until nothing is left to write.
    pub(super) fn run(&mut self) {
        let (mut batch, known): (Batch, usize) = (Batch::new(), self.methods.len());
        loop {
            self.poll();
            self.connection.take_output(&mut batch, self.now);
            if batch.is_empty() {
                return self.show(format_args!("server: {:?}", &self.methods[known..]));
            }
            let bytes = batch.copy_to_bytes(batch.remaining());
            self.client.take(&bytes, FRAME_MAX, |number, method| {
                self.methods.push((number, method.clone().into_owned()));
            });
        }
    }

    pub(super) fn show(&self, text: std::fmt::Arguments<'_>) {
        if self.is_shown {
            eprintln!("{text}");
        }
    }

    /// The code of the server's connection.close, if it has sent one.
    pub(super) fn close_code(&self) -> Option<ReplyCode> {
        self.methods.iter().find_map(|(_, method)| match method {
            Method::ConnectionClose(close) => Some(close.reply_code),
            _ => None,
        })
    }
}
