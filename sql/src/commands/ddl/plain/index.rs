//! CREATE, ALTER and DROP INDEX. An index is only a definition: vnodes build what they need at the first lookup.

use std::sync::Arc;

use model::access::Object;
use model::catalog::Database;
use model::schema::Relation;
use model::schema::property::{Index, IndexKey, Property};
use model::{Result, SqlState, error, fail};
use sqlparser::ast::Expr;

use super::constraints::{column_names, resolve_columns};
use super::expressions::ExpressionRole;
use super::naming::find_indexed_table;
use super::{TableEditor, check_editable};
use crate::statement::internal_queries::{internal_select, quote_table_name};
use crate::statement::resolve::TableOrView;
use crate::statement::{StatementContext, notice_skipped, resolve, warn_skipped};
use sql_context::access::Need;
use syntax::build::{fold_ident, fold_name_parts};
use syntax::parser::parse_expression;
use syntax::statement::{CreateIndex, DropOptions, IndexStatement, TableName};

/// Runs a statement about indexes and returns its command tag.
pub(crate) async fn run(context: &mut StatementContext, statement: IndexStatement) -> Result<String> {
    let tag = statement.command_tag();
    match statement {
        IndexStatement::Create(create) if create.unique => create_index(context, *create).await?,
        IndexStatement::Create(create) => match create_index(context, *create).await {
            Err(error) if error.fields().message.starts_with("operator does not exist") => return Err(error),
            // No query could use an index on an expression that is not supported, such as full-text search.
            Err(error) if matches!(error.state(), SqlState::UndefinedFunction | SqlState::FeatureNotSupported) => {
                warn_skipped(context, &format!("cannot create the index: {}", error.fields().message));
            }
            created => created?,
        },
        IndexStatement::Drop(names, options) => drop_indexes(context, &names, options).await?,
        IndexStatement::Rename { index, to, if_exists } => match find_table(context, &index).await? {
            Some((database, table)) => {
                let mut editor = TableEditor::open(context, &database, &table).await?;
                editor.rename_property(editor.find_index(&index.name)?.0, to)?;
                editor.finish().await?;
            }
            None if if_exists => skip_missing(context, &index),
            None => return Err(resolve::undefined_table(&index)),
        },
    }
    Ok(tag.to_owned())
}

/// Returns the table that has the named index, and its database. The user must be allowed to alter it.
pub(super) async fn find_table(
    context: &StatementContext,
    index: &TableName,
) -> Result<Option<(Arc<Database>, Relation)>> {
    context.plane().refresh().await?;
    let scope = context.name_scope();
    let (database, schema) = match resolve::locate(context.plane(), &scope, index).await {
        Err(error) if error.state() == model::SqlState::InvalidSchemaName => return Ok(None),
        located => located?,
    };
    let found = scope.path.find(schema, &index.name, |stored| find_indexed_table(&database, stored)).cloned();
    let Some(table) = found else { return Ok(None) };
    scope.authorizer.require(Need::Alter, &database, Object::Relation(table.suid), &table.name).await?;
    Ok(Some((database, table)))
}

/// Reports an unknown index. That is no error, because earlier releases and time series do not store their indexes.
pub(super) fn skip_missing(context: &mut StatementContext, index: &TableName) {
    notice_skipped(context, "00000", &format!("index \"{}\" does not exist", index.name));
}

