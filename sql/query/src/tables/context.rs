//! All inputs of planning other than the statement itself. They are collected in one value, so that planning is a pure
//! function.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use model::access::TagCondition;
use model::catalog::Database;
use model::schema::namespace::SearchPath;
use model::schema::{Column, Relation};
use model::write::Overlay;
use model::{Catalog, DataPlane, Precision, Suid};
use parking_lot::Mutex;
use sqlparser::ast::{ObjectName, ObjectNamePart, TableFactor};
use tokio::time::Instant;

use super::changed_rows::ChangedRowsTable;
use super::layout::LayoutCache;
use super::names::ResolvedNames;
use super::table::{RelationTable, RelationTableArgs};
use sql_context::catalogs::CatalogContext;
use sql_context::settings::Pushdown;
use sql_functions::pg::casts::enums;
use syntax::pgtype::PgType;
use syntax::pgvalue::{DateOrder, DateStyle, IntervalStyle, TimeZone, ValueSettings};

/// The timestamp precision of the tables that a statement reads.
#[derive(Clone, Copy, Debug, Default)]
pub struct TablePrecision {
    /// The [unit of numbers](Precision::number_unit) in their databases, if all have the same one.
    pub common: Option<Precision>,
    /// Whether a plain table has a timestamp column that is finer than the precision of its database.
    pub has_finer_columns: bool,
    /// Whether a plain table or a time series stores times in a finer unit than numbers count.
    pub has_coarser_ticks: bool,
}

impl TablePrecision {
    /// Describes one table, whose database has the given precision.
    pub fn new(relation: &Relation, precision: Precision) -> Self {
        let unit = precision.number_unit();
        let has_finer_columns = relation.columns.iter().any(|column| column.data_type.precision(unit) != unit);
        Self { common: Some(unit), has_finer_columns, has_coarser_ticks: has_finer_columns || unit != precision }
    }

    /// Describes the tables of both arguments together.
    pub(crate) fn merge(self, other: Self) -> Self {
        Self {
            common: self.common.filter(|_| self.common == other.common),
            has_finer_columns: self.has_finer_columns || other.has_finer_columns,
            has_coarser_ticks: self.has_coarser_ticks || other.has_coarser_ticks,
        }
    }
}

/// The settings that only affect how values are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputFormats {
    date_style: DateStyle,
    extra_float_digits: i32,
    bytea_escape: bool,
}

impl OutputFormats {
    /// Picks them out of a session's settings.
    pub const fn new(settings: &ValueSettings) -> Self {
        let ValueSettings { date_style, extra_float_digits, bytea_escape, .. } = *settings;
        Self { date_style, extra_float_digits, bytea_escape }
    }
}

/// The settings of a follower read, which may miss the most recent writes.
#[derive(Clone)]
pub struct FollowerRead {
    /// The time by which a replica may lag behind its leader and still serve the read: the `max_staleness` setting.
    pub staleness: Duration,
    /// The handle for reading from replicas that lag by at most `staleness`. It comes from
    /// [`DataPlane::with_follower_reads`].
    pub plane: Arc<dyn DataPlane>,
}

impl PartialEq for FollowerRead {
    fn eq(&self, other: &Self) -> bool {
        self.staleness == other.staleness
    }
}

impl std::fmt::Debug for FollowerRead {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Near({:?})", self.staleness)
    }
}

/// A data plane whose catalog includes the uncommitted DDL of the session's transaction.
#[derive(Clone)]
pub struct DdlOverlay(pub Arc<dyn DataPlane>);

impl std::fmt::Debug for DdlOverlay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DdlOverlay")
    }
}

/// The privileges that a query needs on the tables that it reads.
#[derive(Clone, Debug, PartialEq)]
pub enum ReadAccess {
    /// SELECT on each.
    Checked,
    /// The same, except for the reference to this table that [`mark_write_target`] has marked. The session has
    /// authorized that one, for the child tables that satisfy the condition.
    WriteTarget(Suid, Option<TagCondition>),
    /// SELECT on each, and only for the child tables that satisfy this condition too.
    Narrowed(TagCondition),
    /// None yet, because the query defines a view. Child tables outside the user's conditions stay hidden.
    Deferred,
    /// None, because the server has written the query, or only wants to know its columns.
    Unchecked,
}

/// The line on which the name of a write target ends. No client can write a name there.
const WRITE_TARGET_LINE: u64 = u64::MAX;

