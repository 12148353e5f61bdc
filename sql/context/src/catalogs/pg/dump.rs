//! Presents time series to pg_dump in a form that both PostgreSQL and Marigraph can restore.
//!
//! pg_dump sees a CHECK constraint that is always true, and whose string literal holds the statements that create the
//! table and its child tables. It also sees `tbname` as the last column of a super table.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray as _, RecordBatch};
use datafusion::common::ScalarValue;
use futures::TryStreamExt as _;
use model::catalog::Database;
use model::catalog::presets::Ttl;
use model::quote::{quote_literal, quote_standard_literal, quote_with_backticks};
use model::scan::{ScanRequest, Series, TagsRequest};
use model::schema::{ChildTable, Relation, RelationKind, final_window};
use model::{Result, Suid, error};
use syntax::pgvalue::scalar_text;
use syntax::statement::DumpedTimeSeries;

use crate::catalogs::show::show_create::DefinitionWriter;
use crate::catalogs::{CatalogContext, latest_catalog};

/// The maximum size of one super table's definition, which a restore sends as a single statement.
const DEFINITION_BYTES_MAX: usize = 32 << 20;

/// The number of child tables that one statement of a definition creates.
const CHILDREN_PER_STATEMENT: usize = 1000;

/// The position of [`final_window::TAG`] in a tags scan that lists the hidden tags first.
const FINAL_WINDOW_COLUMN: usize = 6;

/// Returns whether the client is pg_dump. Users can override its application name, but not these two settings.
pub fn is_dumping(context: &CatalogContext) -> bool {
    context.setting("synchronize_seqscans").as_deref() == Some("off")
        && context.settings.snapshot().has_empty_search_path()
}

/// Returns the condition of the constraint for each time series. An error is raised only if its table is dumped.
pub async fn fetch_conditions(context: &CatalogContext) -> HashMap<Suid, Result<String>> {
    let mut conditions = HashMap::new();
    let Some(database) = context.current_database() else { return conditions };
    for table in database.relations.values() {
        if table.is_time_series() {
            let definition = write_definition(context, database, table).await;
            let condition = definition.map(|text| format!("({}::text IS NOT NULL)", quote_standard_literal(&text)));
            conditions.insert(table.suid, condition);
        }
    }
    conditions
}

async fn write_definition(context: &CatalogContext, database: &Arc<Database>, table: &Arc<Relation>) -> Result<String> {
    let (catalog, database) = latest_catalog(context.plane.as_ref(), &context.catalog, database);
    let precision = database.options.precision;
    let create = DefinitionWriter::default().create_relation(&database, table)?;
    let create =
        crate::catalogs::show::show_create::append_lifetime(create, catalog.presets.lifetime(database.id, table.suid));
    let mut definition = format!("{}\n{create}", DumpedTimeSeries::header(precision));
    if table.kind != RelationKind::Super {
        return Ok(definition);
    }

    let stream_border =
        catalog.stream(table.suid).and_then(|stream| stream.lasting_border(&catalog, context.now_us / 1000));
    if let Some(border) = stream_border.or(table.final_before()) {
        definition += &format!(";\nALTER STREAM {} SET (since = {border})", quote_with_backticks(&table.name));
    }

    // The catalog does not know the child tables, so each vgroup is asked for those that the user may read.
    let tags: Vec<_> = ChildTable::hidden_tags().into_iter().chain(table.tags.iter().cloned()).collect();
    let request = TagsRequest {
        tags: tags.iter().map(|tag| tag.id).collect(),
        relation: Arc::new(Relation { tags, ..Relation::clone(table) }),
        precision,
        series: Series::All,
        bare: false,
    };
    for vgroup in &database.vgroups {
        let series =
            crate::catalogs::visibility::select_readable(context, &database, table, *vgroup, Series::All).await?;
        let request = TagsRequest { series, ..request.clone() };
        let mut batches = context.plane.scan(*vgroup, ScanRequest::Tags(request)).await?;
        while let Some(children) = batches.try_next().await? {
            for row in 0..children.num_rows() {
                definition += if row % CHILDREN_PER_STATEMENT == 0 { ";\nCREATE TABLE\n" } else { ",\n" };
                definition += &format_child(table, &children, row)?;
            }
            if definition.len() > DEFINITION_BYTES_MAX {
                let error = error!(
                    ProgramLimitExceeded,
                    "super table \"{}\" has too many child tables for pg_dump", table.name
                );
                return Err(error.with_hint("Use BACKUP DATABASE, or leave the table out with --exclude-table."));
            }
        }
    }
    Ok(definition)
}

/// Formats `name USING parent TAGS (…)` from a row of a tags scan that lists the hidden tags first.
fn format_child(parent: &Relation, children: &RecordBatch, row: usize) -> Result<String> {
    let settings = Arc::default();
    let to_text = |column: &ArrayRef| {
        scalar_text(&ScalarValue::try_from_array(column, row).map_err(model::Error::internal)?, &settings)
    };
    let values = children.columns().iter().map(to_text).collect::<Result<Vec<_>>>()?;
    let [_, Some(name), _, _, ttl, comment, _, tags @ ..] = values.as_slice() else {
        return Err(model::Error::internal("a tags scan returned a child table without a name"));
    };
    let tags: Vec<_> = tags.iter().map(|tag| tag.as_deref().map_or_else(|| "NULL".to_owned(), quote_literal)).collect();
    let mut text = format!(
        "{} USING {} TAGS ({})",
        quote_with_backticks(name),
        quote_with_backticks(&parent.name),
        tags.join(", ")
    );
    if let Some(bits) = ttl.as_ref().and_then(|bits| bits.parse().ok()) {
        text += &format!(" TTL {}", Ttl::from_bits(bits).days);
    }
    let window = children.column(FINAL_WINDOW_COLUMN).as_binary::<i32>().value(row);
    if let Some(comment) = final_window::dump_comment(comment.as_deref(), final_window::decode(window)) {
        text += &format!(" COMMENT {}", quote_literal(&comment));
    }
    Ok(text)
}
