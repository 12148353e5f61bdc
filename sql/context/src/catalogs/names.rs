//! Maps catalog objects to oids, and oids back to names.
//!
//! Oids are derived from catalog ids, so they are the same on every dnode and after every restart.

use model::access::{EVERYONE, ROOT};
use model::quote::double_quote;
use model::schema::{Column, Relation};
use model::types::IntervalFields;
use model::{ColumnId, DataType, DatabaseId, Result, Suid, error};

use super::pg::roles;
use super::{CatalogContext, namespaces, relations, static_rows};
use syntax::pgtype::PgType;
use syntax::pgvalue::OidNames;

/// The first oid that PostgreSQL does not reserve for built-in objects.
pub const FIRST_OID: u32 = 16_384;
/// Oid of the schema `public`.
pub const PUBLIC: u32 = 2200;
/// Oid of the schema `information_schema`.
pub const INFORMATION_SCHEMA: u32 = 13_000;
/// Oid of the access method `heap`.
pub const HEAP: u32 = 2;
/// Oid of the system table `pg_class`.
pub const PG_CLASS: u32 = 1259;
/// Oid of the system table `pg_attrdef`.
pub const PG_ATTRDEF: u32 = 2604;
/// Oid of the system table `pg_constraint`.
pub const PG_CONSTRAINT: u32 = 2606;
/// Oid of the system table `pg_namespace`.
pub const PG_NAMESPACE: u32 = 2615;
/// Oid of the system table `pg_rewrite`.
pub const PG_REWRITE: u32 = 2618;
/// Oid of the role `pg_database_owner`, which owns the schema `public`.
pub const DATABASE_OWNER: u32 = 6171;
/// The offset added to a relation's oid to get the oid of its primary key index and constraint.
const INDEX_OID_OFFSET: u32 = 0x4000_0000;

/// Returns the oid of a relation or view.
#[must_use]
pub const fn relation_oid(suid: Suid) -> u32 {
    FIRST_OID + suid.0
}

/// Returns the oid of a relation's primary key index.
#[must_use]
pub const fn index_oid(suid: Suid) -> u32 {
    relation_oid(suid) + INDEX_OID_OFFSET
}

/// Returns the oid of a database.
#[must_use]
pub const fn database_oid(id: DatabaseId) -> u32 {
    FIRST_OID + id.0
}

/// Finds a database by its name or oid.
#[must_use]
pub fn find_database(context: &CatalogContext, given: &str) -> Option<DatabaseId> {
    let by_oid = || context.catalog.databases.values().find(|database| given.parse() == Ok(database_oid(database.id)));
    Some(context.catalog.database(given).or_else(by_oid)?.id)
}

/// Returns the oid of a user: a hash of the name, except for the few that clients know by number.
#[must_use]
pub fn user_oid(name: &str) -> u32 {
    match name {
        EVERYONE => 0,
        ROOT => static_rows::OWNER,
        roles::DATABASE_OWNER => DATABASE_OWNER,
        _ => 0x2000_0000 | (model::hash::table_hash(name) >> 4),
    }
}

/// Returns the name of the user with this oid.
#[must_use]
pub fn user_name_by_oid(context: &CatalogContext, oid: u32) -> Option<String> {
    std::iter::once(ROOT).chain(roles::list_roles(context)).find(|name| user_oid(name) == oid).map(str::to_owned)
}

/// Returns the columns and then the tags, in the order of `SELECT *`, each with its attribute number. Numbers start
/// at 1.
pub fn numbered_columns(relation: &Relation) -> impl Iterator<Item = (i16, &Column)> {
    relation.columns.iter().chain(&relation.tags).zip(1..).map(|(column, number)| (number, column))
}

/// Returns the column or tag with this id, and its attribute number.
#[must_use]
pub fn find_column(relation: &Relation, id: ColumnId) -> Option<(i16, &Column)> {
    numbered_columns(relation).find(|(_, column)| column.id == id)
}

/// Returns the attribute number of a column or tag, or 0 if there is none with this id.
#[must_use]
pub fn column_number(relation: &Relation, id: ColumnId) -> i64 {
    find_column(relation, id).map_or(0, |(number, _)| number.into())
}

/// Returns the PostgreSQL type and type modifier for a column type.
#[must_use]
pub fn column_type(data_type: DataType) -> (PgType, i32) {
    PgType::from_column_type(data_type)
}