/// Marks the table in FROM that an UPDATE or DELETE changes.
pub fn mark_write_target(table: &mut TableFactor) {
    if let TableFactor::Table { name, .. } = table
        && let Some(ObjectNamePart::Identifier(last)) = name.0.last_mut()
    {
        last.span.end.line = WRITE_TARGET_LINE;
    }
}

/// Returns whether [`mark_write_target`] has marked a name.
pub(crate) fn is_write_target(name: &ObjectName) -> bool {
    name.0.last().and_then(ObjectNamePart::as_ident).is_some_and(|last| last.span.end.line == WRITE_TARGET_LINE)
}

/// The facts that the planner records about SQL whose text or result is to be stored.
#[derive(Debug, Default)]
pub struct Findings {
    /// The strings that were read as dates or times, each with its type.
    pub times: HashMap<String, PgType>,
    /// Whether the query converts between instants and local times in the session's zone.
    pub reads_zone: bool,
}

/// The session state on which planning depends.
#[derive(Clone, Debug)]
pub struct PlanContext {
    /// The catalog version against which the statement is planned.
    pub catalog: Arc<Catalog>,
    /// Whether the caller has edited `catalog`, so that a newer version cannot replace it.
    pub has_private_catalog: bool,
    /// The current database.
    pub database: String,
    /// The timestamp precision of the tables that the statement reads, unless it is simply the current database's.
    pub(crate) table_precision: TablePrecision,
    /// The indexes of the query's outputs that will be written to columns.
    pub(crate) assigned_outputs: Vec<usize>,
    /// Those of them whose columns are known to be no arrays.
    pub(crate) scalar_outputs: Vec<usize>,
    /// The timestamp precision of the database into which the query's rows are inserted.
    pub(crate) target_precision: Option<Precision>,
    /// The value of `search_path`. `pg_catalog` is always searched.
    pub search_path: SearchPath,
    /// The value of `TimeZone`, used for calendar windows and for times without a zone.
    pub timezone: TimeZone,
    /// The field order of `DateStyle`, used to parse dates such as 05/06/2024.
    pub date_order: DateOrder,
    /// The value of `IntervalStyle`, which determines whether a leading sign applies to all fields of an interval.
    pub interval_style: IntervalStyle,
    /// The other settings that functions read to turn values into text.
    pub output_formats: OutputFormats,
    /// The value of `now()` in this statement or transaction, in microseconds since the epoch. Code that embeds it in a
    /// plan must call [`PlanContext::now`] instead.
    pub now_us: i64,
    /// Whether the current time has been embedded in the plan.
    pub(crate) embeds_now: Arc<AtomicBool>,
    /// Whether `now()` stays a call, which a template or a compiled list turns into a parameter.
    pub defers_now: bool,
    /// Present if the caller has asked for them.
    pub(crate) findings: Option<Arc<Mutex<Findings>>>,
    /// Whether the mistakes that PostgreSQL refuses are errors. Earlier releases have run them, so stored SQL may have
    /// them.
    pub refuses_mistakes: bool,
    /// Whether planning has refused a mistake.
    pub(crate) has_refused: Arc<AtomicBool>,
    /// If present, the plan leaves out all stored SQL, and each view is an empty table with these columns.
    pub(crate) opaque_views: Option<Arc<HashMap<Suid, datafusion::arrow::datatypes::SchemaRef>>>,
    /// Whether a number that stands for ticks is never a mistake, as in TDengine's dialects.
    pub expects_ticks: bool,
    /// The name of the user who runs the statement.
    pub user: String,
    /// How the privileges on the tables are checked.
    pub read_access: ReadAccess,
    /// The backend process id that is reported to the client.
    pub backend: i32,
    /// Whether `division = 'double'` is set, so that `7 / 2` is 3.5.
    pub double_division: bool,
    /// Whether `char(n)` has PostgreSQL's rules, by which `char = varchar` ignores trailing spaces. Only the
    /// definitions of some tables lack them.
    pub postgres_chars: bool,
    /// Where the statement's text comes from.
    pub origin: super::SqlOrigin,
    /// Whether `functions = 'tdengine'` is set, so that functions that both systems have behave as in TDengine.
    pub tdengine_functions: bool,
    /// Whether sums, averages and powers have TDengine's types in any dialect.
    pub has_tdengine_totals: bool,
    /// Whether `results = 'tdengine'` is set, so that a query returns TDengine's rows where they differ from
    /// PostgreSQL's.
    pub tdengine_results: bool,
    /// The kinds of work that may be pushed down to the vgroups.
    pub pushdown: Pushdown,
    /// The estimated number of rows from which the query runs in stages, or `None` if it must run on this dnode.
    pub distributed_rows_min: Option<usize>,
    /// The follower read settings, or `None` to read from the leaders.
    pub follower_read: Option<FollowerRead>,
    /// The data plane that resolves names while the transaction has uncommitted DDL.
    pub ddl_overlay: Option<DdlOverlay>,
    /// The transaction's uncommitted writes, which its own reads must see.
    pub overlay: HashMap<Suid, Overlay>,
    /// The rows that the statement changes, if this context plans its RETURNING clause.
    pub changed_rows: Vec<ChangedRowsTable>,
    /// The session state that system tables and session functions read, such as settings and the client address. The
    /// planner copies it and sets the copy's catalog version to the statement's. If this is `None`, the planner builds
    /// the state from the other fields.
    pub catalogs: Option<Arc<CatalogContext>>,
    /// The time at which planning is cancelled with 57014.
    pub deadline: Option<Instant>,
    /// The SQL text of the statement, for error positions. Empty if unknown.
    pub text: Arc<str>,
    /// The cache of the Arrow schemas of tables, which is shared between statements.
    pub layouts: Arc<LayoutCache>,
}

