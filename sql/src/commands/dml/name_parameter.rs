//! Turns `INSERT INTO $1 USING st TAGS (…) VALUES (…)`, which TDengine's drivers send, into an INSERT with `tbname`.

use model::access::Privileges;
use model::schema::Column;
use model::{Result, fail};
use sql_context::access::Need;
use syntax::statement::{ColumnName, Insert, InsertSource};

use crate::statement::{StatementContext, resolve};

/// Returns whether a parameter names a table of the statement.
pub(crate) fn has_name_parameter(insert: &Insert) -> bool {
    insert.targets.iter().any(|target| target.using.as_ref().is_some_and(|using| using.name_parameter.is_some()))
}

/// Rewrites each target whose table a parameter names.
pub(crate) async fn convert_to_tbname(context: &StatementContext, insert: &mut Insert) -> Result<()> {
    for target in &mut insert.targets {
        let Some(using) = target.using.take_if(|using| using.name_parameter.is_some()) else { continue };
        let position = target.table.position;
        let InsertSource::Values(rows) = &mut target.source else {
            fail!(FeatureNotSupported, "a parameter can be the table name of INSERT only with VALUES");
        };
        if using.ttl_days != 0 || !using.comment.is_empty() {
            fail!(FeatureNotSupported, "TTL and COMMENT are not supported if a parameter is the table name");
        }

        let need = Need::Any(Privileges::INSERT);
        let found = resolve::table(context.plane(), &context.name_scope(), &using.stable, need).await?;
        let stable = found.relation()?;
        let list_names = |columns: &[Column]| -> Vec<ColumnName> {
            columns.iter().map(|column| ColumnName { name: column.name.clone(), position }).collect()
        };
        let tags = using.tags.unwrap_or_else(|| list_names(&stable.tags));
        if tags.len() != using.values.len() {
            fail!(SyntaxError, "TAGS has {} values for {} tags", using.values.len(), tags.len());
        }

        let columns = target.columns.take().unwrap_or_else(|| list_names(&stable.columns));
        target.columns = Some([vec![ColumnName { name: "tbname".to_owned(), position }], tags, columns].concat());
        target.table = using.stable;
        for row in rows {
            row.values.splice(..0, using.name_parameter.iter().chain(&using.values).cloned());
            row.positions.splice(..0, [position].into_iter().chain(using.positions.iter().copied()));
        }
    }
    Ok(())
}
