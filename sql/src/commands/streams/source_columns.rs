//! Lets streams and topics follow when a column of their source is renamed or widened.
//!
//! A rename rewrites their queries in the same catalog change. After a widening, each runner widens its own target,
//! which also reaches chains of streams and the other site of a pair.

use std::sync::Arc;

use model::catalog::{CatalogChange, Database, View};
use model::replication::pair::HashRange;
use model::schema::Relation;
use model::schema::definition::Total;
use model::schema::property::Property;
use model::stream::{Annotation, SourceQuery, Stream, StreamDefinition, StreamKind};
use model::watch::WatchAction;
use model::{DataType, Error, Result, Suid, TimeRange, error, fail};
use sql_query::lower::view_text::ColumnChange;
use syntax::build;
use syntax::parser::{rename_word, replace_source};

use super::shape::QueryShape;
use super::source::{load_select, open_owner_session, parse_select, source_name};
use super::target::choose_type;
use super::totals::Totals;
use crate::commands::ddl::series_columns::{check_stored_values, widen_column};
use crate::statement::StatementContext;

fn dependency_error(table: &Relation, reader: &str, reason: &Error) -> Error {
    if !["42", "0A", "22"].iter().any(|class| reason.state().code().starts_with(class)) {
        return reason.clone();
    }
    error!(DependentObjectsStillExist, "cannot alter table {} because {reader} depends on it", table.name)
        .with_detail(format!("It cannot follow: {}.", reason.fields().message))
        .with_hint(format!("Drop {reader} first."))
}

/// The rename of one column.
pub(crate) struct ColumnRename<'a> {
    pub(crate) database: &'a Database,
    pub(crate) before: &'a Relation,
    pub(crate) after: &'a Relation,
    pub(crate) old: &'a str,
    pub(crate) new: &'a str,
}

impl ColumnRename<'_> {
    /// Returns the targets of streams and the records of topics whose queries change.
    pub(crate) async fn rewrite_readers(&self, context: &StatementContext) -> Result<Vec<Relation>> {
        let (streams, topics) = context.engine.plane.refresh().await?.readers(self.before.suid);
        let is_affected = |query: &SourceQuery| query.columns.iter().any(|name| name == self.old);
        let mut rewritten = Vec::new();
        for stream in streams.iter().filter(|stream| is_affected(&stream.definition.query)) {
            let query = match stream.database.id != self.database.id || stream.definition.is_passive() {
                true => Err(error!(FeatureNotSupported, "it runs in another database or cluster")),
                false => self.rewrite_query(context, &stream.target, &stream.definition.query).await,
            };
            let query = query.map_err(|reason| dependency_error(self.before, &stream.describe(), &reason))?;
            let mut target = Relation::clone(&stream.target);
            target.set_stream(Some(StreamDefinition { query, ..StreamDefinition::clone(&stream.definition) }));
            rewritten.push(target);
        }
        for topic in topics.iter().filter(|topic| is_affected(&topic.query)) {
            let mut record = Relation::clone(&topic.record);
            let query = self.rewrite_query(context, &record, &topic.query).await;
            let query =
                query.map_err(|reason| dependency_error(self.before, &format!("topic {}", record.name), &reason))?;
            record.replace_property(Property::Topic(Arc::new(query)));
            rewritten.push(record);
        }
        Ok(rewritten)
    }

    async fn rewrite_query(
        &self,
        context: &StatementContext,
        reader: &Relation,
        stored: &SourceQuery,
    ) -> Result<SourceQuery> {
        let mut query = stored.clone();
        let Some(mut change) = ColumnChange::between(self.before, self.after) else { return Ok(query) };
        let session = open_owner_session(&context.engine, self.database, reader, stored).await?;
        // A `*` stands for the columns at CREATE.
        change.spares_wildcards = true;
        let is_moved = stored.database != self.database.name;
        let text = replace_source(&stored.text, None, stored.child.as_ref().unwrap_or(&self.before.name), is_moved);
        let view = View { suid: Suid::NEW, name: reader.name.clone(), query: text, created_ms: 0 };
        let adapted =
            Box::pin(session.planner.adapt_view(&view, &change, Arc::new(session.committed_context()))).await?;
        query.text = adapted.ok_or_else(|| error!(FeatureNotSupported, "its query cannot be planned"))?.query;
        source_name(&parse_select(&query.text)?)?;
        query.statement = match stored.statement.rsplit_once(&stored.text) {
            Some((head, tail)) => format!("{head}{}{tail}", query.text),
            None => rename_word(&stored.statement, self.old, self.new),
        };
        query.columns.iter_mut().filter(|name| *name == self.old).for_each(|name| self.new.clone_into(name));
        query.annotate(Annotation::RevisedMs, super::now_ms());
        Ok(query)
    }
}

