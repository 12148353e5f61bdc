//! Parses SHOW and DESCRIBE statements.

use model::Result;
use sqlparser::tokenizer::Token;

use crate::parser::cursor::Cursor;
use crate::statement::{Show, Statement, TableName};

/// The keywords of TDengine's SHOW statements that have no further arguments.
const SIMPLE_FORMS: &[&str] = &[
    "DNODES",
    "MNODES",
    "QNODES",
    "SNODES",
    "BNODES",
    "ANODES",
    "VNODES",
    "USERS",
    "CLUSTER",
    "QUERIES",
    "CONNECTIONS",
    "TRANSACTIONS",
    "ALERTS",
    "HEALTH",
    "REDUNDANCY",
    "RISKS",
    "REPLICAS",
    "VERSIONS",
    "COMPACTS",
    "APPS",
    "GRANTS",
    "LICENCES",
    "FUNCTIONS",
    "TOPICS",
    "STREAMS",
    "SUBSCRIPTIONS",
    "CONSUMERS",
    "ARBGROUPS",
    "INDEXES",
    "SCORES",
    "TSMAS",
];

/// Parses a DESCRIBE statement.
pub(super) fn describe(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.skip();
    if matches!(cursor.peek(1).token, Token::Word(_)) {
        cursor.eat_any(&["TABLE", "STABLE"]);
    }
    Ok(Statement::Describe(cursor.table()?))
}

/// Parses a SHOW statement, which is either one of TDengine's forms or the name of a setting.
pub(super) fn show(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("SHOW")?;
    if let Some(show) = keyword_form(cursor)? {
        return Ok(Statement::Show(show));
    }
    for (words, name) in [
        (&["TIME", "ZONE"][..], "timezone"),
        (&["TRANSACTION", "ISOLATION", "LEVEL"], "transaction_isolation"),
        (&["SESSION", "AUTHORIZATION"], "session_authorization"),
    ] {
        if cursor.eat_all(words) {
            return Ok(Statement::ShowSetting(name.to_owned()));
        }
    }
    if let Some(show) = database_form(cursor)? {
        return Ok(Statement::Show(show));
    }
    let things = cursor.word_ahead().filter(|word| SIMPLE_FORMS.contains(&word.as_str()));
    if let Some(thing) = things.filter(|_| cursor.peek(1).token != Token::Period) {
        cursor.skip();
        if thing == "CLUSTER" && cursor.eat("ALIVE") {
            return Ok(Statement::Show(Show::Alive(None)));
        }
        return Ok(Statement::Show(Show::Thing(thing.to_lowercase())));
    }
    let mut name = cursor.identifier()?.to_ascii_lowercase();
    while cursor.eat_token(&Token::Period) {
        name = format!("{name}.{}", cursor.identifier()?.to_ascii_lowercase());
    }
    Ok(Statement::ShowSetting(name))
}

/// Parses the forms of SHOW that have a grammar of their own, such as SHOW CREATE TABLE. Returns `None` for all others.
fn keyword_form(cursor: &mut Cursor<'_>) -> Result<Option<Show>> {
    if let Some(show) = super::backup::show(cursor)? {
        return Ok(Some(show));
    }
    if cursor.eat_all(&["USER", "DATABASES"]) {
        return Ok(Some(Show::UserDatabases));
    }
    if cursor.eat("DATABASES") {
        return Ok(Some(Show::Databases));
    }

    if cursor.is_any(&["NORMAL", "CHILD"]) {
        let kind = cursor.word_ahead().unwrap_or_default().to_lowercase();
        cursor.skip();
        let database = database_prefix(cursor)?;
        cursor.expect("TABLES")?;
        return tables(cursor, kind, database).map(Some);
    }

    if cursor.eat("CREATE") {
        let object_kind = cursor.eat_any(&["TABLE", "STABLE", "DATABASE", "VIEW", "STREAM"]);
        return match object_kind {
            Some("STREAM") => Ok(Some(Show::CreateStream(cursor.table()?))),
            Some("DATABASE") => Ok(Some(Show::CreateDatabase(cursor.identifier()?))),
            Some("VIEW") => Ok(Some(Show::CreateView(cursor.table()?))),
            Some(_) => Ok(Some(Show::CreateTable(cursor.table()?))),
            None => Err(cursor.unexpected()),
        };
    }

    if cursor.eat_all(&["TABLE", "TAGS"]) {
        let tags = if cursor.is(0, "FROM") { Vec::new() } else { cursor.list(Cursor::identifier)? };
        cursor.expect("FROM")?;
        return Ok(Some(Show::TableTags(tags, table_in_database(cursor)?)));
    }
    if cursor.eat_all(&["TABLE", "DISTRIBUTED"]) {
        return Err(cursor.unsupported("SHOW TABLE DISTRIBUTED").with_hint(
            "Tables share data files, so disk usage is reported per vgroup: see information_schema.ins_disk_usage",
        ));
    }
    // Before a period, the word is the name of a database.
    if cursor.peek(1).token != Token::Period && cursor.eat("CARDINALITY") {
        return Ok(Some(Show::Cardinality(cursor.eat("FOR").then(|| cursor.table()).transpose()?)));
    }
    if cursor.eat_all(&["TAGS", "FROM"]) {
        return Ok(Some(Show::Tags(table_in_database(cursor)?)));
    }
    if cursor.eat_all(&["INDEXES", "FROM"]) {
        return Ok(Some(Show::Indexes(table_in_database(cursor)?)));
    }
    if cursor.is(0, "COMPACT") && matches!(cursor.peek(1).token, Token::Number(..)) {
        cursor.skip();
        return Ok(Some(Show::Compact(cursor.integer()?)));
    }

    cluster_form(cursor)
}

