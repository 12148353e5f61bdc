//! Finds the operating-system user at the other end of a loopback TCP connection, in Linux's tables of sockets.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};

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
    if File::open(TABLES[0])
        .is_err_and(|error| matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied))
    {
        return Err(io::Error::new(io::ErrorKind::Unsupported, format!("{} cannot be read", TABLES[0])));
    }

    let canonical = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
    let connection_ends = (canonical(client), canonical(server));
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
