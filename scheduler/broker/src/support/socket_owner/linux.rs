//! Finds the owner of a socket on Linux, with one `sock_diag(7)` query or else in `/proc`.
//!
//! A socket that its process has closed stays in the kernel for a while, and is then reported with the user
//! id 0. It is told from a socket of root by its inode, which is 0 too.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::net::{IpAddr, SocketAddr};

use socket2::{Domain, Protocol, Socket, Type};

use super::{canonical, field};

const AF_NETLINK: i32 = 16;
const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
/// Size of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 16 + 56;
/// Size of `nlmsghdr` and `inet_diag_msg`. The kernel discards the attributes after them.
const REPLY_BYTES: usize = 16 + 72;
/// Offsets of `nlmsg_type`, `idiag_dport`, `idiag_uid` and `idiag_inode` in a reply.
const TYPE: usize = 4;
const REMOTE_PORT: usize = 22;
const USER: usize = 80;
const INODE: usize = 84;

pub(super) fn find(client: SocketAddr, server: SocketAddr) -> io::Result<Option<u32>> {
    // Emulators, sandboxes and small kernels lack `sock_diag`.
    query(client, server).or_else(|_| scan(client, server))
}

/// Looks the socket up in the kernel's hash table, so the cost does not depend on the number of sockets.
pub(super) fn query(client: SocketAddr, server: SocketAddr) -> io::Result<Option<u32>> {
    let protocol = Some(Protocol::from(NETLINK_SOCK_DIAG));
    let mut netlink = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM.nonblocking(), protocol)?;
    // The kernel queues its reply before this call returns.
    netlink.send(&request(client, server))?;
    let mut reply = [0; REPLY_BYTES];
    if netlink.read(&mut reply)? < REPLY_BYTES
        || field(&reply, TYPE) != Some(SOCK_DIAG_BY_FAMILY.to_ne_bytes())
    {
        // A kernel without the module `tcp_diag` reports the same error as for a missing socket.
        return Err(io::ErrorKind::NotFound.into());
    }
    // If there is no such connection, the kernel returns a listener on the client's port.
    let is_connected = field(&reply, REMOTE_PORT) == Some(server.port().to_be_bytes());
    let is_open = field(&reply, INODE) != Some([0; 4]);
    Ok(field(&reply, USER).map(u32::from_ne_bytes).filter(|_| is_connected && is_open))
}

fn request(client: SocketAddr, server: SocketAddr) -> Vec<u8> {
    let padded = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => [&ip.octets()[..], &[0; 12]].concat(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let family = i32::from(Domain::for_address(client)) as u8;
    let (sequence_and_port, all_states, any_interface, no_cookie) = ([0; 8], [0xff; 4], [0; 4], [0xff; 8]);
    let fields: [&[u8]; 12] = [
        &REQUEST_BYTES.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_port,
        &[family, IPPROTO_TCP, 0, 0],
        &all_states,
        &client.port().to_be_bytes(),
        &server.port().to_be_bytes(),
        &padded(client),
        &padded(server),
        &any_interface,
        &no_cookie,
    ];
    fields.concat()
}

/// Reads the tables of all TCP sockets.
pub(super) fn scan(client: SocketAddr, server: SocketAddr) -> io::Result<Option<u32>> {
    for path in ["/proc/net/tcp", "/proc/net/tcp6"] {
        let table = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && path.ends_with('6') => continue,
            table => table?,
        };
        for line in BufReader::new(table).lines() {
            if let [_, local, remote, _, _, _, _, user, _, inode, ..] =
                Vec::from_iter(line?.split_whitespace())[..]
                && (address(local), address(remote)) == (Some(client), Some(server))
                && inode != "0"
            {
                return Ok(user.parse().ok());
            }
        }
    }
    Ok(None)
}

/// Parses an address such as `0100007F:1CFC`. The IP address is printed as 32-bit words in the machine's byte
/// order.
fn address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let word = |index: usize| u32::from_str_radix(ip.get(8 * index..8 * index + 8)?, 16).ok();
    let octets = Vec::from_iter((0..).map_while(word).flat_map(u32::to_ne_bytes));
    let ip = field::<16>(&octets, 0).map(IpAddr::from).or(field::<4>(&octets, 0).map(IpAddr::from))?;
    Some(canonical(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?)))
}
