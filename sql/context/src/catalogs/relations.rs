//! The names, oids and columns of the system relations, parsed once from the lists in `data/`.
//!
//! `relations.txt` has one line for each relation of PostgreSQL 15, so that `SELECT *` returns the columns that clients
//! expect. `tdengine.txt` has TDengine's and TimescaleDB's tables. A `!` after a column marks it as not null: a row
//! that omits the column gets the zero value of its type.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use arrow::datatypes::{Field, Schema, SchemaRef};

use syntax::pgtype::{PG_OID, PgType};

/// One column of a system relation.
#[derive(Debug)]
pub struct SystemColumn {
    /// The column name.
    pub name: &'static str,
    /// The type that clients see.
    pub pg_type: PgType,
    /// Whether the column is never null.
    pub not_null: bool,
}

/// One system table or view.
#[derive(Debug)]
pub struct SystemRelation {
    /// The relation's oid, which matches PostgreSQL's. TDengine's tables are numbered from [`TDENGINE_OID`].
    pub oid: u32,
    /// The schema, such as `pg_catalog`.
    pub schema: &'static str,
    /// The relation name.
    pub name: &'static str,
    /// The `relkind`: `r` for a table or `v` for a view.
    pub kind: &'static str,
    /// The columns, in order.
    pub columns: Vec<SystemColumn>,
    /// The Arrow schema of the relation's batches.
    pub arrow: SchemaRef,
}

/// The oid of the first of TDengine's system tables. The others are numbered consecutively.
pub const TDENGINE_OID: u32 = 13_900;

const POSTGRES: &str = include_str!("data/relations.txt");
const TDENGINE: &str = include_str!("data/tdengine.txt");

/// Returns all system relations, in the order in which the files in `data/` define them.
pub fn all() -> &'static [SystemRelation] {
    static ALL: OnceLock<Vec<SystemRelation>> = OnceLock::new();
    ALL.get_or_init(|| {
        let postgres = POSTGRES.lines().map(|line| {
            let (oid, rest) = line.split_once(' ').expect("each line of relations.txt starts with an oid");
            let (name, rest) = rest.split_once(' ').expect("in relations.txt, a name follows the oid");
            let (kind, columns) = rest.split_once(' ').expect("in relations.txt, a kind follows the name");
            parse_relation(oid.parse().expect("oids are numbers"), name, kind, columns)
        });
        let tdengine = TDENGINE.lines().zip(TDENGINE_OID..).map(|(line, oid)| {
            let (name, columns) = line.split_once(' ').expect("each line of tdengine.txt starts with a name");
            parse_relation(oid, name, "v", columns)
        });
        postgres.chain(tdengine).collect()
    })
}

/// Looks up a system relation by schema and name.
pub fn find(schema: &str, name: &str) -> Option<&'static SystemRelation> {
    static BY_NAME: OnceLock<HashMap<(&str, &str), &SystemRelation>> = OnceLock::new();
    let by_name =
        BY_NAME.get_or_init(|| all().iter().map(|relation| ((relation.schema, relation.name), relation)).collect());
    by_name.get(&(schema, name)).copied()
}

fn parse_relation(oid: u32, name: &'static str, kind: &'static str, columns: &'static str) -> SystemRelation {
    let (schema, name) = name.split_once('.').expect("names have a schema");
    let columns: Vec<_> = columns.split(' ').map(parse_column).collect();
    let fields: Vec<_> = columns.iter().map(|column| field(column.name, column.pg_type, !column.not_null)).collect();
    SystemRelation { oid, schema, name, kind, columns, arrow: Arc::new(Schema::new(fields)) }
}

fn parse_column(text: &'static str) -> SystemColumn {
    let (name, type_name) = text.split_once(':').expect("a column has a type");
    let (type_name, required) = type_name.strip_suffix('!').map_or((type_name, false), |type_name| (type_name, true));
    let pg_type =
        type_by_typname(type_name).unwrap_or_else(|| panic!("unknown type {type_name} for system column {name}"));
    SystemColumn { name, pg_type, not_null: required }
}

/// Looks up a type by its `typname`. An array type has the name of its element with a leading `_`.
#[must_use]
pub fn type_by_typname(name: &str) -> Option<PgType> {
    let scalar = |name: &str| PgType::list_scalars().find(|pg_type| pg_type.name == name);
    scalar(name).or_else(|| scalar(name.strip_prefix('_')?)?.array_type())
}

/// Creates an Arrow field whose metadata records its PostgreSQL type.
#[must_use]
pub fn field(name: &str, pg_type: PgType, nullable: bool) -> Field {
    let oid = [(PG_OID.to_owned(), pg_type.oid.to_string())];
    Field::new(name, pg_type.arrow(), nullable).with_metadata(oid.into())
}