/// Returns the SQL name of a type as PostgreSQL's `format_type(oid, typmod)` does. `typmod` encodes a length or
/// precision. It is -1 if the type has none, and `None` if the SQL caller passed NULL.
#[must_use]
pub fn format_type(oid: u32, typmod: Option<i32>) -> String {
    let Some(pg_type) = PgType::from_oid(oid) else {
        let pseudo = PSEUDO_TYPES.iter().find(|(_, pseudo_oid)| *pseudo_oid == oid).map(|(name, _)| quote_ident(name));
        return pseudo.unwrap_or_else(|| if oid == 0 { "-".into() } else { "???".into() });
    };
    if pg_type.element != 0 {
        return format!("{}[]", format_type(pg_type.element, typmod));
    }
    let modifier = typmod.filter(|typmod| *typmod >= 0);
    let with = |base: &str, rest: &str, modifier: Option<String>| match modifier {
        Some(modifier) => format!("{base}({modifier}){rest}"),
        None => format!("{base}{rest}"),
    };
    match pg_type {
        PgType::BOOL => "boolean".into(),
        PgType::CHAR => "\"char\"".into(),
        PgType::INT2 => "smallint".into(),
        PgType::INT4 => "integer".into(),
        PgType::INT8 => "bigint".into(),
        PgType::FLOAT4 => "real".into(),
        PgType::FLOAT8 => "double precision".into(),
        PgType::VARCHAR => with("character varying", "", modifier.map(|n| (n - 4).to_string())),
        PgType::BPCHAR => match (typmod, modifier) {
            (_, Some(n)) => format!("character({})", n - 4),
            (None, _) => "character".into(),
            _ => "bpchar".into(),
        },
        PgType::NUMERIC => with("numeric", "", modifier.map(numeric_modifier)),
        PgType::INTERVAL if let Some(typmod) = modifier => {
            let fields = IntervalFields((typmod >> 16) as u16);
            let digits = u8::try_from(typmod & 0xffff).ok();
            DataType::Interval(fields, digits).to_string().to_lowercase()
        }
        PgType::TIME => with("time", " without time zone", modifier.map(|n| n.to_string())),
        PgType::TIMESTAMP => with("timestamp", " without time zone", modifier.map(|n| n.to_string())),
        PgType::TIMESTAMPTZ => with("timestamp", " with time zone", modifier.map(|n| n.to_string())),
        other => other.name.into(),
    }
}

fn numeric_modifier(typmod: i32) -> String {
    let (precision, scale) = decode_numeric_typmod(typmod);
    format!("{precision},{scale}")
}

/// Decodes the precision and scale from the type modifier of a numeric.
#[must_use]
pub const fn decode_numeric_typmod(typmod: i32) -> (i32, i32) {
    let digits = typmod - 4;
    (digits >> 16, ((digits & 0x7ff) ^ 1024) - 1024)
}

/// Looks up a type by the name that SQL and `format_type` use for it.
#[must_use]
pub fn type_by_sql_name(text: &str) -> Option<PgType> {
    let text = text.trim();
    let text = ["pg_catalog.", "\"pg_catalog\"."].iter().find_map(|schema| text.strip_prefix(schema)).unwrap_or(text);
    if let Some(element) = text.strip_suffix("[]") {
        return type_by_sql_name(element)?.array_type();
    }
    if let Some(quoted) = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        return relations::type_by_typname(quoted);
    }
    let lower = text.to_ascii_lowercase();
    let base = match lower.split_once('(') {
        Some((base, rest)) => format!("{}{}", base.trim(), rest.split_once(')').map_or("", |(_, rest)| rest)),
        None => lower,
    };
    Some(match base.as_str() {
        "boolean" => PgType::BOOL,
        "smallint" => PgType::INT2,
        "integer" | "int" => PgType::INT4,
        "bigint" => PgType::INT8,
        "real" => PgType::FLOAT4,
        "double precision" | "float" => PgType::FLOAT8,
        "character varying" => PgType::VARCHAR,
        "character" | "char" => PgType::BPCHAR,
        "decimal" => PgType::NUMERIC,
        "time without time zone" => PgType::TIME,
        "timestamp without time zone" => PgType::TIMESTAMP,
        "timestamp with time zone" => PgType::TIMESTAMPTZ,
        other => return relations::type_by_typname(other),
    })
}

/// The names and oids of PostgreSQL's pseudo-types, such as `anyelement`. They occur in function signatures, but never
/// as column types.
const PSEUDO_TYPES: [(&str, u32); 14] = [
    ("trigger", 2279),
    ("event_trigger", 3838),
    ("record", 2249),
    ("cstring", 2275),
    ("any", 2276),
    ("anyarray", 2277),
    ("anyelement", 2283),
    ("anynonarray", 2776),
    ("anyenum", 3500),
    ("anyrange", 3831),
    ("anycompatible", 5077),
    ("anycompatiblearray", 5078),
    ("anycompatiblenonarray", 5079),
    ("internal", 2281),
];

/// Returns the oid of the type with this name, including pseudo-types.
#[must_use]
pub fn type_oid(name: &str) -> Option<u32> {
    let other = || {
        PSEUDO_TYPES.iter().find(|(pseudo_name, _)| *pseudo_name == name.trim().trim_matches('"')).map(|(_, oid)| *oid)
    };
    type_by_sql_name(name).map(|pg_type| pg_type.oid).or_else(other)
}

