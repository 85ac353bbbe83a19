//! A server that misbehaves: it sends any bytes, and counts the methods that come back.

use std::time::Duration;

use amqp_codec::{Method, MethodId, OwnedFrame, ReplyCode, ShortStr, frame};
use bytes::Bytes;
use tokio::io::DuplexStream;
use tokio::time::{sleep, timeout};

use super::Server;
use crate::Peer;
use crate::wire::Event;

/// The number of bytes to send before reading.
const CHUNK: usize = 16 * 1024;
/// If the client reads nothing for this long, it reads no more.
const STUCK: Duration = Duration::from_secs(5);

/// An action of the server.
#[derive(Clone)]
pub enum Act {
    /// Sends these bytes.
    Send(Bytes),
    /// Sends these bytes this often, and reads meanwhile.
    Repeat(Bytes, usize),
    /// Sends the bytes that the function returns for 1, 2, 3 and so on, this often, and reads meanwhile.
    Flood(usize, fn(u64) -> Vec<u8>),
    /// The same without reading, as long as the client reads.
    DeafFlood(usize, fn(u64) -> Vec<u8>),
    /// Sends these bytes one by one, with a pause after each.
    Drip(Bytes, Duration),
    /// Only reads for this long.
    Wait(Duration),
    /// Reads nothing for this long.
    Deaf(Duration),
    /// Ends its half of the stream, and continues to read.
    HalfClose,
    /// Ends the stream in both directions.
    HangUp,
}

/// A method that the server has received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Told {
    /// The channel.
    pub channel: u16,
    /// The method.
    pub method: MethodId,
    /// How often it came in a row.
    pub times: usize,
}

/// A received close.
#[derive(Debug, Clone)]
pub struct Close {
    /// The reply code.
    pub code: ReplyCode,
    /// The reply text.
    pub text: ShortStr<'static>,
}

impl Server {
    /// A server without a transcript, so that a test can measure the client's memory.
    pub fn hostile(mut peer: Peer<DuplexStream>, answers_close: bool) -> Self {
        peer.forget_transcript();
        Server {
            answers_close,
            ..Server::new(peer)
        }
    }

    /// Carries out an action.
    pub async fn act(&mut self, act: Act) {
        match act {
            Act::Send(bytes) => self.peer().send_bytes(bytes).await,
            Act::Repeat(bytes, times) => {
                let at_once = (CHUNK / bytes.len()).clamp(1, times);
                let chunk = Bytes::from(bytes.repeat(at_once));
                for _ in 0..times / at_once {
                    self.peer().send_bytes(chunk.clone()).await;
                    self.catch_up().await;
                }
                for _ in 0..times % at_once {
                    self.peer().send_bytes(bytes.clone()).await;
                }
            }
            Act::Flood(times, next) => {
                let mut chunk = Vec::new();
                for number in 1..=times as u64 {
                    chunk.append(&mut next(number));
                    if chunk.len() >= CHUNK {
                        self.peer().send_bytes(std::mem::take(&mut chunk)).await;
                        self.catch_up().await;
                    }
                }
                self.peer().send_bytes(chunk).await;
            }
            Act::DeafFlood(times, next) => {
                for number in 1..=times as u64 {
                    let sending = self.peer().send_bytes(next(number));
                    if timeout(STUCK, sending).await.is_err() {
                        return;
                    }
                }
            }
            Act::Drip(bytes, pause) => {
                for at in 0..bytes.len() {
                    self.peer().send_bytes(bytes.slice(at..=at)).await;
                    self.listen_for(pause).await;
                }
            }
            Act::Wait(duration) => self.listen_for(duration).await,
            Act::Deaf(duration) => sleep(duration).await,
            // The client may already have ended.
            Act::HalfClose => drop(self.peer().half_close().await),
            Act::HangUp => self.peer = None,
        }
    }

    /// Reads what has arrived.
    async fn catch_up(&mut self) {
        tokio::task::yield_now().await;
        self.listen_for(Duration::ZERO).await;
    }

    async fn listen_for(&mut self, duration: Duration) {
        let end = tokio::time::Instant::now() + duration;
        while !self.ended && self.peer.is_some() {
            let left = end.saturating_duration_since(tokio::time::Instant::now());
            match self.peer().next_within(left).await {
                Event::Silence(_) => return,
                event => self.hear(event).await,
            }
        }
        tokio::time::sleep_until(end).await;
    }

    /// Reads for as long as anything may arrive. Never ends.
    pub async fn listen(&mut self) {
        loop {
            self.listen_for(Duration::from_secs(3600)).await;
        }
    }

    async fn hear(&mut self, event: Event) {
        let frame = match event {
            Event::Frame(frame) if frame.kind == frame::HEARTBEAT => return,
            Event::Frame(frame) => frame,
            event if event.is_end() => {
                self.ended = true;
                return;
            }
            event => panic!("the client sent what is no frame: {event}"),
        };
        let Some(method) = frame.method() else {
            // A part of a message.
            return;
        };
        self.keep(&frame, method.id());
        let (code, text) = match method.clone() {
            Method::ConnectionClose(close) => (close.reply_code, close.reply_text),
            Method::ChannelClose(close) => (close.reply_code, close.reply_text),
            _ => return,
        };
        self.closes.push(Close { code, text });
        if self.answers_close {
            self.peer().answer(frame.channel, &method).await;
        }
    }

    fn keep(&mut self, frame: &OwnedFrame, method: MethodId) {
        match self.heard.last_mut() {
            Some(last) if last.channel == frame.channel && last.method == method => {
                last.times += 1;
            }
            _ => self.heard.push(Told {
                channel: frame.channel,
                method,
                times: 1,
            }),
        }
    }
}
