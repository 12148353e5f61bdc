//! Finds the operating-system user at the other end of a loopback TCP connection.
//!
//! Linux tells the owner of one socket through `sock_diag`. Some sandboxes have only its tables of all sockets, which
//! take milliseconds to read.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::net::{IpAddr, SocketAddr};

use socket2::{Socket, Type};

/// The kernel's socket tables. An IPv6 socket can connect to an IPv4 address, so both are searched for every
/// connection.
const TABLES: [&str; 2] = ["/proc/self/net/tcp", "/proc/self/net/tcp6"];

/// The number of times that each socket table is read. A read can skip a row if other sockets close at the same time.
const READS_MAX: usize = 3;

/// The state code of an established connection in `/proc/net/tcp`. Sockets in other states are ignored, because Linux
/// lists a closed socket as owned by root, regardless of the user that opened it.
const ESTABLISHED: &str = "01";

/// Returns the id of the user who owns the socket that connects `client` to `server`. Blocks while it reads.
///
/// # Errors
///
/// `NotFound` if this machine has no such open socket, and `Unsupported` if it does not show its sockets.
pub fn find_owner(client: SocketAddr, server: SocketAddr) -> io::Result<u32> {
    let canonical = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
    let connection_ends = (canonical(client), canonical(server));
    ask_kernel(connection_ends).or_else(|_| search_tables(connection_ends))
}

/// Asks `sock_diag` for the socket with these local and remote addresses. The layouts are those of `linux/inet_diag.h`.
fn ask_kernel((local, remote): (SocketAddr, SocketAddr)) -> io::Result<u32> {
    const AF_NETLINK: i32 = 16;
    const NETLINK_SOCK_DIAG: i32 = 4;
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const IPPROTO_TCP: u8 = 6;
    const TCP_ESTABLISHED: u8 = 1;
    if !cfg!(target_os = "linux") || local.is_ipv4() != remote.is_ipv4() {
        return Err(io::ErrorKind::Unsupported.into());
    }

    let encode_ip = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => [&ip.octets()[..], &[0; 12]].concat(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let family = i32::from(socket2::Domain::for_address(local)) as u8;
    let ends = [&local.port().to_be_bytes()[..], &remote.port().to_be_bytes(), &encode_ip(local), &encode_ip(remote)];
    // The socket may be in any state, on any interface, and have any cookie.
    let body = [&[family, IPPROTO_TCP, 0, 0][..], &[0xff; 4], &ends.concat(), &[0; 4], &[0xff; 8]].concat();
    let length = (16 + body.len() as u32).to_ne_bytes();
    let request = [&length[..], &SOCK_DIAG_BY_FAMILY.to_ne_bytes(), &NLM_F_REQUEST.to_ne_bytes(), &[0; 8], &body];

    // The kernel has answered by the time that `send` returns.
    let mut socket = Socket::new(AF_NETLINK.into(), Type::DGRAM, Some(NETLINK_SOCK_DIAG.into()))?;
    socket.set_nonblocking(true)?;
    socket.send(&request.concat())?;
    let mut reply = [0; 1024];
    let length = socket.read(&mut reply)?;

    // If the socket has closed, the reply is an error, or describes the one that listens on its port.
    let is_found = length >= 84 && reply[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes() && reply[17] == TCP_ESTABLISHED;
    let owner = u32::from_ne_bytes([reply[80], reply[81], reply[82], reply[83]]);
    is_found.then_some(owner).ok_or_else(|| io::ErrorKind::NotFound.into())
}

fn search_tables(connection_ends: (SocketAddr, SocketAddr)) -> io::Result<u32> {
    if File::open(TABLES[0])
        .is_err_and(|error| matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied))
    {
        return Err(io::Error::new(io::ErrorKind::Unsupported, format!("{} cannot be read", TABLES[0])));
    }

    for table in TABLES.iter().cycle().take(TABLES.len() * READS_MAX) {
        let rows = match File::open(table) {
            Ok(file) => BufReader::new(file).lines(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        for row in rows {
            if let Some((_, owner)) = parse_row(&row?).filter(|(ends, _)| *ends == connection_ends) {
                return Ok(owner);
            }
        }
    }
    Err(io::Error::new(io::ErrorKind::NotFound, format!("{} lists no open socket for the connection", TABLES[0])))
}

/// Parses the local address, the remote address and the owner of an established socket.
fn parse_row(row: &str) -> Option<((SocketAddr, SocketAddr), u32)> {
    let fields: Vec<&str> = row.split_ascii_whitespace().collect();
    let [_, local, remote, ESTABLISHED, _, _, _, owner, ..] = fields[..] else { return None };
    Some(((parse_address(local)?, parse_address(remote)?), owner.parse().ok()?))
}

/// Parses `ADDRESS:PORT` in hexadecimal. The address is printed as 32-bit words in the machine's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut octets = Vec::with_capacity(16);
    for start in (0..words.len()).step_by(8) {
        octets.extend(u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(&octets[..]) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(&octets[..]).ok()?),
    };
    Some(SocketAddr::new(ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn an_open_socket_has_an_owner_and_a_closed_one_has_none() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let stream = TcpStream::connect(server).unwrap();
        let (_accepted, client) = listener.accept().unwrap();
        assert_eq!(find_owner(client, server).unwrap(), rustix::process::geteuid().as_raw());
        assert_eq!(search_tables((client, server)).unwrap(), rustix::process::geteuid().as_raw());
        stream.shutdown(std::net::Shutdown::Both).unwrap();
        assert_eq!(find_owner(client, server).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn ipv6_and_mapped_addresses_are_parsed() {
        let print = |words: [[u8; 4]; 4]| words.map(|word| format!("{:08X}", u32::from_ne_bytes(word))).concat();
        let loopback = print([[0; 4], [0; 4], [0; 4], [0, 0, 0, 1]]);
        let mapped = print([[0; 4], [0; 4], [0, 0, 255, 255], [127, 0, 0, 1]]);
        let row = format!("7: {loopback}:9C40 {mapped}:178E 01 00000000:00000000 00:00000000 00000000 1000 0 4711");
        let ends = ("[::1]:40000".parse().unwrap(), "127.0.0.1:6030".parse().unwrap());
        assert_eq!(parse_row(&row), Some((ends, 1000)));
    }
}
