//! Limits on names, tables and database options. The values match TDengine's.

use model::options::DatabaseOptions;
pub(super) use model::schema::{COLUMN_NAME_BYTES, TABLE_NAME_BYTES};
use model::schema::{COLUMNS_MAX, ROW_BYTES_MAX, TAGS_MAX};
use model::schema::{Column, RelationKind};
use model::{DataType, Result, fail};

/// The maximum length of a database name, in bytes.
pub(super) const DATABASE_NAME_BYTES: usize = 64;
/// The maximum length of a zone name, in bytes.
pub(super) const ZONE_NAME_BYTES: usize = 64;
/// The maximum length of a user name, in bytes.
pub(super) const USER_NAME_BYTES: usize = 23;
/// The maximum total size of a table's tags, in bytes.
const TAG_BYTES_MAX: u64 = 16 * 1024;

/// The maximum length of a VARCHAR, VARBINARY or GEOMETRY, in bytes.
const VARCHAR_MAX: u32 = 65_517;
/// The maximum length of an NCHAR, in characters.
const NCHAR_MAX: u32 = 16_379;
/// The maximum number of vgroups in a database.
pub(super) const VGROUPS_MAX: u32 = 1024;
/// The maximum number of mnodes in a cluster.
pub(super) const MNODES_MAX: usize = 3;
/// The maximum number of replicas of a vgroup.
const REPLICA_MAX: u8 = 5;

/// Checks that `name` is valid for an object of the kind `what`, such as "table" or "column".
pub(super) fn check_name(what: &str, name: &str, bytes_max: usize) -> Result<()> {
    if name.is_empty() {
        fail!(InvalidName, "the name of a {what} must not be empty");
    }
    if name.len() > bytes_max {
        fail!(InvalidName, "name of {what} \"{name}\" is too long: {} bytes, the maximum is {bytes_max}", name.len());
    }
    if name.contains('\0') || (what != "column" && what != "tag" && name.contains('.')) {
        fail!(InvalidName, "name of {what} \"{name}\" contains an invalid character");
    }
    Ok(())
}

/// Checks that a comment is not too long.
pub(super) fn check_comment_length(comment: Option<&String>) -> Result<()> {
    comment.map_or(Ok(()), |text| model::schema::check_comment(text))
}

/// Checks that database options are valid. Most invalid values never get here: the SQL parser rejects them first,
/// because it can point to their place in the statement.
pub(super) fn check_options(options: &DatabaseOptions, level: u32) -> Result<()> {
    if !(1..=VGROUPS_MAX).contains(&options.vgroups) {
        fail!(InvalidParameterValue, "VGROUPS must be between 1 and {VGROUPS_MAX}, not {}", options.vgroups);
    }
    if !(1..=REPLICA_MAX).contains(&options.replica) {
        fail!(InvalidParameterValue, "REPLICA must be between 1 and {REPLICA_MAX}, not {}", options.replica);
    }
    if options.duration_minutes == 0 {
        fail!(InvalidParameterValue, "DURATION must not be zero");
    }
    let [first, second, third] = options.keep_minutes;
    if first > second || second > third {
        fail!(InvalidParameterValue, "each KEEP value must be at least the previous one: {first}m,{second}m,{third}m");
    }
    if third < options.duration_minutes && level < model::feature_level::RELEASE_1_1 {
        let duration = options.duration_minutes;
        fail!(InvalidParameterValue, "KEEP ({third}m) must not be shorter than DURATION ({duration}m)");
    }
    check_comment_length(options.comment.as_ref())
}

