//! Parses CREATE STABLE, all forms of CREATE TABLE, and CREATE VIEW.

use model::schema::COLUMNS_MAX;
use model::schema::{Column, Compression};
use model::shard::Placement;
use model::{Result, error};
use sqlparser::tokenizer::Token;

use super::constraint::{is_table_constraint, storage_parameters, table_constraint};
use super::types::{ColumnDefinition, column_definition};
use super::{database, insert, objects, query};
use crate::parser::cursor::Cursor;
use crate::statement::{
    ChunkOption, Constraint, ConstraintKind, CreateChild, CreateTable, CreateTableAs, Expiry, LikeClause, Statement,
    TableName,
};

/// Parses CREATE STABLE or CREATE TABLE, starting at the keyword STABLE or TABLE.
pub(super) fn create(cursor: &mut Cursor<'_>, is_temporary: bool) -> Result<Statement> {
    let stable = cursor.eat("STABLE");
    if !stable {
        cursor.expect("TABLE")?;
    }
    let if_not_exists = cursor.if_not_exists();
    if cursor.is(0, "USING") {
        return Err(cursor.unsupported("CREATE TABLE USING … FILE").with_hint(
            "List the child tables in one statement: CREATE TABLE t1 USING st TAGS (…) t2 USING st TAGS (…) …",
        ));
    }

    let has_quoted_schema = has_quoted_schema(cursor);
    let table = objects::qualify_temporary(cursor.table()?, is_temporary)?;
    if cursor.is(0, "USING") && !stable {
        return children(cursor, table, if_not_exists);
    }
    if super::dump::is_time_series(cursor) {
        return super::dump::time_series(cursor, table);
    }
    if cursor.is_any(&["PARTITION", "OF"]) {
        return Err(cursor.unsupported("CREATE TABLE with PARTITION OF or OF"));
    }

    let mut create = CreateTable { table, if_not_exists, stable, ..CreateTable::default() };
    // Column names without types belong to CREATE TABLE … AS.
    let has_only_names =
        cursor.is_token(&Token::LParen) && matches!(cursor.peek(2).token, Token::Comma | Token::RParen);
    if !stable && (has_only_names || cursor.is_any(&["AS", "WITH", "ON"])) {
        return create_as(cursor, create, has_only_names);
    }

    elements(cursor, &mut create)?;
    create.starts_with_timestamp &= !has_quoted_schema;
    if cursor.eat("TAGS") {
        create.tags = Some(tags(cursor, &create)?);
    } else if stable {
        return Err(cursor.unexpected().with_hint(
            "A super table needs TAGS (…) after its columns. For a time series without tags, use CREATE TABLE … \
             WITH (kind = 'series').",
        ));
    }
    while option(cursor, &mut create)? {}
    if cursor.is(0, "AS") {
        return Err(cursor.unsupported("CREATE TABLE … AS SELECT with column definitions"));
    }
    Ok(Statement::CreateTable(Box::new(create)))
}

/// Returns whether the next name is spelled `"public"."t"`, as ADBC spells it for a table that must keep all rows.
fn has_quoted_schema(cursor: &Cursor<'_>) -> bool {
    let quoted = |n| match &cursor.peek(n).token {
        Token::Word(word) if word.quote_style == Some('"') => Some(word.value.as_str()),
        _ => None,
    };
    quoted(0) == Some("public") && cursor.peek(1).token == Token::Period && quoted(2).is_some()
}

