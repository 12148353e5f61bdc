//! Statements that write rows (INSERT, UPDATE, DELETE, MERGE), with the defaults and conversions that apply to them.

pub(crate) mod batch;
pub(crate) mod bulk_write;
pub(crate) mod cascade;
mod conflict_target;
pub(crate) mod copy;
pub(crate) mod defaults;
mod duplicates;
pub(crate) mod identity;
mod ignored_input;
pub(crate) mod insert;
pub(crate) mod inserted_rows;
pub(crate) mod locking_query;
pub(crate) mod merge;
pub(crate) mod modify;
pub(crate) mod name_parameter;
pub(crate) mod parameter_types;
pub(crate) mod prepared_insert;
mod query_rows;
mod range_delete;
mod returned_sources;
pub(crate) mod returning;
mod row_editor;
mod row_locker;
pub(crate) mod target_query;
pub(crate) mod truncate;
mod upsert;

use model::Result;
use syntax::statement::Statement;

use crate::statement::StatementContext;
use crate::statement::authorize::writes::modification_need;
use crate::values::{BoundParameters, Outcome};

/// Runs a generated INSERT or DELETE in the session's transaction, and returns the number of its rows.
pub(crate) async fn run_internal_write(context: &mut StatementContext, text: &str) -> Result<u64> {
    let bound = BoundParameters::NONE;
    let outcome = match syntax::parser::parse_statement(text, &Default::default())? {
        Statement::Insert(insert) => Box::pin(insert::run_insert(context, *insert, &bound)).await?,
        Statement::Modify(delete) => {
            Box::pin(modify::run_modification(
                context,
                &delete,
                modification_need(&delete),
                &bound,
                &Default::default(),
            ))
            .await?
        }
        _ => model::fail!(InternalError, "generated SQL is not an INSERT or DELETE: {text}"),
    };
    let Outcome::Command(tag) = outcome else { return Ok(0) };
    Ok(tag.rsplit(' ').next().and_then(|rows| rows.parse().ok()).unwrap_or(0))
}
