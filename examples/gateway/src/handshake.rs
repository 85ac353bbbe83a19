//! A client's handshake: from memory while an idle connection fits, and otherwise with the broker.

use std::io;
use std::time::Duration;

use amqp_codec::{Direction, Method, MethodId, ProtocolHeader, ReplyCode};
use tokio::time::sleep;

use crate::peer::Peer;
use crate::pool::{Broker, Pool};
use crate::transcript::Transcript;

const HEADER: [u8; 8] = ProtocolHeader::AMQP_0_9_1.to_bytes();
/// The pauses in milliseconds before each further login at a limit on connections. The broker
/// counts a connection for a moment after it has closed.
const PAUSES: [u64; 5] = [20, 100, 200, 400, 800];

pub(crate) struct Handshake<'a> {
    client: &'a mut Peer,
    pool: &'a Pool,
    /// What the client has said and heard.
    said: Transcript,
}

/// How far a new connection has come.
enum Progress {
    /// It has reached the same point as the client.
    InStep,
    /// One side has left the usual course, as with a refusal. Its frame is still in its inbox.
    Unusual,
    /// The broker no longer says what the client has heard from memory.
    Changed,
}

impl<'a> Handshake<'a> {
    pub(crate) fn new(client: &'a mut Peer, pool: &'a Pool) -> Self {
        let said = Transcript::default();
        Handshake { client, pool, said }
    }

    /// Returns the client's connection to the broker, or `None` if it was told why it gets none.
    pub(crate) async fn run(mut self) -> io::Result<Option<Broker>> {
        while self.client.inbox.unread().len() < HEADER.len() {
            self.client.read().await?;
        }
        if !self.client.inbox.unread().starts_with(&HEADER) {
            return self.connect().await;
        }
        self.client.inbox.remove(HEADER.len());

        if let Some(broker) = self.borrow().await? {
            return Ok(Some(broker));
        }
        let mut pauses = PAUSES.into_iter();
        loop {
            let Some(mut broker) = self.connect().await? else {
                return Ok(None);
            };
            let progress = match self.repeat(&mut broker.peer).await? {
                Progress::InStep => self.go_on(&mut broker.peer).await?,
                other => other,
            };
            match progress {
                Progress::InStep => broker.transcript = self.said,
                Progress::Changed => {
                    self.client.refuse("the broker has changed").await?;
                    return Ok(None);
                }
                Progress::Unusual => {
                    if self.is_at_limit(&mut broker.peer).await
                        && let Some(pause) = pauses.next()
                        && self.pool.give_way()
                    {
                        drop(broker);
                        sleep(Duration::from_millis(pause)).await;
                        continue;
                    }
                }
            }
            return Ok(Some(broker));
        }
    }

    /// Answers from memory, until the client says something that no idle connection has heard.
    async fn borrow(&mut self) -> io::Result<Option<Broker>> {
        while let Some(next) = self.pool.continuation(self.said.methods()) {
            if next.id() == MethodId::CONNECTION_OPEN_OK {
                let broker = self.pool.take(self.said.methods());
                if broker.is_some() {
                    self.client.send(next).await?;
                }
                return Ok(broker);
            }
            if is_from_broker(next.id()) {
                self.client.send(next.clone()).await?;
                self.said.push(next);
                continue;
            }
            self.client.wait_for_frame().await?;
            match take(self.client, next.id()).await {
                Some(method) => self.said.push(method),
                None => break,
            }
        }
        Ok(None)
    }

    async fn connect(&mut self) -> io::Result<Option<Broker>> {
        match self.pool.connect().await {
            Ok(broker) => Ok(Some(broker)),
            Err(error) => {
                let reason = format!("cannot reach the broker: {error}");
                self.client.refuse(&reason).await?;
                Ok(None)
            }
        }
    }

    /// Tells a new connection what the client has said, and checks the answers.
    async fn repeat(&mut self, broker: &mut Peer) -> io::Result<Progress> {
        broker.write(&HEADER).await?;
        let said = self.said.methods();
        for (index, method) in said.iter().enumerate() {
            if !is_from_broker(method.id()) {
                broker.send(method.clone()).await?;
                continue;
            }
            let progress = match broker.peek_method().await {
                Some((answer, len)) if answer == *method => {
                    broker.inbox.remove(len);
                    continue;
                }
                Some((Method::ConnectionClose(_), _)) | None => Progress::Unusual,
                Some(_) => Progress::Changed,
            };
            // These connections would give the next client the same outdated answer.
            let outdated = &said[..=index];
            (self.pool).retire_if(|idle| idle.transcript.starts_with(outdated));
            return Ok(progress);
        }
        Ok(Progress::InStep)
    }

    /// Passes on and records the rest of the handshake.
    async fn go_on(&mut self, broker: &mut Peer) -> io::Result<Progress> {
        while let Some(expected) = self.said.expected() {
            let (method, receiver) = if is_from_broker(expected) {
                (take(broker, expected).await, &mut *self.client)
            } else {
                let method = tokio::select! {
                    method = take(self.client, expected) => method,
                    // The broker refuses a tune-ok without waiting for its turn.
                    _ = broker.peek_method() => None,
                };
                (method, &mut *broker)
            };
            let Some(method) = method else {
                return Ok(Progress::Unusual);
            };
            receiver.send(method.clone()).await?;
            self.said.push(method);
        }
        Ok(Progress::InStep)
    }

    /// Whether the broker has refused connection.open for a limit of the user, the virtual host or
    /// the node. Only the end of the text tells that from a missing permission.
    async fn is_at_limit(&self, broker: &mut Peer) -> bool {
        self.said.expected() == Some(MethodId::CONNECTION_OPEN_OK)
            && matches!(broker.peek_method().await, Some((Method::ConnectionClose(close), _))
                if close.reply_code == ReplyCode::NOT_ALLOWED
                    && close.reply_text.as_bytes().ends_with(b") is reached"))
    }
}

/// Takes the peer's next frame if it is this method.
async fn take(peer: &mut Peer, expected: MethodId) -> Option<Method<'static>> {
    let next = peer.peek_method().await;
    let (method, len) = next.filter(|(method, _)| method.id() == expected)?;
    peer.inbox.remove(len);
    Some(method)
}

fn is_from_broker(method: MethodId) -> bool {
    method.direction() == Some(Direction::ToClient)
}
