//! Imports line protocol. Its syntax is checked first, but only the server can find conflicts with existing columns.

use std::collections::{BTreeSet, HashSet};
use std::fs::File;
use std::hash::BuildHasher;
use std::io::Write;

use model::quote::quote_literal;
use model::time::DAY_NANOS;
use model::{Error, Precision, Result, TimeRange, error, fail};
use sql_context::catalogs::names::quote_ident;
use syntax::pgvalue::TimeZone;
use syntax::points::lines::{LineBatch, find_line_end, parse_precision};
use syntax::points::{Point, PointSource, Position};

use super::convert::prefix_error;
use super::duplicates::{DuplicateFinder, RowKey};
use super::influx_export::ExportFilter;
use super::proposal::{format_create_database, propose_keep_minutes};
use super::records::RECORD_BYTES_MAX;
use super::resume::Checkpoint;
use super::source::{InputFile, file_error};
use super::table::{QueryRunner, TimeLimits, look_up_database, parse_name};
use super::{Change, ImportArgs, ImportOptions, StoredRows, TablePath, format_count};
use crate::client::transfer::TransferSession;
use crate::stdio::{print_error, print_status};

/// The maximum size of a chunk in MiB. The server holds it in memory.
const CHUNK_MIB_MAX: u16 = 4;
/// The number of rejected lines that are printed.
const SHOWN_MAX: u64 = 10;

/// Imports the files into the database that `--into` names, and returns the summary.
pub(super) async fn import_lines(args: &ImportArgs) -> Result<String> {
    let database = parse_name(&args.into)?;
    let options = &args.options;
    if !database.qualifier.is_empty() {
        fail!(InvalidName, "line protocol names its own tables, so --into must be only a database");
    }
    if args.dry_run
        || (ImportOptions { time_format: None, max_errors: 0, accept: Vec::new(), ..options.clone() })
            != ImportOptions::default()
    {
        fail!(InvalidParameterValue, "--dry-run and the options for CSV do not apply to --format lines");
    }

    // `marigraph export` writes its times in nanoseconds.
    let time_format = options.time_format.clone().or_else(|| args.find_manifest().map(|_| "epoch ns".to_owned()));
    let options = &ImportOptions { time_format, ..options.clone() };
    let unit = options.time_format.as_deref().unwrap_or("ns").trim_start_matches("epoch ");
    let unit_ns = parse_precision(unit)?;

    // Read all files once before anything is written.
    let files = args.open_files()?;
    let mut check = SyntaxCheck { keys: DuplicateFinder::new(super::check::KEYS_MAX), ..SyntaxCheck::default() };
    for file in &files {
        check
            .read_file(file, unit_ns, options, ExportFilter::new(args.context.as_ref()))
            .map_err(|error| prefix_error(&file.name, &error))?;
    }
    check.keys.finish_pass();
    check.check_context(args.context.as_ref())?;

    let mut session = args.server.connect(TimeZone::UTC).await?;
    let limits = look_up_database(&mut session, &database.name).await?;
    let tick = limits.map_or(1, |limits| limits.precision.nanos_per_tick());
    let cut = check.finest_time.filter(|nanos| nanos % i128::from(tick) != 0);
    let cut =
        cut.map(|nanos| (Change::Rounding, format!("the time {nanos} ns has more digits than the database keeps")));
    if let Some(question) = options.ask_consent(cut) {
        args.choose_answer(&question)?;
        session = args.server.connect(TimeZone::UTC).await?;
    }
    let is_new = limits.is_none();
    let name = quote_ident(&database.name);
    if is_new {
        let limits = TimeLimits { precision: Precision::Nano, keep_minutes: propose_keep_minutes(check.earliest_day) };
        let create = format_create_database(&database.name, limits);
        print_status(&create);
        args.confirm_creation(&format!("database {name}"))?;
        session.query_row(&create).await?;
    }

    let time_format = quote_literal(&format!("epoch {unit}"));
    let statement = format!(
        "COPY DATABASE {name} FROM STDIN (FORMAT lines, ON_ERROR ignore, LOG_VERBOSITY verbose, TIME_FORMAT \
         {time_format})"
    );
    let stored = check.count_stored(&mut session, &database.name, limits).await;
    let mut loader = LineLoader { args, session, statement, written: 0, rejected: 0 };
    for file in &files {
        let mut checkpoint = args.load_checkpoint(file, is_new)?;
        let loaded = loader.load_file(file, &mut checkpoint).await;
        loaded.map_err(|error| checkpoint.explain(prefix_error(&file.name, &error)))?;
        checkpoint.finish();
    }

    if let Some(warning) =
        stored.describe_replaced(&mut loader.session, loader.written.saturating_sub(check.keys.replaced)).await
    {
        print_error(format_args!("warning: {warning}"));
    }
    let skipped =
        (loader.rejected > 0).then(|| format!(", skipping {}", format_count(loader.rejected, "invalid line")));
    Ok(format!("Imported {} into {name}{}.", format_count(loader.written, "line"), skipped.unwrap_or_default()))
}