impl PlanContext {
    /// Creates a context with PostgreSQL's defaults: UTC, integer division, no uncommitted writes and no deadline.
    #[must_use]
    pub fn new(catalog: Arc<Catalog>, database: impl Into<String>, now_us: i64) -> Self {
        Self {
            catalog,
            has_private_catalog: false,
            database: database.into(),
            table_precision: TablePrecision::default(),
            has_tdengine_totals: false,
            assigned_outputs: Vec::new(),
            scalar_outputs: Vec::new(),
            target_precision: None,
            search_path: SearchPath::default(),
            timezone: TimeZone::UTC,
            date_order: DateOrder::Mdy,
            interval_style: IntervalStyle::Postgres,
            output_formats: OutputFormats::new(&ValueSettings::default()),
            now_us,
            embeds_now: Arc::default(),
            defers_now: false,
            findings: None,
            refuses_mistakes: false,
            has_refused: Arc::default(),
            opaque_views: None,
            expects_ticks: false,
            user: "root".into(),
            read_access: ReadAccess::Checked,
            backend: 0,
            double_division: false,
            postgres_chars: true,
            origin: super::SqlOrigin::Client,
            tdengine_functions: false,
            tdengine_results: false,
            pushdown: Pushdown::default(),
            distributed_rows_min: None,
            follower_read: None,
            ddl_overlay: None,
            overlay: HashMap::new(),
            changed_rows: Vec::new(),
            catalogs: None,
            deadline: None,
            text: Arc::from(""),
            layouts: Arc::default(),
        }
    }

    /// Looks up one of the in-memory tables that RETURNING reads, by its [`ChangedRowsTable::name`].
    pub(crate) fn find_changed_rows(&self, name: &[String]) -> Option<&ChangedRowsTable> {
        self.changed_rows.iter().find(|table| name == [table.name()])
    }

    /// Looks up the result of an earlier step of the statement, by its name in the WITH clause.
    pub fn find_step_result(&self, name: &[String]) -> Option<&ChangedRowsTable> {
        self.changed_rows.iter().find(|table| table.result_names.is_some() && name == [table.qualifier.as_str()])
    }

    /// Returns the handle through which table names are looked up in vgroups: one that may read from followers if the
    /// session allows that, and `plane` otherwise.
    pub fn lookup_plane<'a>(&'a self, plane: &'a dyn DataPlane) -> &'a dyn DataPlane {
        self.follower_read.as_ref().map_or(self.catalog_plane(plane), |near| near.plane.as_ref())
    }

    /// Returns the data plane whose catalog the statement must use.
    pub(crate) fn catalog_plane<'a>(&'a self, plane: &'a dyn DataPlane) -> &'a dyn DataPlane {
        self.ddl_overlay.as_ref().map_or(plane, |overlay| &*overlay.0)
    }

    /// Returns the table provider through which this statement reads `relation`, or only its child table `child`.
    pub(crate) fn table_provider(
        &self,
        plane: &Arc<dyn DataPlane>,
        names: &ResolvedNames,
        database: &Arc<Database>,
        relation: &Arc<Relation>,
        child: Option<&str>,
    ) -> RelationTable {
        let plane = self.follower_read.as_ref().map_or(plane, |near| &near.plane);
        RelationTable::new(RelationTableArgs {
            plane: &names.used_definitions(self).guard_scans(plane),
            catalog: &names.catalog,
            database,
            relation,
            child,
            layouts: &self.layouts,
            now_us: self.now_us,
            overlay: self.find_overlay(relation.suid),
            exact_filters: self.pushdown.conditions,
            use_keys: self.pushdown.keys,
        })
    }

