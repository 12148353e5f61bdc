//! Describes the columns of tables, views, indexes and sequences, and generates `pg_attribute` and `pg_attrdef`.

use model::schema::property::IndexKey;
use model::schema::sequence::{Identity, SequenceOptions};
use model::schema::{Column, Relation, RelationKind};
use syntax::pgtype::PgType;

use super::definitions::index_columns;
use super::dump;
use super::expressions::{format_default, format_expression};
use super::system_relations;
use crate::catalogs::objects::{Class, ClassKind, Member};
use crate::catalogs::relations::SystemRelation;
use crate::catalogs::rows::RowsBuilder;
use crate::catalogs::{CatalogContext, names, namespaces};

/// A column as the catalogs show it.
pub(crate) struct Attribute {
    pub(crate) name: String,
    pub(crate) pg_type: PgType,
    pub(crate) typmod: i32,
    /// The record of the type, if it is an enum.
    pub(crate) enum_record: Option<std::sync::Arc<Relation>>,
    pub(crate) not_null: bool,
    pub(crate) default: Option<String>,
    /// The expression of a generated column.
    pub(crate) generated: Option<String>,
    pub(crate) identity: Option<(Identity, SequenceOptions)>,
}

impl Attribute {
    fn new(name: &str, (pg_type, typmod): (PgType, i32), not_null: bool) -> Self {
        Self {
            name: name.to_owned(),
            pg_type,
            typmod,
            enum_record: None,
            not_null,
            default: None,
            generated: None,
            identity: None,
        }
    }

    fn from_column(context: &CatalogContext, table: &Relation, column: &Column) -> Self {
        let read_type = table.total_of(column).map_or(names::column_type(column.data_type), |_| (PgType::NUMERIC, -1));
        let bare = Self::new(&column.name, read_type, !column.nullable);
        let generated = table.generated_columns().find(|generated| generated.column == column.id);
        let enum_record = table
            .enum_of(column.id)
            .and_then(|enum_column| context.current_database()?.relations.get_by_series(&enum_column.series));
        let format = |text: String| if enum_record.is_some() { text } else { format_default(&text, bare.pg_type) };
        Self {
            enum_record: enum_record.cloned(),
            default: namespaces::display_default(context, table, column).map(format),
            generated: generated.map(|generated| format_expression(&generated.expression, false)),
            identity: table.sequence_of(column).and_then(|sequence| Some((sequence.identity?, sequence.options))),
            ..bare
        }
    }

    /// Describes a key of an index. An expression is named after its function, and its type is not inferred.
    fn from_key(table: &Relation, key: &IndexKey) -> Option<Self> {
        Some(match key {
            IndexKey::Column(id) => {
                let (_, column) = names::find_column(table, *id)?;
                Self::new(&column.name, names::column_type(column.data_type), false)
            }
            IndexKey::Expression(text) => {
                let function = text.split_once('(').and_then(|(name, _)| names::parse_ident(name)?.pop());
                Self::new(function.as_deref().unwrap_or("expr"), (PgType::TEXT, -1), false)
            }
        })
    }
}

/// Returns the columns of a class. A view has none if its query can no longer be planned.
pub(crate) fn list_attributes(context: &CatalogContext, class: &Class) -> Vec<Attribute> {
    match &class.kind {
        ClassKind::Table(table) => {
            let columns =
                names::numbered_columns(table).map(|(_, column)| Attribute::from_column(context, table, column));
            let lists_name = table.kind == RelationKind::Super && dump::is_dumping(context);
            columns.chain(lists_name.then(|| Attribute::new("tbname", (PgType::TEXT, -1), true))).collect()
        }
        ClassKind::View(view) => {
            let columns = context.views.get(&view.suid).into_iter().flat_map(|columns| columns.iter());
            columns.map(|column| Attribute::new(&column.name, (column.pg_type, column.typmod), false)).collect()
        }
        ClassKind::Sequence(_) => {
            [("last_value", PgType::INT8), ("log_cnt", PgType::INT8), ("is_called", PgType::BOOL)]
                .map(|(name, pg_type)| Attribute::new(name, (pg_type, -1), true))
                .into()
        }
        ClassKind::Index(table, index) => {
            index_columns(index).filter_map(|key| Attribute::from_key(table, &key)).collect()
        }
    }
}

