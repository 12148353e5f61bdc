//! Checks that the text and CSV parsers of COPY find the same fields wherever their input is cut.
#![no_main]

#[path = "../../sql/src/copy/csv.rs"]
mod csv;
#[path = "../../sql/src/copy/framing.rs"]
mod framing;
#[path = "../../sql/src/copy/text.rs"]
mod text;

use framing::{Framing, LineEnd};
use model::{Error, Result};

/// Records the fields instead of converting them, which the target `values` covers.
#[derive(Debug, Default, PartialEq)]
struct CopyRows {
    line: u64,
    fields: Vec<(usize, Option<Vec<u8>>)>,
}

impl CopyRows {
    fn put_field(&mut self, index: usize, value: Option<&[u8]>, _line: &[u8]) -> Result<()> {
        self.fields.push((index, value.map(<[u8]>::to_vec)));
        Ok(())
    }

    fn put_text(&mut self, index: usize, value: Option<&str>, line: &[u8]) -> Result<()> {
        self.put_field(index, value.map(str::as_bytes), line)
    }

    fn read_header(&mut self, line: &[u8]) -> Result<()> {
        self.put_field(usize::MAX, Some(line), line)
    }

    fn begin_row(&self) {}

    fn end_row(&self, _fields: usize, _line: &[u8]) -> Result<()> {
        Ok(())
    }

    fn skip_row(&self, error: Error) -> Result<()> {
        Err(error)
    }

    fn add_line_context(&self, error: Error, _line: &[u8]) -> Error {
        error
    }

    fn allows_fast_numbers(&self, _delimiter: u8, _null: &[u8]) -> bool {
        false
    }

    fn parse_number(&self, _index: usize, _rest: &[u8], _delimiter: u8) -> Option<usize> {
        None
    }

    fn plain_line<'a>(&self, _line: &'a [u8]) -> Option<&'a str> {
        None
    }
}

fn parse(options: u8, data: &[u8], cut: usize) -> Option<CopyRows> {
    let mut rows = CopyRows::default();
let mut framing = Framing::default();
let mut used = 0;
    let delimiter = b',';
let null = b"N";
let header = options & 1 == 1;
    let csv =
        csv::CsvOptions { delimiter, null, header, quote: b'"', escape: if options & 2 == 0 { b'"' } else { b'\\' } };
    let text = text::TextOptions { delimiter, null, header };
    for (end, is_last) in [(cut.min(data.len()), false), (data.len(), true)] {
        used += match options & 4 {
            _ if framing.ended => break,
            0 => csv::parse_rows(&mut rows, &mut framing, &csv, &data[used..end], is_last).ok()?,
            _ => text::parse_rows(&mut rows, &mut framing, &text, &data[used..end], is_last).ok()?,
        };
    }
    Some(rows)
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    if let [options, cut, data @ ..] = input {
        assert_eq!(parse(*options, data, 0), parse(*options, data, usize::from(*cut)));
    }
});
