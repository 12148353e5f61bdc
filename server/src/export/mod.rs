//! `marigraph export`: writes a table or the result of a query as CSV, Parquet or line protocol.
//!
//! A time series gets one file for each slice of time. A repeated export replaces only the files whose rows have
//! changed.

mod lines;
mod output;
mod parquet;
mod spreadsheet;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use chrono::DateTime;
use clap::Args;
use futures::TryStreamExt;
use indicatif::{ProgressBar, ProgressStyle};
use model::time::DAY_SECONDS;
use model::{Result, error, fail, removed_settings};
use sql_context::catalogs::names::quote_ident;
use syntax::pgtype::PgType;
use syntax::pgvalue::{DateOrder, DateTimeFields, TimeZone};

use crate::backup::{CommandOutput, progress_bar};
use crate::client::transfer::{TransferServer, TransferSession};
use crate::import::{
    Destination, FILE_LIST, FileFormat, MANIFEST_PREFIX, QUERY_FILE, QueryRunner, SCHEMA_FILE, TablePath,
    check_file_sizes, file_error, format_count, format_file_list,
};
use crate::stdio::print_error;
use lines::LineFormatter;
use output::OutputFile;

/// The amount of output that is written at once.
const BLOCK_BYTES: usize = 1 << 20;

/// The arguments of `marigraph export`.
#[derive(Args, Debug)]
pub(crate) struct ExportArgs {
    /// The table to export.
    #[arg(value_name = "DATABASE.TABLE", required_unless_present = "query")]
    table: Option<String>,
    /// Export the result of this query, instead of a table.
    #[arg(long, value_name = "SQL", conflicts_with_all = ["table", "per"])]
    query: Option<String>,
    /// The directory to write to, or - for standard output.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// The span of time in each file of a time series, in m, h, d or w. Defaults to 1d.
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
    per: Option<i64>,
    /// The format of the files.
    #[arg(long, default_value = "csv")]
    format: FileFormat,
    /// Compress the output with gzip.
    #[arg(long)]
    gzip: bool,
    /// Put an apostrophe before text that a spreadsheet would evaluate. Needs CSV and --out -.
    #[arg(long)]
    spreadsheet: bool,
    #[command(flatten)]
    server: TransferServer,
}

fn parse_seconds(text: &str) -> Result<i64, &'static str> {
    let in_unit =
        |(unit, seconds): (char, i64)| Some(i64::from(text.strip_suffix(unit)?.parse::<u16>().ok()?) * seconds);
    let seconds = [('m', 60), ('h', 3600), ('d', DAY_SECONDS), ('w', 7 * DAY_SECONDS)].into_iter().find_map(in_unit);
    seconds
        .filter(|seconds| *seconds > 0)
        .ok_or("expected a number from 1 to 65535 and one of m, h, d or w, such as 7d")
}

/// Converts the CSV rows that the server sends.
enum RowFormatter<'a> {
    Csv,
    Lines(Box<LineFormatter<'a>>),
    Parquet(Box<parquet::ParquetFormatter>),
}

/// An export in progress.
struct Export<'a> {
    args: &'a ExportArgs,
    session: TransferSession,
    /// The table, or `None` for a query.
    table: Option<Destination>,
    bar: ProgressBar,
    rows: u64,
    written_files: u64,
    /// The files that were written or kept from an earlier run.
    file_names: Vec<String>,
}

