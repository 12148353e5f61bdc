//! What planning depends on besides the statement: one value, so that planning is a pure function of it.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use model::catalog::Database;
use model::schema::{Column, Relation};
use model::write::Overlay;
use model::{Catalog, DataPlane, Precision, Suid};
use tokio::time::Instant;

use super::layout::Layouts;
use super::table::{RelationTable, TableOrigin};
use crate::catalogs::CatalogContext;
use crate::settings::Pushdown;
use syntax::pgvalue::{DateOrder, IntervalStyle, TimeZone, ValueSettings};

/// Where a query reads that may lack the newest writes.
#[derive(Clone)]
pub struct Near {
    /// `max_staleness`.
    pub staleness: Duration,
    /// What [`DataPlane::near`] gave for it.
    pub plane: Arc<dyn DataPlane>,
}

impl PartialEq for Near {
    fn eq(&self, other: &Self) -> bool {
        self.staleness == other.staleness
    }
}

impl std::fmt::Debug for Near {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Near({:?})", self.staleness)
    }
}

/// The session as planning sees it.
#[derive(Clone, Debug)]
pub struct PlanContext {
    /// The metadata that the statement is planned on.
    pub catalog: Arc<Catalog>,
    /// The current database.
    pub database: String,
    /// The precision of the tables that the statement reads, if they share one that is not the current database's.
    pub(crate) table_precision: Option<Precision>,
    /// The outputs that a write stores in integer columns, which casts them.
    pub(crate) integer_outputs: Vec<usize>,
    /// `search_path`: `public` and `pg_catalog` are meant anyway.
    pub search_path: Vec<String>,
    /// `TimeZone`: calendar windows, times without a zone.
    pub timezone: TimeZone,
    /// The second word of `DateStyle`: dates like 05/06/2024.
    pub date_order: DateOrder,
    /// `IntervalStyle`: whether a leading sign applies to all fields of an interval.
    pub interval_style: IntervalStyle,
    /// Microseconds since the epoch: what `now()` is in this statement or transaction. What goes into the plan is taken
    /// from [`PlanContext::now`].
    pub now_us: i64,
    /// Whether the plan has this time in it.
    pub(crate) dated: Arc<AtomicBool>,
    /// Who asks.
    pub user: String,
    /// The backend's process id on the wire.
    pub backend: i32,
    /// `division = 'double'`: `7 / 2` is 3.5.
    pub double_division: bool,
    /// `functions = 'tdengine'`: where one name means two things, TDengine's is meant.
    pub tdengine_functions: bool,
    /// `results = 'tdengine'`: where the two languages give other rows for one query, TDengine's are given.
    pub tdengine_results: bool,
    /// What of a query vgroups may do.
    pub pushdown: Pushdown,
    /// None: the leaders are read.
    pub near: Option<Near>,
    /// What the transaction holds and its own reads must see.
    pub overlay: HashMap<Suid, Overlay>,
    /// What system tables and session functions see beyond this (settings, address, observer); its catalog is replaced
    /// by the one that the statement is planned on. None: made of what is here.
    pub catalogs: Option<Arc<CatalogContext>>,
    /// When the statement is to be cancelled (57014).
    pub deadline: Option<Instant>,
    /// The statement's own text, for positions in errors. Empty if unknown.
    pub text: Arc<str>,
    /// The columns of relations, made once for all statements that share this.
    pub layouts: Arc<Layouts>,
}

impl PlanContext {
    /// A context with PostgreSQL's defaults: UTC, integer division, nothing held, no deadline.
    #[must_use]
    pub fn new(catalog: Arc<Catalog>, database: impl Into<String>, now_us: i64) -> Self {
        Self {
            catalog,
            database: database.into(),
            table_precision: None,
            integer_outputs: Vec::new(),
            search_path: vec!["public".into()],
            timezone: TimeZone::UTC,
            date_order: DateOrder::Mdy,
            interval_style: IntervalStyle::Postgres,
            now_us,
            dated: Arc::default(),
            user: "root".into(),
            backend: 0,
            double_division: false,
            tdengine_functions: false,
            tdengine_results: false,
            pushdown: Pushdown::default(),
            near: None,
            overlay: HashMap::new(),
            catalogs: None,
            deadline: None,
            text: Arc::from(""),
            layouts: Arc::default(),
        }
    }

