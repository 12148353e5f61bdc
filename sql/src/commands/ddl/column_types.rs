//! Decides between TDengine's and PostgreSQL's meaning of a table definition: the table's kind and its column types.

use model::schema::{Column, RelationKind};
use model::{DataType, Result, error};

use crate::statement::StatementContext;
use syntax::statement::CreateTable;

/// The facts that decide which column type a declared type stands for.
#[derive(Clone, Copy)]
pub(crate) struct TypeRules {
    is_plain: bool,
    is_tdengine_dialect: bool,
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
            DataType::Jsonb => return Ok(declared),
            DataType::NUMERIC => DataType::WideNumeric,
            DataType::CharacterVarying(length)
                if !self.is_plain && (DataType::STRING_LENGTH_MAX + 1..DataType::UNLIMITED).contains(&length) =>
            {
                return Err(error!(InvalidParameterValue, "length for type varchar is out of range").with_hint(
                    format!("In a time series, the length must be between 1 and {}.", DataType::STRING_LENGTH_MAX),
                ));
            }
            DataType::LocalTimestamp(digits) if self.is_tdengine_dialect => DataType::TimestampTz(digits),
            _ => declared,
        };
        let is_allowed = |data_type: &DataType| self.is_plain || data_type.feature_level().is_none();
        [preferred, preferred.fallback_type()].into_iter().find(is_allowed).ok_or_else(|| {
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
    TypeRules { is_plain: kind == RelationKind::Plain, is_tdengine_dialect: context.settings().is_tdengine_dialect() }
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
/// Without TAGS or `WITH (kind = …)`, a time series needs one of TDengine's dialects, and a first column declared as
/// just `TIMESTAMP`. PostgreSQL's programs get a plain table, because they expect rows with equal times to be kept.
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
            && context.settings().is_tdengine_dialect() =>
        {
            Ok(RelationKind::Normal)
        }
        None => Ok(RelationKind::Plain),
    }
}
