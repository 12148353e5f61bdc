//! Remembers where the last final state, event or session window of each table ends.
//!
//! Once the rows before `since` are deleted, the rest of that window would look like a new one. Its bounds are kept in
//! [a hidden tag](final_window) of the target's child table, which backups and pairs carry.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::array::AsArray as _;
use futures::TryStreamExt;
use model::catalog::{CatalogChange, Database};
use model::scan::{ScanRequest, Series, TagsRequest};
use model::schema::property::Property;
use model::schema::{ChildTable, Relation, Table, final_window};
use model::stream::Stream;
use model::write::{Change, WriteBatch};
use model::{DataPlane, DatabaseId, Result, Suid, TimeRange, Value};
use sqlparser::ast::{self, BinaryOperator, Expr};
use syntax::build;

use super::shape::QueryShape;
use super::source::from_table;
use crate::statement::StatementContext;
use crate::statement::internal_queries::{to_strings, to_ticks};
use crate::statement::row_query::numbered_items;

/// The number of child tables that one write changes.
const WRITTEN_TABLES_MAX: usize = 1000;

/// The result of [`FinalEnds::record`].
pub(super) struct RecordedEnds {
    /// Whether a hidden tag was set, so that the target needs [`Property::FinalWindows`].
    pub(super) has_tags: bool,
    /// The number of tables whose last window before the border has no result.
    pub(super) missing: usize,
}

/// Reads and writes the ends of one stream, in the session of its owner.
pub(crate) struct FinalEnds<'a> {
    pub(crate) context: &'a StatementContext,
    pub(crate) stream: &'a Stream,
    pub(crate) shape: &'a QueryShape,
}

impl FinalEnds<'_> {
    /// Records the windows that cross `border`.
    pub(super) async fn record(&self, border: i64) -> Result<RecordedEnds> {
        let results = self.list_last_results(border, None).await?;
        let mut crossing = Vec::new();
        let mut missing = 0;
        for (table, window) in self.list_last_windows(border).await? {
            match results.get(&table).filter(|(_, start)| *start >= window.min) {
                Some((child, _)) => crossing.extend((window.max >= border).then(|| (child.clone(), window))),
                None => missing += usize::from(Some(window.min) >= self.stream.definition.final_before()),
            }
        }
        let Stream { database, target, .. } = self.stream;
        let uses_tags = can_store_tags(self.context.plane(), database.id);
        for part in crossing.chunks(WRITTEN_TABLES_MAX) {
            let children = self.read_children(part.iter().map(|(child, _)| child.clone()).collect()).await?;
            let changes = part.iter().zip(children).map(|((name, window), child)| {
                let comment = child.and_then(|child| child.comment).unwrap_or_default();
                if uses_tags {
                    return store_window(target.suid, name, &comment, *window);
                }
                let values =
                    vec![(ChildTable::COMMENT_TAG, Value::Text(final_window::format_comment(&comment, *window)))];
                Change::SetTags { suid: target.suid, name: name.clone(), values }
            });
            self.context
                .plane()
                .write(WriteBatch { database: database.id, changes: changes.collect() })
                .await?
                .total()?;
        }
        Ok(RecordedEnds { has_tags: uses_tags && !crossing.is_empty(), missing })
    }

    /// Returns the time of the last row that counts in a window before `border`, if one is recorded for this table.
    pub(crate) async fn find(&self, border: i64, table: Option<Expr>) -> Result<Option<i64>> {
        let children = self.list_last_results(border, table).await?.into_values().map(|(child, _)| child).collect();
        let read_window = |child: ChildTable| final_window::find(child.comment.as_deref(), child.final_window);
        let windows = self.read_children(children).await?.into_iter().flatten().filter_map(read_window);
        Ok(windows.filter(|window| window.min < border).map(|window| window.max).max())
    }

    /// Returns the start of a table's last result before `border`.
    pub(crate) async fn find_last_start(&self, border: i64, table: Option<Expr>) -> Result<Option<i64>> {
        Ok(self.list_last_results(border, table).await?.into_values().map(|(_, start)| start).max())
    }

    async fn read_children(&self, names: Vec<String>) -> Result<Vec<Option<ChildTable>>> {
        let found = self.context.plane().lookup(self.stream.database.id, &names).await?;
        let to_child = |table| if let Some(Table::Child(child)) = table { Some(child) } else { None };
        Ok(found.into_iter().map(to_child).collect())
    }

    /// Returns the name of a row's table in the source and in the target. It is empty if the stream reads only one.
    fn name_tables(&self) -> [Expr; 2] {
        let mut tags = self.shape.tags.iter().zip(&self.stream.target.tags);
        match tags.find(|(at, _)| self.shape.source_column(**at).as_deref() == Some("tbname")) {
            Some((_, tag)) => [build::column("tbname"), build::column(&tag.name)],
            None => [build::text(""), build::text("")],
        }
    }

    /// Returns, for each table of the source or for one, the child of the target and its last start before `border`.
    async fn list_last_results(&self, border: i64, only: Option<Expr>) -> Result<HashMap<String, (String, i64)>> {
        let (Stream { database, target, .. }, [_, table]) = (self.stream, self.name_tables());
        let start = build::column(&target.columns[0].name);
        let child = build::column("tbname");
        let is_final =
            build::binary(start.clone(), BinaryOperator::Lt, build::time(border, database.options.precision));
        let is_wanted = only.map(|name| build::binary(table.clone(), BinaryOperator::Eq, name));
        let select = ast::Select {
            projection: numbered_items(vec![table, child.clone(), build::call("max", vec![start])]),
            from: from_table(&database.name, &target.name, "target"),
            selection: build::all_of([is_final].into_iter().chain(is_wanted).collect()),
            group_by: ast::GroupByExpr::Expressions(vec![child], Vec::new()),
            ..build::empty_select()
        };
        let mut results = HashMap::new();
        for batch in Box::pin(self.context.run_internal(select, Vec::new())).await? {
            let starts = to_ticks(batch.column(2))?;
            let rows = to_strings(batch.column(0))?.into_iter().zip(to_strings(batch.column(1))?).zip(&starts);
            results.extend(rows.filter_map(|((table, child), start)| Some((table, (child, start?)))));
        }
        Ok(results)
    }

    /// Computes the last window of each table that starts before `border`.
    async fn list_last_windows(&self, border: i64) -> Result<HashMap<String, TimeRange>> {
        let ([table, _], mut windows) = (self.name_tables(), HashMap::new());
        let projection =
            numbered_items(vec![table, Expr::Identifier("_wstart".into()), Expr::Identifier("_wend".into())]);
        let select = ast::Select { projection, having: None, ..self.shape.select.clone() };
        let mut batches = Box::pin(self.context.stream_internal(select, Vec::new())).await?;
        while let Some(batch) = batches.try_next().await? {
            let starts = to_ticks(batch.column(1))?;
            let ends = to_ticks(batch.column(2))?;
            for (row, table) in to_strings(batch.column(0))?.into_iter().enumerate() {
                let window = TimeRange { min: starts.value(row), max: ends.value(row) };
                if window.min < border && windows.get(&table).is_none_or(|last: &TimeRange| last.min < window.min) {
                    windows.insert(table, window);
                }
            }
        }
        Ok(windows)
    }
}

