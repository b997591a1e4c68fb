//! Asks the kernel which Unix user is at the other end of a loopback connection. It never trusts the caller's word.

use std::{
    net::{IpAddr, SocketAddr},
    os::fd::AsRawFd as _,
};

use nix::{
    libc,
    sys::socket::{self, AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType},
    unistd::{Uid, geteuid},
};
use procfs::net::TcpState;

/// The netlink message type of sock_diag(7), for requests and for successful responses.
const SOCK_DIAG_BY_FAMILY: u16 = 20;

/// Whether root or this process's user has opened the connection from `client` to `server`.
pub(super) fn is_owner(client: SocketAddr, server: SocketAddr) -> bool {
    let (client, server) = (canonical(client), canonical(server));
    let found = || query(client, server).or_else(|| search(client, server));
    client.ip().is_loopback()
        && found().and_then(Socket::user).is_some_and(|user| user.is_root() || user == geteuid())
}

/// The kernel's record of a TCP socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Socket {
    uid: u32,
    inode: u64,
    is_listener: bool,
}

impl Socket {
    /// A socket that its process has closed has no inode, and can appear to belong to root. If the client's socket is
    /// gone, the kernel returns a listener on the same port instead.
    fn user(self) -> Option<Uid> {
        (self.inode != 0 && !self.is_listener).then(|| Uid::from_raw(self.uid))
    }
}

fn canonical(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}

/// Looks up the client's socket with sock_diag(7), in constant time.
fn query(client: SocketAddr, server: SocketAddr) -> Option<Socket> {
    let (kind, protocol) = (SockType::Datagram, SockProtocol::NetlinkSockDiag);
    let netlink =
        socket::socket(AddressFamily::Netlink, kind, SockFlag::SOCK_CLOEXEC, protocol).ok()?;
    socket::send(netlink.as_raw_fd(), &request(client, server), MsgFlags::empty()).ok()?;
    // The kernel has queued its response when `send` returns. It is an `nlmsghdr` and an `inet_diag_msg`.
    let mut buffer = [0; 1_024];
    let length = socket::recv(netlink.as_raw_fd(), &mut buffer, MsgFlags::MSG_DONTWAIT).ok()?;
    let response: &[u8; 88] = buffer[..length].first_chunk()?;
    let word = |at: usize| response[at..].first_chunk().copied().map(u32::from_ne_bytes);
    (response[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes()).then_some(Socket {
        uid: word(80)?,
        inode: word(84)?.into(),
        is_listener: response[17] == TcpState::Listen.to_u8(),
    })
}

/// An `nlmsghdr` and an `inet_diag_req_v2`.
fn request(client: SocketAddr, server: SocketAddr) -> Vec<u8> {
    let address = |addr: SocketAddr| match addr.ip() {
        IpAddr::V4(ip) => [&ip.octets()[..], &[0; 12]].concat(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let family = if client.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
    let (sequence_and_sender, all_states) = ([0; 8], [0xff; 4]);
    let (any_interface, no_cookie) = ([0; 4], [0xff; 8]);
    [
        &72u32.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &(libc::NLM_F_REQUEST as u16).to_ne_bytes(),
        &sequence_and_sender,
        &[family as u8, libc::IPPROTO_TCP as u8, 0, 0],
        &all_states,
        &client.port().to_be_bytes(),
        &server.port().to_be_bytes(),
        &address(client),
        &address(server),
        &any_interface,
        &no_cookie,
    ]
    .concat()
}

/// Reads all sockets from `/proc`, for kernels and sandboxes that lack sock_diag.
fn search(client: SocketAddr, server: SocketAddr) -> Option<Socket> {
    let tables = [procfs::net::tcp, procfs::net::tcp6].into_iter();
    let mut all = tables.flat_map(|read| read().unwrap_or_default());
    let found = all.find(|one| {
        (canonical(one.local_address), canonical(one.remote_address)) == (client, server)
    })?;
    Some(Socket {
        uid: found.uid,
        inode: found.inode,
        is_listener: found.state == TcpState::Listen,
    })
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_an_open_socket_has_an_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let stream = TcpStream::connect(server).unwrap();
        let (_accepted, client) = listener.accept().unwrap();
        let listed = search(client, server).unwrap();
        assert_eq!(listed.user(), Some(geteuid()));
        assert!(query(client, server).is_none_or(|found| found == listed));
        assert!(is_owner(client, server));
        assert!(!is_owner(server, "127.0.0.1:1".parse().unwrap()), "a listener is no client");
        drop(stream);
        // A child that another test is starting keeps the socket open until it calls exec.
        while search(client, server).is_some_and(|found| found.inode != 0) {
            std::thread::yield_now();
        }
        assert!(!is_owner(client, server));
    }
}