/// Parses the column definitions and table constraints: `(column, …, PRIMARY KEY (…))`.
fn elements(cursor: &mut Cursor<'_>, create: &mut CreateTable) -> Result<()> {
    cursor.expect_token(&Token::LParen)?;

    loop {
        let position = cursor.position();
        if is_table_constraint(cursor) {
            create.constraints.push(table_constraint(cursor)?);
        } else if cursor.is_name(1) && cursor.peek(2).token != Token::LParen && cursor.eat("LIKE") {
            create.likes.push(like(cursor, create.columns.len())?);
        } else {
            if create.columns.is_empty() {
                let zoned = cursor.is(2, "WITH") || cursor.is(2, "WITHOUT") || cursor.peek(2).token == Token::LParen;
                create.starts_with_timestamp = cursor.is(1, "TIMESTAMP") && !zoned;
            }
            let ColumnDefinition { column, constraints, sequence } =
                super::types::table_column(cursor, &create.table.name)?;
            check_new_column(&create.columns, &column, position)?;
            create.constraints.extend(constraints);
            create.sequences.extend(sequence.map(|sequence| (column.name.clone(), sequence)));
            create.columns.push(column);
        }
        if !cursor.eat_token(&Token::Comma) {
            cursor.expect_token(&Token::RParen)?;
            break;
        }
    }
    for constraint in create.constraints.iter().filter(|_| create.likes.is_empty()) {
        let ConstraintKind::Key { primary: true, columns, .. } = &constraint.kind else { continue };
        for key in columns {
            let Some(at) = create.columns.iter().position(|column| column.name == key.name) else {
                return Err(
                    error!(UndefinedColumn, "column \"{}\" named in key does not exist", key.name).at(key.position)
                );
            };
            create.columns[at].nullable = false;
            create.primary_key.push(at as u16);
        }
    }
    // Only a plain table can have these clauses.
    create.starts_with_timestamp &=
        create.likes.is_empty() && create.constraints.iter().all(Constraint::is_simple_primary_key);
    Ok(())
}

/// Checks that `column` may follow `columns`. Their number is limited here, because each is compared with all others.
fn check_new_column(columns: &[Column], column: &Column, position: u32) -> Result<()> {
    if columns.len() > COLUMNS_MAX {
        return Err(error!(TooManyColumns, "a table can have at most {COLUMNS_MAX} columns and tags").at(position));
    }
    if columns.iter().any(|other| other.name == column.name) {
        return Err(error!(DuplicateColumn, "column \"{}\" specified more than once", column.name).at(position));
    }
    Ok(())
}

/// Parses the rest of a LIKE clause that follows `position` column definitions.
fn like(cursor: &mut Cursor<'_>, position: usize) -> Result<LikeClause> {
    const PARTS: [&str; 9] = [
        "COMMENTS",
        "COMPRESSION",
        "CONSTRAINTS",
        "DEFAULTS",
        "GENERATED",
        "IDENTITY",
        "INDEXES",
        "STATISTICS",
        "STORAGE",
    ];
    let source = cursor.table()?;
    let mut including = Vec::new();
    while let Some(verb) = cursor.eat_any(&["INCLUDING", "EXCLUDING"]) {
        let parts = match cursor.eat_any(&PARTS) {
            Some(part) => vec![part],
            None => cursor.expect("ALL").map(|()| PARTS.to_vec())?,
        };
        including.retain(|part| !parts.contains(part));
        if verb == "INCLUDING" {
            including.extend(parts);
        }
    }
    Ok(LikeClause { source, position, including })
}

fn tags(cursor: &mut Cursor<'_>, create: &CreateTable) -> Result<Vec<Column>> {
    cursor.expect_token(&Token::LParen)?;
    let mut tags: Vec<Column> = Vec::new();
    loop {
        let position = cursor.position();
        let definition = column_definition(cursor, &create.table.name)?;
        check_tag(&definition, position)?;
        check_new_column(&tags, &definition.column, position)?;
        check_new_column(&create.columns, &definition.column, position)?;
        tags.push(definition.column);
        if !cursor.eat_token(&Token::Comma) {
            cursor.expect_token(&Token::RParen)?;
            return Ok(tags);
        }
    }
}

/// Rejects the options of a column that a tag would not obey. Tags are not stored in compressed blocks.
pub(super) fn check_tag(definition: &super::types::ColumnDefinition, position: u32) -> Result<()> {
    let tag = &definition.column;
    if !definition.constraints.is_empty() || tag.default.is_some() || !tag.nullable {
        return Err(error!(InvalidTableDefinition, "a tag cannot use constraints, SERIAL or DEFAULT").at(position));
    }
    if tag.compression == Compression::default() {
        return Ok(());
    }
    Err(error!(InvalidTableDefinition, "tag \"{}\" cannot have ENCODE, COMPRESS or LEVEL", tag.name).at(position))
}

