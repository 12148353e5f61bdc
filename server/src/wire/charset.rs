//! Converts text between the `client_encoding` and UTF-8, which the server uses internally.
//!
//! All text in the protocol is converted: strings in messages, values in text format, values of text types in binary
//! format, and COPY data. A character that the target encoding lacks is an error in data. In errors, notices and column
//! names it becomes `?`.

use std::borrow::Cow;

use bytes::{Buf, BufMut, BytesMut};
use model::{Result, error, fail};
use syntax::pgtype::PgType;

/// The text encoding of a client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Charset {
    /// UTF8, and SQL_ASCII, which passes bytes through unchanged.
    #[default]
    Utf8,
    /// LATIN1, in which each byte is the character with that code point.
    Latin1,
    /// WIN1252, which differs from LATIN1 only for the bytes 0x80 to 0x9F.
    Win1252,
}

/// The characters for the WIN1252 bytes from 0x80 on. NUL marks an undefined byte.
const WIN1252_CHARS: [char; 32] = [
    '€', '\0', '‚', 'ƒ', '„', '…', '†', '‡', 'ˆ', '‰', 'Š', '‹', 'Œ', '\0', 'Ž', '\0', '\0', '‘', '’', '“', '”', '•',
    '–', '—', '˜', '™', 'š', '›', 'œ', '\0', 'ž', 'Ÿ',
];

/// The kind of content of a value in a row, which determines how its encoding is converted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueKind {
    Text,
    /// A non-text value in binary format, such as a number.
    Bytes,
    /// An array of strings in binary format.
    TextArray,
}

impl ValueKind {
    /// Classifies a value by its type and format.
    pub(crate) fn classify(pg_type: PgType, binary: bool) -> Self {
        let is_text = |oid: u32| {
            let texts = [PgType::TEXT, PgType::VARCHAR, PgType::BPCHAR, PgType::NAME, PgType::JSON, PgType::JSONB];
            oid == PgType::UNKNOWN.oid || texts.iter().any(|pg_type| pg_type.oid == oid)
        };
        match pg_type {
            _ if !binary || is_text(pg_type.oid) => Self::Text,
            array if is_text(array.element) => Self::TextArray,
            _ => Self::Bytes,
        }
    }
}

impl Charset {
    /// Returns the encoding for a value of `client_encoding`. Any other name means UTF-8.
    pub(crate) fn from_name(name: &str) -> Self {
        match name {
            "LATIN1" => Self::Latin1,
            "WIN1252" => Self::Win1252,
            _ => Self::Utf8,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Utf8 => "UTF8",
            Self::Latin1 => "LATIN1",
            Self::Win1252 => "WIN1252",
        }
    }

    fn decode_byte(self, byte: u8) -> Option<char> {
        match byte.checked_sub(0x80).and_then(|at| WIN1252_CHARS.get(usize::from(at))) {
            Some(character) if self == Self::Win1252 => Some(*character).filter(|character| *character != '\0'),
            _ => Some(char::from(byte)),
        }
    }

    fn encode_char(self, character: char) -> Option<u8> {
        let windows = || {
            WIN1252_CHARS
                .iter()
                .position(|candidate| *candidate == character && *candidate != '\0')
                .map(|at| 0x80 + at as u8)
        };
        match u8::try_from(u32::from(character)) {
            Ok(0x80..=0x9f) if self == Self::Win1252 => None,
            Ok(byte) => Some(byte),
            Err(_) if self == Self::Win1252 => windows(),
            Err(_) => None,
        }
    }

