//! Reads the fields of Protocol Buffers messages in place.
//!
//! Generated decoders allocate a struct for each nested message, so a small request can take gigabytes.

use model::{Error, Result, error};

/// The value of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Field<'a> {
    /// A varint, or the bits of a fixed-size number.
    Number(u64),
    /// A string, a nested message or a packed list.
    Bytes(&'a [u8]),
}

/// An encoded message. It yields each field with its number.
#[derive(Clone, Copy, Default)]
pub(super) struct Message<'a>(pub(super) &'a [u8]);

pub(super) fn malformed_message() -> Error {
    error!(InvalidBinaryRepresentation, "the body is damaged or incomplete Protocol Buffers")
}

impl<'a> Iterator for Message<'a> {
    type Item = Result<(u64, Field<'a>)>;

    fn next(&mut self) -> Option<Self::Item> {
        (!self.0.is_empty()).then(|| {
            self.read_field().ok_or_else(|| {
                self.0 = &[];
                malformed_message()
            })
        })
    }
}

impl<'a> Message<'a> {
    pub(super) fn read_varint(&mut self) -> Option<u64> {
        let length = self.0.iter().take(10).position(|byte| *byte < 0x80)? + 1;
        Some(self.0.split_off(..length)?.iter().rfold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
    }

    fn read_field(&mut self) -> Option<(u64, Field<'a>)> {
        let key = self.read_varint().filter(|key| key >> 3 > 0)?;
        let field = match key & 7 {
            0 => Field::Number(self.read_varint()?),
            1 => Field::Number(u64::from_le_bytes(self.0.split_off(..8)?.try_into().ok()?)),
            2 => {
                let length = usize::try_from(self.read_varint()?).ok()?;
                Field::Bytes(self.0.split_off(..length)?)
            }
            5 => Field::Number(u32::from_le_bytes(self.0.split_off(..4)?.try_into().ok()?).into()),
            _ => return None,
        };
        Some((key >> 3, field))
    }

    fn select(self, number: u64) -> impl Iterator<Item = Result<Field<'a>>> + Send {
        self.filter_map(move |field| {
            field.map(|(field_number, value)| (field_number == number).then_some(value)).transpose()
        })
    }

    /// Returns the items of a repeated field of messages or strings.
    pub(super) fn list(self, number: u64) -> impl Iterator<Item = Result<Self>> + Send {
        self.select(number).map(|field| match field? {
            Field::Bytes(bytes) => Ok(Self(bytes)),
            Field::Number(_) => Err(malformed_message()),
        })
    }

    /// Returns a nested message, which is empty if the field is missing.
    pub(super) fn nested(self, number: u64) -> Result<Self> {
        self.list(number).try_fold(Self::default(), |_, last| last)
    }

    pub(super) fn number(self, number: u64) -> Result<Option<u64>> {
        self.select(number).try_fold(None, |_, last| match last? {
            Field::Number(value) => Ok(Some(value)),
            Field::Bytes(_) => Err(malformed_message()),
        })
    }

    /// Returns the items of a repeated field of 64-bit numbers, whether it is packed or not.
    pub(super) fn fixed_numbers(self, number: u64, count_max: usize) -> Result<Vec<u64>> {
        let mut numbers = Vec::new();
        for field in self.select(number) {
            match field? {
                Field::Number(value) => numbers.push(value),
                Field::Bytes(bytes) => {
                    numbers.extend(bytes.as_chunks().0.iter().take(count_max + 1).copied().map(u64::from_le_bytes))
                }
            }
            if numbers.len() > count_max {
                return Err(error!(ProgramLimitExceeded, "a list has more than {count_max} numbers"));
            }
        }
        Ok(numbers)
    }

    /// Returns the items of a repeated field of varints, whether it is packed or not.
    pub(super) fn varints(self, number: u64, count_max: usize) -> Result<Vec<u64>> {
        let mut numbers = Vec::new();
        for field in self.select(number) {
            match field? {
                Field::Number(value) => numbers.push(value),
                Field::Bytes(bytes) => {
                    let mut packed = Self(bytes);
                    while !packed.0.is_empty() && numbers.len() <= count_max {
                        numbers.push(packed.read_varint().ok_or_else(malformed_message)?);
                    }
                }
            }
            if numbers.len() > count_max {
                return Err(error!(ProgramLimitExceeded, "a list has more than {count_max} numbers"));
            }
        }
        Ok(numbers)
    }

    /// Returns a field of the type `sint32`, or 0.
    pub(super) fn signed(self, number: u64) -> Result<i64> {
        Ok(decode_zigzag(self.number(number)?.unwrap_or(0) & u64::from(u32::MAX)))
    }

    /// Returns a field of the type `double`, or 0.
    pub(super) fn double(self, number: u64) -> Result<f64> {
        Ok(f64::from_bits(self.number(number)?.unwrap_or(0)))
    }

    pub(super) fn text(self, number: u64) -> Result<&'a str> {
        self.nested(number)?.to_text()
    }

    pub(super) fn to_text(self) -> Result<&'a str> {
        std::str::from_utf8(self.0).map_err(|_| error!(CharacterNotInRepertoire, "a name or label is not valid UTF-8"))
    }
}

/// Encodes a message.
pub(super) fn encode_message(fields: &[(u64, Field<'_>)]) -> Vec<u8> {
    let mut encoded = Vec::new();
    for (number, field) in fields {
        let (varints, bytes) = match *field {
            Field::Number(value) => ([number << 3, value], &[][..]),
            Field::Bytes(bytes) => ([number << 3 | 2, bytes.len() as u64], bytes),
        };
        varints.into_iter().for_each(|value| push_varint(&mut encoded, value));
        encoded.extend_from_slice(bytes);
    }
    encoded
}

pub(super) fn push_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Starts a field whose `length` bytes follow.
pub(super) fn push_field_start(out: &mut Vec<u8>, number: u64, length: usize) {
    push_varint(out, number << 3 | 2);
    push_varint(out, length as u64);
}

pub(super) const fn decode_zigzag(value: u64) -> i64 {
    (value >> 1).cast_signed() ^ -(value & 1).cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_field_is_an_error() {
        for field in [(1, Field::Number(u64::MAX)), (300, Field::Bytes(&[7; 200]))] {
            let encoded = encode_message(&[field]);
            assert_eq!(Message(&encoded).collect::<Vec<_>>(), [Ok(field)]);
            for length in 1..encoded.len() {
                assert_eq!(Message(&encoded[..length]).collect::<Vec<_>>(), [Err(malformed_message())]);
            }
        }
    }
}
