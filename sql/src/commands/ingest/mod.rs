//! Schemaless writes: stores points, and creates the tables, tags and columns that they name.
//!
//! Input is written in rounds. A [`stage::PointStage`] converts points to rows against a draft of each table. The
//! [`PointWriter`] writes the rows if no draft differs from the catalog. Otherwise it commits the drafts, or notes why
//! it cannot, and repeats the round. Only the points that depend on a refused table or column are then rejected.
//!
//! Start reading at [`PointWriter::write`].

mod convert;
mod lines;
mod schema;
mod siblings;
mod stage;
mod table;
mod table_names;
mod writer;

use model::{Error, SqlState};
use syntax::points::{Point, quote_input};

pub use crate::statement::ingest::memory::IngestPermit;
pub use lines::LineWriter;
pub use table_names::Dots;
pub use writer::PointWriter;

/// The number of rejected points whose reasons are reported.
const REPORTED_ERRORS_MAX: usize = 1000;

/// The destination and the options of a schemaless write.
#[derive(Clone, Default)]
pub struct IngestOptions {
    /// The name of the database.
    pub database: String,
    /// The tag whose value names the child table.
    pub table_name_key: Option<String>,
    /// Whether new columns for integers get the type DOUBLE.
    pub integers_as_double: bool,
    /// The treatment of dots in the names of tables.
    pub dots: Dots,
}

/// The outcome of a schemaless write so far.
#[derive(Debug, Default)]
pub struct IngestReport {
    /// The number of points that were stored.
    pub written: u64,
    /// The number of points that were rejected.
    pub rejected: u64,
    /// The number of OTLP data points with a rejected sample.
    pub rejected_data_points: u64,
    /// The first and the last of them. A data point can span several rounds.
    rejected_span: Option<(u64, u64)>,
    /// The number of points that were rejected for lack of a privilege.
    pub denied: u64,
    /// The number of stored points whose time had more digits than the database keeps.
    pub truncated_times: u64,
    /// The numbers of the first rejected points, with the reasons.
    pub errors: Vec<(u64, Error)>,
    /// The measurement of each of those points, within one round.
    measurements: Vec<String>,
}

impl IngestReport {
    fn reject(&mut self, point: &Point<'_>, error: Error) {
        self.rejected += 1;
        self.add_rejected_data_points(1, (point.data_point, point.data_point));
        self.denied += u64::from(error.state() == SqlState::InsufficientPrivilege);
        if self.errors.len() < REPORTED_ERRORS_MAX {
            let measurement = point.series_key.split(|byte| matches!(byte, b',' | 0)).next().unwrap_or_default();
            self.measurements.push(quote_input(&String::from_utf8_lossy(measurement)));
            self.errors.push((point.number, error));
        }
    }

    fn add_rejected_data_points(&mut self, count: u64, (first, last): (u64, u64)) {
        let continues_last = self.rejected_span.is_some_and(|(_, previous)| previous == first);
        self.rejected_data_points += count - u64::from(continues_last);
        self.rejected_span.get_or_insert((first, last)).1 = last;
    }

    fn add_round(&mut self, round: Self) {
        if let Some(span) = round.rejected_span {
            self.add_rejected_data_points(round.rejected_data_points, span);
        }
        self.written += round.written;
        self.rejected += round.rejected;
        self.denied += round.denied;
        self.truncated_times += round.truncated_times;
        self.errors.extend(round.errors);
        self.errors.truncate(REPORTED_ERRORS_MAX);
    }
}
