use std::io;
use std::net::{Ipv4Addr, TcpListener};

use rand::RngExt;

/// The addresses of one node.
#[derive(Debug, Clone)]
pub(super) struct Ports {
    /// An address of the loopback network. The nodes of a cluster share the distribution port, and differ in this
    /// address.
    pub(super) host: Ipv4Addr,
    pub(super) amqp: u16,
    pub(super) tls: Option<u16>,
    pub(super) distribution: u16,
}

impl Ports {
    /// Finds free ports, for a node without a cluster, or for one whose cluster has this port.
    pub(super) fn choose(tls: bool, cluster_port: Option<u16>) -> io::Result<Self> {
        let host = match cluster_port {
            None => Ipv4Addr::LOCALHOST,
            Some(_) => crate::address::private_host(),
        };
        // All sockets stay open until all ports are chosen, so that the ports differ.
        let (amqp, _hold_amqp) = free_port(host)?;
        let (distribution, _hold_distribution) = free_port(host)?;
        let held = tls.then(|| free_port(host)).transpose()?;
        Ok(Self {
            host,
            amqp,
            tls: held.map(|(port, _hold)| port),
            distribution: cluster_port.unwrap_or(distribution),
        })
    }
}

/// A free port below the system's range for outgoing connections. The system gives it to nobody else, so that it is
/// still free when the node restarts.
fn free_port(host: Ipv4Addr) -> io::Result<(u16, TcpListener)> {
    let mut rng = rand::rng();
    let mut last = None;
    for _ in 0..100 {
        let port = rng.random_range(10_000..32_000);
        match TcpListener::bind((host, port)) {
            Ok(listener) => return Ok((port, listener)),
            Err(error) => last = Some(error),
        }
    }
    Err(last.expect("a hundred attempts were made"))
}
