//! The Arrow schema under which DataFusion sees a relation.
//!
//! Building it takes a sixth of the planning time of a short query, so it is cached until the relation changes
//! ([`LayoutCache`]).

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use datafusion::arrow::datatypes::{Field, Schema, SchemaRef};
use model::scan::Output;
use model::schema::definition::Total;
use model::schema::{Column, Relation};
use model::{ColumnId, DataType, Precision, Suid};
use parking_lot::RwLock;
use sql_functions::pg::casts::enums;

use super::system::table_oid;
use syntax::pgtype::{PG_OID, PG_TYPMOD, PgType};

/// The Arrow field metadata key for the OID of the table that a column belongs to.
pub(crate) const TABLE_OID: &str = "pg.table";
/// The Arrow field metadata key for a column's number in its table, starting at 1.
pub(crate) const ATTNUM: &str = "pg.attnum";

/// The Arrow field metadata key that marks a stored [`Total`].
pub(crate) const TOTAL: &str = "pg.total";

/// The maximum number of cached columns over all relations, which take about 8 MiB.
const COLUMNS_MAX: usize = 16_384;

/// The columns that a scan of a relation can return: its data columns, its tags, and the hidden `tbname` or `_rowid`.
#[derive(Debug)]
pub struct TableLayout {
    pub schema: SchemaRef,
    /// For each field of the schema, what a vgroup must read for it: a data column, a tag or the table name.
    pub(crate) outputs: Vec<Output>,
}

impl TableLayout {
    fn new(relation: &Relation, precision: Precision) -> Self {
        let oid = table_oid(relation.suid);
        let mut fields = Vec::new();
        let mut outputs = Vec::new();
        for column in &relation.columns {
            // A query that runs during ALTER TABLE may meet rows that were written under the next definition.
            let nullable = column.id != ColumnId::KEY && (column.nullable || !relation.properties.is_empty());
            let mut field = build_field(column, precision, oid, fields.len() + 1, nullable);
            field.metadata_mut().extend(
                relation.enum_of(column.id).map(|enum_type| (enums::PG_ENUM.to_owned(), enums::encode(enum_type))),
            );
            if let Some(total) = relation.total_of(column) {
                field.metadata_mut().insert(TOTAL.to_owned(), Total::encode(Some(total)));
            }
            fields.push(field);
            outputs.push(Output::Column(column.id));
        }
        for tag in &relation.tags {
            fields.push(build_field(tag, precision, oid, fields.len() + 1, true));
            outputs.push(Output::Tag(tag.id));
        }
        if relation.is_time_series() {
            fields.push(Field::new("tbname", DataType::Text.arrow(precision), false));
            outputs.push(Output::TableName);
        } else {
            fields.push(Field::new("_rowid", DataType::BigInt.arrow(precision), false));
            outputs.push(Output::Column(ColumnId::KEY));
        }
        Self { schema: Arc::new(Schema::new(fields)), outputs }
    }
}

/// A cache of the layouts of recently read relations.
#[derive(Debug, Default)]
pub struct LayoutCache {
    entries: RwLock<HashMap<Suid, CachedLayout>>,
}

/// A cached layout, with the version of the relation for which it is valid.
#[derive(Debug)]
struct CachedLayout {
    /// The table definition from which the layout was built. It is compared by address to detect a stale entry, because
    /// every change creates a new object. The weak reference keeps the address from being reused.
    relation: Weak<Relation>,
    layout: Arc<TableLayout>,
}

impl LayoutCache {
    /// Returns the layout of a relation, from the cache if possible. `precision` is that of its database, which never
    /// changes.
    pub fn get_or_build(&self, relation: &Arc<Relation>, precision: Precision) -> Arc<TableLayout> {
        if let Some(known) = self.entries.read().get(&relation.suid)
            && std::ptr::eq(known.relation.as_ptr(), Arc::as_ptr(relation))
        {
            return Arc::clone(&known.layout);
        }
        let layout = Arc::new(TableLayout::new(relation, precision));
        let mut known = self.entries.write();
        let columns: usize = known.values().map(|known| known.layout.outputs.len()).sum();
        if columns + layout.outputs.len() > COLUMNS_MAX {
            known.clear();
        }
        known.insert(relation.suid, CachedLayout { relation: Arc::downgrade(relation), layout: Arc::clone(&layout) });
        layout
    }
}

/// Builds the Arrow field for a column, with its PostgreSQL type and its source table in the metadata.
fn build_field(column: &Column, precision: Precision, oid: u32, attnum: usize, nullable: bool) -> Field {
    let (pg_type, typmod) = PgType::from_column_type(column.data_type);
    let said = [
        (PG_OID, pg_type.oid.to_string()),
        (PG_TYPMOD, typmod.to_string()),
        (TABLE_OID, oid.to_string()),
        (ATTNUM, attnum.to_string()),
    ];
    let metadata = said.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
    Field::new(&column.name, column.data_type.query_arrow(precision), nullable).with_metadata(metadata)
}

#[cfg(test)]
mod tests {
    use model::DataPlane;
    use model::schema::RelationKind;

    use super::*;
    use crate::testing::FakePlane;

    #[test]
    fn layout_is_cached_until_relation_changes() {
        let plane = FakePlane::with_database("d", Precision::Milli, 1);
        plane.create_relation("d", "t", RelationKind::Normal, &[("ts", DataType::Timestamp)], &[]);
        let catalog = plane.catalog();
        let found = catalog.databases.values().flat_map(|database| database.relations.values()).next();
        let mut relation = Arc::new(found.expect("it was made").as_ref().clone());
        let layouts = LayoutCache::default();
        let first = layouts.get_or_build(&relation, Precision::Milli);
        assert!(Arc::ptr_eq(&first, &layouts.get_or_build(&relation, Precision::Milli)));
        // With no other strong reference, the relation is modified in place. The cached layout must not be reused for
        // it.
        Arc::make_mut(&mut relation).columns[0].name = "at".to_owned();
        assert_eq!(layouts.get_or_build(&relation, Precision::Milli).schema.field(0).name(), "at");
        let column = relation.columns[0].clone();
        for number in 0..20 {
            let relation =
                Relation { suid: Suid(number), columns: vec![column.clone(); 999], ..relation.as_ref().clone() };
            layouts.get_or_build(&Arc::new(relation), Precision::Milli);
        }
        let known = layouts.entries.read();
        assert!(known.values().map(|known| known.layout.outputs.len()).sum::<usize>() <= COLUMNS_MAX);
    }
}
