//! The connections to the broker that no client has at the moment.

use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use amqp_codec::{Method, ReplyCode, connection};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::peer::{LINGER, Peer};
use crate::transcript::Transcript;

const HEARTBEAT: &[u8] = b"\x08\0\0\0\0\0\0\xce";
/// Often enough for the shortest interval that a client can choose, which is one second.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(400);
/// How long the broker may still count a connection that the pool has retired.
const COUNTED_FOR: Duration = Duration::from_secs(2);

/// A connection to the broker.
pub(crate) struct Broker {
    pub(crate) peer: Peer,
    /// Incomplete if the handshake has left its usual course. The connection then has one client.
    pub(crate) transcript: Transcript,
    pub(crate) has_been_idle: bool,
    /// No later than the broker's check of the login.
    connected: Instant,
    last_heartbeat: Instant,
}

pub(crate) struct Pool {
    address: String,
    idle_max: usize,
    /// A connection is not lent later than this after the broker has checked its login.
    age_max: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The one that came back last is at the end.
    idle: Vec<Broker>,
    last_retired: Option<Instant>,
}

impl Pool {
    pub(crate) fn new(address: String, idle_max: usize, age_max: Duration) -> Self {
        Pool {
            address,
            idle_max,
            age_max,
            state: Mutex::default(),
        }
    }

    pub(crate) async fn connect(&self) -> io::Result<Broker> {
        let connected = Instant::now();
        Ok(Broker {
            peer: Peer::new(TcpStream::connect(&self.address).await?)?,
            transcript: Transcript::default(),
            has_been_idle: false,
            connected,
            last_heartbeat: connected,
        })
    }

    /// The method that followed `said` in the handshake of an idle connection.
    pub(crate) fn continuation(&self, said: &[Method<'_>]) -> Option<Method<'static>> {
        let state = self.fit_connections();
        let mut transcripts = state.idle.iter().map(|broker| &broker.transcript);
        let transcript = transcripts.rfind(|transcript| transcript.starts_with(said))?;
        transcript.methods().get(said.len()).cloned()
    }

    /// Takes an idle connection whose handshake began with `said`.
    pub(crate) fn take(&self, said: &[Method<'_>]) -> Option<Broker> {
        let idle = &mut self.fit_connections().idle;
        let matches = |broker: &Broker| broker.transcript.starts_with(said);
        let index = idle.iter().rposition(matches)?;
        Some(idle.remove(index))
    }

    pub(crate) fn keep(&self, mut broker: Broker) {
        broker.has_been_idle = true;
        let mut state = self.lock();
        state.idle.push(broker);
        let mut excess = 0..state.idle.len().saturating_sub(self.idle_max);
        state.retire_if(|_| excess.next().is_some());
    }

    pub(crate) fn retire_if(&self, is_unfit: impl FnMut(&mut Broker) -> bool) {
        self.lock().retire_if(is_unfit);
    }

    /// Closes all idle connections. Returns whether the broker may soon have room for another one.
    pub(crate) fn give_way(&self) -> bool {
        let mut state = self.lock();
        state.retire_if(|_| true);
        let last_retired = state.last_retired;
        last_retired.is_some_and(|retired| retired.elapsed() < COUNTED_FOR)
    }

    /// Sends heartbeats and retires old connections while no client comes.
    pub(crate) async fn maintain(self: Arc<Self>) {
        loop {
            sleep(HEARTBEAT_INTERVAL).await;
            drop(self.fit_connections());
        }
    }

    fn fit_connections(&self) -> MutexGuard<'_, State> {
        let mut state = self.lock();
        state.retire_if(|broker| {
            broker.connected.elapsed() >= self.age_max || !broker.is_quiet() || !broker.beat()
        });
        state
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn retire_if(&mut self, is_unfit: impl FnMut(&mut Broker) -> bool) {
        for broker in self.idle.extract_if(.., is_unfit) {
            self.last_retired = Some(Instant::now());
            tokio::spawn(timeout(LINGER, broker.close()));
        }
    }
}

impl Broker {
    /// Whether an idle connection is still open, and has received nothing but heartbeats.
    fn is_quiet(&mut self) -> bool {
        let Peer { socket, inbox } = &mut self.peer;
        loop {
            while inbox.unread().starts_with(HEARTBEAT) {
                inbox.remove(HEARTBEAT.len());
            }
            if !inbox.unread().is_empty() {
                return false;
            }
            match socket.try_read_buf(inbox.buffer()) {
                Ok(0) => return false,
                Ok(_) => {}
                Err(error) => return error.kind() == ErrorKind::WouldBlock,
            }
        }
    }

    /// Sends a heartbeat if one is due. Returns false if the socket does not take it.
    fn beat(&mut self) -> bool {
        if self.last_heartbeat.elapsed() < HEARTBEAT_INTERVAL || !self.transcript.has_heartbeats() {
            return true;
        }
        self.last_heartbeat = Instant::now();
        let written = self.peer.socket.try_write(HEARTBEAT);
        written.is_ok_and(|len| len == HEARTBEAT.len())
    }

    async fn close(mut self) -> io::Result<()> {
        let close = connection::Close::new(ReplyCode::REPLY_SUCCESS, "idle");
        self.peer.send(close).await?;
        // RabbitMQ logs a warning if the stream ends before its close-ok.
        self.peer.read().await
    }
}
