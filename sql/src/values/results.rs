//! The results that a statement returns to its client.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use model::Result;
use model::scan::RowStream;
use sql_functions::pg::casts::enums::PG_ENUM;

use syntax::pgtype::{OutputColumn, PG_OID, PG_TYPMOD, PgType};

/// A stream of result rows for the client.
pub struct Rows {
    /// The descriptions of the result columns.
    pub columns: Arc<[OutputColumn]>,
    /// The Arrow schema of the batches: as many fields as `columns`.
    pub schema: SchemaRef,
    /// The batches of rows. Dropping the stream cancels the query.
    pub stream: RowStream,
    /// The first word of the command tag: `SELECT`, `FETCH`, `SHOW`, `EXPLAIN`.
    pub tag: &'static str,
    /// Whether the rows come from a BINARY cursor. The simple protocol then sends them in binary format.
    pub binary: bool,
}

/// The result of executing a statement.
pub enum Outcome {
    /// The query text held no statement.
    Empty,
    /// The command tag, such as `INSERT 0 3`.
    Command(String),
    /// A result set. Its command tag, such as `SELECT 3`, is sent after the last row.
    Rows(Rows),
    /// The client will send COPY data, which the caller must feed to the [`crate::copy::CopyIn`].
    CopyIn(Box<crate::copy::CopyIn>),
    /// The result of COPY TO: the rows, their COPY format, and the character encoding if the statement overrides the
    /// client's.
    CopyOut(Rows, syntax::pgvalue::CopyFormat, Option<&'static str>),
}

/// A notice or warning that is sent to the client in addition to the result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// A severity below ERROR, such as `NOTICE`.
    pub severity: &'static str,
    /// The five-character SQLSTATE.
    pub code: &'static str,
    /// The text, on one line.
    pub message: String,
}

/// The transaction status of a session, as sent in the status byte of ReadyForQuery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionStatus {
    /// `I`: not in a transaction block.
    Idle,
    /// `T`: in a transaction block.
    InBlock,
    /// `E`: in a failed transaction block.
    Failed,
}

/// The parameter types of a statement, and its result columns if it returns rows.
pub(crate) type Description = (Vec<PgType>, Option<Arc<[OutputColumn]>>);

/// Returns a result description with one text column of this name.
pub(crate) fn text_columns(name: &str) -> Arc<[OutputColumn]> {
    Arc::from([OutputColumn::new(name, PgType::TEXT)])
}

/// Builds a result whose columns are all text.
pub(crate) fn text_rows(names: &[&str], rows: Vec<Vec<Option<String>>>, tag: &'static str) -> Result<Rows> {
    let schema =
        Arc::new(Schema::new(names.iter().map(|name| Field::new(*name, DataType::Utf8, true)).collect::<Vec<_>>()));
    let arrays = (0..names.len()).map(|i| {
        let values: Vec<Option<&str>> = rows.iter().map(|row| row[i].as_deref()).collect();
        Arc::new(datafusion::arrow::array::StringArray::from(values)) as datafusion::arrow::array::ArrayRef
    });
    let batch = datafusion::arrow::array::RecordBatch::try_new(schema.clone(), arrays.collect())
        .map_err(model::Error::internal)?;
    let columns = names.iter().flat_map(|name| text_columns(name).to_vec()).collect();
    Ok(Rows { columns, schema, stream: Box::pin(futures::stream::iter([Ok(batch)])), tag, binary: false })
}

/// Returns the field of an in-memory table that has the name and the PostgreSQL type of a result column.
pub(crate) fn typed_field(column: &OutputColumn, field: &Field) -> Field {
    let metadata = [(PG_OID, column.pg_type.oid.to_string()), (PG_TYPMOD, column.typmod.to_string())];
    let metadata = metadata.map(|(key, value)| (key.to_owned(), value));
    let enum_type = field.metadata().get(PG_ENUM).map(|json| (PG_ENUM.to_owned(), json.clone()));
    Field::new(&column.name, field.data_type().clone(), true)
        .with_metadata(metadata.into_iter().chain(enum_type).collect())
}
