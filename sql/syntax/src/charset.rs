//! Validates UTF-8, which the server uses internally, and converts text between it and the `client_encoding`.
//!
//! All text in the protocol is converted: strings in messages, values in text format, values of text types in binary
//! format, and COPY data. A character that the target encoding lacks is an error in data. In errors, notices and column
//! names it becomes `?`.

use std::borrow::Cow;

use bytes::{Buf, BufMut, BytesMut};
use encoding_rs::WINDOWS_1252;
use model::{Error, Result, error, fail};

use crate::pgtype::PgType;

/// The text encoding of a client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Charset {
    /// UTF8, and SQL_ASCII, which passes bytes through unchanged.
    #[default]
    Utf8,
    /// LATIN1, in which each byte is the character with that code point.
    Latin1,
    /// WIN1252, which differs from LATIN1 only for the bytes 0x80 to 0x9F.
    Win1252,
}

/// Returns `bytes` as text. Fails with 22021 if they are not UTF-8.
#[inline]
pub fn check_utf8(bytes: &[u8]) -> Result<&str> {
    str::from_utf8(bytes).map_err(|fault| invalid_byte(bytes[fault.valid_up_to()]))
}

/// Returns `text`. Fails with 22021 if it has a NUL, which no text value may contain.
#[inline]
pub fn reject_nul(text: &str) -> Result<&str> {
    if text.contains('\0') { Err(invalid_byte(0)) } else { Ok(text) }
}

/// Returns the error for a byte that cannot be part of a text.
#[cold]
pub fn invalid_byte(byte: u8) -> Error {
    error!(CharacterNotInRepertoire, "invalid byte sequence for encoding \"UTF8\": 0x{byte:02x}")
}

/// The kind of content of a value in a row, which determines how its encoding is converted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueKind {
    /// A value in text format, or a string in binary format.
    Text,
    /// A non-text value in binary format, such as a number.
    Bytes,
    /// An array of strings in binary format.
    TextArray,
}

impl ValueKind {
    /// Classifies a value by its type and format.
    pub fn classify(pg_type: PgType, binary: bool) -> Self {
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
    pub fn from_name(name: &str) -> Self {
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

    fn encode_char(self, character: char) -> Option<u8> {
        if self != Self::Win1252 || character.is_ascii() {
            return u8::try_from(character).ok();
        }
        let mut utf8 = [0; 4];
        let (bytes, _, is_missing) = WINDOWS_1252.encode(character.encode_utf8(&mut utf8));
        (!is_missing && !character.is_control()).then(|| bytes[0])
    }

    /// Converts client text to UTF-8. Text from a UTF-8 client is returned without validation.
    ///
    /// # Errors
    ///
    /// 22P05 for a byte that is undefined in the encoding.
    pub fn decode(self, bytes: &[u8]) -> Result<Cow<'_, [u8]>> {
        if self == Self::Utf8 || bytes.is_ascii() {
            return Ok(Cow::Borrowed(bytes));
        }
        if self == Self::Latin1 {
            return Ok(Cow::Owned(encoding_rs::mem::decode_latin1(bytes).into_owned().into_bytes()));
        }
        let text = WINDOWS_1252.decode_without_bom_handling(bytes).0.into_owned();
        // The library reads each undefined byte as the control character with its number.
        if let Some(undefined) = text.chars().find(|character| character.is_control() && !character.is_ascii()) {
            fail!(
                UntranslatableCharacter,
                "character with byte sequence {:#04x} in encoding \"WIN1252\" has no equivalent in encoding \"UTF8\"",
                u32::from(undefined)
            );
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
    pub fn convert_text(self, out: &mut BytesMut, at: usize) -> Result<()> {
        self.rewrite(out, at, |text, out| self.encode(text, None, out))
    }

    /// Converts the text values of the binary COPY row at `out[at..]` to the client's encoding, in place. The row
    /// consists of a field count, then the length and value of each field.
    ///
    /// # Errors
    ///
    /// The same errors as [`Charset::convert_text`].
    pub fn convert_fields(self, out: &mut BytesMut, at: usize, values: &[ValueKind]) -> Result<()> {
        self.rewrite(out, at, |row, out| self.put_fields(row, values, out))
    }

    /// Converts the text values of the DataRow messages at `out[at..]` from UTF-8 to the client's encoding, in place.
    ///
    /// # Errors
    ///
    /// The same errors as [`Charset::convert_text`].
    pub fn convert_data_rows(self, out: &mut BytesMut, at: usize, values: &[ValueKind]) -> Result<()> {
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
    pub fn convert_message(self, out: &mut BytesMut, at: usize) {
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
pub fn text_arrays_unsupported() -> Error {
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
