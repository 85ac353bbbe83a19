//! A blocking client that costs next to nothing, so that it hides none of the gateway's time.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use amqp_codec::link::handshake::{ClientHandshake, ClientStep};
use amqp_codec::{Limits, Method, MethodId, ProtocolHeader, RawFrame, ReplyCode};
use amqp_codec::{channel, connection};
use amqp_tests::wire::DEADLINE;

pub(crate) struct Wire {
    socket: TcpStream,
    input: Vec<u8>,
    /// The part of `input` that was received and is not parsed yet.
    start: usize,
    end: usize,
}

impl Wire {
    /// Logs in, and opens channel 1.
    pub(crate) fn open(address: SocketAddr) -> Self {
        let socket = TcpStream::connect(address).unwrap();
        socket.set_nodelay(true).unwrap();
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        let mut wire = Wire {
            socket,
            input: vec![0; 4096],
            start: 0,
            end: 0,
        };
        wire.write(&ProtocolHeader::AMQP_0_9_1.to_bytes());
        let mut handshake = ClientHandshake::new();
        loop {
            match handshake.step().unwrap() {
                ClientStep::Send(frame) => {
                    let mut bytes = Vec::new();
                    frame.encode(&mut bytes).unwrap();
                    wire.write(&bytes);
                }
                ClientStep::Receive => {
                    handshake.receive(&wire.read().decode(&Limits::default()).unwrap());
                }
                ClientStep::Login(_) => handshake.log_in_plain("guest", "guest"),
                _ => break,
            }
        }
        wire.call(1, channel::Open::default());
        wire
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) {
        self.socket.write_all(bytes).unwrap();
    }

    fn read(&mut self) -> RawFrame<'_> {
        while amqp_codec::frame::needed(&self.input[self.start..self.end]) > 0 {
            if self.end == self.input.len() {
                self.input.copy_within(self.start.., 0);
                (self.start, self.end) = (0, self.end - self.start);
                self.input.resize((2 * self.input.len()).min(1 << 20), 0);
            }
            let len = self.socket.read(&mut self.input[self.end..]).unwrap();
            assert!(len > 0, "the connection has ended");
            self.end += len;
        }
        let parsed = RawFrame::parse(&self.input[self.start..self.end], &Limits::default());
        let (frame, len) = parsed.unwrap().unwrap();
        self.start += len;
        frame
    }

    pub(crate) fn skip_to(&mut self, method: MethodId) {
        while self.read().method_id() != Some(method) {}
    }

    pub(crate) fn call(&mut self, channel: u16, request: impl Into<Method<'static>>) {
        let (request, mut bytes) = (request.into(), Vec::new());
        request.encode_frame(channel, &mut bytes).unwrap();
        self.write(&bytes);
        self.skip_to(request.id().replies()[0]);
    }

    pub(crate) fn close(mut self) {
        self.call(0, connection::Close::new(ReplyCode::REPLY_SUCCESS, ""));
    }
}