/// Checks that ALTER DATABASE may change the options from `old` to `new`.
pub(super) fn check_alterable(old: &DatabaseOptions, new: &DatabaseOptions) -> Result<()> {
    let fixed = [
        ("PRECISION", old.precision != new.precision),
        ("VGROUPS", old.vgroups != new.vgroups),
        ("DURATION", old.duration_minutes != new.duration_minutes),
        ("MAXROWS", old.maxrows != new.maxrows),
        ("COMP", old.comp != new.comp),
        ("PAGESIZE", old.pagesize_kb != new.pagesize_kb),
        ("SINGLE_STABLE", old.single_stable != new.single_stable),
    ];
    match fixed.iter().find(|(_, changed)| *changed) {
        Some((option, _)) => {
            Err(model::error!(FeatureNotSupported, "{option} of an existing database cannot be changed")
                .with_hint("Create a new database with this option and copy the tables into it"))
        }
        None => Ok(()),
    }
}

/// Checks the name, comment and type parameters of a column or tag.
pub(super) fn check_column(what: &str, column: &Column) -> Result<()> {
    check_name(what, &column.name, COLUMN_NAME_BYTES)?;
    check_comment_length(column.comment.as_ref())?;
    let (length, length_max) = match column.data_type {
        DataType::BYTEA => return Ok(()),
        DataType::Varchar(n) | DataType::Varbinary(n) | DataType::Geometry(n) | DataType::Char(n) => (n, VARCHAR_MAX),
        DataType::NChar(n) => (n, NCHAR_MAX),
        DataType::Decimal(precision, scale) => {
            let scale_fits = u8::try_from(scale).is_ok_and(|scale| scale <= precision);
            if !(1..=38).contains(&precision) || !scale_fits {
                fail!(
                    InvalidTableDefinition,
                    "{what} \"{}\" has an invalid precision or scale: {}",
                    column.name,
                    column.data_type
                );
            }
            return Ok(());
        }
        _ => return Ok(()),
    };
    if length == 0 || length > length_max {
        let name = column.data_type.name();
        fail!(
            InvalidTableDefinition,
            "{what} \"{}\": the length of {name} must be between 1 and {length_max}, not {length}",
            column.name
        );
    }
    Ok(())
}

/// Returns the maximum size of a column's value in a row, in bytes, as TDengine counts it.
fn max_value_bytes(column: &Column) -> u64 {
    match column.data_type {
        DataType::NChar(n) => u64::from(n) * 4 + 2,
        DataType::Varchar(n) | DataType::Varbinary(n) | DataType::Geometry(n) => u64::from(n) + 2,
        DataType::Jsonb => 0,
        other => u64::from(other.length()),
    }
}

/// Checks the number, total size and name uniqueness of a relation's columns and tags. TDengine's row size limit
/// applies only to time-series tables.
pub(super) fn check_schema(kind: RelationKind, columns: &[Column], tags: &[Column]) -> Result<()> {
    if columns.len() + tags.len() > COLUMNS_MAX {
        let count = columns.len() + tags.len();
        fail!(TooManyColumns, "a table can have at most {COLUMNS_MAX} columns and tags, not {count}");
    }
    if tags.len() > TAGS_MAX && columns.first().is_none_or(|key| key.name != model::schema::COLLECTOR_KEY) {
        fail!(TooManyColumns, "a super table can have at most {TAGS_MAX} tags, not {}", tags.len());
    }
    let row: u64 = columns.iter().map(max_value_bytes).sum();
    if kind != RelationKind::Plain && row > ROW_BYTES_MAX.into() {
        fail!(TooManyColumns, "row is too large: the columns total {row} bytes, the maximum is {ROW_BYTES_MAX}");
    }
    let json = tags.iter().any(|tag| tag.data_type == DataType::Json);
    if json && tags.len() > 1 {
        fail!(InvalidTableDefinition, "a JSON tag must be the only tag");
    }
    let tag_bytes: u64 = tags.iter().map(max_value_bytes).sum();
    if tag_bytes > TAG_BYTES_MAX {
        fail!(TooManyColumns, "tags are too large: they total {tag_bytes} bytes, the maximum is {TAG_BYTES_MAX}");
    }
    let mut seen = std::collections::BTreeSet::new();
    match columns.iter().chain(tags).find(|column| !seen.insert(column.name.as_str())) {
        Some(twice) => fail!(DuplicateColumn, "column \"{}\" specified more than once", twice.name),
        None => Ok(()),
    }
}
