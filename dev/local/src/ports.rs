//! Allocates loopback ports for replicas, so that several local clusters can run on one machine.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr as UnixAddr, UnixDatagram};

use anyhow::{Result, ensure};
use tokio::net::TcpSocket;

/// Ports below those that agents reserve for their tasks and that the kernel gives to outgoing connections: a replica
/// that was killed must find its port free when it is started again.
const LOWEST_PORT: u16 = 16_000;
const HIGHEST_PORT: u16 = 20_000;

/// Returns a free loopback address. No other call, in any process, returns it until this process exits.
pub fn free_address() -> Result<SocketAddr> {
    Ok(free_addresses(1)?[0])
}

/// Returns `count` addresses, as [`free_address`] does.
pub fn free_addresses(count: usize) -> Result<Vec<SocketAddr>> {
    let first = LOWEST_PORT + (std::process::id() % 1000) as u16 * 2;
    let ports = (first..HIGHEST_PORT).chain(LOWEST_PORT..first);
    let found: Vec<SocketAddr> = ports.filter_map(|port| claim(port).ok()).take(count).collect();
    ensure!(
        found.len() == count,
        "no {count} free ports on loopback between {LOWEST_PORT} and {HIGHEST_PORT}"
    );
    Ok(found)
}

/// A port looks free before its replica starts and while it restarts. An abstract socket named after the port keeps
/// other clusters away during that time.
fn claim(port: u16) -> std::io::Result<SocketAddr> {
    let name = UnixAddr::from_abstract_name(format!("rowen/port/{port}"))?;
    let claim = UnixDatagram::bind_addr(&name)?;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    // The probe does not listen. A child that another thread is spawning holds a copy of it until `exec`, and a
    // listening copy would block the replica.
    let probe = TcpSocket::new_v4()?;
    probe.set_reuseaddr(true)?;
    probe.bind(address)?;
    std::mem::forget(claim); // The kernel releases the name when this process exits.
    Ok(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_returned_once_even_if_nothing_listens_on_it() {
        let (first, second) = (free_addresses(3).unwrap(), free_addresses(3).unwrap());
        assert!(first.iter().all(|address| !second.contains(address)), "{first:?} {second:?}");
    }
}
