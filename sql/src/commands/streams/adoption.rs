//! Gives a new stream its target. That is a new table, or one that a dropped stream, a dump or a restore has left, or
//! the target of the stream that it replaces.

use model::access::Object;
use model::catalog::relations::RelationEdit;
use model::catalog::{Database, View};
use model::schema::definition::Total;
use model::schema::{Column, Relation, RelationKind};
use model::stream::{Annotation, SourceQuery, Stream, StreamDefinition, StreamKind};
use model::{Result, Suid, error, fail};

use super::alter::warn_if_frozen;
use super::border::{TargetReader, format_ticks};
use super::now_ms;
use super::shape::QueryShape;
use super::source::{parse_select, source_name};
use super::target::TargetSchema;
use crate::commands::objects;
use crate::statement::StatementContext;
use syntax::statement::streams::CreateStream;

const VIEW_TABLE_PREFIX: &str = "_mv_";

/// Returns the name of the table for a materialized view. A table keeps its name when its view is renamed.
pub(super) fn choose_view_table(database: &Database, view: &str) -> String {
    let read_table = |view: &str| Some(source_name(&parse_select(&database.views.get(view)?.query).ok()?).ok()?.name);
    if let Some(table) = read_table(view).filter(|table| table.starts_with(VIEW_TABLE_PREFIX)) {
        return table;
    }
    let mut table = format!("{VIEW_TABLE_PREFIX}{}", view.replace('.', "_"));
    while database.relations.get(&table).is_some_and(|other| other.stream().is_some()) {
        table.push('_');
    }
    table
}

/// Returns whether a statement may replace the stream of its name. One that came from the other site of a pair needs no
/// OR REPLACE, so that the same script runs at both.
pub(super) fn may_replace(create: &CreateStream, table: &str, other: &Stream) -> bool {
    let is_copy = other.definition.query.annotation::<bool>(Annotation::IsPassive).is_some();
    (create.or_replace || is_copy) && other.definition.kind == create.kind && other.target.name == table
}

/// A new definition with what is needed to choose its target.
pub(super) struct Adoption<'a> {
    pub(super) context: &'a mut StatementContext,
    pub(super) database: &'a Database,
    pub(super) shape: &'a QueryShape,
    pub(super) schema: TargetSchema,
    pub(super) definition: StreamDefinition,
}