/// Returns the columns of a system relation.
pub(crate) fn list_system_attributes(relation: &SystemRelation) -> Vec<Attribute> {
    relation.columns.iter().map(|column| Attribute::new(column.name, (column.pg_type, -1), column.not_null)).collect()
}

/// Generates `pg_attribute`.
pub(crate) fn add_attributes(context: &CatalogContext, rows: &mut RowsBuilder) {
    let objects = context.database_objects();
    let system = system_relations().map(|(relation, _)| (relation.oid, list_system_attributes(relation)));
    let created = objects.select_classes(rows).into_iter().map(|class| (class.oid, list_attributes(context, class)));
    for (oid, attributes) in system.chain(created) {
        if !rows.filters().allows("attrelid", oid) {
            continue;
        }
        for (attribute, number) in attributes.into_iter().zip(1..) {
            // The values of an enum are described as oids, which is how PostgreSQL stores them.
            let pg_type = if attribute.enum_record.is_some() { PgType::OID } else { attribute.pg_type };
            let (align, storage) = storage_layout(pg_type);
            let identity = attribute.identity.map_or("", |(kind, _)| if kind == Identity::Always { "a" } else { "d" });

            rows.add([
                ("attrelid", oid.into()),
                ("attname", attribute.name.into()),
                (
                    "atttypid",
                    attribute
                        .enum_record
                        .as_ref()
                        .map_or(pg_type.oid, |record| names::relation_oid(record.suid))
                        .into(),
                ),
                ("attstattarget", (-1).into()),
                ("attlen", pg_type.len.into()),
                ("attnum", number.into()),
                ("attndims", i64::from(pg_type.element != 0).into()),
                ("attcacheoff", (-1).into()),
                ("atttypmod", attribute.typmod.into()),
                ("attbyval", is_passed_by_value(pg_type).into()),
                ("attalign", align.into()),
                ("attstorage", storage.into()),
                ("attnotnull", attribute.not_null.into()),
                ("atthasdef", (attribute.default.is_some() || attribute.generated.is_some()).into()),
                ("attidentity", identity.into()),
                ("attgenerated", if attribute.generated.is_some() { "s" } else { "" }.into()),
                ("attislocal", true.into()),
                ("attcollation", collation(pg_type).into()),
            ]);
        }
    }
}

/// Generates `pg_attrdef`, which holds both defaults and the expressions of generated columns.
pub(crate) fn add_defaults(context: &CatalogContext, rows: &mut RowsBuilder) {
    let objects = context.database_objects();
    for class in objects.select_classes(rows) {
        let ClassKind::Table(table) = &class.kind else { continue };
        for (number, column) in names::numbered_columns(table) {
            let attribute = Attribute::from_column(context, table, column);
            let Some(expression) = attribute.generated.or(attribute.default) else { continue };
            rows.add([
                ("oid", objects.member_oid(table, Member::Default(column.id)).into()),
                ("adrelid", class.oid.into()),
                ("adnum", number.into()),
                ("adbin", expression.into()),
            ]);
        }
    }
}

/// Returns PostgreSQL's alignment and storage codes for a type, as shown in `pg_attribute.attalign` and `attstorage`.
fn storage_layout(pg_type: PgType) -> (&'static str, &'static str) {
    let align = match pg_type.len {
        1 => "c",
        2 => "s",
        8 | 16 if pg_type != PgType::UUID => "d",
        64 => "c",
        _ if pg_type == PgType::UUID => "c",
        _ => "i",
    };
    let storage = match pg_type {
        PgType::NUMERIC => "m",
        _ if pg_type.len == -1 => "x",
        _ => "p",
    };
    (align, storage)
}

/// Returns whether PostgreSQL passes this type by value, as shown in `pg_attribute.attbyval`.
fn is_passed_by_value(pg_type: PgType) -> bool {
    matches!(pg_type.len, 1 | 2 | 4 | 8)
}

/// Returns the oid of a type's collation: the default collation for text, and `C` for `name`.
pub(crate) fn collation(pg_type: PgType) -> u32 {
    let element = PgType::from_oid(pg_type.element).unwrap_or(pg_type);
    match element {
        PgType::TEXT | PgType::VARCHAR | PgType::BPCHAR => 100,
        PgType::NAME => 950,
        _ => 0,
    }
}