/// Parses one table option after the column list. Returns false if none comes next.
fn option(cursor: &mut Cursor<'_>, create: &mut CreateTable) -> Result<bool> {
    let Some(word) = cursor.word_ahead() else { return Ok(false) };
    match word.as_str() {
        "COMMENT" => {
            cursor.skip();
            create.comment = Some(cursor.string()?);
        }
        "TTL" | "KEEP" => create.expiries.push(expiry(cursor)?),
        "VIRTUAL" => {
            return Err(cursor
                .unsupported("the table option VIRTUAL")
                .with_hint("Instead of a virtual table, use a view that joins the tables: FULL JOIN … USING (ts)"));
        }
        // SMA has no effect, but its columns must exist.
        "SMA" => {
            cursor.skip();
            for column in cursor.parenthesized(Cursor::column)? {
                if !create.columns.iter().any(|known| known.name == column.name) {
                    return Err(
                        error!(UndefinedColumn, "column \"{}\" does not exist", column.name).at(column.position)
                    );
                }
            }
            create.ignored.push(word);
        }
        "WITH" => with_options(cursor, create)?,
        "ON" => create.on_commit = objects::on_commit(cursor)?,
        "WITHOUT" => {
            cursor.skip();
            cursor.expect("OIDS")?;
        }
        "TABLESPACE" => {
            cursor.skip();
            cursor.identifier()?;
            create.ignored.push(word);
        }
        "ROLLUP" | "MAX_DELAY" | "WATERMARK" | "DELETE_MARK" | "INHERITS" | "PARTITION" => {
            return Err(cursor.unsupported(&format!("the table option {word}")));
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// Parses the table option `TTL days` or `KEEP duration`. If KEEP lists several durations, the last one is the
/// retention period, as for a database.
pub(super) fn expiry(cursor: &mut Cursor<'_>) -> Result<Expiry> {
    if cursor.eat("TTL") {
        return ttl(cursor).map(Expiry::TtlDays);
    }
    cursor.expect("KEEP")?;
    loop {
        let minutes = database::minutes(cursor, "KEEP")?;
        if !(matches!(cursor.peek(1).token, Token::Number(..)) && cursor.eat_token(&Token::Comma)) {
            return Ok(Expiry::KeepMinutes(minutes));
        }
    }
}

/// Parses the number of days after TTL.
pub(super) fn ttl(cursor: &mut Cursor<'_>) -> Result<u32> {
    database::integer_in_range(cursor, "TTL", &(0..=i64::from(i32::MAX))).map(|days| days as u32)
}

/// Parses `WITH (kind = 'plain', …)`. PostgreSQL's storage parameters are accepted but have no effect.
fn with_options(cursor: &mut Cursor<'_>, create: &mut CreateTable) -> Result<()> {
    cursor.expect("WITH")?;
    for (name, value) in storage_parameters(cursor)? {
        let invalid = |valid: &str| {
            Err(error!(InvalidParameterValue, "invalid value for table option \"{}\"", name.name)
                .with_hint(format!("{} must be {valid}", name.name))
                .at(name.position))
        };
        match (name.name.as_str(), value.as_deref()) {
            ("kind", Some("plain" | "series")) => create.kind = value,
            ("kind", _) => return invalid("'plain' or 'series'"),
            ("placement", Some("home")) => create.placement = Placement::Home,
            ("placement", Some("spread")) => create.placement = Placement::Spread,
            ("placement", Some("sharded")) => create.placement = Placement::Sharded,
            ("placement", _) => return invalid("'home', 'spread' or 'sharded'"),
            ("tsdb.hypertable" | "timescaledb.hypertable", flag) => {
                match crate::scalar::InputRules::CAST.parse_bool(flag.unwrap_or("true")) {
                    Ok(flag) => create.is_hypertable = flag,
                    Err(_) => return invalid("true or false"),
                }
            }
            ("tsdb.partition_column" | "timescaledb.partition_column", _) => create.partition_column = value,
            _ if let Some(option) = ChunkOption::new(&name.name, value.clone()) => create.chunk_options.push(option),
            _ => {
                check_tuning_option(&name)?;
                create.ignored.push(name.name.to_ascii_uppercase());
            }
        }
    }
    if create.is_hypertable {
        create.kind.get_or_insert_with(|| "plain".to_owned());
    }
    Ok(())
}

/// Checks that an option of a table or column is one of PostgreSQL's or TimescaleDB's that change no result.
pub(super) fn check_tuning_option(option: &crate::statement::ColumnName) -> Result<()> {
    const POSTGRES: &str = "fillfactor log_autovacuum_min_duration n_distinct n_distinct_inherited oids \
        parallel_workers toast_tuple_target user_catalog_table";
    const TIMESCALE: &str = "associated_schema associated_table_prefix columnstore compress compress_chunk_interval \
        compress_chunk_time_interval compress_index compress_orderby create_default_indexes enable_columnstore index \
        order_by orderby sparse_index";
    let is_among = |names: &str, name: &str| names.split(' ').any(|known| known == name);
    let is_known = match option.name.split_once('.').unwrap_or(("toast", &option.name)) {
        ("tsdb" | "timescaledb", name) => is_among(TIMESCALE, name),
        ("toast", name) => is_among(POSTGRES, name) || name.starts_with("autovacuum_") || name.starts_with("vacuum_"),
        _ => false,
    };
    if is_known {
        return Ok(());
    }
    Err(error!(InvalidParameterValue, "unrecognized parameter \"{}\"", option.name).at(option.position))
}

/// Parses one or more child tables: `t USING st [(tags)] TAGS (values) [[IF NOT EXISTS] t2 USING …] …`.
fn children(cursor: &mut Cursor<'_>, table: TableName, if_not_exists: bool) -> Result<Statement> {
    let mut children = Vec::new();
    let mut table = table;
    let mut if_not_exists = if_not_exists;
    loop {
        let using = insert::using(cursor)?;
        children.push(CreateChild { table, using, if_not_exists });
        cursor.eat_token(&Token::Comma);
        if cursor.at_end() {
            return Ok(Statement::CreateChildren(children));
        }
        if_not_exists = cursor.if_not_exists();
        table = cursor.table()?;
    }
}

/// Parses the rest of CREATE TABLE … AS: `[(names)] [WITH (…)] AS query [WITH [NO] DATA]`.
fn create_as(cursor: &mut Cursor<'_>, mut create: CreateTable, named: bool) -> Result<Statement> {
    let names = if named { cursor.parenthesized(Cursor::column)? } else { Vec::new() };
    if cursor.is(0, "WITH") {
        with_options(cursor, &mut create)?;
    }
    create.on_commit = objects::on_commit(cursor)?;
    cursor.expect("AS")?;
    let query = query::select(cursor)?;
    let empty = cursor.eat_all(&["WITH", "NO", "DATA"]);
    cursor.eat_all(&["WITH", "DATA"]);
    Ok(Statement::CreateTableAs(Box::new(CreateTableAs { create, names, query, no_data: empty })))
}

/// Parses `VIEW v [(columns)] AS query` after CREATE or CREATE OR REPLACE.
pub(super) fn create_view(cursor: &mut Cursor<'_>, or_replace: bool, is_temporary: bool) -> Result<Statement> {
    cursor.expect("VIEW")?;
    if cursor.is(0, "IF") {
        return Err(cursor.unsupported("CREATE VIEW IF NOT EXISTS"));
    }
    let view = objects::qualify_temporary(cursor.table()?, is_temporary)?;
    let columns = if cursor.is_token(&Token::LParen) { cursor.parenthesized(Cursor::column)? } else { Vec::new() };
    cursor.expect("AS")?;
    let start = cursor.position();
    query::select(cursor)?;
    Ok(Statement::CreateView { view, columns, query: cursor.stored_text(start)?, or_replace })
}
