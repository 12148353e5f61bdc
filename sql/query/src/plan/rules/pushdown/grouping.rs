//! Chooses the tags and time windows by which the vgroups group their rows. These groups may be finer than the query's,
//! because the final aggregation merges those with equal keys.

use std::sync::Arc;

use datafusion::physical_expr::expressions::{Column, Literal};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_plan::ExecutionPlan;
use model::aggregate::{SeriesKey, TimeColumn, Windows, supports_grouping};
use model::scan::{Output, RowsRequest};
use model::{ColumnId, Precision, TimeRange, schema};
use sql_functions::pg::time::borders::Borders;
use sql_functions::pg::time::steps::TimeSteps;
use sql_functions::window;

use super::input::ScanInput;
use crate::exec::aggregate::StateColumn;
use crate::exec::derived_groups::DerivedGroups;
use crate::exec::memoized::memoize;
use crate::exec::scan::VgroupScanExec;
use crate::plan::semantics::guards::remove_guards;

type Expr = Arc<dyn PhysicalExpr>;

/// Without a condition on the time, the windows of a plain table cover the clock changes since 2000.
const USUAL_START_MS: i64 = 946_684_800_000;
/// They last at least until 2090. Arithmetic on the seconds since 1970 is not exact for much later times.
const USUAL_END_MS: i64 = 3_786_912_000_000;

/// The groups of a request, and how the query's keys follow from them.
pub(super) struct Grouping {
    pub(super) series: Vec<SeriesKey>,
    pub(super) windows: Option<Windows>,
    /// The column of a plain table to which the windows apply.
    pub(super) time: Option<TimeColumn>,
    pub(super) keys: Vec<StateColumn>,
    pub(super) derived: DerivedGroups,
}

impl Grouping {
    /// Returns `None` if a key or a condition can differ between any two rows.
    pub(super) fn plan(input: &ScanInput<'_>, rows: &RowsRequest, keys: &[Expr]) -> Option<Self> {
        let scan_schema = input.scan.schema();
        let columns = ScanColumns::new(input, rows, keys);
        let time = columns.time;
        let time_column = columns.time_column();
        let (precision, scanned) = columns.describe_times();
        let mut steps = TimeSteps::new(&scan_schema, time, precision, scanned);
        let mut series = Vec::new();
        let mut sources = vec![None; scan_schema.fields().len()];

        // Each key and condition must be constant for one series within one time window. Collect the borders of those
        // windows, and the series keys that the expressions read.
        let mut borders = Vec::new();
        let mut all_windows = Vec::new();
        let mut is_clause = Vec::new();
        for expr in keys.iter().chain(&input.other_conditions) {
            let clause_windows = columns.find_clause_windows(expr);
            is_clause.push(clause_windows.is_some());
            match clause_windows {
                Some(windows) => all_windows.push(windows),
                None => steps.collect_borders(&remove_guards(expr).ok()?, &mut borders).then_some(())?,
            }
            let mut used_columns: Vec<usize> = collect_columns(expr).iter().map(Column::index).collect();
            used_columns.sort_unstable();
            // A constant key would make a group even without rows.
            used_columns.first()?;
            for at in used_columns.into_iter().filter(|at| Some(*at) != time) {
                let key = columns.to_series_key(at, expr.is::<Column>())?;
                sources[at].get_or_insert_with(|| {
                    series.push(key);
                    series.len() - 1
                });
            }
        }

        // In the response, the start of the window follows the series keys.
        let borders = borders.into_iter().reduce(Borders::union);
        let window = series.len();
        if let Some(borders) = borders {
            all_windows.push(borders.to_windows(precision)?);
            sources[time?] = Some(window);
        }
        all_windows.dedup();

        // A key is either a column of the response, or is computed from the response once for each group.
        let mut derived_keys = Vec::new();
        let locate = |(key, is_clause): (&Expr, bool)| match key.downcast_ref::<Column>() {
            Some(column) => sources[column.index()].map(StateColumn::Column),
            None if is_clause
                || borders.is_some_and(|borders| time_column.is_none() && steps.is_window_start(key, borders)) =>
            {
                Some(StateColumn::Column(window))
            }
            None => {
                derived_keys.push(memoize(key, &scan_schema).ok()?);
                Some(StateColumn::Derived(derived_keys.len() - 1))
            }
        };
        let keys = keys.iter().zip(is_clause).map(locate).collect::<Option<_>>()?;
        let conditions = input
            .other_conditions
            .iter()
            .map(|condition| memoize(condition, &scan_schema).ok())
            .collect::<Option<_>>()?;

        let nullable = scan_schema.fields().iter().map(|field| field.as_ref().clone().with_nullable(true));
        let scan_schema = Arc::new(arrow::datatypes::Schema::new(nullable.collect::<Vec<_>>()));
        let limit = precision.max_ticks().min(i64::MAX / 2);
        let time = time_column.map(|column| TimeColumn {
            id: column.id,
            valid: steps.valid.intersect(TimeRange { min: -limit, max: limit }),
        });
        let (valid, window) = if time.is_some() { (TimeRange::ALL, usize::MAX) } else { (steps.valid, window) };
        let derived = DerivedGroups { keys: derived_keys, conditions, valid, scan_schema, sources, window };

        // A request can have only one kind of windows.
        (all_windows.len() <= 1).then(|| Self { series, windows: all_windows.pop(), time, keys, derived })
    }

