//! Finds the address at which a task's own processes listen on a port, so that a forwarded connection never reaches
//! another job's server.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use procfs::{
    net::{self, TcpState},
    process::{FDTarget, Process},
};

use crate::process;

/// `shim` is the ancestor of all processes of the task.
pub(super) fn address(shim: i32, port: u16) -> io::Result<SocketAddr> {
    let mut all: Vec<_> = [net::tcp(), net::tcp6()].into_iter().flatten().flatten().collect();
    all.retain(|socket| socket.state == TcpState::Listen && socket.local_address.port() == port);
    if all.is_empty() {
        return Err(io::Error::other("nothing is listening"));
    }
    let files = process::descendants(shim).into_iter().flat_map(|pid| Process::new(pid)?.fd());
    let own: BTreeSet<u64> = files
        .flatten()
        .filter_map(|file| match file.ok()?.target {
            FDTarget::Socket(inode) => Some(inode),
            _ => None,
        })
        .collect();
    let found = all.iter().find(|socket| own.contains(&socket.inode)).ok_or_else(|| {
        io::Error::other(
            "a program outside this worker is listening there; submit the job with --port, and listen on $ROWEN_PORT",
        )
    })?;
    Ok(match found.local_address.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => (Ipv4Addr::LOCALHOST, port).into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => (Ipv6Addr::LOCALHOST, port).into(),
        _ => found.local_address,
    })
}
