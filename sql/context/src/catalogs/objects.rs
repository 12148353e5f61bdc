//! Lists the objects of a database as PostgreSQL divides them, into classes and constraints, and finds them by oid.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock};

use model::access::Object;
use model::catalog::{Database, View};
use model::schema::Relation;
use model::schema::namespace::{split_name, stored_name};
use model::schema::property::{Check, Deferral, ForeignKey, Index};
use model::schema::sequence::Sequence;
use model::{ColumnId, Suid};
use syntax::statement::DumpedTimeSeries;

use super::names::{self, relation_oid};
use super::selection::TableIndex;

/// The first oid of the objects that belong to a table, other than its primary key.
const FIRST_MEMBER_OID: u32 = 0x6000_0000;

/// A row of `pg_class`.
pub struct Class {
    pub(crate) oid: u32,
    pub(crate) schema: String,
    pub(crate) name: String,
    /// The object that the class stands for.
    pub kind: ClassKind,
}

/// The definition of a [`Class`].
pub enum ClassKind {
    /// A table.
    Table(Arc<Relation>),
    /// A view.
    View(Arc<View>),
    /// A sequence.
    Sequence(Sequence),
    /// An index, with its table.
    Index(Arc<Relation>, Index),
}

impl Class {
    /// Returns the object that has the owner and the grants of the class.
    pub fn object(&self) -> Object {
        match &self.kind {
            ClassKind::Table(table) | ClassKind::Index(table, _) => Object::Relation(table.suid),
            ClassKind::View(view) => Object::Relation(view.suid),
            ClassKind::Sequence(sequence) => Object::Sequence(sequence.relation.suid, sequence.column),
        }
    }

    /// Returns the id of the table, view or standalone sequence to which the class belongs.
    pub(super) fn table_id(&self) -> Suid {
        match &self.kind {
            ClassKind::Table(table) | ClassKind::Index(table, _) => table.suid,
            ClassKind::View(view) => view.suid,
            ClassKind::Sequence(sequence) => sequence.relation.suid,
        }
    }

    /// Returns the name in the form that the catalog uses for relations.
    pub(crate) fn stored_name(&self) -> String {
        stored_name(&self.schema, &self.name).into_owned()
    }

    /// Returns the text of COMMENT ON.
    pub fn comment(&self) -> Option<&String> {
        match &self.kind {
            ClassKind::Table(table) => table.comment.as_ref(),
            ClassKind::View(_) => None,
            ClassKind::Sequence(sequence) => sequence.comment.as_ref(),
            ClassKind::Index(_, index) => index.comment.as_ref().filter(|_| !index.is_constraint),
        }
    }
}

/// A row of `pg_constraint`. A key constraint has the oid of its index.
pub struct Constraint {
    pub(crate) oid: u32,
    pub(crate) table: Arc<Relation>,
    pub(crate) kind: ConstraintKind,
}

/// The definition of a [`Constraint`].
pub(crate) enum ConstraintKind {
    Key(Index),
    Check(Check),
    /// A foreign key with the table and the columns that it references.
    ForeignKey(ForeignKey, Arc<Relation>, Vec<ColumnId>),
    /// The constraint that carries a time series through pg_dump. Other clients do not see it.
    TimeSeries,
}

impl Constraint {
    pub(crate) fn name(&self) -> &str {
        match &self.kind {
            ConstraintKind::Key(Index { name, .. })
            | ConstraintKind::Check(Check { name, .. })
            | ConstraintKind::ForeignKey(ForeignKey { name, .. }, ..) => name,
            ConstraintKind::TimeSeries => DumpedTimeSeries::CONSTRAINT,
        }
    }

    /// Returns the text of COMMENT ON CONSTRAINT.
    pub fn comment(&self) -> Option<&String> {
        match &self.kind {
            ConstraintKind::Key(Index { comment, .. })
            | ConstraintKind::Check(Check { comment, .. })
            | ConstraintKind::ForeignKey(ForeignKey { comment, .. }, ..) => comment.as_ref(),
            ConstraintKind::TimeSeries => None,
        }
    }

    /// Returns the `contype` and the SQL keywords of the constraint's kind.
    pub(crate) fn code_and_keyword(&self) -> (&'static str, &'static str) {
        match &self.kind {
            ConstraintKind::Key(index) if index.primary => ("p", "PRIMARY KEY"),
            ConstraintKind::Key(_) => ("u", "UNIQUE"),
            ConstraintKind::ForeignKey(..) => ("f", "FOREIGN KEY"),
            ConstraintKind::Check(_) | ConstraintKind::TimeSeries => ("c", "CHECK"),
        }
    }