    /// Converts client text to UTF-8. Text from a UTF-8 client is returned without validation.
    ///
    /// # Errors
    ///
    /// 22P05 for a byte that is undefined in the encoding.
    pub(crate) fn decode(self, bytes: &[u8]) -> Result<Cow<'_, [u8]>> {
        if self == Self::Utf8 || bytes.is_ascii() {
            return Ok(Cow::Borrowed(bytes));
        }
        let mut text = String::with_capacity(bytes.len() + bytes.len() / 8);
        for byte in bytes {
            match self.decode_byte(*byte) {
                Some(character) => text.push(character),
                None => fail!(
                    UntranslatableCharacter,
                    "character with byte sequence 0x{byte:02x} in encoding \"{}\" has no equivalent in \
                     encoding \"UTF8\"",
                    self.name()
                ),
            }
        }
        Ok(Cow::Owned(text.into_bytes()))
    }

    /// Converts UTF-8 to the client's encoding and appends it. A character that the encoding lacks is replaced by
    /// `instead`, or is an error if that is `None`.
    fn encode(self, text: &[u8], instead: Option<u8>, out: &mut BytesMut) -> Result<()> {
        for chunk in text.utf8_chunks() {
            for character in chunk.valid().chars() {
                let Some(byte) = self.encode_char(character).or(instead) else {
                    let bytes: Vec<String> =
                        character.to_string().bytes().map(|byte| format!("0x{byte:02x}")).collect();
                    fail!(
                        UntranslatableCharacter,
                        "character with byte sequence {} in encoding \"UTF8\" has no equivalent in encoding \"{}\"",
                        bytes.join(" "),
                        self.name()
                    );
                };
                out.put_u8(byte);
            }
            // Only a value that is not text contains invalid UTF-8.
            out.put_slice(chunk.invalid());
        }
        Ok(())
    }

    /// Converts the text in `out` from offset `at` on to the client's encoding.
    ///
    /// # Errors
    ///
    /// 22P05 for a character that the encoding lacks. The text is then removed from `out`.
    pub(crate) fn convert_text(self, out: &mut BytesMut, at: usize) -> Result<()> {
        self.rewrite(out, at, |text, out| self.encode(text, None, out))
    }

    /// Converts the text values of the binary COPY row at `out[at..]` to the client's encoding, in place. The row
    /// consists of a field count, then the length and value of each field.
    ///
    /// # Errors
    ///
    /// The same errors as [`Charset::convert_text`].
    pub(crate) fn convert_fields(self, out: &mut BytesMut, at: usize, values: &[ValueKind]) -> Result<()> {
        self.rewrite(out, at, |row, out| self.put_fields(row, values, out))
    }

    /// Converts the text values of the DataRow messages at `out[at..]` from UTF-8 to the client's encoding, in place.
    ///
    /// # Errors
    ///
    /// The same errors as [`Charset::convert_text`].
    pub(crate) fn convert_data_rows(self, out: &mut BytesMut, at: usize, values: &[ValueKind]) -> Result<()> {
        self.rewrite(out, at, |mut rows, out| {
            while rows.has_remaining() {
                let kind = rows.get_u8();
                let length = rows.get_u32() as usize - 4;
                put_frame(kind, out, |out| self.put_fields(&rows[..length], values, out))?;
                rows.advance(length);
            }
            Ok(())
        })
    }

    /// Converts the protocol message at `out[at..]` from UTF-8 to the client's encoding, in place. This affects column
    /// names, errors, notices, command tags and settings.
    pub(crate) fn convert_message(self, out: &mut BytesMut, at: usize) {
        let result = self.rewrite(out, at, |message, out| {
            let kind = message[0];
            let body = &message[5..];
            put_frame(kind, out, |out| match kind {
                b'E' | b'N' | b'S' | b'C' => self.encode(body, Some(b'?'), out),
                b'A' => {
                    out.put_slice(&body[..4]);
                    self.encode(&body[4..], Some(b'?'), out)
                }
                b'T' => {
                    out.put_slice(&body[..2]);
                    let mut rest = &body[2..];
                    while let Some(end) = memchr::memchr(0, rest) {
                        self.encode(&rest[..end], Some(b'?'), out)?;
                        // Copy the NUL, and the 18 bytes that describe the column's origin and type.
                        out.put_slice(&rest[end..end + 19]);
                        rest = &rest[end + 19..];
                    }
                    Ok(())
                }
                _ => {
                    out.put_slice(body);
                    Ok(())
                }
            })
        });
        debug_assert!(result.is_ok(), "a conversion with a replacement character cannot fail");
    }

    fn put_fields(self, mut row: &[u8], values: &[ValueKind], out: &mut BytesMut) -> Result<()> {
        out.put_u16(row.get_u16());
        for value in values {
            let length = row.get_i32();
            let Ok(length) = usize::try_from(length) else {
                out.put_i32(length);
                continue;
            };
            let at = out.len();
            out.put_i32(0);
            match value {
                ValueKind::Text => self.encode(&row[..length], None, out)?,
                ValueKind::Bytes => out.put_slice(&row[..length]),
                ValueKind::TextArray => return Err(text_arrays_unsupported()),
            }
            row.advance(length);
            let written = (out.len() - at - 4) as u32;
            out[at..at + 4].copy_from_slice(&written.to_be_bytes());
        }
        Ok(())
    }

    /// Replaces `out[at..]` with what `convert` makes of it. Does nothing if the client uses UTF-8 or all bytes are
    /// ASCII.
    fn rewrite(
        self,
        out: &mut BytesMut,
        at: usize,
        convert: impl FnOnce(&[u8], &mut BytesMut) -> Result<()>,
    ) -> Result<()> {
        if self == Self::Utf8 || out[at..].is_ascii() {
            return Ok(());
        }
        let old = out[at..].to_vec();
        out.truncate(at);
        convert(&old, out).inspect_err(|_| out.truncate(at))
    }
}