    /// Who is asked for names: `plane`, unless near replicas will do.
    pub(crate) fn asked<'a>(&'a self, plane: &'a dyn DataPlane) -> &'a dyn DataPlane {
        self.near.as_ref().map_or(plane, |near| near.plane.as_ref())
    }

    /// A relation as this statement reads it, or one child of it; `catalog` is where it was found.
    pub(crate) fn table(
        &self,
        plane: &Arc<dyn DataPlane>,
        catalog: &Arc<Catalog>,
        database: &Arc<Database>,
        relation: &Arc<Relation>,
        child: Option<&str>,
    ) -> RelationTable {
        RelationTable::new(TableOrigin {
            plane: self.near.as_ref().map_or(plane, |near| &near.plane),
            catalog,
            database,
            relation,
            child,
            layouts: &self.layouts,
            now_us: self.now_us,
            overlay: self.overlay.get(&relation.suid).cloned().unwrap_or_default(),
            decides: self.pushdown.conditions,
        })
    }

    /// The same without what the session may still change.
    pub(crate) fn detached(&self) -> Self {
        let catalogs = self.catalogs.as_ref().map(|own| {
            let settings = own.settings.detached();
            Arc::new(CatalogContext { settings, observer: None, ..own.as_ref().clone() })
        });
        Self { catalogs, deadline: None, text: Arc::from(""), dated: Arc::default(), ..self.clone() }
    }

    /// What `now()` is, for a plan that is then of this statement only.
    pub(crate) fn now(&self) -> i64 {
        self.dated.store(true, Ordering::Relaxed);
        self.now_us
    }

    /// Returns the precision in which a number counts ticks, where no column decides it.
    pub(crate) fn precision(&self) -> Precision {
        self.table_precision
            .or_else(|| Some(self.catalog.database(&self.database)?.options.precision))
            .unwrap_or_default()
    }

    /// Returns the context of a statement whose tables have this precision.
    pub(crate) fn with_precision(mut self: Arc<Self>, precision: Option<Precision>) -> Arc<Self> {
        if precision.is_some_and(|precision| precision != self.precision()) {
            Arc::make_mut(&mut self).table_precision = precision;
        }
        self
    }

    /// Returns the context of a query whose outputs are stored in these columns.
    pub(crate) fn storing_in<'c>(mut self: Arc<Self>, columns: impl Iterator<Item = Option<&'c Column>>) -> Arc<Self> {
        let is_integer = |column: &Column| column.data_type.arrow(Precision::default()).is_integer();
        let places = columns.enumerate().filter(|(_, column)| column.is_some_and(is_integer));
        Arc::make_mut(&mut self).integer_outputs = places.map(|(at, _)| at).collect();
        self
    }

    /// How literals are read.
    pub(crate) fn reading(&self) -> ValueSettings {
        ValueSettings {
            time_zone: self.timezone,
            date_order: self.date_order,
            interval_style: self.interval_style,
            ..ValueSettings::default()
        }
    }

    /// Whether a plan that was made in this context has its time in it.
    pub(crate) fn is_dated(&self) -> bool {
        self.dated.load(Ordering::Relaxed)
    }

    /// Whether a plan that was made in the one context is what the other would give, if it asks for no time and no system
    /// table. Metadata is compared by its identity: whatever changes in it makes another one.
    #[must_use]
    pub fn is_like(&self, other: &Self) -> bool {
        // Every field is named, so that a new one is thought of.
        let Self {
            catalog,
            database,
            search_path,
            timezone,
            date_order,
            interval_style,
            now_us: _,
            table_precision: _,
            integer_outputs,
            dated: _,
            user,
            backend: _,
            double_division,
            tdengine_functions,
            tdengine_results,
            pushdown,
            near,
            overlay,
            catalogs: _,
            deadline: _,
            text: _,
            layouts: _,
        } = self;
        Arc::ptr_eq(catalog, &other.catalog)
            && *database == other.database
            && *integer_outputs == other.integer_outputs
            && *search_path == other.search_path
            && *timezone == other.timezone
            && *date_order == other.date_order
            && *interval_style == other.interval_style
            && *user == other.user
            && *double_division == other.double_division
            && *tdengine_functions == other.tdengine_functions
            && *tdengine_results == other.tdengine_results
            && *pushdown == other.pushdown
            && *near == other.near
            && overlay.is_empty()
            && other.overlay.is_empty()
    }
}
