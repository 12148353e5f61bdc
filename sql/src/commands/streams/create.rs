//! Runs CREATE STREAM, CREATE TSMA and CREATE MATERIALIZED VIEW.

use model::catalog::relations::RelationEdit;
use model::catalog::{CatalogChange, Database};
use model::schema::namespace::{PUBLIC, is_temporary_schema, split_name};
use model::stream::{ChildNaming, Stream, StreamDefinition, StreamKind, Trigger};
use model::{Precision, Result, SqlState, Suid, error, fail};
use syntax::parser::markers::{Markers, Unit};
use syntax::pgvalue::TimeZone;

use super::adoption::{self, Adoption};
use super::shape::{QueryShape, Windowing};
use super::source::{BoundSource, is_wildcard, parse_select, refuse, source_name};
use super::target::TargetSchema;
use super::{control, evaluate_time, now_ms, topics, whole_rows};
use crate::commands::objects;
use crate::statement::StatementContext;
use crate::statement::internal_queries::quote_table_name;
use crate::statement::txn::series_drops::{check_after_drops, free_names};
use syntax::statement::streams::CreateStream;

pub(super) async fn run(context: &mut StatementContext, mut create: CreateStream) -> Result<()> {
    context.transaction.targets.allow_adoption();
    if create.kind != StreamKind::View && create.target.qualifier.is_empty() {
        create.target.qualifier =
            if create.name.qualifier.is_empty() { vec![PUBLIC.to_owned()] } else { create.name.qualifier.clone() };
    }

    let (database, stored) = objects::place_new(context, &create.target).await?;
    let catalog = context.plane().catalog();
    let (name, table) = match create.kind {
        StreamKind::View if is_temporary_schema(split_name(&stored).0) => return Err(refuse("a temporary schema")),
        StreamKind::View => (stored.clone(), adoption::choose_view_table(&database, &stored)),
        _ => objects::check_time_series_schema(split_name(&stored).0).map(|()| (create.name.name.clone(), stored))?,
    };

    if let Some(other) =
        catalog.streams().iter().find(|other| other.database.id == database.id && other.definition.name == name)
        && !adoption::may_replace(&create, &table, other)
    {
        let state = if create.kind == StreamKind::View { SqlState::DuplicateTable } else { SqlState::DuplicateObject };
        let exists = model::Error::new(state, format!("{} \"{name}\" already exists", other.definition.kind.noun()));
        return control::skip_or_fail(context, create.if_not_exists, exists);
    }

    if create.is_recursive {
        inherit_functions(context, &mut create).await?;
    }
    if create.includes_end {
        extend_windows(context, &mut create.query.text, database.options.precision)?;
    }

    let source = bind_source(context, &create).await?;
    let shape = QueryShape::analyze(context, &source.query, &source.database, &source.table).await?;
    let definition = StreamDefinition {
        name,
        kind: create.kind,
        query: source.query.clone(),
        source: source.table.suid,
        trigger: choose_trigger(&create, &shape)?,
        watermark_ms: create.watermark_ms,
        window: shape.grid.extent,
        naming: ChildNaming { seed: table.clone(), affixes: create.affixes.clone() },
        since: evaluate_time(context, create.since.as_ref(), database.options.precision).await?,
        source_keep_ms: catalog.keep_ms(&source.database, source.table.suid),
        fills_history: create.fills_history,
        created_ms: now_ms(),
        ..StreamDefinition::default()
    };

    check_definition(&definition, &database, &source, &shape)?;
    check_subtable(&create, &database, &source, &shape)?;
    if database.relations.get(&table).is_none_or(|target| target.stream().is_none()) {
        topics::check_watcher_limit(&context.engine.plane, &source.database, &source.table).await?;
    }

    let schema = TargetSchema::derive(context, &create, &source, &shape, &table).await?;
    let names = vec![definition.name.clone(), table.clone()];
    let edit =
        Box::pin(Adoption { context, database: &database, shape: &shape, schema, definition }.plan_edit()).await?;
    let is_new = edit.relations[0].suid == Suid::NEW;
    let change = CatalogChange::PutRelations { database: database.id, edit };
    check_after_drops(context, &change)?;
    free_names(context, database.id, names).await?;
    context.create_objects(change).await?;

    let mut streams = context.engine.plane.catalog().streams().into_iter();
    let stream = streams.find(|stream| stream.database.id == database.id && stream.target.name == table);
    let stream = stream.ok_or_else(|| error!(SerializationFailure, "the stream was dropped"))?;
    if is_new && create.kind == StreamKind::View && create.since.is_none() {
        // The view exists, whether or not its source can be read now.
        let _ = Box::pin(warn_of_final_window(context, &stream, &shape)).await;
    }
    start(context, &create, &stream, is_new).await
}