/// Returns the error for text arrays in binary format, whose encoding cannot be converted.
pub(crate) fn text_arrays_unsupported() -> model::Error {
    error!(FeatureNotSupported, "text arrays in binary format require client_encoding UTF8")
        .with_hint("Use text format, or SET client_encoding = 'UTF8'.")
}

/// Appends a message of type `kind` with the output of `body`, and fills in its length.
fn put_frame(kind: u8, out: &mut BytesMut, body: impl FnOnce(&mut BytesMut) -> Result<()>) -> Result<()> {
    let at = out.len();
    out.put_u8(kind);
    out.put_u32(0);
    body(out)?;
    let length = (out.len() - at - 1) as u32;
    out[at + 1..at + 5].copy_from_slice(&length.to_be_bytes());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SINGLE_BYTE_CHARSETS: [Charset; 2] = [Charset::Latin1, Charset::Win1252];

    #[test]
    fn every_byte_round_trips() {
        for charset in SINGLE_BYTE_CHARSETS {
            for byte in 0..=u8::MAX {
                match charset.decode(&[byte]) {
                    Ok(text) => {
                        let mut out = BytesMut::from(&text[..]);
                        charset.convert_text(&mut out, 0).unwrap();
                        assert_eq!(out[..], [byte], "{charset:?}");
                    }
                    Err(error) => {
                        assert!(
                            charset == Charset::Win1252 && [0x81, 0x8d, 0x8f, 0x90, 0x9d].contains(&byte),
                            "{error}"
                        );
                    }
                }
            }
        }
    }

    #[test]
    fn unmappable_character_fails_without_output() {
        let mut out = BytesMut::from("begun 5 €".as_bytes());
        let error = Charset::Latin1.convert_text(&mut out, 6).unwrap_err();
        assert_eq!((error.state().code(), &out[..]), ("22P05", &b"begun "[..]));
        assert_eq!(
            error.fields().message,
            "character with byte sequence 0xe2 0x82 0xac in encoding \"UTF8\" has no equivalent in encoding \"LATIN1\""
        );
        out.put_slice("5 €".as_bytes());
        Charset::Win1252.convert_text(&mut out, 0).unwrap();
        assert_eq!(out[..], *b"begun 5 \x80");
    }

    #[test]
    fn converted_rows_keep_valid_framing() {
        let row = |values: &[Option<&[u8]>]| {
            let mut body = BytesMut::new();
            body.put_u16(values.len() as u16);
            for value in values {
                body.put_i32(value.map_or(-1, |value| value.len() as i32));
                body.put_slice(value.unwrap_or_default());
            }
            let mut message = BytesMut::from(&b"D"[..]);
            message.put_u32(body.len() as u32 + 4);
            message.put_slice(&body);
            message
        };
        let kinds = [ValueKind::Text, ValueKind::Bytes, ValueKind::Text];
        let mut out = row(&[Some("für".as_bytes()), Some(&[0xc3, 0xbc]), None]);
        out.extend_from_slice(&row(&[Some(b"x"), None, Some("é".as_bytes())]));
        Charset::Latin1.convert_data_rows(&mut out, 0, &kinds).unwrap();
        let mut expected = row(&[Some(b"f\xfcr"), Some(&[0xc3, 0xbc]), None]);
        expected.extend_from_slice(&row(&[Some(b"x"), None, Some(b"\xe9")]));
        assert_eq!(out, expected);
    }
}
