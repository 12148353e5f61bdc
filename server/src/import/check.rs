//! Plans the import of CSV files and checks all their rows, before anything is written.

use model::{Error, Result, TimeRange};

use super::convert::{RowConverter, prefix_error};
use super::duplicates::DuplicateFinder;
use super::encoding::ask_encoding;
use super::layout::{Layout, SAMPLE_BYTES};
use super::options::{Change, ImportOptions, Question};
use super::plan::ImportPlan;
use super::profile::Profile;
use super::proposal::propose_limits;
use super::source::InputFile;
use super::table::Destination;

/// The number of row keys that are compared at a time, which take 256 MiB.
pub(super) const KEYS_MAX: usize = 16 << 20;
/// The number of rows, and of invalid lines, that are shown.
const EXAMPLES_MAX: usize = 10;
/// The position of a row has its line in this many low bits, and the index of its file above them.
const LINE_BITS: u32 = 40;

/// The findings in all files of an import.
#[derive(Default)]
pub(super) struct CheckReport {
    /// The plan for each file.
    pub(super) plans: Vec<ImportPlan>,
    /// An ambiguity that stopped the check.
    pub(super) question: Option<Question>,
    /// The question about rows that replace each other, if there are any.
    pub(super) duplicates: Option<Question>,
    pub(super) replaced: u64,
    pub(super) rows: u64,
    pub(super) preview: Vec<Vec<String>>,
    pub(super) invalid_lines: u64,
    /// The first invalid lines.
    pub(super) errors: Vec<Error>,
    /// Whether a file is longer than its sample.
    is_sampled: bool,
    has_repeated_hour: bool,
    /// The span of the keys.
    pub(super) times: Option<TimeRange>,
}

/// The part of a file that decides its types and notations.
#[derive(Clone, Copy, PartialEq)]
enum Evidence {
    Sample,
    WholeFile,
}

/// Checks `files`. If their samples leave a question open or do not fit the later rows, all rows decide.
pub(super) fn check_files(files: &[InputFile], table: &Destination, options: &ImportOptions) -> Result<CheckReport> {
    let build = |evidence| match CheckReport::build(files, table, options, evidence, false)? {
        report if report.has_repeated_hour => CheckReport::build(files, table, options, evidence, true),
        report => Ok(report),
    };
    let mut report = build(Evidence::Sample)?;
    let may_need_tags = table.columns.is_empty() && report.replaced > 0;
    let mut changes = report.plans.iter().flat_map(|plan| &plan.changes);
    let may_need_types = table.columns.is_empty()
        && changes.any(|(change, _)| matches!(change, Change::Rounding | Change::LeadingZeros));
    if report.is_sampled && (report.question.is_some() || report.invalid_lines > 0 || may_need_tags || may_need_types) {
        report = build(Evidence::WholeFile)?;
    }

    // Invalid lines come first, because correcting them may remove the changes.
    if report.question.is_none() && report.invalid_lines <= options.max_errors {
        let changes = files.iter().zip(&report.plans).flat_map(|(file, plan)| {
            plan.changes.iter().map(|(change, example)| (*change, format!("{}: {example}", file.name)))
        });
        report.question = options.ask_consent(changes);
    }
    Ok(report)
}

