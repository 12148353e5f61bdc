//! Recreates a time series from the definition that [`sql_context::catalogs::pg::dump`] put into a dump.

use model::catalog::CatalogChange;
use model::schema::{Relation, final_window};
use model::{Precision, Result, error, fail};

use super::{create_children, create_table};
use crate::commands::streams::final_ends;
use crate::statement::{StatementContext, resolve};
use sql_context::access::Need;
use syntax::parser::parse_statement;
use syntax::parser::split::split;
use syntax::statement::streams::{StreamAction, StreamStatement};
use syntax::statement::{CreateTable, DumpedTimeSeries, ParserOptions, Statement};

/// Creates a dumped super table with its child tables, or a dumped normal table.
pub(crate) async fn restore_time_series(context: &mut StatementContext, dumped: &DumpedTimeSeries) -> Result<String> {
    let DumpedTimeSeries { table, definition, .. } = dumped;
    let database = resolve::database_of(context.plane(), &context.name_scope(), table).await?;
    // Another precision would round timestamps, and so merge rows, or give numbers another meaning.
    let precision = database.options.precision;
    let strip_header = |dumped: Precision| {
        definition.strip_prefix(&DumpedTimeSeries::header(dumped)).zip(dumped.find_factor(precision))
    };
    let Some((script, factor)) = [precision, precision.number_unit()].into_iter().find_map(strip_header) else {
        let precision = definition.split(';').next().unwrap_or_default();
        let error = error!(InvalidTableDefinition, "time series \"{}\" was dumped with another precision", table.name);
        return Err(error.with_hint(format!("Restore it into a database that was created with {precision}.")));
    };

    let options = ParserOptions::default();
    let mut has_border = false;
    for part in split(script, options) {
        match parse_statement(part.text, &options)? {
            Statement::CreateTable(mut create) => {
                check_columns(&create, dumped)?;
                create.table = table.clone();
                create.kind = Some("series".to_owned());
                create_table(context, *create).await?;
            }
            Statement::CreateChildren(mut children) => {
                for child in &mut children {
                    child.table.qualifier.clone_from(&table.qualifier);
                    child.using.stable = table.clone();
                    child.using.comment = final_window::scale_comment(&child.using.comment, factor);
                }
                create_children(context, children).await?;
            }
            Statement::Stream(ref statement)
                if let StreamStatement::Control { action: StreamAction::SetSince(ticks, _), .. } = &**statement =>
            {
                let found = resolve::table(context.plane(), &context.name_scope(), table, Need::Alter).await?;
                let mut target = Relation::clone(found.relation()?);
                target.detach_stream(ticks.to_string().parse().ok().map(|ticks: i64| ticks.saturating_mul(factor)));
                context.plane().change_catalog(CatalogChange::put_relation(database.id, target)).await?;
                has_border = true;
            }
            _ => fail!(InvalidTableDefinition, "the definition of a dumped time series can only create tables"),
        }
    }

    if has_border {
        let found = resolve::table(context.plane(), &context.name_scope(), table, Need::Alter).await?;
        final_ends::move_out_of_comments(context.plane(), &found.database, found.relation()?).await?;
    }
    Ok("CREATE TABLE".to_owned())
}

/// Checks that the table has not been altered since its definition was written, as may happen in PostgreSQL.
fn check_columns(create: &CreateTable, dumped: &DumpedTimeSeries) -> Result<()> {
    let defined = create.columns.iter().chain(create.tags.iter().flatten()).map(|column| column.name.as_str());
    if defined.chain(create.stable.then_some("tbname")).eq(&dumped.columns) {
        return Ok(());
    }
    Err(error!(InvalidTableDefinition, "columns of \"{}\" differ from its dumped definition", dumped.table.name)
        .with_hint(format!("To restore a plain table, remove the constraint {}.", DumpedTimeSeries::CONSTRAINT)))
}