/// Parses the multi-word forms of SHOW that describe the cluster and its dnodes.
fn cluster_form(cursor: &mut Cursor<'_>) -> Result<Option<Show>> {
    for words in [["SYSTEM", "DATABASES"], ["USER", "PRIVILEGES"]] {
        if cursor.eat_all(&words) {
            return Ok(Some(Show::Thing(words.join(" ").to_lowercase())));
        }
    }
    if cursor.eat_all(&["VNODES", "ON", "DNODE"]) {
        return Ok(Some(Show::VnodesOn(cursor.integer()?)));
    }
    let dnode = if cursor.is(2, "VARIABLES") && cursor.eat("DNODE") { Some(cursor.integer()?) } else { None };
    if cursor.is(1, "VARIABLES") {
        cursor.eat_any(&["LOCAL", "CLUSTER"]);
    }
    Ok(if cursor.eat("VARIABLES") { Some(Show::Variables(dnode, like(cursor)?)) } else { None })
}

/// Parses `table [FROM db]`.
fn table_in_database(cursor: &mut Cursor<'_>) -> Result<TableName> {
    let mut table = cursor.table()?;
    if cursor.eat("FROM") {
        table.qualifier = vec![cursor.identifier()?];
    }
    Ok(table)
}

/// Parses an optional `db.` prefix before a keyword.
fn database_prefix(cursor: &mut Cursor<'_>) -> Result<Option<String>> {
    if cursor.peek(1).token != Token::Period {
        return Ok(None);
    }
    let database = cursor.identifier()?;
    cursor.expect_token(&Token::Period)?;
    Ok(Some(database))
}

/// Parses `[db.]TABLES`, `[db.]STABLES`, `[db.]VGROUPS`, `db.ALIVE`, `[db.]VIEWS` or `db.STREAMS`. Consumes nothing if
/// none of these comes next.
fn database_form(cursor: &mut Cursor<'_>) -> Result<Option<Show>> {
    let at = if cursor.peek(1).token == Token::Period { 2 } else { 0 };
    let known =
        ["TABLES", "STABLES", "VGROUPS", "ALIVE", "VIEWS", "STREAMS"].into_iter().find(|word| cursor.is(at, word));
    let Some(word) = known else { return Ok(None) };
    if word == "STREAMS" && at == 0 {
        return Ok(None);
    }
    let database = database_prefix(cursor)?;
    cursor.skip();
    Ok(Some(match word {
        "TABLES" => tables(cursor, String::new(), database)?,
        "STABLES" => Show::Stables(database_or_from(cursor, database)?, like(cursor)?),
        "VGROUPS" => Show::Vgroups(database_or_from(cursor, database)?),
        "ALIVE" => Show::Alive(database),
        "VIEWS" => Show::Views(database_or_from(cursor, database)?, like(cursor)?),
        _ => Show::Streams(database.unwrap_or_default()),
    }))
}

fn tables(cursor: &mut Cursor<'_>, kind: String, database: Option<String>) -> Result<Show> {
    Ok(Show::Tables(kind, database_or_from(cursor, database)?, like(cursor)?))
}

/// Returns the database that a SHOW statement is about: `database` if it was already given, as in `SHOW db.TABLES`, or
/// else the one in an optional `FROM db` clause.
fn database_or_from(cursor: &mut Cursor<'_>, database: Option<String>) -> Result<Option<String>> {
    if database.is_none() && cursor.eat_any(&["FROM", "IN"]).is_some() {
        return Ok(Some(cursor.identifier()?));
    }
    Ok(database)
}

fn like(cursor: &mut Cursor<'_>) -> Result<Option<String>> {
    if cursor.eat("LIKE") { Ok(Some(cursor.string()?)) } else { Ok(None) }
}