impl ExportArgs {
    /// Exports the rows, and returns the summary.
    pub(crate) async fn execute(self) -> Result<CommandOutput> {
        let mut session = self.server.connect(TimeZone::UTC).await?;
        let table = match &self.table {
            Some(name) => Some(Destination::look_up(&mut session, TablePath::parse(name)?).await?),
            None => None,
        };
        if let Some(table) = table.as_ref().filter(|table| table.columns.is_empty()) {
            fail!(UndefinedTable, "table {} does not exist", table.path);
        }
        let series = table.as_ref().and_then(|table| Some((table.path.clone(), quote_ident(&table.key()?.name))));
        let is_piped = self.out == Path::new("-");

        if series.is_none() && self.format == FileFormat::Lines {
            fail!(WrongObjectType, "only a time series can be exported as line protocol");
        }
        if self.format == FileFormat::Lines
            && table.iter().flat_map(|table| &table.columns).any(|column| column.is_second_key)
        {
            fail!(WrongObjectType, "line protocol has no composite keys: export this table as CSV or Parquet");
        }
        if self.spreadsheet && !(is_piped && self.format == FileFormat::Csv) {
            fail!(InvalidParameterValue, "--spreadsheet changes values, so it needs CSV and --out -");
        }
        if self.gzip && self.format == FileFormat::Parquet {
            fail!(InvalidParameterValue, "--gzip does not apply to Parquet, which is always compressed");
        }
        if self.per.is_some() && (series.is_none() || is_piped) {
            fail!(InvalidParameterValue, "--per applies only to a time series that is written to a directory");
        }

        let bar = progress_bar().with_style(ProgressStyle::default_spinner());
        let mut export = Export { args: &self, session, table, bar, rows: 0, written_files: 0, file_names: Vec::new() };
        if is_piped {
            export.copy_rows("", OutputFile::for_stdout(self.gzip)).await?;
            return Ok(CommandOutput { lines: Vec::new(), damaged: false });
        }

        export.write_manifest().await?;
        let list_path = self.out.join(FILE_LIST);
        let mut earlier_files = Vec::new();
        if list_path.exists() {
            // A changed file would otherwise be kept, and listed as intact.
            earlier_files.extend(check_file_sizes(&self.out)?.into_keys().filter(|path| path.exists()));
            std::fs::remove_file(&list_path).map_err(|fault| file_error("remove", &list_path, &fault))?;
        }

        match series {
            Some((path, key)) => export.write_slices(&path, &key).await?,
            None => export.write_file("rows", "").await?,
        }
        export.keep_emptied_slices(&earlier_files);

        // The list is written last, so only a complete export has one.
        let list = format_file_list(&self.out, &export.file_names)?;
        OutputFile::create(list_path, false)?.write(list.into_bytes()).await?.finish()?;

        let kept_files = export.file_names.len() as u64 - export.written_files;
        let rows = format_count(export.rows, "row");
        let files = format_count(export.written_files, "file");
        let mut lines = vec![format!("Exported {rows} to {files} in {}.", self.out.display())];
        lines.extend(
            (kept_files > 0).then(|| format!("Kept {} from an earlier run.", format_count(kept_files, "file"))),
        );
        Ok(CommandOutput { lines, damaged: false })
    }

    fn extension(&self) -> String {
        format!("{}{}", self.format.extension(), if self.gzip { ".gz" } else { "" })
    }
}

fn format_time(seconds: i64, pattern: &str) -> String {
    DateTime::from_timestamp(seconds, 0).unwrap_or_default().format(pattern).to_string()
}

/// Parses a timestamp as the server prints it.
fn parse_time(text: &str) -> Result<DateTimeFields> {
    DateTimeFields::parse(text, PgType::TIMESTAMPTZ, DateOrder::Ymd)
}

