//! The text and binary formats of `inet`, and the order of its values.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use model::{Result, error};

/// An IP address with the length of its network prefix.
#[derive(Clone, Copy, Debug)]
pub struct Inet {
    /// The host's address.
    pub address: IpAddr,
    /// The number of leading bits that identify the network.
    pub prefix: u8,
}

impl Inet {
    /// Parses `address` or `address/prefix`.
    ///
    /// # Errors
    ///
    /// 22P02 for any other text.
    pub fn parse(text: &str) -> Result<Self> {
        let parse = || match text.split_once('/') {
            Some((address, prefix)) => Self::new(parse_address(address, parse_byte(prefix)?)?, parse_byte(prefix)?),
            None => parse_address(text, 32).map(|address| Self { address, prefix: count_bits(address) }),
        };
        parse().ok_or_else(|| {
            error!(
                InvalidTextRepresentation,
                "invalid input syntax for type inet: \"{}\"",
                crate::scalar::excerpt(text)
            )
        })
    }

    fn new(address: IpAddr, prefix: u8) -> Option<Self> {
        (prefix <= count_bits(address)).then_some(Self { address, prefix })
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        match bytes {
            [2, prefix, _, 4, address @ ..] => Self::new(<[u8; 4]>::try_from(address).ok()?.into(), *prefix),
            [3, prefix, _, 16, address @ ..] => Self::new(<[u8; 16]>::try_from(address).ok()?.into(), *prefix),
            _ => None,
        }
    }

    pub(super) fn encode(self) -> Vec<u8> {
        match self.address {
            IpAddr::V4(address) => [[2, self.prefix, 0, 4], address.octets()].concat(),
            IpAddr::V6(address) => [&[3, self.prefix, 0, 16][..], &address.octets()].concat(),
        }
    }

    /// Returns the IP version, 4 or 6.
    #[must_use]
    pub const fn family(self) -> u8 {
        if self.address.is_ipv4() { 4 } else { 6 }
    }

    /// Returns the first `count` bits of the address, followed by zeros.
    fn leading_bits(self, count: u8) -> u128 {
        let bits = match self.address {
            IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
            IpAddr::V6(address) => address.to_bits(),
        };
        bits & !u128::MAX.unbounded_shr(count.into())
    }

    /// Returns whether this network contains or equals `other`.
    #[must_use]
    pub fn contains(self, other: Self) -> bool {
        self.family() == other.family()
            && self.prefix <= other.prefix
            && self.leading_bits(self.prefix) == other.leading_bits(self.prefix)
    }

    /// Returns a text that sorts as the values do in PostgreSQL. It ends with a space and the value.
    #[must_use]
    pub fn sort_key(self) -> String {
        let network = self.leading_bits(self.prefix);
        let host = self.leading_bits(128);
        format!("{}{network:032x}{:02x}{host:032x} {self}", self.family(), self.prefix)
    }
}

/// The alternate form, `{:#}`, is the result of a cast to text. It also shows the prefix of a single host.
impl fmt::Display for Inet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            IpAddr::V6(address) if let Ok(bits @ 0x1_0000..) = u32::try_from(address.to_bits()) => {
                write!(f, "::{}", Ipv4Addr::from_bits(bits))?
            }
            address => write!(f, "{address}")?,
        }
        if f.alternate() || self.prefix < count_bits(self.address) { write!(f, "/{}", self.prefix) } else { Ok(()) }
    }
}

const fn count_bits(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

fn parse_byte(text: &str) -> Option<u8> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

/// Unlike the standard library, PostgreSQL accepts leading zeros, and networks such as `10.1/16`.
fn parse_address(text: &str, prefix: u8) -> Option<IpAddr> {
    if text.contains(':') {
        return text.parse().ok();
    }
    let given = text.split('.').map(parse_byte).collect::<Option<Vec<_>>>()?;
    let mut octets = [0; 4];
    octets.get_mut(..given.len())?.copy_from_slice(&given);
    (usize::from(prefix / 8) <= given.len()).then(|| Ipv4Addr::from(octets).into())
}