impl Adoption<'_> {
    /// Returns the edit that stores the stream, its target and its view.
    pub(super) async fn plan_edit(mut self) -> Result<RelationEdit> {
        let database = self.database;
        let mut edit = RelationEdit::default();
        let precision = self.database.options.precision;
        if self.definition.since.is_some() {
            let open = self.shape.find_window_start(self.context, precision.ms_to_ticks(now_ms()), precision).await?;
            warn_if_frozen(self.context, self.definition.since, open, precision);
        }

        self.definition.query.annotate(Annotation::NeedsBorder, false);

        // The target is an existing table if one has its name, and otherwise a new one.
        let mut target = match database.relations.get(&self.schema.table.name) {
            Some(existing) => self.adopt(existing).await?,
            None if database.options.single_stable
                && database.tables().any(|table| table.kind == RelationKind::Super) =>
            {
                fail!(
                    InvalidTableDefinition,
                    "SINGLE_STABLE 1 leaves no room for the target in database \"{}\"",
                    database.name
                )
            }
            None => objects::check_name_free(database, &self.schema.table.name).map(|()| self.schema.table)?,
        };

        // A materialized view also has a view on that table, which is created or updated.
        let name = self.definition.name.clone();
        let query = self.schema.view;
        match database.views.get(&name).filter(|_| target.suid != Suid::NEW) {
            _ if self.definition.kind != StreamKind::View => {}
            Some(old) if target.stream().is_some() && old.query != query => {
                objects::views::replace(&mut edit, old, name, query)
            }
            Some(_) => {}
            None => {
                objects::check_name_free(database, &name)?;
                edit.views.push(View { suid: Suid::NEW, name, query, created_ms: 0 });
            }
        }

        if self.definition.kind == StreamKind::View && !self.schema.totals.is_empty() {
            let words =
                target.columns.iter().map(|column| Total::encode(self.schema.totals.get(&column.name).copied()));
            self.definition.query.annotate(Annotation::Totals, words.collect::<Vec<_>>().join(" "));
        }

        target.set_stream(Some(self.definition));
        edit.relations.push(target);
        Ok(edit)
    }

    async fn adopt(&mut self, existing: &Relation) -> Result<Relation> {
        let name = &existing.name;
        let mut target = existing.clone();
        if !self
            .context
            .plane()
            .catalog()
            .principal(&self.context.current_user())
            .owns(self.database.id, &Object::Relation(existing.suid))
        {
            fail!(InsufficientPrivilege, "must be owner of table {name}");
        }
        match existing.stream() {
            Some(old) if old.name == self.definition.name => self.replace_stream(old, &mut target)?,
            Some(other) => {
                fail!(DuplicateTable, "table \"{name}\" is already the target of {} {}", other.kind.noun(), other.name)
            }
            None => self
                .context
                .notice("00000", format!("table \"{name}\" already exists: computed windows will replace its rows")),
        }
        let order = self.schema.match_columns(&target)?;
        if !order.is_sorted() {
            self.definition
                .query
                .annotate(Annotation::ColumnOrder, order.iter().map(usize::to_string).collect::<Vec<_>>().join(" "));
        }
        if existing.stream().is_none_or(|old| old.source != self.definition.source) {
            self.check_window_starts(existing).await?;
            self.keep_older_results(existing).await?;
        }
        Ok(target)
    }

    /// Checks that the new windows continue the final ones of an earlier stream, as they do not in another time zone.
    async fn check_window_starts(&mut self, target: &Relation) -> Result<()> {
        let reader = TargetReader { context: self.context, database: self.database, target };
        let precision = self.database.options.precision;
        let Some(border) = target.final_before() else { return Ok(()) };
        let mut is_shifted = [false; 2];
        for (is_shifted, bound) in is_shifted.iter_mut().zip([border, precision.max_ticks()]) {
            let Some(start) = reader.find_last_before(bound).await? else { return Ok(()) };
            *is_shifted = !self.shape.starts_window(self.context, start, precision).await?;
        }
        let message = format!(
            "the windows in \"{}\" start at other times, so rows next to the final ones would be miscounted",
            target.name
        );
        match is_shifted {
            [true, true] => {
                return Err(error!(InvalidTableDefinition, "{message}")
                    .with_hint("Use the same width, in a session with the same time zone."));
            }
            [true, _] => self.context.warn("01000", &message),
            _ => {}
        }
        Ok(())
    }

    async fn keep_older_results(&mut self, target: &Relation) -> Result<()> {
        let reader = TargetReader { context: self.context, database: self.database, target };
        let Some(border) =
            reader.find_border(self.shape).await?.filter(|border| Some(*border) > self.definition.final_before())
        else {
            return Ok(());
        };
        self.definition.expired_before = Some(border);
        let border = format_ticks(border, self.database.options.precision);
        self.context.notice(
            "00000",
            format!("the windows before {border} are final; ALTER STREAM … SET (since = NULL) FORCE recomputes them"),
        );
        Ok(())
    }

    /// Takes over the final windows of `old`. A materialized view gets its new columns, which are NULL in those.
    fn replace_stream(&mut self, old: &StreamDefinition, target: &mut Relation) -> Result<()> {
        let definition = &mut self.definition;
        let new_table = &self.schema.table;
        let setting = |query: &SourceQuery| query.settings.iter().find(|(name, _)| name == "TimeZone").cloned();
        if definition.window != old.window
            || (old.window.length != old.window.step && setting(&definition.query) != setting(&old.query))
        {
            return Err(error!(InvalidTableDefinition, "cannot change the windows of \"{}\"", old.name)
                .with_hint("Use the same width, in a session with the same time zone."));
        }
        if definition.kind == StreamKind::View {
            let is_kept = |column: &&Column| new_table.column(&column.name).or(new_table.tag(&column.name)).is_some();
            if let Some(lost) = target.columns.iter().chain(&target.tags).find(|column| !is_kept(column)) {
                fail!(InvalidTableDefinition, "cannot drop or rename column \"{}\" of a materialized view", lost.name);
            }
            for column in &new_table.columns {
                if target.column(&column.name).is_none() {
                    target.columns.push(Column { id: target.next_column, ..column.clone() });
                    target.next_column = target.next_column.next();
                }
            }
        }
        (definition.since, definition.expired_before) = (definition.since.max(old.since), old.expired_before);

        for kind in [Annotation::ReopenedMs, Annotation::ZoneRules, Annotation::ZoneSeam] {
            old.query.annotation::<String>(kind).into_iter().for_each(|value| definition.query.annotate(kind, value));
        }
        definition.query.annotate(Annotation::RevisedMs, now_ms());
        Ok(())
    }
}
