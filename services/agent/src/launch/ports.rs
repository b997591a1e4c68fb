//! Manages the ports that this node reserves for tasks.
//!
//! A reserved port is bound but not listening. This module reserves ports, releases them to tasks and reclaims them. It
//! does not assign ports to gangs: the leader chooses from the ports that the agent offers.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs},
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr as UnixAddr, UnixDatagram},
    },
};

use tokio::net::TcpSocket;

/// The number of ports offered in addition to one per GPU, for replicas and multi-process jobs without GPUs.
const SPARE_PORTS: usize = 32;
/// The same on a loopback address, whose ports hundreds of agents may share.
const SPARE_LOOPBACK_PORTS: usize = 8;
/// The number of ports that stay unused after each offered one, because SGLang also binds those after `MASTER_PORT`.
const GAP: u16 = 31;
/// Lower ports are left to other services.
const LOWEST: u16 = 20_000;

#[derive(Debug)]
pub(crate) struct Ports {
    addr: IpAddr,
    /// The first and last port that may be reserved. The default range is below the ephemeral ports, because an outgoing
    /// connection could otherwise take a port after the agent has released it and before the task has bound it.
    range: (u16, u16),
    next: u16,
    /// The ports offered to the leader for rank 0 of gangs. `None` if the agent does not currently have the port bound.
    offered: BTreeMap<u16, Option<TcpSocket>>,
    /// The ports that tasks use, whether offered to the leader or lent to instances.
    used: BTreeSet<u16>,
    /// Prevents other agents on this machine from taking a port that was assigned to a task. The port appears free
    /// until the task has started and bound it.
    claims: BTreeMap<u16, UnixDatagram>,
}

impl Ports {
    /// Creates the pool without reserving any port. `range` is the operator's choice, if any.
    pub(crate) fn new(addr: &str, range: Option<(u16, u16)>, seed: u64) -> Self {
        let range = range.unwrap_or_else(|| (LOWEST, ephemeral_start().max(LOWEST + 1000) - 1));
        let span = u64::from(range.1 - range.0) + 1;
        let start =
            u16::try_from(seed % span).expect("the remainder is smaller than the port range");
        Ports {
            addr: resolve(addr),
            range,
            next: range.0 + start,
            offered: BTreeMap::new(),
            used: BTreeSet::new(),
            claims: BTreeMap::new(),
        }
    }

    /// Reserves one port per GPU and the spare ones. `seed` determines where the search for free ports begins.
    pub(crate) fn reserve(
        addr: &str,
        range: Option<(u16, u16)>,
        gpus: usize,
        seed: u64,
    ) -> io::Result<Self> {
        let mut ports = Ports::new(addr, range, seed);
        let spare = if ports.addr.is_loopback() { SPARE_LOOPBACK_PORTS } else { SPARE_PORTS };
        // Two more gaps are left for the ports that are lent.
        let (size, needed) =
            (ports.range.1 - ports.range.0, (gpus + spare + 2) * usize::from(GAP + 1));
        if range.is_some() && usize::from(size) < needed {
            return Err(io::Error::other(format!(
                "--task-ports must have at least {} ports",
                needed + 1
            )));
        }
        for _ in 0..gpus + spare {
            let (port, socket) = ports.bind_any()?;
            ports.offered.insert(port, Some(socket));
        }
        Ok(ports)
    }

    /// The ports that the leader may assign to gangs.
    pub(crate) fn offered(&self) -> Vec<u32> {
        self.offered.keys().map(|port| u32::from(*port)).collect()
    }

    /// Unbinds `port`, so that the task that is about to start can bind it.
    pub(crate) fn release(&mut self, port: u16) {
        if let Some(slot) = self.offered.get_mut(&port) {
            *slot = None;
            self.used.insert(port);
        }
    }

    /// Finds a free port for an instance that is about to start.
    pub(crate) fn lend(&mut self) -> io::Result<u16> {
        let (port, _socket) = self.bind_any()?;
        self.used.insert(port);
        Ok(port)
    }

    /// Records the port of an instance that an earlier agent launched.
    pub(crate) fn adopt(&mut self, port: u16) {
        self.used.insert(port);
        self.claims.extend(claim(port).ok().map(|claim| (port, claim)));
    }

