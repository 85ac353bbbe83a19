//! The addresses of a host, and the choice among them.

use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::Duration;
use std::{fmt, io};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long an address may be silent before the next one is tried too, as RFC 8305 recommends. A
/// firewall may drop what it does not let through, and Windows takes seconds to report a refusal.
const HEAD_START: Duration = Duration::from_millis(250);

/// The first address that accepts a connection gets all later ones too. The others may belong to
/// other nodes, which would hide that the broker under test is gone.
#[derive(Debug)]
pub(crate) struct Addresses {
    /// In the system's order of preference. Never empty.
    all: Vec<SocketAddr>,
    chosen: OnceLock<SocketAddr>,
}

impl Addresses {
    /// `None` if there is no address.
    pub(crate) fn new(found: impl IntoIterator<Item = SocketAddr>) -> Option<Self> {
        let mut all: Vec<SocketAddr> = Vec::new();
        for address in found {
            if !all.contains(&address) {
                all.push(address);
            }
        }
        let chosen: OnceLock<SocketAddr> = OnceLock::new();
        (!all.is_empty()).then_some(Self { all, chosen })
    }

    /// Those that the next connection may go to. Never empty.
    pub(crate) fn candidates(&self) -> &[SocketAddr] {
        self.chosen.get().map_or(&self.all, std::slice::from_ref)
    }

    /// The error names each address that was tried. The caller bounds the time.
    pub(crate) async fn connect(&self) -> io::Result<TcpStream> {
        loop {
            let (address, socket) = first_to_accept(self.candidates()).await?;
            // A concurrent call may have chosen another one, which is then the only candidate.
            if *self.chosen.get_or_init(|| address) == address {
                return Ok(socket);
            }
        }
    }
}

/// The candidates: `[::1]:5672 or 127.0.0.1:5672`.
impl fmt::Display for Addresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<String> = self
            .candidates()
            .iter()
            .map(SocketAddr::to_string)
            .collect();
        f.write_str(&names.join(" or "))
    }
}

async fn first_to_accept(addresses: &[SocketAddr]) -> io::Result<(SocketAddr, TcpStream)> {
    let attempt = async |address: SocketAddr| (address, TcpStream::connect(address).await);
    let mut untried = addresses.iter().copied();
    let mut attempts = FuturesUnordered::new();
    let mut errors: Vec<String> = Vec::new();
    let mut kind: io::ErrorKind = io::ErrorKind::NotFound;
    loop {
        attempts.extend(untried.next().map(attempt));
        match timeout(HEAD_START, attempts.next()).await {
            Ok(Some((address, Ok(socket)))) => return Ok((address, socket)),
            Ok(Some((address, Err(error)))) => {
                errors.push(format!("{address}: {error}"));
                kind = error.kind();
            }
            Ok(None) => return Err(io::Error::new(kind, errors.join("; "))),
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use amqp_tests::address::reserved;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn each_address_is_tried_and_the_run_stays_with_the_one_that_accepts() {
        let [first, second] = [reserved(), reserved()];
        let addresses = Addresses::new([first, second]).expect("there are two");
        let error = addresses.connect().await.expect_err("nobody listens");
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        for address in [first, second] {
            assert!(
                error.to_string().contains(&format!("{address}: ")),
                "{error}"
            );
        }

        let mut listeners = Vec::new();
        for address in [second, first] {
            listeners.push(TcpListener::bind(address).await.expect("it is reserved"));
            let socket = addresses.connect().await.expect("the second listens");
            assert_eq!(socket.peer_addr().expect("it is connected"), second);
        }
    }
}
