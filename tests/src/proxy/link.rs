use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{Flow, Hook, Plan, frames};
use crate::wire::DEADLINE;

/// How a connection is ended, for both sides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// The end of the stream, after all forwarded bytes.
    Close,
    /// A TCP reset. On the loopback interface the receiver has the forwarded bytes before it.
    Reset,
}

/// A connection through the proxy. Clones belong to the same connection. Dropping them has no effect.
#[derive(Debug, Clone)]
pub struct Link(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    to_server: Flow,
    to_client: Flow,
    cut: watch::Sender<Option<Ending>>,
    ended: watch::Sender<bool>,
}

impl Link {
    pub(super) fn new(plan: Plan) -> Self {
        Self(Arc::new(Inner {
            to_server: Flow::new(plan.to_server),
            to_client: Flow::new(plan.to_client),
            cut: watch::Sender::new(None),
            ended: watch::Sender::new(false),
        }))
    }

    /// The direction from the client.
    pub fn to_server(&self) -> &Flow {
        &self.0.to_server
    }

    /// The direction from the server.
    pub fn to_client(&self) -> &Flow {
        &self.0.to_client
    }

    /// Ends the connection now.
    pub fn cut(&self, how: Ending) {
        self.0.cut.send_replace(Some(how));
    }

    /// Whether the connection has ended.
    pub fn has_ended(&self) -> bool {
        *self.0.ended.borrow()
    }

    /// Waits for the end of the connection.
    ///
    /// # Panics
    /// It has not ended within the deadline.
    pub async fn ended(&self) {
        let mut ended = self.0.ended.subscribe();
        if timeout(DEADLINE, ended.wait_for(|ended| *ended))
            .await
            .is_err()
        {
            panic!("the connection was not over within {DEADLINE:?}");
        }
    }

    pub(super) async fn run(self, mut client: TcpStream, target: SocketAddr, hook: Option<Hook>) {
        match TcpStream::connect(target).await {
            Ok(mut server) => {
                // Each piece is sent at once, so that the test decides where the pauses are.
                let _ = client.set_nodelay(true);
                let _ = server.set_nodelay(true);
                let ending = match hook {
                    Some(hook) => self.forward_through(hook, &mut client, &mut server).await,
                    None => self.forward(&mut client, &mut server).await,
                };
                finish(client, server, ending).await;
            }
            // The nearest that a proxy can do to a server that does not exist.
            Err(_) => {
                let _ = client.set_zero_linger();
            }
        }
        self.0.ended.send_replace(true);
    }

    /// The hook is between the flows and the server, so the flows have the bytes that the client sends and gets.
    async fn forward_through(
        &self,
        hook: Hook,
        client: &mut TcpStream,
        server: &mut TcpStream,
    ) -> Ending {
        let (mut near, mut far) = tokio::io::duplex(64 * 1024);
        let hooked = async {
            let (offset, how) = frames::run(&mut far, server, hook).await;
            self.to_client().change(|faults| faults.cut_at(offset, how));
            std::future::pending().await
        };
        tokio::select! {
            ending = self.forward(client, &mut near) => ending,
            ending = hooked => ending,
        }
    }

    async fn forward(&self, client: &mut TcpStream, server: impl AsyncRead + AsyncWrite) -> Ending {
        let mut cut = self.0.cut.subscribe();
        let (from_client, to_client) = client.split();
        let (from_server, to_server) = tokio::io::split(server);
        let flows = async {
            tokio::try_join!(
                self.0.to_server.run(from_client, to_server),
                self.0.to_client.run(from_server, to_client),
            )
        };
        tokio::select! {
            biased;
            how = cut.wait_for(Option::is_some) => how.ok().and_then(|how| *how).unwrap_or(Ending::Reset),
            ended = flows => ended.err().unwrap_or(Ending::Close),
        }
    }
}

async fn finish(mut client: TcpStream, mut server: TcpStream, ending: Ending) {
    match ending {
        Ending::Reset => {
            let _ = client.set_zero_linger();
            let _ = server.set_zero_linger();
        }
        Ending::Close => {
            let _ = client.shutdown().await;
            let _ = server.shutdown().await;
            // A socket that is closed with unread input is reset, and the receiver may not see the last bytes.
            let swallow = async { tokio::join!(swallow(&mut client), swallow(&mut server)) };
            let _ = timeout(Duration::from_secs(1), swallow).await;
        }
    }
}

async fn swallow(stream: &mut TcpStream) {
    let mut buffer = [0; 4096];
    while stream.read(&mut buffer).await.is_ok_and(|read| read > 0) {}
}
