//! Finds the classes and constraints whose rows can pass the filters of a scan, without a walk over all others.
//!
//! The unit is a table, view or standalone sequence with all its indexes, constraints and sequences. An oid or a name
//! of any of these selects them all.

use std::collections::{BTreeSet, HashMap};

use model::Suid;

use super::filters::EqualityFilters;
use super::objects::{Class, Constraint, DatabaseObjects};
use super::relations::SystemRelation;
use super::rows::{Cell, RowsBuilder};

/// The columns that hold the oid or the name of the object from which a row is made, or of its table.
const KEY_COLUMNS: [&str; 20] = [
    "adrelid",
    "attrelid",
    "confrelid",
    "conname",
    "conrelid",
    "constraint_name",
    "indexname",
    "indexrelid",
    "indexrelname",
    "indrelid",
    "object_name",
    "objoid",
    "relid",
    "relname",
    "seqrelid",
    "sequence_name",
    "sequencename",
    "table_name",
    "tablename",
    "viewname",
];

/// The views whose `table_name` is the table that a foreign key references.
const USAGE_VIEWS: [&str; 2] = ["constraint_column_usage", "constraint_table_usage"];

fn is_key(relation: &SystemRelation, column: &str) -> bool {
    KEY_COLUMNS.contains(&column) || (column == "oid" && matches!(relation.name, "pg_class" | "pg_constraint"))
}

/// Estimates the rows of a scan, so that a join reads its smaller side first. `tables` is the size of the database.
pub(super) fn estimate_rows(relation: &SystemRelation, filters: &EqualityFilters, tables: usize) -> usize {
    const ROWS_PER_TABLE: usize = 4;
    const BUILT_IN_ROWS: usize = 100;
    let keys = filters.list().iter().filter(|(column, _)| is_key(relation, column));
    match keys.map(|(_, cells)| cells.len()).min() {
        Some(selected) => selected * ROWS_PER_TABLE,
        None if relation.columns.iter().any(|column| is_key(relation, column.name)) => {
            BUILT_IN_ROWS + tables * ROWS_PER_TABLE
        }
        None => BUILT_IN_ROWS,
    }
}

/// The objects of a database, grouped by the id of their table.
#[derive(Default)]
pub(super) struct TableIndex {
    by_oid: HashMap<i64, Suid>,
    by_name: HashMap<String, Vec<Suid>>,
    class_positions: HashMap<Suid, Vec<usize>>,
    constraint_positions: HashMap<Suid, Vec<usize>>,
}

impl TableIndex {
    fn new(objects: &DatabaseObjects) -> Self {
        let mut index = Self::default();
        for (at, class) in objects.classes.iter().enumerate() {
            index.add_keys(class.table_id(), class.oid, &class.name);
            index.class_positions.entry(class.table_id()).or_default().push(at);
        }
        for (at, constraint) in objects.constraints.iter().enumerate() {
            index.add_keys(constraint.table.suid, constraint.oid, constraint.name());
            index.constraint_positions.entry(constraint.table.suid).or_default().push(at);
        }
        index
    }

    fn add_keys(&mut self, table: Suid, oid: u32, name: &str) {
        self.by_oid.insert(oid.into(), table);
        self.by_name.entry(name.to_owned()).or_default().push(table);
    }

    fn find_tables(&self, key: &Cell) -> &[Suid] {
        match key {
            Cell::Int(oid) => self.by_oid.get(oid).map_or(&[], std::slice::from_ref),
            Cell::Text(name) => self.by_name.get(name).map_or(&[], Vec::as_slice),
            _ => &[],
        }
    }
}

impl DatabaseObjects {
    fn table_index(&self) -> &TableIndex {
        self.by_table.get_or_init(|| TableIndex::new(self))
    }

    /// Returns the tables whose rows in `relation` can pass `filters`, or `None` if any can.
    pub(super) fn select_tables(&self, relation: &SystemRelation, filters: &EqualityFilters) -> Option<BTreeSet<Suid>> {
        let database = self.database.as_ref()?;
        let select = |column: &str, keys: &[Cell]| {
            let mut tables = BTreeSet::<Suid>::new();
            for suid in keys.iter().flat_map(|key| self.table_index().find_tables(key)) {
                tables.insert(*suid);
                if (column == "confrelid" || USAGE_VIEWS.contains(&relation.name))
                    && let Some(parent) = database.relations.get_by_suid(*suid)
                {
                    tables.extend(database.references_to(parent).iter().map(|(child, _)| child.suid));
                }
            }
            tables
        };
        // Every constraint that is not a foreign key has the `confrelid` 0.
        let keys = filters.list().iter().filter(|(column, keys)| {
            is_key(relation, column) && !(column == "confrelid" && keys.contains(&Cell::Int(0)))
        });
        keys.map(|(column, keys)| select(column, keys)).min_by_key(BTreeSet::len)
    }

    /// Returns the classes whose rows can pass the filters of `rows`.
    pub(crate) fn select_classes(&self, rows: &RowsBuilder) -> Vec<&Class> {
        match self.select_tables(rows.relation(), rows.filters()) {
            Some(tables) => pick(&self.classes, &self.table_index().class_positions, &tables),
            None => self.classes.iter().collect(),
        }
    }

    /// Returns the constraints whose rows can pass the filters of `rows`.
    pub(crate) fn select_constraints(&self, rows: &RowsBuilder) -> Vec<&Constraint> {
        match self.select_tables(rows.relation(), rows.filters()) {
            Some(tables) => pick(&self.constraints, &self.table_index().constraint_positions, &tables),
            None => self.constraints.iter().collect(),
        }
    }
}

/// Returns the objects of `tables`, in the order that they have in `all`.
fn pick<'a, T>(all: &'a [T], positions: &HashMap<Suid, Vec<usize>>, tables: &BTreeSet<Suid>) -> Vec<&'a T> {
    let positions: BTreeSet<&usize> = tables.iter().filter_map(|suid| positions.get(suid)).flatten().collect();
    positions.into_iter().map(|at| &all[*at]).collect()
}
