//! A relay that reads the client's frames. It adds latency, counts methods, and closes connections in the broker's name.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use amqp_codec::{Limits, Method, MethodId, ReplyCode, connection, frame};
use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

type Rule = Box<dyn FnMut(&Method<'_>) -> Option<(ReplyCode, String)> + Send>;

/// Listens on loopback until it is dropped.
pub struct Relay {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
    _accepting: JoinSet<()>,
}

#[derive(Default)]
struct State {
    rule: Option<Rule>,
    counts: HashMap<MethodId, usize>,
}

impl Relay {
    /// Starts a relay to `target` that adds `round_trip` to each answer.
    pub async fn start(target: SocketAddr, round_trip: Duration) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, state) = (listener.local_addr().unwrap(), Arc::default());
        let (mut accepting, shared) = (JoinSet::new(), Arc::clone(&state));
        accepting.spawn(async move {
            let mut links = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                if let Ok(server) = TcpStream::connect(target).await {
                    links.spawn(link(client, server, round_trip, Arc::clone(&shared)));
                }
            }
        });
        Relay {
            address,
            state,
            _accepting: accepting,
        }
    }

    /// The address for clients.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Shows `rule` each method of a client. If it returns a code and a text, the broker does not get the method, and the
    /// client gets connection.close.
    pub fn close_if(
        &self,
        rule: impl FnMut(&Method<'_>) -> Option<(ReplyCode, String)> + Send + 'static,
    ) {
        self.state.lock().unwrap().rule = Some(Box::new(rule));
    }

    /// How often either side has sent this method.
    pub fn count(&self, method: MethodId) -> usize {
        let state = self.state.lock().unwrap();
        state.counts.get(&method).copied().unwrap_or(0)
    }
}

async fn link(client: TcpStream, server: TcpStream, delay: Duration, state: Arc<Mutex<State>>) {
    for stream in [&client, &server] {
        stream.set_nodelay(true).unwrap();
    }
    let ((mut from_client, to_client), (from_server, mut to_server)) =
        (client.into_split(), server.into_split());
    let mut header = [0; 8];
    if from_client.read_exact(&mut header).await.is_err()
        || to_server.write_all(&header).await.is_err()
    {
        return;
    }
    let ((up, upward), (down, downward)) = (unbounded_channel(), unbounded_channel());
    let read = async {
        let close = tokio::select! {
            close = read(&mut from_client, &up, &state) => close,
            _ = async { read(&mut { from_server }, &down, &state).await } => None,
        };
        drop(up);
        if let Some(close) = close {
            let _ = down.send((Instant::now(), close));
            // Ending the stream before close-ok could reset it.
            let _ = from_client.read_to_end(&mut Vec::new()).await;
        }
        drop(down);
    };
    tokio::join!(
        read,
        write(to_server, upward, Duration::ZERO),
        write(to_client, downward, delay)
    );
}

/// Passes whole frames on. Returns the connection.close to send if the rule asks for one.
async fn read(
    from: &mut OwnedReadHalf,
    to: &UnboundedSender<(Instant, Bytes)>,
    state: &Mutex<State>,
) -> Option<Bytes> {
    let mut input = BytesMut::new();
    loop {
        input.reserve(64 << 10);
        from.read_buf(&mut input)
            .await
            .ok()
            .filter(|read| *read > 0)?;
        let (mut output, mut state) = (BytesMut::new(), state.lock().unwrap());
        while let Some(frame) =
            frame::OwnedFrame::split_from(&mut input, &Limits::UNLIMITED).ok()?
        {
            if let Some(method) = frame.method() {
                *state.counts.entry(method.id()).or_default() += 1;
                if let Some((code, text)) = state.rule.as_mut().and_then(|rule| rule(&method)) {
                    to.send((Instant::now(), output.freeze())).ok()?;
                    return Some(close(code, &text, method.id()));
                }
            }
            frame.as_raw().encode(&mut output).ok()?;
        }
        to.send((Instant::now(), output.freeze())).ok()?;
    }
}

async fn write(
    mut to: OwnedWriteHalf,
    mut from: UnboundedReceiver<(Instant, Bytes)>,
    delay: Duration,
) {
    while let Some((read_at, bytes)) = from.recv().await {
        if !delay.is_zero() {
            sleep_until(read_at + delay).await;
        }
        if to.write_all(&bytes).await.is_err() {
            return;
        }
    }
}

fn close(reply_code: ReplyCode, text: &str, cause: MethodId) -> Bytes {
    let close = connection::Close {
        reply_code,
        reply_text: text.try_into().unwrap(),
        class_id: cause.class,
        method_id: cause.method,
    };
    let mut bytes = BytesMut::new();
    frame::encode_method(0, &close, &mut bytes).unwrap();
    bytes.freeze()
}
