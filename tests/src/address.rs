//! Addresses for servers that stop and start again.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use tokio::net::TcpSocket;

/// A random loopback address other than 127.0.0.1. Other tests do not take its ports while a server is stopped.
pub fn private_host() -> Ipv4Addr {
    let [a, b, c] = rand::random::<[u8; 3]>();
    Ipv4Addr::new(127, a.max(1), b, c.clamp(1, 254))
}

/// A free address of 127.0.0.1, and a socket that keeps the system from giving its port to other tests.
///
/// The socket does not listen. So the address refuses connections, except while a server has bound it too.
///
/// # Panics
/// There is no free port.
pub fn reserve() -> (SocketAddr, TcpSocket) {
    let reserve = || -> io::Result<(SocketAddr, TcpSocket)> {
        let socket: TcpSocket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        Ok((socket.local_addr()?, socket))
    };
    reserve().expect("a port is free")
}

/// Like [`reserve`], for as long as the process runs.
pub fn reserved() -> SocketAddr {
    std::mem::ManuallyDrop::new(reserve()).0
}

/// Repeats `bind` while the address is in use, for at most a minute.
///
/// A closed listener can keep its port for a moment. When another test starts a program, the child process holds a copy
/// of every socket until it has called `exec`.
///
/// # Errors
/// The error of the last attempt.
pub async fn when_free<T, F>(mut bind: impl FnMut() -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        match bind().await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline => {
            }
            result => return result,
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