/// The findings of the pass that precedes the import.
#[derive(Default)]
struct SyntaxCheck {
    invalid_lines: u64,
    earliest_day: Option<i64>,
    /// The first of the times that need the finest precision, in nanoseconds.
    finest_time: Option<i128>,
    keys: DuplicateFinder,
    tables: HashSet<String>,
    contexts: BTreeSet<String>,
    has_ddl: bool,
    has_untimed_lines: bool,
}

impl SyntaxCheck {
    fn read_file(
        &mut self,
        file: &InputFile,
        unit_ns: i64,
        options: &ImportOptions,
        mut filter: ExportFilter,
    ) -> Result<()> {
        let mut blocks = file.read_blocks("checking")?;
        let mut position = Position::default();
        let mut batch = LineBatch { data: Vec::new(), is_last: false, unit_ns };
        while let Some((block, is_last)) = blocks.next_block()? {
            batch.data.drain(..std::mem::take(&mut position.offset));
            filter.append(block, &mut batch.data);
            batch.is_last = is_last;
            let mut point = Point::default();
            while let Some(read) = batch.read_point(&mut position, &mut point) {
                let checked = read
                    .and_then(|()| batch.decode_series(point.series_key))
                    .map(|series| self.add_key(series, &point));
                let checked = self.add_line(checked.map(|()| point.time_ns), options);
                checked.map_err(|error| {
                    prefix_error(&format!("line {}", point.number), &error).with_detail("Nothing was written.")
                })?;
            }
        }
        self.has_ddl |= filter.has_ddl;
        self.contexts.extend(filter.contexts);
        Ok(())
    }

    fn add_key(&mut self, mut series: syntax::points::Series<'_>, point: &Point<'_>) {
        series.tags.sort_unstable();
        let table = series.measurement.replace('.', "_");
        self.keys.add(
            RowKey {
                series: self.tables.hasher().hash_one((&table, series.tags)),
                ticks: point.time_ns.unwrap_or(0) as i64,
            },
            point.number,
        );
        let times = self.finest_time.into_iter().chain(point.time_ns);
        self.finest_time = times.min_by_key(|nanos| (nanos % 1000 == 0, nanos % 1_000_000 == 0));
        self.has_untimed_lines |= point.time_ns.is_none();
        self.tables.insert(table);
    }

    /// Fails unless it is clear which parts of an InfluxDB export are wanted.
    fn check_context(&self, context: Option<&String>) -> Result<()> {
        let problem = match context {
            Some(context) if context != "all" && !self.contexts.contains(context) => {
                format!("the input has no context {context}")
            }
            None if self.contexts.len() > 1 && (self.has_ddl || self.keys.replaced > 0) => {
                "the input has several databases or retention policies, whose rows can replace each other".to_owned()
            }
            _ => return Ok(()),
        };
        let choices: String = self.contexts.iter().map(|context| format!("\n  --context '{context}'")).collect();
        Err(error!(InvalidParameterValue, "{problem}")
            .with_hint(format!("Nothing was written. Choose with an option:{choices}\n  --context all: merge them")))
    }

    /// Counts the stored rows that the lines could replace. `limits` are those of the database, if it existed.
    async fn count_stored(
        &self,
        session: &mut TransferSession,
        database: &str,
        limits: Option<TimeLimits>,
    ) -> StoredRows {
        let tables = self.tables.iter().filter(|_| limits.is_some()).map(|name| TablePath {
            database: database.to_owned(),
            schema: Some("public".to_owned()),
            name: name.clone(),
        });
        let tick = limits.map_or(1, |limits| limits.precision.nanos_per_tick());
        let times = self
            .keys
            .times
            .filter(|_| !self.has_untimed_lines)
            .map(|nanos| TimeRange { min: nanos.min.div_euclid(tick), max: nanos.max.div_euclid(tick) });
        StoredRows::count(session, &tables.collect::<Vec<_>>(), times.zip(limits.map(|limits| limits.precision))).await
    }

    fn add_line(&mut self, time_ns: Result<Option<i128>>, options: &ImportOptions) -> Result<()> {
        match time_ns.map(|time| time.map(|time| (time / DAY_NANOS) as i64)) {
            Ok(Some(0..365)) if options.time_format.is_none() => {
                let error = error!(InvalidParameterValue, "the timestamp is in 1970 if it counts nanoseconds");
                return Err(error.with_hint("Specify the unit with --time-format 'epoch s' (or ms, us, ns)."));
            }
            Ok(day) => self.earliest_day = self.earliest_day.into_iter().chain(day).min(),
            Err(_) if self.invalid_lines < options.max_errors => self.invalid_lines += 1,
            Err(error) => return Err(suggest_max_errors(error)),
        }
        Ok(())
    }
}