/// Lengthens the INTERVAL that ends a query by one tick, so that a row on a border belongs to both windows.
fn extend_windows(context: &StatementContext, query: &mut String, precision: Precision) -> Result<()> {
    let clauses = Markers::take(&mut parse_select(query)?).unwrap_or_default();
    let is_utc = context.settings().zone() == TimeZone::UTC;
    let width = clauses.interval.filter(|width| is_utc || width.unit < Unit::Day);
    let ticks = width
        .and_then(|width| width.ticks(precision))
        .ok_or_else(|| refuse("<= _twend in windows of varying length"))?;
    let offset = clauses.offset.map(|offset| format!(", {offset}")).unwrap_or_default();
    let unit = if precision == Precision::Mixed { "u" } else { "" };
    if precision == Precision::Mixed {
        // The parser has taken the tick off the end and the duration as a number, which counts milliseconds here.
        let duration = format!("({}::bigint)", precision.ticks_to_ms(ticks));
        *query = query.replace("(_wend - 1)", "(_wend - 1u)").replace("(_wduration - 1)", &duration);
    }
    let sliding = clauses.sliding.map_or_else(|| format!("{ticks}{unit}"), |sliding| sliding.to_string());
    query.truncate(query.rfind("INTERVAL(").unwrap_or(query.len()));
    query.push_str(&format!("INTERVAL({}{unit}{offset}) SLIDING({sliding})", ticks.saturating_add(1)));
    Ok(())
}

/// Warns if a new view omits the oldest rows of its source, because their window starts beyond its KEEP.
async fn warn_of_final_window(context: &mut StatementContext, stream: &Stream, shape: &QueryShape) -> Result<()> {
    let Some(times) = shape.find_row_times(context, None).await? else { return Ok(()) };
    if shape.find_window_start(context, times.min, stream.database.options.precision).await?
        < stream.source_cutoff(now_ms())
    {
        context.warn("01000", "the oldest window starts beyond the KEEP of the source, so the view omits its rows");
    }
    Ok(())
}

async fn bind_source(context: &mut StatementContext, create: &CreateStream) -> Result<BoundSource> {
    let mut source = BoundSource::bind(context, &create.query, create.kind.noun()).await?;
    let key_names = [source.table.columns[0].name.as_str(), "_rowts", "_c0"];
    if create.bounded_column.as_deref().is_some_and(|name| !key_names.contains(&name)) {
        return Err(refuse("_twstart and _twend as the bounds of another column than the first"));
    }
    if let Some(name) = &create.bounded_table {
        let need = sql_context::access::Need::Any(model::access::Privileges::SELECT);
        let found = crate::statement::resolve::table(context.plane(), &context.name_scope(), name, need).await;
        // Without a database, the name may also mean the table beside the source.
        let is_source = match found {
            Ok(found) => found.database.id == source.database.id,
            Err(_) => name.qualifier.is_empty(),
        };
        if !is_source {
            return Err(refuse("a query that reads another table than the one in FROM"));
        }
    }
    let view = source.table.stream().and_then(|stream| source.database.views.get(&stream.name));
    let reads_enum = |view: &str| {
        source.query.columns.iter().any(|name| view.contains(&format!(" {}::", syntax::parser::quote_if_needed(name))))
    };
    if source.query.reads_view && view.is_some_and(|view| view.query.contains("CAST(") || reads_enum(&view.query)) {
        return Err(refuse("a materialized view that stores some of its results as text"));
    }
    if parse_select(&source.query.text)?.projection.iter().any(is_wildcard) {
        if source.query.reads_view {
            return Err(refuse("* of a materialized view"));
        }
        source.query.columns =
            source.table.columns.iter().chain(&source.table.tags).map(|column| column.name.clone()).collect();
    }
    whole_rows::record_row_type(&mut source.query, &source.table);
    super::source_columns::record_types(&mut source.query, &source.table);
    Ok(source)
}

