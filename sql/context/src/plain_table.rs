//! The definition of a plain table, and the layout of its rows in memory.
//!
//! A batch of whole rows has every column of the table in its stored type, and then the row id. The id of a new row is
//! NULL, and so is a column that nothing needs.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray, RecordBatch, new_null_array};
use datafusion::arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};
use model::catalog::Database;
use model::lock::LockAddress;
use model::scan::{Order, Output, RowsRequest, Series};
use model::schema::{Column, Relation};
use model::write::{Keys, Overlay, RowBatch, TableRef, WriteColumn};
use model::{Catalog, ColumnId, DataPlane, Error, Precision, Result, Suid, TimeRange, VgroupId};

use syntax::insert::{InsertBatch, is_generated};
use syntax::statement::ColumnName;

/// The definition of a plain table, with its database.
#[derive(Clone)]
pub struct PlainTable {
    /// The database that contains the table.
    pub database: Arc<Database>,
    /// The columns and constraints.
    pub relation: Arc<Relation>,
}

impl PlainTable {
    /// Returns `None` if the relation does not exist or is a time series.
    pub fn find(catalog: &Catalog, suid: Suid) -> Option<Self> {
        let (database, relation) = catalog.relation(suid)?;
        Self::new(database, relation)
    }

    /// Returns `None` if the relation is a time series.
    pub fn new(database: &Arc<Database>, relation: &Arc<Relation>) -> Option<Self> {
        (!relation.is_time_series()).then(|| Self { database: Arc::clone(database), relation: Arc::clone(relation) })
    }

    pub(crate) fn address(&self) -> LockAddress {
        LockAddress { database: self.database.id, hash: model::hash::table_hash(self.relation.series()) }
    }

    /// Returns a request for some columns of all rows in one vgroup.
    pub fn request_rows(&self, columns: &[ColumnId], overlay: Overlay) -> RowsRequest {
        RowsRequest {
            relation: Arc::clone(&self.relation),
            precision: self.precision(),
            output: columns.iter().copied().map(Output::Column).collect(),
            series: if self.relation.is_sharded() {
                Series::All
            } else {
                Series::Named(self.relation.list_series().into())
            },
            range: TimeRange::ALL,
            filters: Vec::new(),
            conditions: Vec::new(),
            order: Order::SeriesTime,
            limit: None,
            overlay,
            cachemodel: self.database.options.cachemodel,
        }
    }

    /// Returns the present vgroup of each shard. A dropped database has none.
    pub fn locate_shards(&self, plane: &dyn DataPlane) -> Vec<VgroupId> {
        let catalog = plane.catalog();
        catalog
            .database_by_id(self.database.id)
            .map(|database| catalog.locate_shards(database, &self.relation))
            .unwrap_or_default()
    }

    /// Returns each of those vgroups once.
    pub fn list_vgroups(&self, plane: &dyn DataPlane) -> Vec<VgroupId> {
        let mut vgroups = self.locate_shards(plane);
        vgroups.dedup();
        vgroups
    }

    /// Returns the timestamp precision of the table's database.
    pub fn precision(&self) -> Precision {
        self.database.options.precision
    }

    /// Returns the position of a column in a batch of whole rows.
    pub fn position(&self, id: ColumnId) -> Result<usize> {
        let position = self.relation.columns.iter().position(|column| column.id == id);
        position.ok_or_else(|| Error::internal(format!("table \"{}\" has no column {id}", self.relation.name)))
    }

    /// Returns the schema of whole rows.
    pub fn row_schema(&self) -> SchemaRef {
        let field = |column: &Column| Field::new(&column.name, column.data_type.arrow(self.precision()), true);
        let fields = self.relation.columns.iter().map(field).chain([Field::new("_rowid", DataType::Int64, true)]);
        Arc::new(Schema::new(fields.collect::<Vec<_>>()))
    }

    /// Builds `count` whole rows from the columns that `find` returns. The row id is [`ColumnId::KEY`].
    pub fn build_rows(&self, count: usize, find: &dyn Fn(ColumnId) -> Option<ArrayRef>) -> Result<RecordBatch> {
        let schema = self.row_schema();
        let ids = self.relation.columns.iter().map(|column| column.id);
        let columns = ids.chain([ColumnId::KEY]).zip(schema.fields());
        let columns = columns.map(|(id, field)| find(id).unwrap_or_else(|| new_null_array(field.data_type(), count)));
        RecordBatch::try_new(Arc::clone(&schema), columns.collect()).map_err(Error::internal)
    }

    /// Converts the rows of an INSERT to whole rows.
    pub fn rows_from_write(&self, rows: &RowBatch) -> Result<RecordBatch> {
        self.build_rows(rows.rows(), &|id| Some(Arc::clone(&rows.columns.iter().find(|given| given.id == id)?.values)))
    }

    /// Converts whole rows to a write: an update of the `updated` columns, or an insert for `None`.
    pub fn rows_to_write(&self, rows: &RecordBatch, updated: Option<&[ColumnId]>) -> InsertBatch {
        let columns = self.relation.columns.iter().zip(rows.columns());
        let columns = columns.filter(|(column, _)| updated.is_none_or(|updated| updated.contains(&column.id)));
        let keys = updated.map_or(Keys::Assigned(rows.num_rows()), |_| Keys::Given(row_ids(rows).to_vec()));
        self.build_write(keys, columns.map(|(column, values)| write_column(column, Arc::clone(values))).collect())
    }

    /// Builds a write of some columns of the rows with these keys.
    pub fn build_write(&self, keys: Keys, columns: Vec<WriteColumn>) -> InsertBatch {
        let suid = self.relation.suid;
        let version = self.relation.version;
        let tables = vec![TableRef { name: self.relation.series().into(), create: None }];
        let rows = RowBatch { suid, version, tables, ordinals: Vec::new(), keys, columns };
        InsertBatch { database: self.database.id, rows, losses: Default::default() }
    }

    /// Returns `rows` with other values in some columns.
    pub fn replace_columns(&self, rows: &RecordBatch, new: &[WriteColumn]) -> Result<RecordBatch> {
        let mut columns = rows.columns().to_vec();
        for column in new {
            columns[self.position(column.id)?] = Arc::clone(&column.values);
        }
        RecordBatch::try_new(rows.schema(), columns).map_err(Error::internal)
    }

    /// Returns the columns of a COPY without a column list, or `None` if these are all columns.
    pub fn copied_columns(&self) -> Option<Vec<ColumnName>> {
        self.relation.generated_columns().next()?;
        let given = self.relation.columns.iter().filter(|column| !is_generated(&self.relation, column.id));
        Some(given.map(|column| ColumnName { name: column.name.clone(), position: 0 }).collect())
    }
}

/// Returns the ids of whole rows that are not new.
pub fn row_ids(rows: &RecordBatch) -> &[i64] {
    rows.column(rows.num_columns() - 1).as_primitive::<Int64Type>().values()
}

/// Returns the columns of whole rows, without the row id.
pub fn row_values(rows: &RecordBatch) -> &[ArrayRef] {
    &rows.columns()[..rows.num_columns() - 1]
}

/// Builds a column of a write in which every row has a value.
pub fn write_column(column: &Column, values: ArrayRef) -> WriteColumn {
    WriteColumn { id: column.id, data_type: column.data_type, values, absent: None }
}
