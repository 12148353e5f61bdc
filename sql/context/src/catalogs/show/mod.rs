//! Translates TDengine's SHOW statements into SELECTs over the system tables.

pub mod backups;
pub mod describe;
pub mod recovery;
pub mod show_create;

use model::quote::quote_literal;
use model::{Result, error, fail};

use super::CatalogContext;
use syntax::statement::{Show, TableName};

/// Returns the SELECT that is equivalent to a SHOW statement.
///
/// Returns `None` for statements that have no such SELECT, such as SHOW CREATE (see `show_create`).
///
/// # Errors
///
/// `InvalidCatalogName` if there is no current database, `FeatureNotSupported` for an unsupported kind of SHOW.
pub fn translate_show(show: &Show, context: &CatalogContext) -> Result<Option<String>> {
    let resolve_database = |database: &Option<String>| match database.as_ref().unwrap_or(&context.database) {
        name if super::is_system_schema(name) => Ok(name.clone()),
        name => require_database(context, name),
    };

    Ok(Some(match show {
        Show::Databases => "SELECT name FROM information_schema.ins_databases ORDER BY create_time, name".into(),
        Show::UserDatabases => "SELECT name FROM information_schema.ins_databases WHERE create_time IS NOT NULL \
            ORDER BY create_time, name"
            .into(),
        Show::Tables(kind, database, like) => {
            tables_query(context, kind, database.as_ref().unwrap_or(&context.database), like.as_deref())?
        }
        Show::Stables(database, like) => {
            let db = quote_literal(&resolve_database(database)?);
            let like = like_clause("stable_name", like.as_deref());
            format!(
                "SELECT stable_name FROM information_schema.ins_stables WHERE db_name = {db}{like} ORDER BY stable_name"
            )
        }
        Show::Vgroups(database) => {
            let db = quote_literal(&resolve_database(database)?);
            format!("SELECT * FROM information_schema.ins_vgroups WHERE db_name = {db} ORDER BY vgroup_id")
        }
        Show::Tags(table) => {
            let (db, name) = resolve_table_name(context, table)?;
            format!(
                "SELECT * FROM information_schema.ins_tags WHERE db_name = {} AND table_name = {}",
                quote_literal(&db),
                quote_literal(&name)
            )
        }
        Show::TableTags(tags, table) => table_tags_query(context, tags, table)?,
        Show::Cardinality(table) => cardinality_query(context, table.as_ref())?,
        Show::Alive(None) => "SELECT CASE WHEN count(*) FILTER (WHERE status <> 'ready') = 0 THEN 1 \
            WHEN count(*) FILTER (WHERE status = 'ready') = 0 THEN 0 ELSE 2 END AS status \
            FROM information_schema.ins_dnodes"
            .into(),
        Show::Alive(Some(name)) => {
            let db = quote_literal(&require_database(context, name)?);
            format!(
                "SELECT CASE WHEN count(*) = sum(led) THEN 1 WHEN sum(led) = 0 THEN 0 ELSE 2 END AS status FROM \
                 (SELECT CASE WHEN vgroup_id IN (SELECT vgroup_id FROM information_schema.ins_vnodes \
                 WHERE status = 'leader') THEN 1 ELSE 0 END AS led \
                 FROM information_schema.ins_vgroups WHERE db_name = {db}) AS v"
            )
        }
        Show::Views(database, like) => {
            let db = quote_literal(&resolve_database(database)?);
            let like = like_clause("view_name", like.as_deref());
            format!("SELECT view_name FROM information_schema.ins_views WHERE db_name = {db}{like} ORDER BY view_name")
        }
        Show::Streams(name) => {
            let db = quote_literal(&require_database(context, name)?);
            format!("SELECT * FROM information_schema.ins_streams WHERE {db} IN (source_db, target_db)")
        }
        Show::CreateStream(name) => create_stream_query(context, name)?,
        Show::Indexes(_) => system_table_query("indexes")?,
        Show::VnodesOn(id) => format!("{} ORDER BY vgroup_id", dnode_query(context, "ins_vnodes", *id)?),
        Show::Variables(dnode, like) => variables_query(context, *dnode, like.as_deref())?,
        Show::Compact(id) => format!(
            "SELECT * FROM information_schema.ins_compact_details WHERE compact_id = {id} ORDER BY vgroup_id, dnode_id"
        ),
        Show::ArchivedDdl(_) | Show::BackupSchedules => return Ok(None),
        Show::Thing(thing) => system_table_query(thing)?,
        Show::CreateTable(_) | Show::CreateDatabase(_) | Show::CreateView(_) | Show::Backups(_) | Show::WalArchive => {
            return Ok(None);
        }
    }))
}

fn tables_query(context: &CatalogContext, kind: &str, database: &str, like: Option<&str>) -> Result<String> {
    let db = quote_literal(database);
    let like = like_clause("table_name", like);
    let kind = match kind {
        "normal" => " AND type = 'NORMAL_TABLE'",
        "child" => " AND type = 'CHILD_TABLE'",
        _ => "",
    };
    let source = if super::is_system_schema(database) {
        let relations = super::relations::all().iter().filter(|relation| relation.schema == database);
        let rows: Vec<_> = relations.map(|relation| format!("('{}', {db}, 'SYSTEM_TABLE')", relation.name)).collect();
        format!("(VALUES {}) AS own (table_name, db_name, type)", rows.join(", "))
    } else {
        require_database(context, database)?;
        "information_schema.ins_tables".to_owned()
    };
    Ok(format!("SELECT table_name FROM {source} WHERE db_name = {db}{kind}{like} ORDER BY table_name"))
}

