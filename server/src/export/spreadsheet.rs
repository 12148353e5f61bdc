//! Rewrites CSV so that a spreadsheet does not evaluate text as a formula.

use model::Result;

use crate::import::RecordReader;

/// Appends one record, with an apostrophe before each field that starts like a formula and is not a number.
pub(super) fn append_record(record: &[u8], out: &mut Vec<u8>) -> Result<()> {
    RecordReader::new(encoding_rs::UTF_8, 1).feed(record, true, |record| {
        let fields = (0..record.width()).map(|index| {
            let text = record.field(index);
            if !record.is_quoted(index) && (text.is_empty() || text.parse::<f64>().is_ok()) {
                return text.to_owned();
            }
            let is_formula = text.trim_start_matches(' ').starts_with(['=', '+', '-', '@', '\t', '\r', '\n']);
            // Quotes also protect against a spreadsheet that splits at semicolons.
            format!("\"{}{}\"", if is_formula { "'" } else { "" }, text.replace('"', "\"\""))
        });
        out.extend(fields.collect::<Vec<_>>().join(",").bytes().chain(*b"\n"));
        Ok(())
    })
}
