//! A bounds-checked reader of untrusted bytes, and the variable-length integers used by all storage formats.

use crate::codec::Corrupt;

/// A cursor over a byte slice. Reading past the end returns [`Corrupt`].
#[derive(Clone, Debug)]
pub(crate) struct Reader<'a> {
    bytes: &'a [u8],
    place: &'static str,
}

impl<'a> Reader<'a> {
    /// Creates a reader of `bytes`. `place` names the data in error messages.
    pub(crate) const fn new(bytes: &'a [u8], place: &'static str) -> Self {
        Self { bytes, place }
    }

    /// Returns an error stating that the data is damaged, with `what` as the reason.
    pub(crate) const fn damaged(&self, what: &'static str) -> Corrupt {
        Corrupt::damaged(self.place, what)
    }

    /// Returns the bytes that have not been read yet.
    pub(crate) const fn rest(&self) -> &'a [u8] {
        self.bytes
    }

    /// Reads the next `count` bytes.
    pub(crate) fn take(&mut self, count: usize) -> Result<&'a [u8], Corrupt> {
        match self.bytes.split_at_checked(count) {
            Some((taken, rest)) => {
                self.bytes = rest;
                Ok(taken)
            }
            None => Err(self.damaged("unexpected end of data")),
        }
    }

    /// Reads the next `N` bytes as an array.
    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Corrupt> {
        match self.bytes.split_first_chunk::<N>() {
            Some((taken, rest)) => {
                self.bytes = rest;
                Ok(*taken)
            }
            None => Err(self.damaged("unexpected end of data")),
        }
    }

    /// Reads the next byte.
    pub(crate) fn u8(&mut self) -> Result<u8, Corrupt> {
        Ok(self.array::<1>()?[0])
    }

    /// Reads an unsigned varint: 1 to 10 bytes with 7 bits each, low bits first.
    pub(crate) fn varint(&mut self) -> Result<u64, Corrupt> {
        let mut value = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = self.u8()?;
            let low = u64::from(byte & 0x7f);
            if shift == 63 && low > 1 {
                break;
            }
            value |= low << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(self.damaged("a number is longer than 64 bits"))
    }

    /// Reads a zigzag-encoded signed varint, which is short for values near zero.
    pub(crate) fn zigzag(&mut self) -> Result<i64, Corrupt> {
        self.varint().map(unzigzag)
    }

    /// Reads a varint, and fails if it exceeds `max`.
    pub(crate) fn varint_up_to(&mut self, max: usize) -> Result<usize, Corrupt> {
        match usize::try_from(self.varint()?) {
            Ok(value) if value <= max => Ok(value),
            _ => Err(self.damaged("a stored count, length or id exceeds its maximum")),
        }
    }

    /// Fails unless all bytes have been read.
    pub(crate) const fn expect_end(&self) -> Result<(), Corrupt> {
        if self.bytes.is_empty() { Ok(()) } else { Err(self.damaged("unexpected trailing bytes")) }
    }
}

/// Appends an unsigned varint, as read by [`Reader::varint`].
pub(crate) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Appends a zigzag-encoded signed varint, as read by [`Reader::zigzag`].
pub(crate) fn put_zigzag(out: &mut Vec<u8>, value: i64) {
    put_varint(out, zigzag(value));
}

/// Interleaves negative and positive integers: 0, -1, 1, -2 become 0, 1, 2, 3.
#[inline]
pub(crate) const fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

/// Reverses [`zigzag`].
#[inline]
pub(crate) const fn unzigzag(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}
