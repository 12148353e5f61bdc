//! `marigraph import`: its arguments, and its dialogue with the user.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use model::{Error, Result, SqlState, error, fail};

use super::check::{CheckReport, check_files};
use super::convert::prefix_error;
use super::file_list::{FILE_LIST, check_export};
use super::load::{CsvLoader, write_error_file};
use super::options::{DuplicatePolicy, ImportOptions, Question};
use super::partitions::{assign_partitions, parse_folder};
use super::plan::Notation;
use super::resume::Checkpoint;
use super::source::{InputFile, file_error};
use super::table::{Destination, QueryRunner, TablePath};
use super::{StoredRows, format_count};
use crate::backup::CommandOutput;
use crate::client::transfer::TransferServer;
use crate::stdio::{print_error, print_status};

/// The file with the table's definition in the directory of an export.
pub(crate) const SCHEMA_FILE: &str = "schema.sql";
/// The file that holds the query of an export with `--query`.
pub(crate) const QUERY_FILE: &str = "query.sql";
/// The start of the comment that describes an export.
pub(crate) const MANIFEST_PREFIX: &str = "-- marigraph export";

fn is_manifest(path: &Path) -> bool {
    std::fs::read_to_string(path).is_ok_and(|text| text.starts_with(MANIFEST_PREFIX))
}

/// The arguments of `marigraph import`.
#[derive(Args, Debug)]
pub(crate) struct ImportArgs {
    /// The files, which may be compressed with gzip. A directory stands for its files, and - for standard input.
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// The table, or only the database for line protocol. Both are created if they do not exist.
    #[arg(long, value_name = "DATABASE.TABLE")]
    pub(super) into: String,
    /// The format of the files.
    #[arg(long, default_value = "csv")]
    format: FileFormat,
    /// Create the proposed database and table without asking. This answers no other question.
    #[arg(long, short)]
    yes: bool,
    /// Check CSV or Parquet files and show the proposal, but write nothing.
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Skip the lines that an interrupted import has written. Use it only if their rows are still in the table.
    #[arg(long)]
    resume: bool,
    /// The part of an InfluxDB export to import, or "all".
    #[arg(long, value_name = "DATABASE/POLICY")]
    pub(super) context: Option<String>,
    /// Write the invalid lines to this file.
    #[arg(long, value_name = "FILE")]
    pub(super) errors: Option<PathBuf>,
    /// The amount of input that is written to a time series at a time. An interrupted import resumes after a chunk.
    #[arg(long, value_name = "MIB", default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..))]
    pub(super) chunk_mib: u16,
    #[command(flatten)]
    pub(super) server: TransferServer,
    #[command(flatten)]
    pub(super) options: ImportOptions,
}

/// The formats of imported and exported files.
#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub(crate) enum FileFormat {
    /// Values separated by commas or another character, or JSON Lines.
    Csv,
    /// InfluxDB's line protocol.
    Lines,
    /// Apache Parquet.
    Parquet,
}

impl FileFormat {
    pub(crate) fn extension(self) -> &'static str {
        match self {
            Self::Csv => ".csv",
            Self::Lines => ".lp",
            Self::Parquet => ".parquet",
        }
    }
}

impl ImportArgs {
    /// Imports the files, and returns the summary.
    pub(crate) async fn execute(mut self) -> Result<CommandOutput> {
        let summary = match self.format {
            FileFormat::Csv | FileFormat::Parquet => self.import_csv().await?,
            FileFormat::Lines => super::lines::import_lines(&self).await?,
        };
        Ok(CommandOutput { lines: vec![summary], damaged: false })
    }