fn dnode_query(context: &CatalogContext, table: &str, id: i64) -> Result<String> {
    if !context.catalog.dnodes.keys().any(|dnode| i64::from(dnode.0) == id) {
        return Err(error!(UndefinedObject, "dnode {id} does not exist").with_hint("SHOW DNODES lists the dnodes"));
    }
    Ok(format!("SELECT * FROM information_schema.{table} WHERE dnode_id = {id}"))
}

/// Returns the query of SHOW CREATE STREAM, which shows only a stream that SHOW STREAMS would list.
fn create_stream_query(context: &CatalogContext, stream: &TableName) -> Result<String> {
    let (database, name) = resolve_table_name(context, stream)?;
    if context.catalog.streams().iter().all(|stream| stream.definition.name != name) {
        fail!(UndefinedObject, "stream \"{name}\" does not exist");
    }
    let [database, name] = [database, name].map(|text| quote_literal(&text));
    Ok(format!(
        "SELECT stream_name AS \"Stream\", sql AS \"Create Stream\" FROM information_schema.ins_streams \
         WHERE stream_name = {name} AND {database} IN (source_db, target_db, 'postgres')"
    ))
}

fn variables_query(context: &CatalogContext, dnode: Option<i64>, like: Option<&str>) -> Result<String> {
    let like = format!("name ILIKE {}", quote_literal(like.unwrap_or("%")));
    Ok(match dnode {
        Some(id) => format!("{} AND {like}", dnode_query(context, "ins_dnode_variables", id)?),
        None => format!("SELECT * FROM information_schema.ins_configs WHERE {like}"),
    })
}

fn require_database(context: &CatalogContext, name: &str) -> Result<String> {
    match context.catalog.database(name) {
        Some(_) => Ok(name.to_owned()),
        None => fail!(InvalidCatalogName, "database \"{name}\" does not exist"),
    }
}

/// Resolves a table name to its database and its unqualified name.
fn resolve_table_name(context: &CatalogContext, table: &TableName) -> Result<(String, String)> {
    let database = match table.qualifier.first() {
        Some(first) if first != "public" => require_database(context, first)?,
        _ => require_database(context, &context.database)?,
    };
    Ok((database, table.name.clone()))
}

fn like_clause(column: &str, pattern: Option<&str>) -> String {
    pattern.map(|pattern| format!(" AND {column} LIKE {}", quote_literal(pattern))).unwrap_or_default()
}

fn table_tags_query(context: &CatalogContext, tags: &[String], table: &TableName) -> Result<String> {
    let (db, name) = resolve_table_name(context, table)?;
    let ident = super::names::quote_ident;
    let Some(relation) = context.catalog.database(&db).and_then(|database| database.relations.get(&name)) else {
        fail!(UndefinedTable, "super table \"{name}\" does not exist");
    };
    let tag_names = || relation.tags.iter().map(|tag| tag.name.clone()).collect();
    let tags: Vec<String> = if tags.is_empty() { tag_names() } else { tags.to_vec() };
    let list: Vec<_> = tags.iter().map(|tag| ident(tag)).collect();
    let list = list.join(", ");
    Ok(format!("SELECT DISTINCT tbname, {list} FROM {}.{} ORDER BY tbname", ident(&db), ident(&name)))
}

fn cardinality_query(context: &CatalogContext, table: Option<&TableName>) -> Result<String> {
    let Some(table) = table else {
        return Ok("SELECT * FROM information_schema.ins_cardinality ORDER BY series DESC, db_name, stable_name".into());
    };
    let (db, name) = resolve_table_name(context, table)?;
    let ident = super::names::quote_ident;
    let relation = context.catalog.database(&db).and_then(|database| database.relations.get(&name));
    let Some(relation) = relation.filter(|relation| !relation.tags.is_empty()) else {
        fail!(UndefinedTable, "super table \"{name}\" does not exist");
    };
    let list = |format: &dyn Fn(&str) -> String| {
        relation.tags.iter().map(|tag| format(&tag.name)).collect::<Vec<_>>().join(", ")
    };
    Ok(format!(
        "SELECT unnest(ARRAY[{}]) AS tag_name, unnest(counts) AS distinct_values \
         FROM (SELECT ARRAY[{}] AS counts FROM (SELECT TAGS {} FROM {}.{}) AS children) AS counted ORDER BY 2 DESC, 1",
        list(&quote_literal),
        list(&|tag| format!("hyperloglog({})", ident(tag))),
        list(&|tag| ident(tag).to_string()),
        ident(&db),
        ident(&name)
    ))
}

fn system_table_query(thing: &str) -> Result<String> {
    let table = match thing {
        "dnodes" | "mnodes" | "vnodes" | "users" | "cluster" | "qnodes" | "snodes" | "arbgroups" | "topics"
        | "subscriptions" | "streams" | "indexes" | "compacts" | "vgroups" | "alerts" | "versions" | "replicas"
        | "health" | "redundancy" | "risks" | "cold_storage" => {
            format!("information_schema.ins_{thing}")
        }
        "functions" => return Ok("SELECT name FROM information_schema.ins_functions".into()),
        "tsmas" => "information_schema.ins_streams WHERE kind = 'TSMA'".into(),
        "user privileges" => "information_schema.ins_user_privileges".into(),
        "system databases" => "(VALUES ('information_schema'), ('performance_schema')) AS own (name)".into(),
        "queries" | "connections" | "apps" | "consumers" => format!("performance_schema.perf_{thing}"),
        "transactions" => "information_schema.ins_transactions".into(),
        _ => fail!(FeatureNotSupported, "SHOW {} is not supported", thing.to_uppercase()),
    };
    Ok(format!("SELECT * FROM {table}"))
}