    /// Returns the transaction's uncommitted writes to one relation.
    pub(crate) fn find_overlay(&self, suid: Suid) -> Overlay {
        self.overlay.get(&suid).cloned().unwrap_or_default()
    }

    /// Returns whether the query finds the rows of an UPDATE or DELETE.
    pub fn has_write_target(&self) -> bool {
        matches!(self.read_access, ReadAccess::WriteTarget(..))
    }

    /// Returns a copy that shares no mutable state with the session, and has no rows, deadline or statement text.
    pub(crate) fn detached(&self) -> Self {
        let catalogs = self.catalogs.as_ref().map(|catalogs| {
            let settings = catalogs.settings.detached_copy();
            Arc::new(CatalogContext { settings, observer: None, sequences: None, ..catalogs.as_ref().clone() })
        });
        Self {
            catalogs,
            deadline: None,
            overlay: HashMap::new(),
            text: Arc::from(""),
            embeds_now: Arc::default(),
            ..self.clone()
        }
    }

    /// Returns whether sums, averages and variances of exact numbers have PostgreSQL's types. TDengine's would make the
    /// quotient of a sum an integer, unless `/` divides doubles.
    pub(crate) const fn has_numeric_totals(&self) -> bool {
        !(self.has_tdengine_totals || self.tdengine_functions && self.double_division)
    }

    /// Fails with `error`, which is PostgreSQL's for a mistake, if mistakes are refused.
    pub(crate) fn refuse_mistake(&self, error: model::Error) -> model::Result<()> {
        if !self.refuses_mistakes {
            return Ok(());
        }
        self.has_refused.store(true, Ordering::Relaxed);
        Err(error)
    }

    /// Returns whether planning in this context has refused a mistake.
    #[must_use]
    pub fn has_refused_mistake(&self) -> bool {
        self.has_refused.load(Ordering::Relaxed)
    }

    /// Adds a string that is read as a date or time to the findings.
    pub(crate) fn record_time(&self, text: &str, pg_type: PgType) {
        if let Some(findings) = &self.findings {
            findings.lock().times.insert(text.to_owned(), pg_type);
        }
    }

    /// Returns the value of `now()`, and marks the plan as valid only for this statement.
    pub(crate) fn now(&self) -> i64 {
        self.embeds_now.store(true, Ordering::Relaxed);
        self.now_us
    }

    /// Returns the time precision in which an integer is read as a timestamp or duration when no column determines the
    /// unit.
    pub(crate) fn precision(&self) -> Precision {
        self.table_precision
            .common
            .or_else(|| Some(self.catalog.database(&self.database)?.options.precision.number_unit()))
            .unwrap_or_default()
    }

    /// Returns whether a duration without a unit counts milliseconds, although the statement's times may be finer.
    pub(crate) fn counts_millis_of_finer_times(&self) -> bool {
        self.table_precision.has_coarser_ticks && self.precision() == Precision::Milli
    }

    /// Returns this context with `precision`, the timestamp precision of the statement's tables, overriding that of the
    /// current database.
    pub fn with_precision(mut self: Arc<Self>, precision: TablePrecision) -> Arc<Self> {
        if precision.has_coarser_ticks || precision.common.is_some_and(|precision| precision != self.precision()) {
            Arc::make_mut(&mut self).table_precision = precision;
        }
        self
    }

