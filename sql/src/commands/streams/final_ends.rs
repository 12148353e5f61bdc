//! Remembers where the last final state, event or session window of each table ends.
//!
//! Once the rows before `since` are deleted, the rest of that window would look like a new one. Its bounds are kept in
//! the comment of the target's child table, which backups and pairs carry.

use std::collections::HashMap;

use futures::TryStreamExt;
use model::schema::{ChildTable, Table};
use model::stream::Stream;
use model::write::{Change, WriteBatch};
use model::{Result, TimeRange, Value};
use sqlparser::ast::{self, BinaryOperator, Expr};
use syntax::build;

use super::shape::QueryShape;
use super::source::from_table;
use crate::statement::StatementContext;
use crate::statement::internal_queries::{to_strings, to_ticks};
use crate::statement::row_query::numbered_items;

const COMMENT_PREFIX: &str = "last final window: ";

/// The number of child tables that one write changes.
const WRITTEN_TABLES_MAX: usize = 1000;

/// Reads and writes the ends of one stream, in the session of its owner.
pub(crate) struct FinalEnds<'a> {
    pub(crate) context: &'a StatementContext,
    pub(crate) stream: &'a Stream,
    pub(crate) shape: &'a QueryShape,
}

impl FinalEnds<'_> {
    /// Records the windows that cross `border`. Returns the number of tables whose last window before it has no result.
    pub(super) async fn record(&self, border: i64) -> Result<usize> {
        let results = self.list_last_results(border, None).await?;
        let mut crossing = Vec::new();
        let mut missing = 0;
        for (table, window) in self.list_last_windows(border).await? {
            match results.get(&table).filter(|(_, start)| *start >= window.min) {
                Some((child, _)) => crossing.extend((window.max >= border).then(|| (child.clone(), window))),
                None => missing += usize::from(Some(window.min) >= self.stream.definition.final_before()),
            }
        }
        for part in crossing.chunks(WRITTEN_TABLES_MAX) {
            let comments = self.read_comments(part.iter().map(|(child, _)| child.clone()).collect()).await?;
            let changes = part.iter().zip(comments).map(|((name, TimeRange { min, max }), comment)| {
                let user_comment = comment.split(COMMENT_PREFIX).next().unwrap_or_default().trim_end();
                let text = format!("{user_comment} {COMMENT_PREFIX}{min} to {max}").trim_start().to_owned();
                Change::SetTags {
                    suid: self.stream.target.suid,
                    name: name.clone(),
                    values: vec![(ChildTable::COMMENT_TAG, Value::Text(text))],
                }
            });
            let batch = WriteBatch { database: self.stream.database.id, changes: changes.collect() };
            self.context.plane().write(batch).await?.total()?;
        }
        Ok(missing)
    }

    /// Returns the time of the last row that counts in a window before `border`, if one is recorded for this table.
    pub(crate) async fn find(&self, border: i64, table: Option<Expr>) -> Result<Option<i64>> {
        let children = self.list_last_results(border, table).await?.into_values().map(|(child, _)| child).collect();
        let read_end = |comment: &String| {
            let (start, end) = comment.split_once(COMMENT_PREFIX)?.1.split_once(" to ")?;
            (start.parse::<i64>().ok()? < border).then(|| end.parse().ok())?
        };
        Ok(self.read_comments(children).await?.iter().filter_map(read_end).max())
    }

    /// Returns the start of a table's last result before `border`.
    pub(crate) async fn find_last_start(&self, border: i64, table: Option<Expr>) -> Result<Option<i64>> {
        Ok(self.list_last_results(border, table).await?.into_values().map(|(_, start)| start).max())
    }

    async fn read_comments(&self, children: Vec<String>) -> Result<Vec<String>> {
        let found = self.context.plane().lookup(self.stream.database.id, &children).await?;
        let read = |table| if let Some(Table::Child(child)) = table { child.comment } else { None };
        Ok(found.into_iter().map(|table| read(table).unwrap_or_default()).collect())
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
        let is_final = build::binary(start.clone(), BinaryOperator::Lt, build::number(border));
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
