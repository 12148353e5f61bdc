//! Detects the character encoding of a file, and rejects files that are not text.

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};
use model::{Result, error, fail};

use super::options::{AskedOption, Choice, Question};

/// The first bytes of file formats that are often mistaken for CSV.
const SIGNATURES: [(&[u8], &str); 6] = [
    (b"PK\x03\x04", "a ZIP archive or an Excel workbook"),
    (b"\xd0\xcf\x11\xe0", "an Excel workbook"),
    (b"PAR1\x15", "a Parquet file"),
    (b"%PDF-", "a PDF document"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd"),
    (b"[{", "JSON"),
];

/// The encodings to offer for a file that is neither Unicode nor Western European.
const LEGACY_ENCODINGS: [&str; 7] =
    ["windows-1252", "windows-1250", "windows-1251", "gbk", "big5", "shift_jis", "euc-kr"];

/// Returns the encoding of the file that starts with `sample`. A byte order mark overrides the `given` name.
pub(super) fn detect_encoding(sample: &[u8], given: Option<&str>) -> Result<&'static Encoding> {
    if let Some((_, format)) = SIGNATURES.iter().find(|(signature, _)| sample.starts_with(signature)) {
        let hint = if sample.starts_with(b"PAR1") {
            "Use marigraph import --format parquet."
        } else {
            "Save or unpack it as CSV."
        };
        return Err(error!(BadCopyFileFormat, "the file is {format}, not CSV").with_hint(hint));
    }
    let encoding = match (Encoding::for_bom(sample), given) {
        (Some((encoding, _)), _) => encoding,
        (None, Some(name)) => Encoding::for_label_no_replacement(name.as_bytes())
            .ok_or_else(|| error!(InvalidParameterValue, "unknown encoding \"{name}\""))?,
        (None, None) => infer_encoding(sample),
    };
    let start = encoding.decode(&sample[..sample.len().min(4096)]).0;
    let controls = start.bytes().filter(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace()).count();
    if controls > 2 + start.len() / 25 {
        fail!(
            BadCopyFileFormat,
            "the file is not text: it starts with \"{}\"",
            sample[..sample.len().min(12)].escape_ascii()
        );
    }
    Ok(encoding)
}

fn infer_encoding(sample: &[u8]) -> &'static Encoding {
    let has_zeros_at =
        |offset| sample.iter().skip(offset).step_by(2).filter(|byte| **byte == 0).count() > sample.len() / 4;
    // A few damaged lines do not change the encoding of the others. The sample may end inside a character.
    let mut valid = 0;
    let mut invalid = 0;
    for line in sample.split_inclusive(|byte| matches!(byte, b'\n' | b'\r')).filter(|line| !line.is_ascii()) {
        match std::str::from_utf8(line) {
            Ok(_) => valid += 1,
            Err(fault) => invalid += usize::from(fault.error_len().is_some() || sample.len() < super::SAMPLE_BYTES),
        }
    }
    match (has_zeros_at(0), has_zeros_at(1)) {
        (true, false) => UTF_16BE,
        (false, true) => UTF_16LE,
        _ if invalid > valid => WINDOWS_1252,
        _ => UTF_8,
    }
}

/// Asks for the encoding if the text is implausible as Windows-1252, where accented letters seldom come in threes.
pub(super) fn ask_encoding(sample: &[u8]) -> Option<Question> {
    let is_implausible =
        |word: &&[u8]| word.windows(4).any(|run| run.iter().filter(|byte| !byte.is_ascii()).count() >= 3);
    let word = sample.split(|byte| b",;\t\r\n\"".contains(byte)).find(is_implausible)?;
    let choices = LEGACY_ENCODINGS.into_iter().filter_map(|value| {
        let text = Encoding::for_label(value.as_bytes())?.decode_without_bom_handling_and_without_replacement(word)?;
        Some(Choice { value, label: format!("{value} ({:?})", syntax::parser::excerpt(&text)) })
    });
    let message = "the file is not UTF-8, and its encoding is ambiguous".to_owned();
    Some(Question { option: AskedOption::Encoding, message, choices: choices.collect() })
}
