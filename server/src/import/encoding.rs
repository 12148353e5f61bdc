//! Turns the bytes of a file into text. The encoding is that of its byte order mark, or the given one, or UTF-8.

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use model::{Result, error};

use super::options::{AskedOption, Choice, ImportOptions, Question};

/// The first bytes of file formats that are often mistaken for CSV.
const SIGNATURES: [(&[u8], &str); 6] = [
    (b"PK\x03\x04", "a ZIP archive or an Excel workbook"),
    (b"\xd0\xcf\x11\xe0", "an Excel workbook"),
    (b"PAR1\x15", "a Parquet file"),
    (b"%PDF-", "a PDF document"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd"),
    (b"[{", "JSON"),
];

/// The encodings to offer for a text that is not UTF-8.
const LEGACY_ENCODINGS: [&str; 7] =
    ["windows-1252", "windows-1250", "windows-1251", "gbk", "big5", "shift_jis", "euc-kr"];
/// The encodings to offer for a file with NULs.
const WIDE_ENCODINGS: [&str; 2] = ["utf-16le", "utf-16be"];
/// The number of bytes that are shown of a file with NULs.
const WIDE_EXAMPLE_BYTES: usize = 32;

fn find_other_format(sample: &[u8]) -> Option<&'static str> {
    SIGNATURES.iter().find(|(signature, _)| sample.starts_with(signature)).map(|(_, format)| *format)
}

/// Returns the encoding of the file that starts with `sample`. A byte order mark overrides the `given` name.
pub(super) fn choose_encoding(sample: &[u8], given: Option<&str>) -> Result<&'static Encoding> {
    if let Some(format) = find_other_format(sample) {
        let hint = if sample.starts_with(b"PAR1") {
            "Use marigraph import --format parquet."
        } else {
            "Save or unpack it as CSV."
        };
        return Err(error!(BadCopyFileFormat, "the file is {format}, not CSV").with_hint(hint));
    }
    match (Encoding::for_bom(sample), given) {
        (Some((encoding, _)), _) => Ok(encoding),
        (None, Some(name)) => Encoding::for_label_no_replacement(name.as_bytes())
            .ok_or_else(|| error!(InvalidParameterValue, "unknown encoding \"{name}\"")),
        (None, None) => Ok(UTF_8),
    }
}

/// Asks for the encoding if nothing states one, and `sample` has a NUL or is not UTF-8.
pub(crate) fn ask_encoding(sample: &[u8], options: &ImportOptions) -> Option<Question> {
    let is_stated = options.exact || options.encoding.is_some() || Encoding::for_bom(sample).is_some();
    if is_stated || find_other_format(sample).is_some() {
        return None;
    }
    let (at, problem, example, encodings) = if let Some(at) = memchr::memchr(0, sample) {
        let start = &sample[..sample.len().min(WIDE_EXAMPLE_BYTES) / 2 * 2];
        (at, "has a NUL byte, so the file is UTF-16, damaged or not text", start, &WIDE_ENCODINGS[..])
    } else {
        // The sample may end inside a character.
        let fault = str::from_utf8(sample).err();
        let at = fault.filter(|fault| fault.error_len().is_some() || sample.len() < super::SAMPLE_BYTES)?.valid_up_to();
        let is_separator = |byte: &u8| b",;\t\r\n\"".contains(byte);
        let start = sample[..at].iter().rposition(is_separator).map_or(0, |before| before + 1);
        (at, "is not valid UTF-8", sample[start..].split(is_separator).next()?, &LEGACY_ENCODINGS[..])
    };
    let readings = encodings.iter().filter_map(|name| {
        let encoding = Encoding::for_label(name.as_bytes())?;
        let text = encoding.decode_without_bom_handling_and_without_replacement(example)?;
        Some(Choice::new(*name, format!("{name} ({:?})", syntax::parser::excerpt(&text))))
    });
    let choices = readings.chain([Choice::new("utf-8", "utf-8, in which such lines are invalid")]).collect();
    let line = 1 + memchr::memchr_iter(b'\n', &sample[..at]).count();
    Some(Question { option: AskedOption::Encoding, message: format!("line {line} {problem}"), choices })
}

/// Appends `block` to `out` as UTF-8, and returns whether it was valid. An invalid sequence stays invalid in `out`.
pub(crate) fn decode_block(decoder: &mut Decoder, mut block: &[u8], is_last: bool, out: &mut Vec<u8>) -> bool {
    let mut end = out.len();
    let mut is_valid = true;
    loop {
        let room = decoder.max_utf8_buffer_length_without_replacement(block.len()).expect("a block is small");
        out.resize(out.len().max(end + room + 1), 0);
        let (result, read, written) = decoder.decode_to_utf8_without_replacement(block, &mut out[end..], is_last);
        end += written;
        if result == DecoderResult::InputEmpty {
            out.truncate(end);
            return is_valid;
        }
        // No UTF-8 text has this byte.
        out[end] = 0xff;
        (block, end, is_valid) = (&block[read..], end + 1, false);
    }
}
