//! Sends the valid rows of checked CSV files to the server, and their invalid lines to the error file.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;

use model::Result;

use super::convert::{RowConverter, prefix_error};
use super::plan::ImportPlan;
use super::records::UTF8_BOM;
use super::resume::Checkpoint;
use super::source::{InputFile, file_error};
use crate::client::transfer::TransferSession;

/// Loads CSV files over one connection.
pub(super) struct CsvLoader {
    pub(super) session: TransferSession,
    /// The number of input bytes after which a COPY is completed and the next one begins.
    pub(super) chunk_bytes: usize,
    /// The number of invalid lines that the check has reported and that are still to come. Any further one is an error:
    /// the file has changed, or a row has expired since.
    pub(super) invalid_lines: u64,
}

impl CsvLoader {
    /// Sends the rows after the checkpoint, and returns their number.
    pub(super) async fn load_file(
        &mut self,
        file: &InputFile,
        plan: &ImportPlan,
        checkpoint: &mut Checkpoint,
    ) -> Result<u64> {
        let mut blocks = file.read_blocks("importing")?;
        let mut reader = plan.layout.read_rows();
        let mut converter = RowConverter::new(plan)?;
        let statement = plan.format_copy();
        let mut rows = 0;
        let mut chunk_bytes = 0;
        let mut last_line = checkpoint.confirmed_line;

        let mut copy = self.session.begin_copy(&statement).await?;
        while let Some((block, is_last)) = blocks.next_block()? {
            let mut data = Vec::with_capacity(block.len());
            reader.feed(block, is_last, |record| {
                if record.line > last_line {
                    last_line = record.line;
                    match converter.convert(record) {
                        Ok(true) => converter.write_row(&mut data),
                        Ok(false) => {}
                        Err(_) if self.invalid_lines > 0 => self.invalid_lines -= 1,
                        Err(error) => return Err(prefix_error(&format!("line {last_line}"), &error)),
                    }
                } else if plan.orders_repeated_hours {
                    // The rows that are already stored show which pass of an hour comes next.
                    let _ = converter.convert(record);
                }
                Ok(())
            })?;

            copy.send(data).await?;
            chunk_bytes += block.len();
            if chunk_bytes >= self.chunk_bytes && !is_last && last_line > checkpoint.confirmed_line {
                rows += copy.finish().await?;
                checkpoint.save(last_line);
                (copy, chunk_bytes) = (self.session.begin_copy(&statement).await?, 0);
            }
        }
        Ok(rows + copy.finish().await?)
    }
}

/// Writes the invalid lines to `path` under their header, so that they can be corrected and imported.
pub(super) fn write_error_file(path: &Path, files: &[InputFile], plans: &[ImportPlan]) -> Result<()> {
    let failed = |fault| file_error("write", path, &fault);
    let mut out = BufWriter::new(File::create(path).map_err(failed)?);
    if plans.iter().any(|plan| plan.layout.encoding != encoding_rs::UTF_8) {
        out.write_all(UTF8_BOM).map_err(failed)?;
    }
    let mut last_header = &[][..];
    for (file, plan) in files.iter().zip(plans) {
        let mut converter = RowConverter::new(plan)?;
        let header = plan.layout.header.as_ref().map_or(&[][..], |header| &header.raw);
        file.visit_records("collecting the invalid lines of", &plan.layout, |record| {
            if converter.convert(record).is_ok() {
                return Ok(());
            }
            let header = if std::mem::replace(&mut last_header, header) == header { &[] } else { header };
            let ending = if matches!(record.raw.last(), Some(b'\n' | b'\r')) { "" } else { "\n" };
            out.write_all(&[header, &record.raw, ending.as_bytes()].concat()).map_err(failed)
        })?;
    }
    out.flush().map_err(failed)
}
