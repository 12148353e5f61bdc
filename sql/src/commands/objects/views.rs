//! CREATE VIEW. The stored query names every table outside `public` with its schema, so that it does not depend on the
//! search path of its readers.

use std::collections::HashSet;

use futures::FutureExt;
use model::access::Object;
use model::catalog::relations::RelationEdit;
use model::catalog::{CatalogChange, Database, View};
use model::schema::namespace::{PUBLIC, TEMPORARY_ALIAS, is_temporary_schema, split_name};
use model::schema::property::Property;
use model::{Result, Suid, error, fail};

use super::columns::bind_sequences;
use super::view_updates::ViewUpdates;
use super::{apply_edit, check_name_free, place_new};
use crate::statement::internal_queries::parse_internal_query;
use crate::statement::stream_checks::check_not_materialized;
use crate::statement::{StatementContext, resolve};
use sql_context::access::Need;
use sql_query::plan::PlannedQuery;
use sql_query::tables::context::ReadAccess;
use sql_query::tables::names::{CatalogMatch, lookup_in_catalog};
use syntax::statement::{ColumnName, TableName};

/// Runs CREATE VIEW. The query is planned first, to validate it.
pub(crate) async fn create(
    context: &mut StatementContext,
    mut view: TableName,
    columns: &[ColumnName],
    mut query: String,
    or_replace: bool,
) -> Result<()> {
    let mut planned = plan_definition(context, &query).await?;
    if !columns.is_empty() {
        query = syntax::parser::name_view_columns(&view.name, &query, &column_names(columns, &planned)?);
        planned = plan_definition(context, &query).await?;
    }
    let database = resolve::database_of(context.plane(), &context.name_scope(), &view).await?;
    let (query, reads_temporary) = bind_query(context, &database, &query).await?;
    if reads_temporary && view.qualifier.is_empty() {
        context.notice("00000", format!("view \"{}\" will be a temporary view", view.name));
        view.qualifier.push(TEMPORARY_ALIAS.to_owned());
    }
    let (database, name) = place_new(context, &view).await?;
    if reads_temporary && !is_temporary_schema(split_name(&name).0) {
        fail!(InvalidTableDefinition, "cannot create temporary relation in non-temporary schema");
    }
    let query = bind_sequences(context, &database, split_name(&name).0, &[], &query)?;
    let replaced = database.views.get(&name).filter(|_| or_replace);
    let catalog = context.plane().catalog();
    let user = context.current_user();
    let principal = catalog.principal(&user);
    // A view reads as its owner, so it must not keep that owner for another user's query.
    let keeps_owner = replaced.is_none_or(|old| principal.owns(database.id, &Object::Relation(old.suid)));
    match replaced.map(|old| Object::Relation(old.suid)) {
        None => check_name_free(&database, &name)?,
        Some(old) => {
            check_not_materialized(&database, &name)?;
            let has_grants = catalog.access.acl(database.id, &old).is_some_and(|acl| !acl.grants.is_empty());
            context.authorizer().require(Need::Alter, &database, old, &name).await?;
            if has_grants && !keeps_owner {
                context.warn("01000", &format!("view \"{name}\" gets a new owner and loses its grants"));
            }
        }
    }

    // A `*` in the views above must not show a new column to their readers, so they change in the same edit.
    let columns: Vec<String> = planned.columns.iter().map(|column| column.name.clone()).collect();
    let mut updates = match replaced {
        Some(old) => Box::pin(ViewUpdates::prepare_replacement(context, &database, old, &columns)).await?,
        None => ViewUpdates::default(),
    };
    let mut edit = updates.take_edit(context, &database)?;

    let is_deferred = context.defers_ddl();
    let is_simple = edit == RelationEdit::default() && keeps_owner && !is_deferred && split_name(&name).0 == PUBLIC;
    if is_simple {
        // Unlike an edit, this change succeeds if another session replaces the view at the same time.
        let or_replace = or_replace && (replaced.is_some() || principal.is_superuser());
        context.create_objects(CatalogChange::CreateView { database: database.id, name, query, or_replace }).await?;
    } else {
        edit.dropped.extend(replaced.map(|old| old.suid));
        edit.replaced_views.extend(replaced.filter(|_| keeps_owner).map(|old| (name.clone(), old.suid)));
        edit.views.insert(0, View { suid: Suid::NEW, name, query, created_ms: 0 });
        apply_edit(context, &database, edit).await?;
    }
    Box::pin(updates.finish(context, &database, is_deferred)).await
}