/// Checks that the streams and topics of a table could read it with the types of `widened`.
pub(crate) async fn check_readers(context: &StatementContext, database: &Database, widened: &Relation) -> Result<()> {
    let (streams, topics) = context.engine.plane.catalog().readers(widened.suid);
    for stream in streams {
        let check = async {
            let session =
                open_owner_session(&context.engine, &stream.database, &stream.target, &stream.definition.query).await?;
            let target = derive_target(&session, &stream, database, widened).await?;
            Box::pin(check_readers(context, &stream.database, &target)).await
        };
        check.await.map_err(|reason| dependency_error(widened, &stream.describe(), &reason))?;
    }
    for topic in topics {
        let session = open_owner_session(&context.engine, database, &topic.record, &topic.query).await?;
        let select = load_select(&without_child(&topic.query), database, widened)?;
        plan_over(&session, select, database, widened)
            .await
            .map_err(|reason| dependency_error(widened, &format!("topic {}", topic.record.name), &reason))?;
    }
    Ok(())
}

/// A child table is looked up in its vgroup, which would give it the stored types.
fn without_child(query: &SourceQuery) -> SourceQuery {
    SourceQuery { child: None, ..query.clone() }
}

/// Plans a query as if `source` were in the catalog.
async fn plan_over(
    session: &StatementContext,
    select: sqlparser::ast::Select,
    database: &Database,
    source: &Relation,
) -> Result<sql_query::plan::PlannedQuery> {
    let mut planning = session.committed_context();
    planning.has_private_catalog = true;
    planning.layouts = Arc::default();
    planning.read_access = sql_query::tables::context::ReadAccess::Unchecked;
    if let Some(database) = Arc::make_mut(&mut planning.catalog).databases.get_mut(&database.name) {
        Arc::make_mut(database).relations.insert(source.name.clone(), Arc::new(source.clone()));
    }
    Box::pin(session.planner.plan_query(&build::query(select), Arc::new(planning), &[])).await
}

/// Returns the target and the definition that a stream needs for the types of `source`.
async fn derive_target(
    session: &StatementContext,
    stream: &Stream,
    database: &Database,
    source: &Relation,
) -> Result<Relation> {
    let mut definition = StreamDefinition::clone(&stream.definition);
    let shape = QueryShape::analyze(session, &without_child(&definition.query), database, source).await?;
    let planned = plan_over(session, shape.select.clone(), database, source).await?;
    let totals = Totals::find(session, &shape.select, &planned).await;
    let mut target = Relation::clone(&stream.target);
    let columns = stream.target.columns.iter().chain(&stream.target.tags);
    for (column, at) in columns.zip(shape.columns.iter().chain(&shape.tags)) {
        let stored = column.data_type;
        let typed = totals.choose_plan(*at);
        let new_type = choose_type(typed, *at, &shape, source)?;
        if matches!(new_type, DataType::Array(_)) {
            let name = sql_context::catalogs::names::format_type(typed.columns[*at].pg_type.oid, Some(-1));
            let cast = format!("CAST({} AS {name})", syntax::parser::quote_if_needed(&column.name));
            if stream.database.views.get(&definition.name).is_some_and(|view| !view.query.contains(&cast)) {
                fail!(DatatypeMismatch, "column \"{}\" would need type {new_type}", column.name);
            }
        } else if stored != new_type && !stored.is_text() && !new_type.widens_to(stored) {
            widen_column(&mut target, column, new_type)?;
        }
    }
    check_stored_values(&*session.engine.plane, &stream.database, &stream.target, &target).await?;
    if definition.kind == StreamKind::View {
        let words: Vec<_> = shape.columns.iter().map(|at| Total::encode(totals.find_mark(*at))).collect();
        definition.query.annotate(Annotation::Totals, words.join(" "));
    }
    record_types(&mut definition.query, source);
    target.set_stream(Some(definition));
    Ok(target)
}

/// Returns a digest of the types that a query reads, unless no column was ever widened.
fn digest_types(query: &SourceQuery, source: &Relation) -> Option<u32> {
    let reads_all = query.reads_view || query.annotation::<u32>(Annotation::RowType).is_some();
    let columns = source
        .columns
        .iter()
        .filter(|column| !column.data_type.is_text() && (reads_all || query.columns.contains(&column.name)));
    source
        .is_widened()
        .then(|| model::hash::table_hash(&columns.map(|column| column.data_type.to_string()).collect::<String>()))
}

/// Records the types with which the results of a query are computed.
pub(super) fn record_types(query: &mut SourceQuery, source: &Relation) {
    if let Some(digest) = digest_types(query, source) {
        query.annotate(Annotation::ColumnTypes, digest);
    }
}

/// Widens the target and marks all windows as changed, if the source has new types.
///
/// # Errors
///
/// 40001 after that, because it alters the stream.
pub(crate) async fn adopt_types(session: &StatementContext, stream: &Stream) -> Result<()> {
    let plane = &session.engine.plane;
    let catalog = plane.catalog();
    let (database, source) = stream.source(&catalog)?;
    let query = &stream.definition.query;
    if digest_types(query, source).is_none_or(|digest| query.annotation(Annotation::ColumnTypes) == Some(digest)) {
        return Ok(());
    }
    let target = derive_target(session, stream, database, source).await?;
    if stream.definition.fills_history {
        stream.source_client(plane)?.send(&[HashRange::ALL], WatchAction::Invalidate(TimeRange::ALL)).await?;
    }
    plane.change_catalog(CatalogChange::put_relation(stream.database.id, target)).await?;
    fail!(SerializationFailure, "{} has new column types", stream.describe())
}
