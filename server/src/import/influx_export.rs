//! Reads the sections of a file from `influx_inspect export`: its DDL, and a context for each retention policy.

use std::collections::BTreeSet;

/// Longer lines are not the comments that start a section.
const HEADING_BYTES_MAX: usize = 1024;

/// Empties the lines of the DDL and of unwanted contexts. The other lines keep their numbers.
#[derive(Default)]
pub(super) struct ExportFilter {
    chosen_context: Option<String>,
    database: String,
    /// The present context as `database/policy`.
    context: Option<String>,
    is_in_ddl: bool,
    /// The beginning of the present line.
    line: Vec<u8>,
    pub(super) has_ddl: bool,
    /// The contexts that have points.
    pub(super) contexts: BTreeSet<String>,
}

impl ExportFilter {
    pub(super) fn new(context: Option<&String>) -> Self {
        Self { chosen_context: context.filter(|context| *context != "all").cloned(), ..Self::default() }
    }

    /// Appends what remains of the next block to `out`.
    pub(super) fn append(&mut self, block: &[u8], out: &mut Vec<u8>) {
        for part in block.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(&part[..part.len().min(HEADING_BYTES_MAX - self.line.len())]);
            let is_point = self.line.trim_ascii_start().first().is_some_and(|first| *first != b'#');
            if let Some(context) = self.context.as_ref().filter(|context| is_point && !self.contexts.contains(*context))
            {
                self.contexts.insert(context.clone());
            }
            let is_statement = self.is_in_ddl && self.line.iter().zip(b"CREATE ").all(|(a, b)| a == b);
            let is_complete = part.ends_with(b"\n");
            match is_statement || (self.chosen_context.is_some() && self.chosen_context != self.context) {
                true => out.extend(is_complete.then_some(b'\n')),
                false => out.extend_from_slice(part),
            }
            if is_complete {
                self.read_heading();
                self.line.clear();
            }
        }
    }

    fn read_heading(&mut self) {
        let Some(heading) = self.line.strip_prefix(super::records::UTF8_BOM).unwrap_or(&self.line).strip_prefix(b"#")
        else {
            return;
        };
        let heading = String::from_utf8_lossy(heading.trim_ascii());
        match heading.split_once(':').unwrap_or((&heading, "")) {
            ("DDL", "") => (self.is_in_ddl, self.has_ddl) = (true, true),
            ("DML", "") => self.is_in_ddl = false,
            ("CONTEXT-DATABASE", name) => {
                (self.database, self.context) = (name.trim().to_owned(), Some(name.trim().to_owned()))
            }
            ("CONTEXT-RETENTION-POLICY", name) => self.context = Some(format!("{}/{}", self.database, name.trim())),
            _ => {}
        }
    }
}