    async fn import_csv(&mut self) -> Result<String> {
        let path = TablePath::parse(&self.into)?;
        let zone = self.options.parse_timezone()?;
        let table = Destination::look_up(&mut self.server.connect(zone).await?, path).await?;
        self.adapt_to_table(&table)?;
        let mut files = self.open_files()?;
        assign_partitions(&mut files, &self.files, &table);
        if self.format == FileFormat::Parquet {
            self.adapt_to_parquet(&mut files)?;
        }

        let report = self.check_and_ask(&files, &table)?;
        print_report(&files, &report, self.dry_run || table.columns.is_empty());
        let first_plan = &report.plans[0];
        let mut outcome = format!("into {}", table.path);
        outcome.extend((report.replaced > 0).then(|| format!(", of which {} replaced earlier ones", report.replaced)));
        outcome.extend(
            (report.invalid_lines > 0)
                .then(|| format!(", skipping {}", format_count(report.invalid_lines, "invalid line"))),
        );
        if self.dry_run {
            return Ok(format!("Would import {} {outcome}.", format_count(report.rows, "row")));
        }

        if !first_plan.create.is_empty() {
            self.confirm_creation(&format!("table {}", table.path))?;
        }

        // The check and the questions may have taken longer than the server keeps an idle connection.
        let mut session = self.server.connect(zone).await?;
        for statement in &first_plan.create {
            session.query_row(statement).await?;
        }

        let times = report.times.map(|times| (times, first_plan.limits.precision));
        let stored = StoredRows::count(&mut session, table.key().map(|_| table.path.clone()).as_slice(), times).await;
        session.take_notices();

        // Repeating a chunk would duplicate the rows of a plain table, so each of its files is one COPY.
        let chunk_bytes = if first_plan.table.key().is_some() { usize::from(self.chunk_mib) << 20 } else { usize::MAX };
        let mut loader = CsvLoader { session, chunk_bytes, invalid_lines: report.invalid_lines };
        let mut rows = 0;
        for (file, plan) in files.iter().zip(&report.plans) {
            let mut checkpoint = self.load_checkpoint(file, table.columns.is_empty() || table.key().is_none())?;
            let loaded = loader.load_file(file, plan, &mut checkpoint).await;
            let loaded = loaded.map_err(|error| checkpoint.explain(prefix_error(&file.name, &error)))?;
            checkpoint.finish();
            rows += loaded;
            if files.len() > 1 {
                print_status(format_args!("{}: imported {}", file.name, format_count(loaded, "row")));
            }
        }

        if let Some(warning) = stored.describe_replaced(&mut loader.session, rows.saturating_sub(report.replaced)).await
        {
            print_error(format_args!("warning: {warning}"));
        }
        Ok(format!("Imported {} {outcome}.", format_count(rows, "row")))
    }

    /// Rejects options that cannot apply to `table`, and recognizes the directory of an export.
    fn adapt_to_table(&mut self, table: &Destination) -> Result<()> {
        let schema = self.find_manifest();
        self.options.exact |= schema.is_some();
        if let Some(schema) = schema.filter(|_| table.columns.is_empty()) {
            let error = error!(UndefinedTable, "table {} does not exist", table.path);
            return Err(error.with_hint(format!("Create it first, by running {} in its database.", schema.display())));
        }
        if table.key().is_some() && self.options.duplicates == Some(DuplicatePolicy::Keep) {
            fail!(WrongObjectType, "--duplicates keep needs a plain table, but {} is a time series", table.path);
        }
        let is_plain_table = !table.columns.is_empty() && table.key().is_none();
        if is_plain_table && self.options.duplicates == Some(DuplicatePolicy::Replace) {
            fail!(WrongObjectType, "--duplicates replace needs a time series, but {} is a plain table", table.path);
        }
        if !table.columns.is_empty() && (self.options.tags.is_some() || !self.options.text.is_empty()) {
            print_error(format_args!("warning: {} exists, so --tags and --text have no effect", table.path));
        }
        Ok(())
    }

    /// Starts with a file that has rows, because the first defines a new table, and rejects the options that describe
    /// text.
    fn adapt_to_parquet(&mut self, files: &mut [InputFile]) -> Result<()> {
        let ImportOptions {
            decimal: None,
            delimiter: None,
            quote: None,
            comment: None,
            encoding: None,
            skip: None,
            header: None,
            ..
        } = self.options
        else {
            fail!(InvalidParameterValue, "options for the notation and layout of CSV do not apply to Parquet");
        };
        files.sort_by_cached_key(|file| file.open_parquet().is_ok_and(|text| text.is_empty));
        self.options.exact = true;
        Ok(())
    }