impl Export<'_> {
    fn format_query(&self) -> String {
        let Some(table) = &self.table else {
            return syntax::parser::trim_terminator(self.args.query.as_deref().unwrap_or_default()).to_owned();
        };
        let names: Vec<String> = table.columns.iter().map(|column| quote_ident(&column.name)).collect();
        format!("SELECT {} FROM {}", names.join(", "), table.path)
    }

    /// Writes the table's definition or the query. Fails if the directory holds anything but the same export, because
    /// its files would be taken for finished ones.
    async fn write_manifest(&mut self) -> Result<()> {
        let directory = &self.args.out;
        let extension = self.args.extension();
        let query = self.format_query();
        // A mistake in the query or a missing privilege must not claim the directory.
        self.session.query_row(&format!("EXPLAIN {query}")).await?;
        let (name, text) = match &self.table {
            Some(table) => {
                let span = table
                    .key()
                    .map(|_| format!(" of {} minutes", self.args.per.unwrap_or(DAY_SECONDS) / 60))
                    .unwrap_or_default();
                (
                    SCHEMA_FILE,
                    format!(
                        "{MANIFEST_PREFIX} from {:?} to {extension} files{span}\n{}",
                        table.path.database, table.definition
                    ),
                )
            }
            None => (QUERY_FILE, format!("{MANIFEST_PREFIX} to a {extension} file\n{query}\n")),
        };

        let path = directory.join(name);
        let entries = std::fs::create_dir_all(directory).and_then(|()| directory.read_dir());
        let mut entries = entries.map_err(|fault| file_error("create", directory, &fault))?.flatten();
        let has_data = entries
            .any(|entry| entry.file_name() == FILE_LIST || entry.file_name().to_string_lossy().ends_with(&extension));
        match std::fs::read_to_string(&path) {
            Ok(existing) if list_lines(&existing).eq(list_lines(&text)) => Ok(()),
            Err(fault) if fault.kind() != ErrorKind::NotFound => Err(file_error("read", &path, &fault)),
            Err(_) if !has_data => OutputFile::create(path, false)?.write(text.into_bytes()).await?.finish(),
            _ => Err(error!(
                ObjectNotInPrerequisiteState,
                "{} holds other files or a different export",
                directory.display()
            )
            .with_hint("Use a new directory. An export continues only with the same table definition and options.")),
        }
    }

    /// Returns the second of the timestamp that a query yields.
    async fn query_second(&mut self, query: &str) -> Result<Option<i64>> {
        let text = self.session.query_row(query).await?.and_then(|mut row| row.pop()).filter(|text| !text.is_empty());
        text.map(|text| Ok(parse_time(&text)?.epoch_seconds(TimeZone::UTC))).transpose()
    }

    /// Writes a file for each slice of time that has rows.
    async fn write_slices(&mut self, path: &TablePath, key: &str) -> Result<()> {
        let span = self.args.per.unwrap_or(DAY_SECONDS);
        let find_next = format!("SELECT first({key}) FROM {path}");
        let mut next = self.query_second(&find_next).await?;
        let (Some(first), Some(last)) = (next, self.query_second(&format!("SELECT last({key}) FROM {path}")).await?)
        else {
            return Ok(());
        };
        self.bar.set_style(
            ProgressStyle::with_template("{bar:30} {percent:>3} % {wide_msg}").expect("the template is valid"),
        );
        self.bar.set_length(last.abs_diff(first) + 1);
        while let Some(second) = next.filter(|second| *second <= last) {
            self.bar.set_position(second.abs_diff(first));
            let start = second - second.rem_euclid(span);
            let [from, to] =
                [start, start + span].map(|second| format_time(second, "'%Y-%m-%d %H:%M:%S+00'").replace("'+", "'"));
            let name = format_time(start, if span % DAY_SECONDS == 0 { "%Y-%m-%d" } else { "%Y-%m-%dT%H%M" });
            self.write_file(&name, &format!(" WHERE {key} >= {from} AND {key} < {to}")).await?;
            next = self.query_second(&format!("{find_next} WHERE {key} >= {to}")).await?;
        }
        Ok(())
    }

    async fn write_file(&mut self, stem: &str, condition: &str) -> Result<()> {
        let name = format!("{stem}{}", self.args.extension());
        let path = self.args.out.join(&name);
        self.file_names.push(name);
        if !path.exists() {
            self.written_files += 1;
            return self.copy_rows(condition, OutputFile::create(path, self.args.gzip)?).await;
        }
        let fresh = path.with_added_extension("new");
        let rows_before = self.rows;
        self.copy_rows(condition, OutputFile::create(fresh.clone(), self.args.gzip)?).await?;
        let old = output::hash_lines(&path, self.args).await?;
        let new = output::hash_lines(&fresh, self.args).await?;
        if !contains_all(&old, &new) {
            if !contains_all(&new, &old) {
                save_replaced_file(&path)?;
            }
            self.written_files += 1;
            return std::fs::rename(&fresh, &path).map_err(|fault| file_error("write", &path, &fault));
        }
        if new != old {
            warn_about_kept_file(&path);
        }
        self.rows = rows_before;
        std::fs::remove_file(&fresh).map_err(|fault| file_error("remove", &fresh, &fault))
    }

    /// Lists those files of an earlier run whose slices have no rows now.
    fn keep_emptied_slices(&mut self, earlier: &[PathBuf]) {
        let mut names: BTreeSet<String> = self.file_names.drain(..).collect();
        for path in earlier {
            if path.file_name().is_some_and(|name| names.insert(name.to_string_lossy().into_owned())) {
                warn_about_kept_file(path);
            }
        }
        self.file_names.extend(names);
    }

    async fn copy_rows(&mut self, condition: &str, mut file: OutputFile) -> Result<()> {
        // Quotes keep other programs, and detection, from trimming text or taking it for NULL.
        let texts = self.table.iter().flat_map(|table| &table.columns).filter(|column| column.data_type.is_text());
        let texts: Vec<String> = texts.map(|column| quote_ident(&column.name)).collect();
        let quoting = if texts.is_empty() { String::new() } else { format!(", FORCE_QUOTE ({})", texts.join(", ")) };
        let statement = format!("COPY ({}{condition}\n) TO STDOUT (FORMAT csv, HEADER{quoting})", self.format_query());

        let mut formatter = match (self.args.format, self.table.as_ref()) {
            (FileFormat::Lines, Some(table)) => RowFormatter::Lines(Box::new(LineFormatter::new(table))),
            (FileFormat::Parquet, table) => {
                let query = self.session.describe(&self.format_query()).await?;
                RowFormatter::Parquet(Box::new(parquet::ParquetFormatter::new(query.columns(), table)?))
            }
            _ => RowFormatter::Csv,
        };

        let mut messages = std::pin::pin!(self.session.copy_out(&statement).await?);
        // The protocol sends the header and each row in a message of its own.
        let mut block = messages
            .try_next()
            .await?
            .filter(|_| matches!(formatter, RowFormatter::Csv))
            .map_or_else(Vec::new, Vec::from);
        if self.args.spreadsheet {
            spreadsheet::append_record(&std::mem::take(&mut block), &mut block)?;
        }

        while let Some(row) = messages.try_next().await? {
            self.rows += 1;
            match &mut formatter {
                RowFormatter::Lines(lines) => lines.append_line(&row, &mut block)?,
                RowFormatter::Parquet(parquet) => parquet.append_row(&row, &mut block)?,
                RowFormatter::Csv if self.args.spreadsheet => spreadsheet::append_record(&row, &mut block)?,
                RowFormatter::Csv => block.extend_from_slice(&row),
            }
            if block.len() >= BLOCK_BYTES {
                file = file.write(std::mem::take(&mut block)).await?;
                self.bar.set_message(format_count(self.rows, "row"));
                if file.is_closed {
                    break;
                }
            }
        }

        if let RowFormatter::Parquet(parquet) = formatter {
            block.extend(parquet.finish()?);
        }
        file.write(block).await?.finish()
    }
}