fn can_store_tags(plane: &dyn DataPlane, database: DatabaseId) -> bool {
    plane.catalog().database_level(database) >= Property::FinalWindows.level()
}

/// Returns the change that puts `window` into the hidden tag of a child table, and leaves none in its `comment`.
fn store_window(suid: Suid, child: &str, comment: &str, window: TimeRange) -> Change {
    let mut values = Vec::new();
    if let (text, Some(_)) = final_window::split_comment(comment) {
        values
            .push((ChildTable::COMMENT_TAG, if text.is_empty() { Value::Null } else { Value::Text(text.to_owned()) }));
    }
    values.push((final_window::TAG, final_window::encode(window)));
    Change::SetTags { suid, name: child.to_owned(), values }
}

/// Moves the windows in the comments of a target's child tables into their hidden tags. Returns false if the database
/// cannot store those yet.
pub(crate) async fn move_out_of_comments(
    plane: &dyn DataPlane,
    database: &Database,
    target: &Relation,
) -> Result<bool> {
    if !can_store_tags(plane, database.id) {
        return Ok(false);
    }
    let [_, comment, _] = ChildTable::hidden_tags();
    let request = TagsRequest {
        tags: vec![comment.id],
        relation: Arc::new(Relation { tags: vec![comment], ..target.clone() }),
        precision: database.options.precision,
        series: Series::All,
        bare: false,
    };
    let mut is_marked = target.has_final_windows();
    for vgroup in &database.vgroups {
        let mut batches = plane.scan(*vgroup, ScanRequest::Tags(request.clone())).await?;
        while let Some(batch) = batches.try_next().await? {
            let [names, comments] = [1, batch.num_columns() - 1].map(|at| batch.column(at).as_string::<i32>());
            let move_window = |(name, comment): (Option<&str>, Option<&str>)| {
                Some(store_window(target.suid, name?, comment?, final_window::split_comment(comment?).1?))
            };
            let changes: Vec<_> = names.iter().zip(comments).filter_map(move_window).collect();
            if !changes.is_empty() && !std::mem::replace(&mut is_marked, true) {
                let mut marked = target.clone();
                marked.replace_property(Property::FinalWindows);
                plane.change_catalog(CatalogChange::put_relation(database.id, marked)).await?;
            }
            for part in changes.chunks(WRITTEN_TABLES_MAX) {
                plane.write(WriteBatch { database: database.id, changes: part.to_vec() }).await?.total()?;
            }
        }
    }
    Ok(true)
}
