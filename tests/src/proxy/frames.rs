//! Splits both directions of a connection into frames for a hook, and does what the hook says.
//!
//! The hook gets anything that is no frame, and everything after it, as bytes.

use std::collections::HashMap;

use amqp_codec::{Frame, Limits, Method, OwnedFrame, ProtocolHeader};
use bytes::BytesMut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::net::TcpStream;

use super::{Action, Ending, Hook, Out, Passing, Unit};

const PIPE: &str = "the link keeps the other end of the pipe";

/// Runs until the hook ends the connection. Returns the number of bytes that the client must get before that end.
pub(super) async fn run(
    client: &mut DuplexStream,
    server: &mut TcpStream,
    mut hook: Hook,
) -> (u64, Ending) {
    let (mut from_client, mut from_server) = (Input::default(), Input::default());
    let mut contents = HashMap::new();
    let (mut client_ended, mut server_ended) = (false, false);
    let mut sent = 0;
    while !(client_ended && server_ended) {
        let mut out = Out::default();
        tokio::select! {
            read = client.read_buf(&mut from_client.bytes), if !client_ended => {
                client_ended = read.expect(PIPE) == 0;
                while let Some(piece) = from_client.next() {
                    let passing = match piece {
                        Piece::Frame(frame) => Passing::Client(frame),
                        Piece::Bytes(bytes) => Passing::ClientBytes(bytes),
                    };
                    hook(passing, &mut out);
                }
            }
            read = server.read_buf(&mut from_server.bytes), if !server_ended => {
                // A reset is an end too.
                server_ended = read.unwrap_or(0) == 0;
                while let Some(piece) = from_server.next() {
                    let passing = match piece {
                        Piece::Frame(frame) => match whole(&mut contents, frame) {
                            Some(unit) => Passing::Server(unit),
                            None => continue,
                        },
                        Piece::Bytes(bytes) => Passing::ServerBytes(bytes),
                    };
                    hook(passing, &mut out);
                }
                if server_ended {
                    hook(Passing::ServerEnd, &mut out);
                }
            }
        }
        for action in out.actions {
            match action {
                Action::ToClient(bytes) => {
                    client.write_all(&bytes).await.expect(PIPE);
                    sent += bytes.len() as u64;
                }
                // That the server does not read any more is seen by its end.
                Action::ToServer(bytes) => _ = server.write_all(&bytes).await,
                Action::Wait(duration) => tokio::time::sleep(duration).await,
                Action::LeaveServer => _ = server.shutdown().await,
                Action::Cut => return (sent, Ending::Close),
                Action::Reset => return (sent, Ending::Reset),
            }
        }
        if client_ended && !server_ended {
            _ = server.shutdown().await;
        }
    }
    // The hook has not passed the end on.
    std::future::pending().await
}

/// A frame that is a unit, or completes one.
fn whole(contents: &mut HashMap<u16, Vec<OwnedFrame>>, frame: OwnedFrame) -> Option<Unit> {
    let channel = frame.channel;
    let mut frames = contents.remove(&channel).unwrap_or_default();
    frames.push(frame);
    match content_left(&frames) {
        Some(_) => {
            contents.insert(channel, frames);
            None
        }
        None => Some(Unit { channel, frames }),
    }
}

/// Whether this is a method that a content follows, and how long its body is once the header is there.
fn content_left(frames: &[OwnedFrame]) -> Option<u64> {
    let method = frames.first()?.method()?;
    if !method.id().carries_content() || matches!(method, Method::BasicPublish(_)) {
        return None;
    }
    let Some(header) = frames.get(1) else {
        return Some(1);
    };
    match header.decode(&Limits::UNLIMITED) {
        Ok(Frame::Header { header, .. }) => {
            let sent: usize = frames[2..].iter().map(|it| it.payload.len()).sum();
            Some(header.body_size.saturating_sub(sent as u64)).filter(|left| *left > 0)
        }
        _ => None,
    }
}

#[derive(Default)]
struct Input {
    bytes: BytesMut,
    garbled: bool,
}

enum Piece {
    Frame(OwnedFrame),
    Bytes(Vec<u8>),
}

/// What is larger than any frame that was agreed upon is not waited for.
impl Input {
    fn next(&mut self) -> Option<Piece> {
        if self.bytes.is_empty() {
            return None;
        }
        if self.garbled {
            return Some(Piece::Bytes(self.take(self.bytes.len())));
        }
        if ProtocolHeader::is_prefix(&self.bytes) {
            return (self.bytes.len() >= 8).then(|| Piece::Bytes(self.take(8)));
        }
        match OwnedFrame::split_from(&mut self.bytes, &Limits::UNLIMITED) {
            Ok(frame) => frame.map(Piece::Frame),
            Err(_) => {
                self.garbled = true;
                self.next()
            }
        }
    }

    fn take(&mut self, len: usize) -> Vec<u8> {
        self.bytes.split_to(len).to_vec()
    }
}
