//! COMMENT ON.

use model::Result;
use model::catalog::CatalogChange;
use model::catalog::relations::RelationEdit;
use model::schema::{Relation, Table};

use super::{TableEditor, check_editable, index};
use crate::commands::ddl::alter::alter_table;
use crate::commands::ddl::{alter_database, undefined_column};
use crate::commands::objects;
use crate::statement::resolve::{self, TableOrView};
use crate::statement::txn::series_drops::with_dropped_columns;
use crate::statement::{StatementContext, notice_skipped, warn_skipped};
use sql_context::access::Need;
use syntax::statement::{AlterTable, CommentTarget, DatabaseOption, TableName};

/// Runs COMMENT ON and returns its command tag.
pub(crate) async fn run(context: &mut StatementContext, target: CommentTarget, text: Option<String>) -> Result<String> {
    // PostgreSQL and earlier releases accept any length, so a long comment must not stop a migration.
    if let Some(Err(error)) = text.as_deref().map(model::schema::check_comment) {
        warn_skipped(context, &error.fields().message);
        return Ok("COMMENT".to_owned());
    }
    match target {
        CommentTarget::Table(table) => {
            alter_table(context, &table, vec![AlterTable::Comment(text.unwrap_or_default())], false, false).await?;
        }
        CommentTarget::Column(table, column) => comment_on_column(context, &table, &column, text).await?,
        CommentTarget::Constraint(table, name) => {
            let found = resolve::table(context.plane(), &context.name_scope(), &table, Need::Alter).await?;
            let mut editor = TableEditor::open(context, &found.database, found.relation()?).await?;
            editor.set_comment(editor.find_constraint(&name)?, text);
            editor.finish().await?;
        }
        CommentTarget::Index(name) => match index::find_table(context, &name).await? {
            Some((database, table)) => {
                let mut editor = TableEditor::open(context, &database, &table).await?;
                editor.set_comment(editor.find_index(&name.name)?.0, text);
                editor.finish().await?;
            }
            None => index::skip_missing(context, &name),
        },
        CommentTarget::Database(name) => {
            alter_database(context, &name, &[DatabaseOption::Comment(text.unwrap_or_default())]).await?;
        }
        CommentTarget::Object(kind, name) => {
            if !objects::set_comment(context, kind, &name, text).await? {
                skip_comment(context);
            }
        }
        CommentTarget::Other => skip_comment(context),
    }
    Ok("COMMENT".to_owned())
}

fn skip_comment(context: &mut StatementContext) {
    notice_skipped(context, "00000", "a comment on this object cannot be stored");
}

async fn comment_on_column(
    context: &mut StatementContext,
    table: &TableName,
    name: &str,
    text: Option<String>,
) -> Result<()> {
    let found = resolve::table(context.plane(), &context.name_scope(), table, Need::Alter).await?;
    match &found.object {
        TableOrView::Table(Table::Relation(old)) if check_editable(context, &found.database, old).is_ok() => {
            let mut editor = TableEditor::open(context, &found.database, old).await?;
            editor.column_mut(name)?.comment = text;
            editor.finish().await?;
        }
        TableOrView::Table(Table::Relation(old)) if old.is_time_series() => {
            let mut new = Relation::clone(&with_dropped_columns(context, old));
            let column = new.columns.iter_mut().chain(&mut new.tags).find(|column| column.name == name);
            column.ok_or_else(|| undefined_column(old, "column", name))?.comment = text;
            let edit = RelationEdit { relations: vec![new], ..RelationEdit::default() };
            context
                .engine
                .plane
                .change_catalog(CatalogChange::PutRelations { database: found.database.id, edit })
                .await?;
        }
        _ => skip_comment(context),
    }
    Ok(())
}

impl TableEditor<'_> {
    /// Sets the comment of the index or constraint at this position of the properties.
    pub(super) fn set_comment(&mut self, at: usize, text: Option<String>) {
        if let Some((_, comment)) = self.table.properties[at].name_and_comment_mut() {
            *comment = text;
        }
    }
}