impl CheckReport {
    fn build(
        files: &[InputFile],
        table: &Destination,
        options: &ImportOptions,
        evidence: Evidence,
        orders_repeated_hours: bool,
    ) -> Result<Self> {
        let mut report = Self::default();
        let mut finder = DuplicateFinder::new(KEYS_MAX);

        for file in files {
            report.plan_file(file, table, options, evidence).map_err(|error| prefix_error(&file.name, &error))?;
            if let Some(question) = &mut report.question {
                question.message = format!("{}: {}", file.name, question.message);
                return Ok(report);
            }
        }

        // The first plan has the limits of the database. If that is new, they have been extended to fit all files.
        for (index, file) in files.iter().enumerate() {
            report.plans[index].limits = report.plans[0].limits;
            report.plans[index].orders_repeated_hours = orders_repeated_hours;
            report.check_rows(index, file, &mut finder).map_err(|error| prefix_error(&file.name, &error))?;
        }

        // If the keys do not fit in memory, each further pass compares one share of them.
        while finder.finish_pass() {
            finder.begin_pass();
            for (index, (file, plan)) in files.iter().zip(&report.plans).enumerate() {
                let mut converter = RowConverter::new(plan)?;
                file.visit_records("comparing the rows of", &plan.layout, |record| {
                    if let Ok(true) = converter.convert(record) {
                        converter.add_key(&mut finder, row_position(index, record.line));
                    }
                    Ok(())
                })?;
            }
        }

        (report.replaced, report.times) = (finder.replaced, finder.times);
        report.duplicates = finder.ask(table.columns.is_empty(), |position| match files {
            [_] => format!("line {position}"),
            _ => format!("line {} of {}", position % (1 << LINE_BITS), files[(position >> LINE_BITS) as usize].name),
        });

        // Duplicates may mean that the wrong time was chosen, so the question mentions the alternatives.
        if let Some((question, other)) = report.duplicates.as_mut().zip(report.plans[0].other_time_column.as_ref()) {
            question.message += &format!("; if \"{other}\" is the time of the rows, name it with --time-column");
        }
        let clock = report.plans[0].warnings.iter().find(|warning| warning.contains("--time-of-day"));
        if let Some((question, warning)) = report.duplicates.as_mut().zip(clock) {
            question.message += &format!("; {warning}");
        }
        Ok(report)
    }

    fn plan_file(
        &mut self,
        file: &InputFile,
        table: &Destination,
        options: &ImportOptions,
        evidence: Evidence,
    ) -> Result<()> {
        let stated = if file.is_parquet { file.open_parquet()?.columns } else { Vec::new() };
        let sample = file.read_sample()?;
        let options = &ImportOptions { stated, ..options.clone() };
        self.question = ask_encoding(&sample, options);
        if self.question.is_some() {
            return Ok(());
        }
        let mut layout = Layout::detect(&sample, options)?;
        layout.edits.insert_file_name(&file.path);
        self.is_sampled |= sample.len() == SAMPLE_BYTES;
        let mut profile = Profile::from_sample(&sample, layout.clone(), options)?;
        let lacks_types = table.columns.is_empty() && profile.columns.iter().any(|column| column.values == 0);
        if evidence == Evidence::WholeFile || lacks_types {
            profile = Profile::new(layout.clone(), options)?;
            file.visit_records("examining", &layout, |record| {
                profile.add_record(record);
                Ok(())
            })?;
        }
        // The first file defines a new table.
        let mut plan = ImportPlan::new(&profile, self.plans.first().map_or(table, |first| &first.table))?;
        self.question = plan.questions.drain(..).next();
        if let Some(first) = self.plans.first_mut().filter(|_| table.limits.is_none()) {
            first.extend_new_database(propose_limits(&profile, &plan.mapping));
        }
        self.plans.push(plan);
        Ok(())
    }

    fn check_rows(&mut self, index: usize, file: &InputFile, finder: &mut DuplicateFinder) -> Result<()> {
        let plan = &self.plans[index];
        let mut converter = RowConverter::new(plan)?;
        file.visit_records("checking", &plan.layout, |record| {
            match converter.convert(record) {
                Ok(false) => {}
                Ok(true) => {
                    self.rows += 1;
                    converter.add_key(finder, row_position(index, record.line));
                    if index == 0 && self.preview.len() < EXAMPLES_MAX {
                        self.preview.push(
                            converter.values().map(|value| syntax::parser::excerpt(value.unwrap_or("NULL"))).collect(),
                        );
                    }
                }
                Err(error) => {
                    self.invalid_lines += 1;
                    if self.errors.len() < EXAMPLES_MAX {
                        self.errors.push(prefix_error(&format!("{}: line {}", file.name, record.line), &error));
                    }
                }
            }
            Ok(())
        })?;
        self.has_repeated_hour |= converter.has_repeated_hour();
        let changes = converter.list_changes();
        let warnings = converter.list_warnings();
        let plan = &mut self.plans[index];
        plan.changes.extend(changes);
        plan.warnings.extend(plan.changes.iter().map(|(_, example)| example.clone()).chain(warnings));
        Ok(())
    }
}

fn row_position(file_index: usize, line: u64) -> u64 {
    (file_index as u64) << LINE_BITS | line
}