/// Returns the lines that identify an export. A stored schema may set and reset a removed setting, which has no effect.
fn list_lines(text: &str) -> impl Iterator<Item = &str> {
    text.split('\n').filter(|line| {
        let rest = line.strip_prefix("SET ").or_else(|| line.strip_prefix("RESET "));
        rest.and_then(|rest| rest.split([' ', ';']).next()).and_then(removed_settings::find_value).is_none()
    })
}

/// Returns whether the sorted `lines` include each of the sorted `wanted`, as often as it occurs there.
fn contains_all(lines: &[u64], wanted: &[u64]) -> bool {
    let mut unmatched = lines.iter();
    wanted.iter().all(|line| unmatched.any(|other| other == line))
}

/// Such a file may be the only copy of rows that have expired.
fn warn_about_kept_file(path: &Path) {
    print_error(format_args!(
        "warning: {} has more rows than the table has now, and is kept; \
         delete it to export it again",
        path.display()
    ));
}

/// Renames a file that has rows which its successor lacks.
fn save_replaced_file(path: &Path) -> Result<()> {
    let mut names = (1..u32::MAX).map(|number| path.with_added_extension(format!("old{number}")));
    let saved = names.find(|name| !name.exists()).unwrap_or_default();
    std::fs::rename(path, &saved).map_err(|fault| file_error("rename", path, &fault))?;
    print_error(format_args!(
        "warning: exported rows have since changed or gone; the former file is {}",
        saved.display()
    ));
    Ok(())
}