    /// Returns this context for a query whose results are written to the table columns `columns`.
    pub fn with_target_columns<'c>(
        mut self: Arc<Self>,
        columns: impl Iterator<Item = Option<&'c Column>>,
    ) -> Arc<Self> {
        let context = Arc::make_mut(&mut self);
        context.assigned_outputs.clear();
        context.scalar_outputs.clear();
        for (at, column) in columns.enumerate().filter_map(|(at, column)| Some((at, column?))) {
            context.assigned_outputs.push(at);
            context.scalar_outputs.extend((!matches!(column.data_type, model::DataType::Array(_))).then_some(at));
        }
        self
    }

    /// Returns this context for a query whose rows are inserted into a database with this timestamp precision.
    pub fn with_target_precision(mut self: Arc<Self>, precision: Precision) -> Arc<Self> {
        Arc::make_mut(&mut self).target_precision = Some(precision);
        self
    }

    /// Records that the first `count` outputs of the query are written to columns, whose types are not known here.
    pub fn set_assigned_outputs(&mut self, count: usize) {
        self.assigned_outputs = (0..count).collect();
    }

    /// Returns this context with another rule for the privileges on tables.
    pub fn with_read_access(mut self: Arc<Self>, access: ReadAccess) -> Arc<Self> {
        Arc::make_mut(&mut self).read_access = access;
        self
    }

    /// Returns this context, in which planning then records its [`Findings`].
    pub fn with_findings(mut self: Arc<Self>) -> Arc<Self> {
        Arc::make_mut(&mut self).findings = Some(Arc::default());
        self
    }

    /// Removes and returns what planning has recorded.
    pub fn take_findings(&self) -> Findings {
        self.findings.as_ref().map(|findings| std::mem::take(&mut *findings.lock())).unwrap_or_default()
    }

    /// Prepares for a check, index or generated column of `table`, which is in `database`. The session's dialect does
    /// not affect it.
    pub fn enter_table_definition(&mut self, database: &str, table: &model::schema::Relation) {
        database.clone_into(&mut self.database);
        (self.double_division, self.tdengine_functions, self.tdengine_results) = (false, false, false);
        self.postgres_chars = table.has_postgres_chars();
        self.origin = super::SqlOrigin::Old;
        self.refuses_mistakes = false;
    }

    /// Returns the OID of the enum of which `field` holds single labels, if the current database has that type.
    pub(crate) fn find_enum_oid(&self, field: &datafusion::arrow::datatypes::Field) -> Option<u32> {
        let enum_type = enums::decode(field.metadata().get(enums::PG_ENUM).filter(|_| field.data_type().is_string())?)?;
        let record = self.catalog.database(&self.database)?.relations.get_by_series(&enum_type.series)?;
        Some(sql_context::catalogs::names::relation_oid(record.suid))
    }

    /// Returns the settings for parsing literals.
    pub(crate) fn value_settings(&self) -> ValueSettings {
        ValueSettings {
            time_zone: self.timezone,
            date_order: self.date_order,
            interval_style: self.interval_style,
            ..ValueSettings::default()
        }
    }

    /// Returns whether a plan built in this context has the current time embedded in it.
    pub fn embeds_now(&self) -> bool {
        self.embeds_now.load(Ordering::Relaxed)
    }

    /// Returns whether both contexts produce the same plan for a query that reads neither the current time nor a system
    /// table.
    ///
    /// The catalogs are not compared. A plan's dependencies do that. Uncommitted rows are bound for each execution.
    #[must_use]
    pub fn is_plan_compatible(&self, other: &Self) -> bool {
        // List every field, so that a new one causes a compile error here.
        let Self {
            catalog: _,
            has_private_catalog: _,
            database,
            search_path,
            timezone,
            date_order,
            interval_style,
            output_formats,
            now_us: _,
            table_precision: _,
            has_tdengine_totals,
            assigned_outputs,
            scalar_outputs,
            target_precision,
            embeds_now: _,
            defers_now: _,
            findings: _,
            refuses_mistakes,
            has_refused: _,
            opaque_views: _,
            expects_ticks,
            user,
            read_access,
            backend: _,
            double_division,
            tdengine_functions,
            postgres_chars,
            origin,
            tdengine_results,
            pushdown,
            distributed_rows_min: _,
            follower_read,
            ddl_overlay,
            overlay: _,
            changed_rows,
            catalogs: _,
            deadline: _,
            text: _,
            layouts: _,
        } = self;

        *database == other.database
            && *has_tdengine_totals == other.has_tdengine_totals
            && *assigned_outputs == other.assigned_outputs
            && *scalar_outputs == other.scalar_outputs
            && *target_precision == other.target_precision
            && *search_path == other.search_path
            && *timezone == other.timezone
            && *date_order == other.date_order
            && *interval_style == other.interval_style
            && *output_formats == other.output_formats
            && *user == other.user
            && *read_access == other.read_access
            && *double_division == other.double_division
            && *origin == other.origin
            && *refuses_mistakes == other.refuses_mistakes
            && *expects_ticks == other.expects_ticks
            && *postgres_chars == other.postgres_chars
            && *tdengine_functions == other.tdengine_functions
            && *tdengine_results == other.tdengine_results
            && *pushdown == other.pushdown
            && *follower_read == other.follower_read
            && ddl_overlay.as_ref().map(|overlay| Arc::as_ptr(&overlay.0).addr())
                == other.ddl_overlay.as_ref().map(|overlay| Arc::as_ptr(&overlay.0).addr())
            && changed_rows.is_empty()
            && other.changed_rows.is_empty()
    }
}
