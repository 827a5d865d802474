//! Finds the owner of a socket on macOS, in the table that `netstat` reads. The kernel has no query for one
//! socket.
//!
//! The table has a header, and then several records for each socket. Each record begins with its length and
//! its kind, and is padded to eight bytes. XNU packs these structures to four bytes.

use std::net::{IpAddr, SocketAddr};

use super::{canonical, field};

/// Size of `xinpgen`.
const HEADER_BYTES: usize = 24;
/// The kind of `xinpcb_n`, which is the first record of a socket, and the offsets of its fields.
const XSO_INPCB: u32 = 0x10;
const REMOTE_PORT: usize = 16;
const LOCAL_PORT: usize = 18;
const IP_VERSIONS: usize = 44;
const REMOTE_IP: usize = 48;
const LOCAL_IP: usize = 64;
/// The kind of `xsocket_n`, which follows it, and the offsets of its fields.
const XSO_SOCKET: u32 = 0x01;
const PROTOCOL: usize = 36;
const USER: usize = 64;

const INP_IPV4: u8 = 1;
const IPPROTO_TCP: u32 = 6;

#[cfg(target_os = "macos")]
pub(super) fn find(client: SocketAddr, server: SocketAddr) -> std::io::Result<Option<u32>> {
    use sysctl::{Ctl, CtlValue, Sysctl as _, SysctlError};

    match Ctl::new("net.inet.tcp.pcblist_n").and_then(|table| table.value()) {
        Ok(CtlValue::Struct(table)) => Ok(owner_in(&table, client, server)),
        Err(SysctlError::IoError(error)) => Err(error),
        _ => Err(std::io::ErrorKind::Unsupported.into()),
    }
}

fn owner_in(table: &[u8], client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let number = |bytes: &[u8], offset| field(bytes, offset).map(u32::from_ne_bytes);
    let (mut rest, mut is_wanted) = (table.get(HEADER_BYTES..)?, false);
    loop {
        let record = rest.get(..number(rest, 0)? as usize)?;
        match number(record, 4)? {
            XSO_INPCB => {
                is_wanted = address(record, LOCAL_IP, LOCAL_PORT) == Some(client)
                    && address(record, REMOTE_IP, REMOTE_PORT) == Some(server);
            }
            // The record of a connection that has lost its socket is all zeros, which would mean root.
            XSO_SOCKET if is_wanted && number(record, PROTOCOL)? == IPPROTO_TCP => {
                return number(record, USER);
            }
            _ => {}
        }
        rest = rest.get(record.len().next_multiple_of(8)..)?;
    }
}

fn address(record: &[u8], ip: usize, port: usize) -> Option<SocketAddr> {
    let ip = match record.get(IP_VERSIONS)? & INP_IPV4 {
        0 => IpAddr::from(field::<16>(record, ip)?),
        _ => IpAddr::from(field::<4>(record, ip + 12)?),
    };
    Some(canonical(SocketAddr::new(ip, u16::from_be_bytes(field(record, port)?))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(kind: u32, length: u32, fields: &[(usize, &[u8])]) -> Vec<u8> {
        let mut record = [length.to_ne_bytes(), kind.to_ne_bytes()].concat();
        record.resize(length.next_multiple_of(8) as usize, 0);
        for (offset, bytes) in fields {
            record[*offset..][..bytes.len()].copy_from_slice(bytes);
        }
        record
    }

    fn socket(local: u16, remote: u16, user: Option<u32>) -> Vec<u8> {
        let (ip, ports) = ([127, 0, 0, 1], [remote.to_be_bytes(), local.to_be_bytes()].concat());
        let (protocol, user) = (user.map_or(0_u32, |_| 6).to_ne_bytes(), user.unwrap_or(0).to_ne_bytes());
        let connection = record(0x10, 104, &[(16, &ports), (44, &[1]), (60, &ip), (76, &ip)]);
        [connection, record(0x01, 104, &[(36, &protocol), (64, &user)]), record(0x20, 204, &[])].concat()
    }

    #[test]
    fn owner_of_the_clients_end_is_read_from_the_table() {
        let sockets =
            [socket(7420, 5000, Some(501)), socket(5000, 7420, Some(502)), socket(5001, 7420, None)];
        let table = [vec![0; 24], sockets.concat(), vec![0; 24]].concat();
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let owners = [5000, 5001, 5002].map(|port| owner_in(&table, at(port), at(7420)));
        assert_eq!(owners, [Some(502), None, None]);
    }
}