    /// Returns the path of the table definition, if the input is the directory of an export.
    pub(super) fn find_manifest(&self) -> Option<PathBuf> {
        self.files.iter().map(|path| path.join(SCHEMA_FILE)).find(|path| is_manifest(path))
    }

    pub(super) fn open_files(&self) -> Result<Vec<InputFile>> {
        let mut paths = Vec::new();
        for path in &self.files {
            let found = if path.is_dir() { list_directory(path, self.format.extension())? } else { vec![path.clone()] };
            if [SCHEMA_FILE, QUERY_FILE, FILE_LIST].iter().any(|name| is_manifest(&path.join(name))) {
                check_export(path, &found)?;
            }
            paths.extend(found);
        }
        if let Some(errors) = self.errors.as_ref().and_then(|path| path.canonicalize().ok())
            && paths.iter().any(|path| path.canonicalize().is_ok_and(|path| path == errors))
        {
            fail!(InvalidParameterValue, "--errors would overwrite the input file {}", errors.display());
        }
        paths.into_iter().map(|path| InputFile::open(path, self.format == FileFormat::Parquet)).collect()
    }

    pub(super) fn load_checkpoint(&self, file: &InputFile, starts_over: bool) -> Result<Checkpoint> {
        let options = ImportOptions { max_errors: 0, duplicates: None, accept: Vec::new(), ..self.options.clone() };
        Checkpoint::load(
            file,
            &format!("{} {} {options:?}", self.server.format_hosts()?, self.into),
            starts_over || !self.resume,
        )
    }

    /// Checks the files until no question is open. Fails if they have too many invalid lines.
    fn check_and_ask(&mut self, files: &[InputFile], table: &Destination) -> Result<CheckReport> {
        loop {
            let report = check_files(files, table, &self.options)?;
            if let Some(question) = &report.question {
                self.ask(question)?;
                continue;
            }
            if let Some(path) = &self.errors {
                write_error_file(path, if report.invalid_lines > 0 { files } else { &[] }, &report.plans)?;
            }
            if report.invalid_lines > self.options.max_errors {
                return Err(explain_invalid_lines(&report, table.columns.is_empty()));
            }
            if let Some(question) = report.duplicates.as_ref().filter(|_| self.options.duplicates.is_none()) {
                self.ask(question)?;
                if self.options.duplicates == Some(DuplicatePolicy::Keep) {
                    continue;
                }
            }
            return Ok(report);
        }
    }

    fn ask(&mut self, question: &Question) -> Result<()> {
        let answer = self.choose_answer(question)?;
        self.options.apply_answer(question.option, answer);
        Ok(())
    }

    /// Asks on the terminal. Without one, or without an answer, fails with the options that settle the question.
    pub(super) fn choose_answer<'q>(&self, question: &'q Question) -> Result<&'q str> {
        let choices = question
            .choices
            .iter()
            .map(|choice| format!("{} '{}': {}", question.option.flag(), choice.value, choice.label));
        let menu: String = choices.clone().zip(1..).map(|(choice, number)| format!("  {number}) {choice}\n")).collect();
        let answer = if self.yes { None } else { prompt(&format!("{}\n{menu}Enter a number:", question.message)) };
        let Some(choice) =
            answer.and_then(|answer| question.choices.get(answer.parse::<usize>().ok()?.checked_sub(1)?))
        else {
            let hint =
                format!("Nothing was written. Choose with an option:\n  {}", choices.collect::<Vec<_>>().join("\n  "));
            return Err(error!(InvalidParameterValue, "{}", question.message).with_hint(hint));
        };
        Ok(&choice.value)
    }

    pub(super) fn confirm_creation(&self, object: &str) -> Result<()> {
        if self.yes
            || prompt(&format!("Create {object} and import? [y/N]"))
                .is_some_and(|answer| matches!(&*answer, "y" | "yes"))
        {
            return Ok(());
        }
        Err(error!(ObjectNotInPrerequisiteState, "{object} does not exist")
            .with_hint("Pass --yes to create it as shown, or create it yourself."))
    }
}