    /// Reclaims the port of a task that has ended.
    pub(crate) fn take_back(&mut self, port: u16) {
        self.used.remove(&port);
        if !self.offered.contains_key(&port) {
            self.claims.remove(&port);
        }
        self.retake();
    }

    /// Binds the offered ports that tasks no longer use. Call this periodically, because a port can stay in TIME_WAIT
    /// for a minute after its task has ended.
    pub(crate) fn retake(&mut self) {
        let idle = self.offered.iter_mut().filter(|(port, _)| !self.used.contains(port));
        for (port, slot) in idle.filter(|(_, slot)| slot.is_none()) {
            *slot = bind(SocketAddr::new(self.addr, *port)).ok();
        }
    }

    fn bind_any(&mut self) -> io::Result<(u16, TcpSocket)> {
        for _ in self.range.0..=self.range.1 {
            let port = self.next;
            self.next = if port >= self.range.1 { self.range.0 } else { port + 1 };
            if self.used.contains(&port) || self.offered.range(port - GAP..=port).next().is_some() {
                continue;
            }
            let both =
                claim(port).and_then(|claim| Ok((claim, bind(SocketAddr::new(self.addr, port))?)));
            match both {
                Ok((claim, socket)) => {
                    self.claims.insert(port, claim);
                    return Ok((port, socket));
                }
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                Err(error) => return Err(error),
            }
        }
        Err(io::Error::other(format!("no free port from {} to {}", self.range.0, self.range.1)))
    }
}

/// Locks a port by binding an abstract Unix socket that is named after it. The name belongs to the same network
/// namespace as the port, and is released when the process exits.
fn claim(port: u16) -> io::Result<UnixDatagram> {
    UnixDatagram::bind_addr(&UnixAddr::from_abstract_name(format!("rowen/port/{port}"))?)
}

/// SO_REUSEADDR is not set, because it would let a second agent on this machine bind the same port.
fn bind(addr: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.bind(addr)?;
    Ok(socket)
}

/// The address on which ports are bound: the agent's own, or the wildcard address if that cannot be bound, for example
/// because it belongs to a load balancer.
fn resolve(addr: &str) -> IpAddr {
    let found = (addr, 0).to_socket_addrs().ok().and_then(|mut addrs| addrs.next());
    let own = found.map(|addr| addr.ip()).filter(|ip| bind(SocketAddr::new(*ip, 0)).is_ok());
    own.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED))
}

fn ephemeral_start() -> u16 {
    let range = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    range.split_whitespace().next().and_then(|start| start.parse().ok()).unwrap_or(32_768)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_has_one_owner() {
        // A child that another test is spawning keeps closed sockets bound until its `exec`, so this test runs alone.
        if !std::env::args().any(|arg| arg == "--exact") {
            let output = std::process::Command::new(std::env::current_exe().unwrap())
                .args(["--exact", "launch::ports::tests::a_port_has_one_owner"])
                .output();
            let text = String::from_utf8(output.unwrap().stdout).unwrap();
            return assert!(text.contains(" 1 passed"), "{text}");
        }
        let mut ports = Ports::reserve("127.0.0.1", None, 3, 7).unwrap();
        let other = Ports::reserve("127.0.0.1", None, 3, 7).unwrap();
        let offered = ports.offered();
        assert_eq!(offered.len(), 3 + SPARE_LOOPBACK_PORTS);
        assert!(offered.windows(2).all(|pair| pair[1] - pair[0] > GAP.into()));
        assert!(other.offered().iter().all(|port| !offered.contains(port)));
        // A port that was assigned to a task is not free either, even before the task binds it.
        let mut other = other;
        let lent: BTreeSet<u16> = (0..40).map(|_| ports.lend().unwrap()).collect();
        assert!((0..40).all(|_| !lent.contains(&other.lend().unwrap())));
        let port = u16::try_from(offered[0]).unwrap();
        let addr = SocketAddr::from(([127, 0, 0, 1], port));
        std::net::TcpListener::bind(addr).unwrap_err();
        ports.release(port);
        let task = std::net::TcpListener::bind(addr).unwrap();
        ports.retake();
        assert!(ports.offered[&port].is_none());
        drop(task);
        ports.take_back(port);
        std::net::TcpListener::bind(addr).unwrap_err();
        let lent = [ports.lend().unwrap(), ports.lend().unwrap()];
        assert!(lent[0] != lent[1] && !offered.contains(&u32::from(lent[0])));
    }
}