/// Formats an identifier as PostgreSQL does, quoting it only if necessary.
#[must_use]
pub fn quote_ident(name: &str) -> String {
    let plain = |c: char| c.is_ascii_lowercase() || c == '_';
    let safe = name.starts_with(plain) && name.chars().all(|c| plain(c) || c.is_ascii_digit() || c == '$');
    if safe && !is_reserved(name) { name.to_owned() } else { double_quote(name) }
}

/// Returns whether PostgreSQL 15 reserves `word`, so that it must be quoted as an identifier.
#[must_use]
pub fn is_reserved(word: &str) -> bool {
    RESERVED.binary_search(&word).is_ok()
}

/// The reserved words of PostgreSQL 15, sorted.
#[rustfmt::skip]
pub const RESERVED: &[&str] = &[
    "all", "analyse", "analyze", "and", "any", "array", "as", "asc", "asymmetric", "authorization", "between",
    "bigint", "binary", "bit", "boolean", "both", "case", "cast", "char", "character", "check", "coalesce", "collate",
    "collation", "column", "concurrently", "constraint", "create", "cross", "current_catalog", "current_date",
    "current_role", "current_schema", "current_time", "current_timestamp", "current_user", "dec", "decimal",
    "default", "deferrable", "desc", "distinct", "do", "else", "end", "except", "exists", "extract", "false", "fetch",
    "float", "for", "foreign", "freeze", "from", "full", "grant", "greatest", "group", "grouping", "having", "ilike",
    "in", "initially", "inner", "inout", "int", "integer", "intersect", "interval", "into", "is", "isnull", "join",
    "lateral", "leading", "least", "left", "like", "limit", "localtime", "localtimestamp", "national", "natural",
    "nchar", "none", "normalize", "not", "notnull", "null", "nullif", "numeric", "offset", "on", "only", "or",
    "order", "out", "outer", "overlaps", "overlay", "placing", "position", "precision", "primary", "real",
    "references", "returning", "right", "row", "select", "session_user", "setof", "similar", "smallint", "some",
    "substring", "symmetric", "table", "tablesample", "then", "time", "timestamp", "to", "trailing", "treat", "trim",
    "true", "union", "unique", "user", "using", "values", "varchar", "variadic", "verbose", "when", "where", "window",
    "with", "xmlattributes", "xmlconcat", "xmlelement", "xmlexists", "xmlforest", "xmlnamespaces", "xmlparse",
    "xmlpi", "xmlroot", "xmlserialize", "xmltable",
];

/// Splits a name such as `a."B".c` into its parts, and lowercases the unquoted ones. Returns `None` if it is not a
/// valid name.
#[must_use]
pub fn parse_ident(text: &str) -> Option<Vec<String>> {
    let mut parts = Vec::new();
    let mut rest = text.trim();
    loop {
        if let Some(quoted) = rest.strip_prefix('"') {
            let mut part = String::new();
            let mut tail = quoted;
            loop {
                let end = tail.find('"')?;
                part.push_str(&tail[..end]);
                tail = &tail[end + 1..];
                match tail.strip_prefix('"') {
                    Some(more) => {
                        part.push('"');
                        tail = more;
                    }
                    None => break,
                }
            }
            parts.push(part);
            rest = tail;
        } else {
            let end = rest.find(|c: char| !(c.is_alphanumeric() || c == '_' || c == '$')).unwrap_or(rest.len());
            if end == 0 || rest.starts_with(|c: char| c.is_ascii_digit()) {
                return None;
            }
            parts.push(rest[..end].to_lowercase());
            rest = &rest[end..];
        }
        rest = rest.trim_start();
        match rest.strip_prefix('.') {
            Some(more) => rest = more.trim_start(),
            None if rest.is_empty() => return Some(parts),
            None => return None,
        }
    }
}

/// Resolves a name in this session to the oid of a table, view, sequence, index or system relation.
#[must_use]
pub fn resolve_relation_oid(context: &CatalogContext, text: &str) -> Option<u32> {
    let mut parts = parse_ident(text)?;
    let name = parts.pop()?;
    if let Some(system) = relations::find(parts.last().map_or("pg_catalog", String::as_str), &name) {
        return Some(system.oid);
    }
    namespaces::find_named(context, text, |database, stored| {
        let table = database
            .relations
            .get(stored)
            .filter(|relation| relation.is_table() && !relation.is_hidden())
            .map(|relation| relation.suid);
        let suid = table.or_else(|| database.views.get(stored).map(|view| view.suid));
        let member = || context.database_objects().class_named(stored).map(|class| class.oid);
        suid.map(relation_oid).or_else(|| (database.name == context.database).then(member)?)
    })
}