async fn create_index(context: &mut StatementContext, create: CreateIndex) -> Result<()> {
    let CreateIndex { name, table, unique, if_not_exists, method, keys, included, predicate } = create;
    let found = resolve::table(context.plane(), &context.name_scope(), &table, Need::Alter).await?;

    if let TableOrView::View(view) = &found.object
        && found.database.materialized_table(&view.name).is_some()
    {
        let name = quote_table_name(&found.database.name, &view.name);
        if unique {
            check_distinct(context, &name, &keys, predicate.as_deref()).await?;
        }
        context.notice("00000", format!("a stream writes \"{}\", so the index is not stored or enforced", table.name));
        return Ok(());
    }

    if !unique && check_editable(context, &found.database, found.relation()?).is_err() {
        notice_skipped(context, "00000", &format!("an index on \"{}\" would have no effect", table.name));
        return Ok(());
    }
    match method.as_deref() {
        Some(method) if unique => {
            fail!(FeatureNotSupported, "access method \"{method}\" does not support unique indexes")
        }
        None | Some("hash") => {}
        Some(method) => context.notice("00000", format!("a {method} index speeds up only comparisons for equality")),
    }

    let mut editor = TableEditor::open(context, &found.database, found.relation()?).await?;
    if let Some(name) = name.as_ref().filter(|name| if_not_exists && editor.is_relation_name(name)) {
        notice_skipped(context, "42P07", &format!("relation \"{name}\" already exists"));
        return Ok(());
    }

    let mut index = Index { unique, method, included: resolve_columns(&editor.table, &included)?, ..Index::default() };
    for (text, _) in &keys {
        index.keys.push(match parse_expression(text)? {
            Expr::Identifier(column) => IndexKey::Column(editor.column(&fold_ident(&column))?.id),
            _ => IndexKey::Expression(editor.check_expression(text, ExpressionRole::IndexKey).await?),
        });
    }
    if keys.iter().any(|(_, options)| !options.is_empty()) {
        index.key_options = keys.into_iter().map(|(_, options)| options).collect();
    }
    if let Some(text) = predicate {
        index.predicate = Some(editor.check_expression(&text, ExpressionRole::IndexPredicate).await?);
    }

    editor.add_index(name, index)?;
    editor.finish().await.map(drop)
}

/// Checks that the present rows of a view have distinct keys.
async fn check_distinct(
    context: &StatementContext,
    view: &str,
    keys: &[(String, String)],
    predicate: Option<&str>,
) -> Result<()> {
    let keys = keys.iter().map(|(key, _)| key.as_str()).collect::<Vec<_>>().join(", ");
    let rows = format!("FROM {view} WHERE ({keys}) IS NOT NULL AND ({})", predicate.unwrap_or("true"));
    let select = internal_select(&format!("SELECT DISTINCT 1 {rows} GROUP BY {keys} HAVING count(*) > 1"))?;
    if Box::pin(context.run_internal(select, Vec::new())).await?.iter().any(|batch| batch.num_rows() > 0) {
        fail!(UniqueViolation, "could not create unique index: key ({keys}) is duplicated");
    }
    Ok(())
}

async fn drop_indexes(context: &mut StatementContext, names: &[TableName], options: DropOptions) -> Result<()> {
    // The first pass stores nothing, so that an error leaves all the indexes.
    for is_final in [false, true] {
        let notices = context.notices.len();
        for name in names {
            let Some((database, table)) = find_table(context, name).await? else {
                match options.if_exists {
                    true => skip_missing(context, name),
                    false => warn_skipped(context, &format!("index \"{}\" does not exist", name.name)),
                }
                continue;
            };
            let mut editor = TableEditor::open(context, &database, &table).await?;
            let (at, index) = editor.find_index(&name.name)?;
            if index.is_constraint {
                return Err(error!(DependentObjectsStillExist, "cannot drop index {}: it is a constraint", index.name)
                    .with_hint("Use ALTER TABLE … DROP CONSTRAINT."));
            }
            editor.remove_property(at, &format!("index {}", index.name), options.cascade).await?;
            if is_final {
                editor.finish().await?;
            }
        }
        if !is_final {
            context.notices.truncate(notices);
        }
    }
    Ok(())
}

impl TableEditor<'_> {
    /// Returns an index with its position among the properties.
    pub(super) fn find_index(&self, name: &str) -> Result<(usize, Index)> {
        let found = self.table.properties.iter().enumerate().find_map(|(at, property)| match property {
            Property::Index(index) if index.name == name => Some((at, index.clone())),
            _ => None,
        });
        found.ok_or_else(|| error!(UndefinedObject, "index \"{name}\" does not exist"))
    }

    /// Returns the words that stand for the keys of an index in its generated name.
    pub(super) fn key_labels(&self, index: &Index) -> Vec<String> {
        let label = |key: &IndexKey| match key {
            IndexKey::Column(id) => column_names(&self.table, &[*id]).pop(),
            IndexKey::Expression(text) => match parse_expression(text) {
                Ok(Expr::Function(call)) => fold_name_parts(&call.name).pop(),
                _ => Some("expr".to_owned()),
            },
        };
        index.keys.iter().filter_map(label).chain(column_names(&self.table, &index.included)).collect()
    }
}
