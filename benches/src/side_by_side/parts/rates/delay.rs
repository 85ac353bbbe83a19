//! A TCP relay that stands for a long line.
//!
//! The proxy of the tests does not do here: it has at most 64 KiB on their way, which limits the
//! rate, and its timer counts whole milliseconds. This relay has no limit, and sleeps in threads.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Weak, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// The most bytes of one read.
const CHUNK_LEN: usize = 128 << 10;

/// Listens on loopback until it is dropped.
pub(super) struct DelayingRelay {
    address: SocketAddr,
    /// The thread that accepts ends when this is gone.
    owner: Option<Arc<()>>,
}

impl DelayingRelay {
    /// Each direction gets half of `round_trip`.
    pub(super) fn start(target: SocketAddr, round_trip: Duration) -> io::Result<DelayingRelay> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        let owner = Arc::new(());
        let watched = Arc::downgrade(&owner);
        thread::spawn(move || accept(&listener, target, round_trip / 2, &watched));
        Ok(DelayingRelay {
            address,
            owner: Some(owner),
        })
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for DelayingRelay {
    fn drop(&mut self) {
        self.owner = None;
        // Wakes the thread that accepts.
        let _ = TcpStream::connect(self.address);
    }
}

fn accept(
    listener: &TcpListener,
    target: SocketAddr,
    delay: Duration,
    owner: &Weak<()>,
) -> io::Result<()> {
    loop {
        let (client, _) = listener.accept()?;
        if owner.strong_count() == 0 {
            return Ok(());
        }
        let server = TcpStream::connect(target)?;
        forward(client.try_clone()?, server.try_clone()?, delay)?;
        forward(server, client, delay)?;
    }
}

/// Starts the two threads of one direction: one notes when each chunk is due, and one writes it then.
fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, chunks) = mpsc::channel();
    thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_LEN];
        while let Ok(len @ 1..) = from.read(&mut buffer) {
            let due = Instant::now() + delay;
            if sender.send((due, buffer[..len].to_vec())).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || {
        for (due, chunk) in chunks {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&chunk).is_err() {
                break;
            }
        }
        // The other side may be gone already.
        let _ = to.shutdown(Shutdown::Write);
    });
    Ok(())
}