/// Returns the name of the relation with this oid, qualified by its schema if the search path would not find it.
#[must_use]
pub fn relation_name_by_oid(context: &CatalogContext, oid: u32) -> Option<String> {
    if let Some(system) = relations::all().iter().find(|relation| relation.oid == oid) {
        let hidden = system.schema != "pg_catalog";
        return Some(if hidden { format!("{}.{}", system.schema, system.name) } else { system.name.to_owned() });
    }
    Some(namespaces::display_name(context, &context.database_objects().class(oid)?.stored_name()))
}

/// The schemas that every database has, with their oids.
const BUILTIN_SCHEMAS: [(&str, u32); 3] =
    [("information_schema", INFORMATION_SCHEMA), ("pg_catalog", static_rows::PG_CATALOG), ("public", PUBLIC)];

/// Returns the names and oids of the current database's schemas.
pub fn list_schemas(context: &CatalogContext) -> impl Iterator<Item = (&str, u32)> {
    let created = context
        .current_database()
        .into_iter()
        .flat_map(|database| database.schemas())
        .filter(|schema| !schema.is_hidden());
    created.map(|schema| (schema.schema_name(), relation_oid(schema.suid))).chain(BUILTIN_SCHEMAS)
}

/// Returns the record of the table, schema or standalone sequence whose suid gives this oid.
#[must_use]
pub fn relation_by_oid(context: &CatalogContext, oid: u32) -> Option<&Relation> {
    Some(context.current_database()?.relations.get_by_suid(Suid(oid.checked_sub(FIRST_OID)?))?)
}

/// Returns the name of the schema with this oid.
#[must_use]
pub fn schema_name(context: &CatalogContext, oid: u32) -> Option<&str> {
    let created = relation_by_oid(context, oid).filter(|record| record.is_schema()).map(Relation::schema_name);
    created.or_else(|| Some(BUILTIN_SCHEMAS.iter().find(|(_, builtin_oid)| *builtin_oid == oid)?.0))
}

/// Returns the comment of the schema with this oid.
#[must_use]
pub fn schema_comment(context: &CatalogContext, oid: u32) -> Option<String> {
    if oid == PUBLIC {
        return Some("standard public schema".to_owned());
    }
    relation_by_oid(context, oid).filter(|record| record.is_schema())?.comment.clone()
}

/// Returns the oid of a schema that every database has.
#[must_use]
pub fn builtin_schema_oid(name: &str) -> Option<u32> {
    Some(BUILTIN_SCHEMAS.iter().find(|(builtin_name, _)| *builtin_name == name)?.1)
}

/// Returns the oid of the schema with this name.
#[must_use]
pub fn schema_oid(context: &CatalogContext, name: &str) -> Option<u32> {
    builtin_schema_oid(name).or_else(|| Some(relation_oid(context.current_database()?.schema(name)?.suid)))
}

impl OidNames for CatalogContext {
    fn name(&self, kind: PgType, oid: u32) -> Option<String> {
        if oid == 0 {
            return Some("-".into());
        }
        match kind {
            PgType::REGCLASS => relation_name_by_oid(self, oid),
            PgType::REGTYPE => PgType::from_oid(oid)
                .map(|known| format_type(known.oid, None))
                .or_else(|| super::pg::user_objects::format_type(self, oid)),
            PgType::REGPROC => static_rows::function(oid).map(|function| function.name.to_owned()),
            PgType::REGNAMESPACE => schema_name(self, oid).map(quote_ident),
            _ => None,
        }
    }

    fn oid(&self, kind: PgType, name: &str) -> Result<u32> {
        let name = name.trim();
        let (found, absent) = match kind {
            PgType::REGCLASS => {
                (resolve_relation_oid(self, name), error!(UndefinedTable, "relation \"{name}\" does not exist"))
            }
            PgType::REGTYPE => (
                super::pg::user_objects::find_type(self, name),
                error!(UndefinedObject, "type \"{name}\" does not exist"),
            ),
            PgType::REGNAMESPACE => {
                let found = parse_ident(name).and_then(|parts| schema_oid(self, &parts.join(".")));
                (found, error!(InvalidSchemaName, "schema \"{name}\" does not exist"))
            }
            _ => {
                // A `regprocedure` name is followed by the argument types.
                let bare = name.strip_prefix("pg_catalog.").unwrap_or(name);
                let bare = bare.split_once('(').map_or(bare, |(bare, _)| bare.trim_end());
                let absent = error!(UndefinedFunction, "function \"{name}\" does not exist");
                let find_own = || {
                    Some(self.current_database()?.find_functions(&self.search_path, &parse_ident(bare)?).first()?.suid)
                };
                (static_rows::function_oid(bare).or_else(|| find_own().map(relation_oid)), absent)
            }
        };
        found.ok_or(absent)
    }
}