    /// Returns whether the largest values of a key are those of the newest windows that have rows.
    pub(super) fn follows_windows(&self, key: usize) -> bool {
        self.keys.get(key) == Some(&StateColumn::Column(self.series.len())) && self.derived.conditions.is_empty()
    }
}

struct ScanColumns<'a> {
    scan: &'a VgroupScanExec,
    rows: &'a RowsRequest,
    /// The index of the timestamp key, or of the first timestamp of a plain table that the groups depend on.
    time: Option<usize>,
    /// Whether a plain table's columns can stand for time and device.
    has_readings: bool,
}

impl<'a> ScanColumns<'a> {
    fn new(input: &ScanInput<'a>, rows: &'a RowsRequest, keys: &[Expr]) -> Self {
        let scan = input.scan;
        let has_readings = rows.relation.may_hold_readings();
        let used = keys.iter().chain(&input.other_conditions).flat_map(collect_columns).map(|column| column.index());
        let is_time =
            |column: &schema::Column| column.id == ColumnId::KEY || has_readings && column.data_type.is_timestamp();
        Self { scan, rows, time: used.filter(|at| scan.stored_column(*at).is_some_and(is_time)).min(), has_readings }
    }

    /// Returns the time column, unless it is the key.
    fn time_column(&self) -> Option<&'a schema::Column> {
        self.scan.stored_column(self.time?).filter(|_| self.has_readings)
    }

    /// Returns the unit of the times, and those for which the windows should be right.
    fn describe_times(&self) -> (Precision, TimeRange) {
        let Some(column) = self.time_column() else { return (self.rows.precision, self.rows.range) };
        let precision = column.data_type.precision(self.rows.precision);
        let first = self.rows.find_range(column.id).min;
        let usual = precision.ms_to_ticks(USUAL_START_MS);
        (
            precision,
            TimeRange {
                min: if (0..usual).contains(&first) { first } else { usual },
                max: precision.ms_to_ticks(USUAL_END_MS),
            },
        )
    }

    /// Returns how to group by a column that is a key itself, or else an argument of one.
    fn to_series_key(&self, at: usize, is_key: bool) -> Option<SeriesKey> {
        match self.scan.output(at)? {
            // A function can tell 0 from -0.
            Output::Tag(id) if is_key || !self.scan.schema().field(at).data_type().is_floating() => {
                Some(SeriesKey::Tag(id))
            }
            Output::TableName => Some(SeriesKey::TableName),
            Output::Column(id) if self.can_group_by(id, is_key) => Some(SeriesKey::Column(id)),
            _ => None,
        }
    }

    /// Returns whether the vgroups can group by a column, and it probably has few values.
    fn can_group_by(&self, id: ColumnId, is_key: bool) -> bool {
        let table = &self.rows.relation;
        let Some(data_type) = table.column_by_id(id).map(|column| column.data_type) else { return false };
        if self.has_readings && supports_grouping(data_type) && table.primary_key != [id] {
            return is_key || table.segments().contains(&id) || data_type == model::DataType::Date;
        }
        is_key && data_type.is_plain_text()
    }

    /// Returns the windows if `expr` stands for an INTERVAL or RANGE clause.
    fn find_clause_windows(&self, expr: &Expr) -> Option<Windows> {
        let call = expr.downcast_ref::<ScalarFunctionExpr>()?;
        let (time, options) = call.args().split_first()?;
        time.downcast_ref::<Column>().filter(|time| Some(time.index()) == self.time && !self.has_readings)?;
        let constants: Vec<_> =
            options.iter().map(|arg| Some(arg.downcast_ref::<Literal>()?.value().clone())).collect::<Option<_>>()?;
        let parse = || window::parse_windows(&constants, self.rows.precision.unit()).ok();
        match call.name() {
            "__window_start" => parse()?.storage_windows(self.rows.range),
            "__window_point" => {
                let points = parse()?.starts(window::interp_range(&constants))?;
                Some(Windows::Starts([window::BEFORE_FIRST_POINT].into_iter().chain(points).collect()))
            }
            _ => None,
        }
    }
}