/// Plans the query of a new view. As in PostgreSQL, the owner's privileges are checked only when the view is read.
pub(super) async fn plan_definition(context: &StatementContext, query: &str) -> Result<PlannedQuery> {
    let planning = context.plan_context().with_read_access(ReadAccess::Deferred).with_findings();
    let query = parse_internal_query(query)?;
    context.planner.check_clauses(&mut syntax::statement::Statement::Query(query.clone()))?;
    context.planner.plan_query(&query, planning, &[]).await
}

/// Returns the form in which the query of a view is stored, and whether it reads a temporary table.
pub(super) async fn bind_query(context: &StatementContext, database: &Database, text: &str) -> Result<(String, bool)> {
    let plan = |probe: String| async move { plan_definition(context, &probe).await }.boxed();
    bind_tables(context, database, &super::binding::bind_times(context, text, plan).await?)
}

/// Qualifies the tables that the search path finds outside `public`. Also returns whether any of them is temporary.
fn bind_tables(context: &StatementContext, database: &Database, query: &str) -> Result<(String, bool)> {
    let catalog = context.plane().catalog();
    let path = context.search_path();
    let mut reads_temporary = false;
    let mut bound = syntax::parser::qualify_tables(query, |parts| {
        let schema = match lookup_in_catalog(&catalog, &database.name, parts, &path).ok()? {
            CatalogMatch::Table(table) => table.location().1,
            CatalogMatch::View(_, view) => split_name(&view.name).0.to_owned(),
            CatalogMatch::MayBeChild(..) | CatalogMatch::NotFound => return None,
        };
        reads_temporary |= is_temporary_schema(&schema);
        let depends_on_session = parts.len() == 1 || parts[0] == TEMPORARY_ALIAS;
        (depends_on_session && schema != PUBLIC && schema != "pg_catalog").then(|| vec![schema])
    })?;
    super::binding::bind_names(context, database, &mut bound);
    Ok((bound, reads_temporary))
}

/// Gives a view a new name or query. It also gets a new id, because replication assumes that views never change.
pub(crate) fn replace(edit: &mut RelationEdit, old: &View, name: String, query: String) {
    edit.dropped.push(old.suid);
    edit.replaced_views.insert(name.clone(), old.suid);
    edit.views.push(View { suid: Suid::NEW, name, query, created_ms: old.created_ms });
}

/// Gives a view of either kind its new query.
pub(super) fn store_query(edit: &mut RelationEdit, database: &Database, view: &View) {
    let Some(table) = database.relations.get_by_suid(view.suid) else {
        return replace(edit, view, view.name.clone(), view.query.clone());
    };
    for property in &mut super::edited(edit, table).properties {
        if let Property::Materialized(stored) = property {
            stored.query.clone_from(&view.query);
        }
    }
}

/// Returns the column names of `CREATE VIEW v (a, b) AS query`. The `listed` names rename the first columns, and any
/// further columns keep their names from the query.
fn column_names<'a>(listed: &'a [ColumnName], query: &'a PlannedQuery) -> Result<Vec<&'a str>> {
    if let Some(extra) = listed.get(query.columns.len()) {
        return Err(error!(SyntaxError, "CREATE VIEW specifies more column names than columns").at(extra.position));
    }
    let rest = query.columns[listed.len()..].iter().map(|column| column.name.as_str());
    let names: Vec<&str> = listed.iter().map(|column| column.name.as_str()).chain(rest).collect();
    let mut seen = HashSet::new();
    if let Some(name) = names.iter().find(|name| !seen.insert(**name)) {
        fail!(DuplicateColumn, "column \"{name}\" specified more than once");
    }
    Ok(names)
}
