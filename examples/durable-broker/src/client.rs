//! One client: its task moves bytes between the socket and the connection, and passes events on.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use amqp_codec::ReplyCode;
use amqp_codec::server::{self, Batch, ChannelId, Config, Event, Input};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc};

use crate::store::EntryId;

pub(crate) type Connection = server::Connection<EntryId>;
pub(crate) type ClientEvent = (Arc<Client>, Event<EntryId>);

pub(crate) struct Client {
    pub(crate) id: u64,
    /// Never locked across an `await`, or while the disk works.
    connection: Mutex<Connection>,
    /// The one that the client must log in with.
    password: Arc<str>,
    wake: Notify,
    /// A client counts until its last event is answered, even if its socket has closed before.
    _permit: OwnedSemaphorePermit,
}

impl Client {
    pub(crate) fn new(
        id: u64,
        config: Arc<Config>,
        password: Arc<str>,
        permit: OwnedSemaphorePermit,
    ) -> (Arc<Self>, Input) {
        let (connection, input) = Connection::accept_with_id(config, id, Instant::now());
        let client = Self {
            id,
            connection: Mutex::new(connection),
            password,
            wake: Notify::new(),
            _permit: permit,
        };
        (Arc::new(client), input)
    }

    /// Gives the connection a command from outside its task.
    pub(crate) fn command<T>(&self, command: impl FnOnce(&mut Connection) -> T) -> T {
        let mut connection: MutexGuard<'_, Connection> = self.lock();
        let result: T = command(&mut connection);
        if connection.take_wake() {
            self.wake.notify_one();
        }
        result
    }

    /// Runs until the connection has ended, and the broker has all of its events.
    pub(crate) async fn serve(
        self: Arc<Self>,
        mut socket: TcpStream,
        mut input: Input,
        events: mpsc::Sender<ClientEvent>,
    ) {
        // If this fails, small answers only come later.
        let _ = socket.set_nodelay(true);
        let (mut reader, mut writer) = socket.split();
        let mut batch = Batch::new();
        let mut waiting: VecDeque<Event<EntryId>> = VecDeque::new();
        loop {
            self.poll(&mut input, &mut waiting);
            while let Ok(slot) = events.try_reserve()
                && let Some(event) = waiting.pop_front()
            {
                slot.send((Arc::clone(&self), event));
            }
            self.lock().take_output(&mut batch, Instant::now());
            let has_ended: bool = self.lock().has_ended() && batch.is_empty();
            if has_ended && waiting.is_empty() {
                return;
            }
            // This is the backpressure: with too many unanswered publishes, the connection wants
            // no input, and TCP makes the publisher wait.
            let wants_input: bool = self.lock().wants_input() && waiting.is_empty();
            let deadline: Option<Instant> = self.lock().deadline().filter(|_| !has_ended);
            let transferred: std::io::Result<usize> = tokio::select! {
                read = reader.read_buf(input.buffer()), if wants_input => read,
                written = writer.write_buf(&mut batch), if !batch.is_empty() => written,
                // Waiting for the broker here, not above, keeps the heartbeats going.
                Ok(slot) = events.reserve(), if !waiting.is_empty() => {
                    if let Some(event) = waiting.pop_front() {
                        slot.send((Arc::clone(&self), event));
                    }
                    self.lock().excuse_silence(Instant::now());
                    continue;
                }
                () = self.wake.notified() => continue,
                () = sleep_until(deadline) => continue,
            };
            if matches!(transferred, Ok(0) | Err(_)) {
                self.lock().disconnected();
            }
        }
    }

    fn poll(&self, input: &mut Input, waiting: &mut VecDeque<Event<EntryId>>) {
        let (mut connection, now) = (self.lock(), Instant::now());
        if !waiting.is_empty() {
            // The socket has not been read, so the client's heartbeats could not arrive.
            connection.excuse_silence(now);
        }
        while let Some(event) = connection.poll(input, now) {
            // The handshake has a time limit, so it must not wait for the disk.
            match event {
                Event::Login(login) => match login.user_and_password() {
                    Some((user, password)) if user == "guest" && password == *self.password => {
                        connection.accept_login();
                    }
                    _ => connection.refuse_login("wrong user or password"),
                },
                Event::Open { virtual_host } if virtual_host == "/" => connection.accept_open(),
                Event::Open { .. } => {
                    let code = ReplyCode::NOT_ALLOWED;
                    connection.fail(ChannelId::CONNECTION, code, "no such virtual host");
                }
                other => waiting.push_back(other),
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Connection> {
        self.connection
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
        None => std::future::pending().await,
    }
}