fn suggest_max_errors(error: Error) -> Error {
    error.with_hint("Raise --max-errors to skip invalid lines, and pass --errors FILE to collect them.")
}

/// Sends line protocol in chunks.
struct LineLoader<'a> {
    args: &'a ImportArgs,
    session: TransferSession,
    statement: String,
    written: u64,
    rejected: u64,
}

/// Yields the complete lines of `data`, each with the number of newlines in it.
fn split_lines(mut data: &[u8], is_last: bool) -> impl Iterator<Item = (&[u8], u64)> {
    std::iter::from_fn(move || {
        let end = find_line_end(data).or_else(|| memchr::memchr(b'\n', data).filter(|_| is_last))?;
        let line = data.split_off(..=end)?;
        Some((line, memchr::memchr_iter(b'\n', line).count() as u64))
    })
}

impl LineLoader<'_> {
    async fn load_file(&mut self, file: &InputFile, checkpoint: &mut Checkpoint) -> Result<()> {
        let mut blocks = file.read_blocks("importing")?;
        let chunk_bytes = usize::from(self.args.chunk_mib.min(CHUNK_MIB_MAX)) << 20;
        let mut pending = Vec::new();
        let mut last_line = 0;
        let mut filter = ExportFilter::new(self.args.context.as_ref());
        while let Some((block, is_last)) = blocks.next_block()? {
            filter.append(block, &mut pending);
            pending.extend(is_last.then_some(b'\n'));
            if pending.len() > RECORD_BYTES_MAX {
                fail!(ProgramLimitExceeded, "line {} is longer than {} MiB", last_line + 1, RECORD_BYTES_MAX >> 20);
            }
            if pending.len() < chunk_bytes && !is_last {
                continue;
            }
            let mut start = 0;
            let mut end = 0;
            for (line, newlines) in split_lines(&pending, is_last) {
                (end, last_line) = (end + line.len(), last_line + newlines);
                if last_line <= checkpoint.confirmed_line {
                    start = end;
                }
            }
            self.send_chunk(file, &pending[start..end], checkpoint.confirmed_line).await?;
            if start < end && !is_last {
                checkpoint.save(last_line);
            }
            pending.drain(..end);
        }
        Ok(())
    }

    /// Writes a chunk that has `lines_before` it in its file, and reports the lines that the server rejects.
    async fn send_chunk(&mut self, file: &InputFile, chunk: &[u8], lines_before: u64) -> Result<()> {
        let mut copy = self.session.begin_copy(&self.statement).await?;
        copy.send(chunk.to_vec()).await?;
        self.written += copy.finish().await?;
        let mut named = HashSet::new();
        let mut count = 0;
        for notice in self.session.take_notices() {
            let skipped = notice.strip_prefix("skipping line ").and_then(|rest| rest.split_once(": "));
            if let Some((Ok(line), reason)) = skipped.map(|(line, reason)| (line.parse::<u64>(), reason)) {
                named.insert(line);
                if self.rejected + named.len() as u64 <= SHOWN_MAX {
                    print_error(format_args!(
                        "warning: skipping {}: line {}: {reason}",
                        file.name,
                        lines_before + line
                    ));
                }
            } else if let Some(Ok(total)) = notice.split_once(" row").map(|(total, _)| total.parse()) {
                count = total;
            } else {
                print_error(format_args!("warning: {}: {notice}", file.name));
            }
        }
        self.rejected += count;
        if self.rejected > self.args.options.max_errors {
            let error = error!(BadCopyFileFormat, "the server rejected {}", format_count(self.rejected, "line"));
            return Err(suggest_max_errors(
                error.with_detail(format!("It has written {}", format_count(self.written, "other line"))),
            ));
        }
        self.append_rejected_lines(chunk, &named, count)
    }

    /// Appends to the error file, which may hold the lines of an interrupted run.
    fn append_rejected_lines(&self, chunk: &[u8], named: &HashSet<u64>, count: u64) -> Result<()> {
        let Some(path) = self.args.errors.as_ref().filter(|_| count > 0) else { return Ok(()) };
        if count > named.len() as u64 {
            print_error(format_args!(
                "warning: {} gets only {} of the {count} rejected lines of a chunk",
                path.display(),
                named.len()
            ));
        }
        let mut text = Vec::new();
        let mut number = 1;
        for (line, newlines) in split_lines(chunk, true) {
            if named.contains(&number) {
                text.extend_from_slice(line);
            }
            number += newlines;
        }
        let appended = File::options().create(true).append(true).open(path).and_then(|mut out| out.write_all(&text));
        appended.map_err(|fault| file_error("write", path, &fault))
    }
}
