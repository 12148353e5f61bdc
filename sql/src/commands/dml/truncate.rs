//! TRUNCATE. It empties all its tables in one write, and never runs the actions of foreign keys.

use model::access::Privileges;
use model::lock::LockMode;
use model::replication::partner::TableRole;
use model::schema::namespace::split_name;
use model::write::{Change, Tables, WriteBatch};
use model::{Result, TimeRange, error};

use super::modify::run_modification;
use crate::commands::objects;
use crate::commands::timescale::declarations::check_not_only;
use crate::statement::StatementContext;
use crate::statement::plan_cache::reuse::PlanCell;
use crate::values::BoundParameters;
use sql_context::access::Need;
use sql_context::plain_table::PlainTable;
use syntax::statement::{Modification, TableName, TargetTable};

/// Runs TRUNCATE. With `cascade`, it also empties the tables that reference these.
pub(crate) async fn truncate_tables(
    context: &mut StatementContext,
    tables: Vec<TargetTable>,
    restart_identity: bool,
    cascade: bool,
) -> Result<String> {
    let mut plain_tables = Vec::new();
    let mut time_series = Vec::new();
    for target in &tables {
        let found =
            context.lock_by_name(&target.name, LockMode::Exclusive, true, Need::Any(Privileges::TRUNCATE)).await?;
        check_not_only(context, target, &found)?;
        match found.plain_table() {
            Some(table) => plain_tables.push(table),
            None => time_series.push(target.name.clone()),
        }
    }
    let mut names: Vec<_> = tables.into_iter().map(|table| table.name).collect();

    // The tables that CASCADE adds follow the listed ones.
    let listed_count = plain_tables.len();
    add_referencing_tables(context, &mut plain_tables, cascade).await?;
    for PlainTable { database, relation } in &plain_tables[listed_count..] {
        let (schema, name) = split_name(&relation.name);
        context.notice("00000", format!("truncate cascades to table \"{name}\""));
        names.push(TableName {
            qualifier: vec![database.name.clone(), schema.to_owned()],
            name: name.to_owned(),
            position: 0,
        });
    }

    // A time series is emptied by a DELETE without a condition.
    for name in time_series {
        let bound = BoundParameters::NONE;
        Box::pin(run_modification(
            context,
            &Modification::delete_all(name),
            Need::Any(Privileges::TRUNCATE),
            &bound,
            &PlanCell::default(),
        ))
        .await?;
    }

    // One transaction holds the deletions from all plain tables, so that they are committed together.
    context.transaction.begin_single_statement();
    if restart_identity {
        objects::sequences::restart_owned(context, &names).await?;
    }

    for PlainTable { database, relation } in plain_tables {
        context.lock_table_exclusive(&relation).await?;
        let tables = Tables::Named(vec![relation.series().to_owned()]);
        let change = Change::DeleteRange { suid: relation.suid, tables, range: TimeRange::ALL };
        context.write(WriteBatch { database: database.id, changes: vec![change] }).await?;
    }
    Ok("TRUNCATE TABLE".to_owned())
}

/// Locks and adds the tables that reference `tables`, directly or not. Without `cascade`, there must be none.
async fn add_referencing_tables(context: &StatementContext, tables: &mut Vec<PlainTable>, cascade: bool) -> Result<()> {
    let mut next = 0;
    while let Some(parent) = tables.get(next).cloned() {
        next += 1;
        for (child, _) in parent.database.references_to(&parent.relation) {
            // Once a diverged table is empty, it gets its original's rows, which the other copies reference.
            let role = |suid| context.plane().catalog().ownership(parent.database.id, suid).role;
            let is_refilled =
                role(parent.relation.suid) == TableRole::Diverged && role(child.suid) != TableRole::Original;
            if is_refilled || tables.iter().any(|table| table.relation.suid == child.suid) {
                continue;
            }
            if !cascade {
                return Err(error!(
                    FeatureNotSupported,
                    "cannot truncate a table referenced in a foreign key constraint"
                )
                .with_detail(format!("Table \"{}\" references \"{}\".", child.name, parent.relation.name))
                .with_hint("Truncate both tables in one statement, or add CASCADE."));
            }
            let table = PlainTable { database: parent.database.clone(), relation: child.clone() };
            context.authorizer().require_on_table(Privileges::TRUNCATE, &table).await?;
            tables.extend(context.lock_by_suid(child.suid, LockMode::Exclusive).await?);
        }
    }
    Ok(())
}