    pub(crate) fn deferral(&self) -> Deferral {
        match &self.kind {
            ConstraintKind::Key(index) => index.deferral,
            ConstraintKind::ForeignKey(key, ..) => key.deferral,
            _ => Deferral::NotDeferrable,
        }
    }

    pub(crate) fn is_validated(&self) -> bool {
        match &self.kind {
            ConstraintKind::Check(check) => check.validated,
            ConstraintKind::ForeignKey(key, ..) => key.validated,
            _ => true,
        }
    }

    /// Returns the constrained columns.
    pub(crate) fn columns(&self) -> Vec<ColumnId> {
        match &self.kind {
            ConstraintKind::Key(index) => index.columns().unwrap_or_default(),
            ConstraintKind::ForeignKey(key, ..) => key.columns.clone(),
            ConstraintKind::Check(check) => {
                let names = super::pg::expressions::referenced_columns(&check.expression);
                names.iter().filter_map(|name| Some(self.table.column(name)?.id)).collect()
            }
            ConstraintKind::TimeSeries => Vec::new(),
        }
    }
}

/// An object that belongs to a table and has no suid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Member {
    /// The index or constraint with this id.
    Property(u32),
    Sequence(ColumnId),
    Default(ColumnId),
    TimeSeries,
}

/// The classes and constraints of one version of a database.
#[derive(Default)]
pub struct DatabaseObjects {
    pub(super) database: Option<Arc<Database>>,
    /// Whether the objects are listed for pg_dump.
    pub(crate) is_dump: bool,
    pub(crate) classes: Vec<Class>,
    pub(crate) constraints: Vec<Constraint>,
    class_positions: HashMap<u32, usize>,
    constraint_positions: HashMap<u32, usize>,
    oids_by_name: HashMap<String, u32>,
    member_oids: HashMap<(Suid, Member), u32>,
    taken_oids: HashSet<u32>,
    pub(super) by_table: OnceLock<TableIndex>,
}

/// The objects of the databases that were last asked for, with the most recent at the end.
#[derive(Default)]
pub struct RecentObjects(parking_lot::Mutex<Vec<Arc<DatabaseObjects>>>);

impl RecentObjects {
    const COUNT_MAX: usize = 8;

    /// Returns the objects of this version of a database. They take the place of those of any other version.
    pub(super) fn get_or_list(&self, database: Option<&Arc<Database>>, is_dump: bool) -> Arc<DatabaseObjects> {
        let known = self.0.lock().iter().find(|objects| objects.describes(database, is_dump)).cloned();
        let objects = known.unwrap_or_else(|| Arc::new(DatabaseObjects::new(database, is_dump)));
        let identify = |objects: &DatabaseObjects| (objects.database.as_ref().map(|found| found.id), objects.is_dump);
        let mut recent = self.0.lock();
        recent.retain(|other| identify(other) != identify(&objects));
        if recent.len() == Self::COUNT_MAX {
            recent.remove(0);
        }
        recent.push(Arc::clone(&objects));
        objects
    }
}

impl DatabaseObjects {
    fn new(database: Option<&Arc<Database>>, is_dump: bool) -> Self {
        let mut objects = Self { database: database.cloned(), is_dump, ..Self::default() };
        let Some(database) = database else { return objects };
        for table in database.tables().filter(|table| !table.is_hidden()) {
            objects.add_table(database, table);
        }
        for view in database.views.values() {
            objects.add_class(relation_oid(view.suid), split_name(&view.name), ClassKind::View(Arc::clone(view)));
        }
        for sequence in database.sequences() {
            let oid = objects.assign_oid(sequence.relation.suid, Member::Sequence(sequence.column));
            objects.add_class(oid, split_name(&sequence.name), ClassKind::Sequence(sequence.clone()));
        }
        objects
    }

    /// Returns whether [`Self::new`] with these arguments would list the same objects.
    pub(super) fn describes(&self, database: Option<&Arc<Database>>, is_dump: bool) -> bool {
        self.database.as_ref().map(Arc::as_ptr) == database.map(Arc::as_ptr) && self.is_dump == is_dump
    }

