//! Decides between TDengine's and PostgreSQL's meaning of a table definition: the table's kind and its column types.

use model::schema::{Column, RelationKind};
use model::{DataType, Precision, Result, error};

use crate::statement::StatementContext;
use syntax::statement::CreateTable;

/// The facts that decide which column type a declared type stands for.
#[derive(Clone, Copy)]
pub(crate) struct TypeRules {
    is_plain: bool,
    feature_level: u32,
    is_tdengine_dialect: bool,
    postgres_tables: bool,
    postgres_values: bool,
}

impl TypeRules {
    /// Returns the type of a new column that was declared as `declared`.
    ///
    /// # Errors
    ///
    /// 0A000 if the table can have neither the type nor a substitute for it.
    pub(crate) fn resolve(self, declared: DataType) -> Result<DataType> {
        let preferred = match declared {
            DataType::UnsizedFloat if self.is_plain && !self.is_tdengine_dialect => DataType::Double,
            DataType::UnsizedFloat => DataType::Float,
            DataType::Jsonb if self.feature_level >= model::feature_level::RELEASE_1_1 => return Ok(declared),
            DataType::NUMERIC if self.postgres_values => DataType::WideNumeric,
            DataType::CharacterVarying(length)
                if !self.is_plain && (DataType::STRING_LENGTH_MAX + 1..DataType::UNLIMITED).contains(&length) =>
            {
                return Err(error!(InvalidParameterValue, "length for type varchar is out of range").with_hint(
                    format!("In a time series, the length must be between 1 and {}.", DataType::STRING_LENGTH_MAX),
                ));
            }
            _ if self.postgres_tables => declared,
            DataType::TimestampTz(_) | DataType::LocalTimestamp(_) => DataType::TimestampTz(None),
            DataType::BYTEA | DataType::CharacterVarying(DataType::UNLIMITED) => declared.fallback_type(),
            _ => declared,
        };
        let is_allowed = |data_type: &DataType| {
            data_type.feature_level().is_none_or(|level| self.is_plain && level <= self.feature_level)
        };
        [preferred, preferred.fallback_type()].into_iter().find(is_allowed).ok_or_else(|| {
            if self.is_plain {
                return error!(FeatureNotSupported, "type {declared} cannot be used until all dnodes are upgraded");
            }
            error!(FeatureNotSupported, "type {declared} is not supported in a time series")
                .with_hint("Use a plain table: CREATE TABLE … WITH (kind = 'plain').")
        })
    }

    /// Does the same for a tag, where `jsonb` means TDengine's JSON.
    pub(crate) fn resolve_tag(self, declared: DataType) -> Result<DataType> {
        self.resolve(if declared == DataType::Jsonb { DataType::Json } else { declared })
    }

    /// Returns the type for MODIFY COLUMN, which can only widen a column. A name that has several meanings keeps
    /// the one that it has in `current`.
    pub(super) fn resolve_modified(self, declared: DataType, current: DataType) -> Result<DataType> {
        match (declared.fallback_type(), current) {
            (DataType::Varchar(length), DataType::CharacterVarying(_)) => Ok(DataType::CharacterVarying(length)),
            (DataType::Timestamp, DataType::TimestampTz(None)) => Ok(current),
            (fallback, _) if current.feature_level().is_none() && fallback.name() == current.name() => Ok(fallback),
            _ => self.resolve(declared),
        }
    }
}

/// Returns the rules for the new columns of a table of this kind.
pub(crate) fn type_rules(context: &StatementContext, kind: RelationKind) -> TypeRules {
    let settings = context.settings.snapshot();
    TypeRules {
        is_plain: kind == RelationKind::Plain,
        feature_level: context.plane().catalog().level,
        is_tdengine_dialect: settings.is_tdengine_dialect(),
        postgres_tables: settings.postgres_tables(),
        postgres_values: settings.values().postgres_values,
    }
}

/// Replaces the declared types of new columns as [`TypeRules::resolve`] does. A second call changes nothing.
pub(super) fn resolve_column_types<'a>(
    context: &StatementContext,
    kind: RelationKind,
    columns: impl IntoIterator<Item = &'a mut Column>,
) -> Result<()> {
    let rules = type_rules(context, kind);
    for column in columns {
        column.data_type = rules.resolve(column.data_type)?;
    }
    Ok(())
}

/// Decides whether a CREATE statement makes a super table, a normal time-series table or a plain relational table.
///
/// Without TAGS or `WITH (kind = …)`, a time series needs a first column declared as just `TIMESTAMP`, as in
/// TDengine, and `postgres_tables` off. Most PostgreSQL programs spell the type differently. They get a plain table,
/// because they expect rows with equal timestamps to be kept.
pub(super) fn relation_kind(context: &StatementContext, create: &CreateTable) -> Result<RelationKind> {
    if create.tags.is_some() {
        return Ok(RelationKind::Super);
    }
    if create.stable {
        return Err(error!(SyntaxError, "CREATE STABLE requires a TAGS (…) clause").at(create.table.position));
    }
    let starts_with_time = create.columns.first().is_some_and(|column| column.data_type.is_timestamp());
    match create.kind.as_deref() {
        Some("plain") => Ok(RelationKind::Plain),
        Some("series") if starts_with_time => Ok(RelationKind::Normal),
        Some("series") => Err(error!(InvalidTableDefinition, "the first column of a time series must be a TIMESTAMP")),
        Some(other) => Err(error!(InvalidParameterValue, "unknown kind of table '{other}'")
            .with_hint("The kind must be 'plain' or 'series'.")),
        None if create.starts_with_timestamp
            && create.columns.len() > 1
            && create.primary_key.is_empty()
            && create.sequences.is_empty()
            && !context.settings.snapshot().postgres_tables() =>
        {
            Ok(RelationKind::Normal)
        }
        None => Ok(RelationKind::Plain),
    }
}

/// Tells the client where a new table differs from PostgreSQL's. `create` must still have its declared types.
pub(super) fn send_table_notices(
    context: &mut StatementContext,
    kind: RelationKind,
    create: &CreateTable,
    precision: Precision,
) {
    let is_deliberate = context.settings().has_safe_defaults();
    if kind == RelationKind::Normal
        && !is_deliberate
        && create.columns.iter().all(|column| column.id != model::ColumnId::SECOND_KEY)
    {
        let message = format!(
            "\"{}\" is a time series: a second row at the same time replaces the first; WITH (kind = 'plain') or \
             SET postgres_tables = on makes an ordinary relational table, which keeps both",
            create.table.name
        );
        context.notice("00000", message);
    }

    // Only the first affected column is reported.
    let rules = type_rules(context, kind);
    for Column { name, data_type, .. } in create.columns.iter().filter(|_| rules.is_plain) {
        match (*data_type, rules.resolve(*data_type)) {
            (_, Ok(DataType::Timestamp)) if precision == Precision::Milli => {
                // Use a warning, because restoring a dump hides notices.
                let message = format!(
                    "column \"{name}\" stores milliseconds and rounds microseconds, because the database has \
                     PRECISION 'ms' and not all dnodes are upgraded"
                );
                return context.warn("01000", &message);
            }
            (DataType::LocalTimestamp(_), Ok(DataType::Timestamp | DataType::TimestampTz(_)))
                if !rules.is_tdengine_dialect =>
            {
                let message = format!(
                    "column \"{name}\" is a timestamp with time zone; with SET postgres_tables = on, new columns of \
                     this type have no time zone"
                );
                return context.notice("00000", message);
            }
            _ => {}
        }
    }
}