/// Makes the vnodes record changes, and waits for the history if the statement asks for that.
async fn start(
    context: &mut StatementContext,
    create: &CreateStream,
    stream: &Stream,
    has_new_target: bool,
) -> Result<()> {
    for option in create
        .ignored_options
        .iter()
        .map(String::as_str)
        .chain(create.is_real_time.then_some("materialized_only = false"))
    {
        context.notice("00000", format!("{option} has no effect: late and updated rows always count"));
    }
    if create.kind == StreamKind::Tsma {
        context.notice("00000", format!("queries are not redirected to a TSMA: read table \"{}\"", stream.target.name));
    }
    let plane = &context.engine.plane;
    let started =
        if create.waits { control::refresh(plane, stream).await } else { stream.begin(plane).await.map(drop) };
    let Err(error) = started else { return Ok(()) };
    if has_new_target && create.kind == StreamKind::View {
        // This drop must not wait for a COMMIT, which the error prevents.
        let view = stream.database.views.get(&stream.definition.name).map(|view| view.suid);
        let edit =
            RelationEdit { dropped: view.into_iter().chain([stream.target.suid]).collect(), ..RelationEdit::default() };
        if plane.change_catalog(CatalogChange::PutRelations { database: stream.database.id, edit }).await.is_ok() {
            return Err(error);
        }
    }
    Err(error.add_detail(&format!("The {} was created nevertheless.", stream.describe())))
}

/// Gives a recursive TSMA the functions and the source of its base. It reads raw rows, so that averages stay exact.
async fn inherit_functions(context: &StatementContext, create: &mut CreateStream) -> Result<()> {
    let name = source_name(&parse_select(&create.query.text)?)?;
    let base = control::find(context, StreamKind::Tsma, &name).await?;
    let base = base.ok_or_else(|| error!(UndefinedObject, "TSMA \"{}\" does not exist", name.name))?;
    let catalog = context.engine.plane.catalog();
    let query = &base.definition.query;
    let (database, table) = base.source(&catalog)?;
    let source = quote_table_name(&database.name, query.child.as_ref().unwrap_or(&table.name));
    let (select_list, _) = query.text.rsplit_once("\nFROM ").unwrap_or_default();
    let (_, clauses) = create.query.text.rsplit_once(" PARTITION BY ").unwrap_or_default();
    create.query.text = format!("{select_list}\nFROM {source} PARTITION BY {clauses}");
    Ok(())
}

fn choose_trigger(create: &CreateStream, shape: &QueryShape) -> Result<Trigger> {
    match create.trigger {
        trigger if matches!(shape.windowing, Windowing::Interval | Windowing::ByRows) => {
            Ok(trigger.unwrap_or(Trigger::WindowClose))
        }
        Some(trigger @ (Trigger::AtOnce | Trigger::Manual)) => Ok(trigger),
        None if create.watermark_ms == 0 => Ok(Trigger::AtOnce),
        _ => fail!(FeatureNotSupported, "WINDOW_CLOSE, MAX_DELAY and WATERMARK need a query with INTERVAL"),
    }
}

fn check_definition(
    definition: &StreamDefinition,
    database: &Database,
    source: &BoundSource,
    shape: &QueryShape,
) -> Result<()> {
    let precision = database.options.precision;
    if precision != source.database.options.precision {
        let message = "the databases of a stream's source and target must have the same PRECISION";
        let needed = source.database.options.precision.name();
        return Err(error!(FeatureNotSupported, "{message}")
            .with_hint(format!("Create the target's database with PRECISION '{needed}'.")));
    }
    match (shape.windowing, source.is_aggregate()) {
        (Windowing::None, true) => {
            return Err(refuse("an aggregate without a time window")
                .with_hint("Use INTERVAL, or group by time_bucket, date_bin or date_trunc of the bare first column."));
        }
        (Windowing::Interval | Windowing::Buckets | Windowing::ByRows, false) => {
            return Err(refuse("a time window without an aggregate"));
        }
        _ => {}
    }
    definition.check_retention(precision)
}

/// Checks that SUBTABLE gives each group a name of its own.
fn check_subtable(create: &CreateStream, database: &Database, source: &BoundSource, shape: &QueryShape) -> Result<()> {
    let Some((prefix, suffix)) = &create.affixes else { return Ok(()) };
    let key = shape.source_column(shape.tags[shape.find_naming_tag()]).unwrap_or_default();
    let is_text = key == "tbname" || source.table.tag(&key).is_some_and(|tag| tag.data_type.is_plain_text());
    let is_fixed =
        |at: &usize| shape.source_column(*at).is_some_and(|name| name == "tbname" || source.table.tag(&name).is_some());
    let is_unique = shape.tags.len() == 1
        || key == "tbname"
            && shape.tags.iter().all(is_fixed)
            && (create.naming_key.is_some() || shape.find_naming_tag() == 0);
    if !is_unique || !is_text || create.naming_key.as_ref().is_some_and(|named| *named != key) {
        fail!(FeatureNotSupported, "SUBTABLE needs one text tag as the grouping key, or tbname with any tags");
    }
    if prefix.is_empty() && suffix.is_empty() && database.id == source.database.id && key == "tbname" {
        fail!(DuplicateTable, "SUBTABLE would give the names of the source's tables");
    }
    Ok(())
}