    fn add_table(&mut self, database: &Database, table: &Arc<Relation>) {
        self.add_class(relation_oid(table.suid), split_name(&table.name), ClassKind::Table(Arc::clone(table)));
        for index in listed_indexes(table) {
            let member = Member::Property(index.id);
            let oid = self.assign_oid(table.suid, member);
            self.add_class(oid, (table.schema_name(), &index.name), ClassKind::Index(Arc::clone(table), index.clone()));
            if index.is_constraint {
                self.add_constraint(table, member, ConstraintKind::Key(index));
            }
        }
        for check in table.checks() {
            self.add_constraint(table, Member::Property(check.id), ConstraintKind::Check(check.clone()));
        }
        for key in table.foreign_keys() {
            let Some((parent, columns)) = database.parent_of(key) else { continue };
            self.add_constraint(
                table,
                Member::Property(key.id),
                ConstraintKind::ForeignKey(key.clone(), parent, columns),
            );
        }
        if self.is_dump && table.is_time_series() {
            self.add_constraint(table, Member::TimeSeries, ConstraintKind::TimeSeries);
        }
        if self.is_dump
            && let Some(expression) = syntax::statement::encode_hypertable(table)
        {
            let name = syntax::statement::HYPERTABLE_CONSTRAINT.to_owned();
            self.add_constraint(
                table,
                Member::TimeSeries,
                ConstraintKind::Check(Check { id: u32::MAX, name, expression, validated: true, comment: None }),
            );
        }
        let defaults = table.columns.iter().filter(|column| column.default.is_some()).map(|column| column.id);
        for column in defaults.chain(table.generated_columns().map(|generated| generated.column)) {
            self.assign_oid(table.suid, Member::Default(column));
        }
    }

    fn add_class(&mut self, oid: u32, (schema, name): (&str, &str), kind: ClassKind) {
        let class = Class { oid, schema: schema.to_owned(), name: name.to_owned(), kind };
        self.oids_by_name.insert(class.stored_name(), oid);
        self.class_positions.insert(oid, self.classes.len());
        self.classes.push(class);
    }

    fn add_constraint(&mut self, table: &Arc<Relation>, member: Member, kind: ConstraintKind) {
        let oid = self.assign_oid(table.suid, member);
        self.constraint_positions.insert(oid, self.constraints.len());
        self.constraints.push(Constraint { oid, table: Arc::clone(table), kind });
    }

    /// Derives an oid from a hash, because a suid and a member do not fit into 31 bits. A collision takes the next one.
    fn assign_oid(&mut self, table: Suid, member: Member) -> u32 {
        *self.member_oids.entry((table, member)).or_insert_with(|| {
            let mut oid = match member {
                Member::Property(0) => names::index_oid(table),
                _ => FIRST_MEMBER_OID + (model::hash::table_hash(&format!("{} {member:?}", table.0)) >> 4),
            };
            while !self.taken_oids.insert(oid) {
                oid += 1;
            }
            oid
        })
    }

    /// Returns the oid of a table's member, or 0 if the table has no such member.
    pub(crate) fn member_oid(&self, table: &Relation, member: Member) -> u32 {
        self.member_oids.get(&(table.suid, member)).copied().unwrap_or(0)
    }

    /// Returns the query of a class that clients see as a view. For pg_dump a continuous aggregate is a table, so that
    /// its rows are dumped.
    pub(crate) fn find_view(&self, class: &Class) -> Option<Arc<View>> {
        match &class.kind {
            ClassKind::View(view) => Some(Arc::clone(view)),
            ClassKind::Table(table) if table.is_continuous_aggregate() && !self.is_dump => table.as_view(),
            _ => None,
        }
    }

    /// Finds a class by its oid.
    pub fn class(&self, oid: u32) -> Option<&Class> {
        self.class_positions.get(&oid).map(|at| &self.classes[*at])
    }

    /// Returns the class with this stored name.
    pub(crate) fn class_named(&self, stored: &str) -> Option<&Class> {
        self.class(*self.oids_by_name.get(stored)?)
    }

    /// Finds a constraint by its oid.
    pub fn constraint(&self, oid: u32) -> Option<&Constraint> {
        self.constraint_positions.get(&oid).map(|at| &self.constraints[*at])
    }
}

/// Returns the indexes of a table. The key of a time series is not one, because it merges rows instead of rejecting
/// them.
pub(super) fn listed_indexes(table: &Relation) -> Vec<Index> {
    if table.is_time_series() { table.indexes().cloned().collect() } else { table.all_indexes() }
}