/// Returns the user's answer in lower case, or `None` if there is no terminal.
fn prompt(text: &str) -> Option<String> {
    io::stdin().is_terminal().then(|| write!(io::stderr(), "{text} "))?.ok()?;
    Some(io::stdin().lines().next()?.ok()?.trim().to_lowercase())
}

/// Returns the files of a format in a directory and in its partitions.
fn list_directory(directory: &Path, extension: &str) -> Result<Vec<PathBuf>> {
    let mut folders = vec![directory.to_owned()];
    let mut paths = Vec::new();
    while let Some(folder) = folders.pop() {
        let entries = folder.read_dir().and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
        let mut entries: Vec<PathBuf> = entries.map_err(|fault| file_error("read", &folder, &fault))?;
        folders.extend(
            entries.extract_if(.., |path| extension == ".parquet" && path.is_dir() && parse_folder(path).is_some()),
        );
        paths.extend(entries);
    }
    let has_ending =
        |path: &PathBuf, ending: &str| path.to_string_lossy().to_lowercase().trim_end_matches(".gz").ends_with(ending);
    let mut endings = [extension].into_iter().chain([".jsonl", ".ndjson"].into_iter().filter(|_| extension == ".csv"));
    let Some(ending) = endings.find(|ending| paths.iter().any(|path| has_ending(path, ending))) else {
        fail!(InvalidParameterValue, "directory {} has no {extension} files", directory.display());
    };
    paths.retain(|path| has_ending(path, ending));
    paths.sort();
    Ok(paths)
}

fn explain_invalid_lines(report: &CheckReport, is_new_table: bool) -> Error {
    let first = &report.errors[0];
    let count = report.invalid_lines;
    let mut lines: Vec<String> =
        report.errors[1..].iter().map(Error::to_string).chain(first.fields().hint.clone()).collect();
    let advice = match report.rows {
        0 if first.state() == SqlState::BadCopyFileFormat => {
            " If the header does not fit the rows, correct it, or pass --skip 1 --header false.".to_owned()
        }
        0 => String::new(),
        _ => format!(" Pass --max-errors {count} to skip invalid lines, and --errors FILE to collect them."),
    };
    lines.push(format!(
        "Nothing was written. Found {} and {}.{advice}",
        format_count(report.rows, "valid row"),
        format_count(count, "invalid line")
    ));
    let is_type_error = matches!(first.state(), SqlState::InvalidTextRepresentation | SqlState::InvalidDatetimeFormat);
    let words: BTreeSet<&String> = report.plans.iter().flat_map(|plan| &plan.placeholder_words).collect();
    if is_type_error && !words.is_empty() {
        let options: Vec<String> =
            words.iter().map(|word| format!("--null '{}'", word.replace('\'', r"'\''"))).collect();
        lines.push(format!("If these words stand for missing values, pass {}.", options.join(" ")));
    }
    lines.extend((is_new_table && is_type_error).then(|| "Pass --text COLUMN to import a column as text.".to_owned()));
    first.clone().with_hint(lines.join("\n"))
}

fn print_report(files: &[InputFile], report: &CheckReport, shows_preview: bool) {
    for (file, plan) in files.iter().zip(&report.plans) {
        if !plan.options.exact || plan.notations.iter().any(|notation| matches!(notation, Notation::Time(_))) {
            print_status(format_args!("{}: {}", file.name, plan.describe()));
        }
        plan.warnings.iter().for_each(|warning| print_error(format_args!("warning: {}: {warning}", file.name)));
        plan.create.iter().for_each(print_status);
    }
    report.errors.iter().for_each(|error| print_error(format_args!("warning: skipping {error}")));
    if !shows_preview {
        return;
    }
    let names: Vec<String> = report.plans[0].mapping.iter().map(|(_, column)| column.name.clone()).collect();
    let rows = || [&names].into_iter().chain(&report.preview);
    let widths: Vec<usize> =
        (0..names.len()).map(|at| rows().map(|row| row[at].chars().count()).max().unwrap_or(0)).collect();
    for row in rows() {
        let line: String = row.iter().zip(&widths).map(|(cell, width)| format!("  {cell:width$}")).collect();
        print_status(line.replace(char::is_control, " ").trim_end());
    }
}
