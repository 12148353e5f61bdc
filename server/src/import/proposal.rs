//! Proposes a new table, and a new database, for the columns of a file.

use model::schema::ROW_BYTES_MAX;
use model::{DataType, Precision, Result, fail};
use sql_context::catalogs::names::quote_ident;

use super::options::{DecimalMark, DuplicatePolicy};
use super::plan::{ColumnMapping, FieldSource};
use super::profile::Profile;
use super::table::{ColumnRole, DAY_MINUTES, TableColumn, TablePath, TimeLimits};

/// The words in a column's name that allow its numbers to be read as times.
const TIME_WORDS: [&str; 11] =
    ["at", "date", "datetime", "datum", "day", "epoch", "t", "time", "timestamp", "ts", "unix"];
/// The retention periods to choose from, in days. The first is the server's default.
const KEEP_DAYS: [i64; 2] = [36_500, 365_000];
/// The maximum number of tags to propose. Each combination of their values is a child table.
const TAGS_MAX: usize = 16;

/// Returns the columns of a new table in their order, each with its source in the file.
pub(super) fn propose_columns(profile: &Profile) -> Result<ColumnMapping> {
    let layout = &profile.layout;
    let options = &profile.options;
    let find_all = |names: &[String]| -> Result<Vec<usize>> {
        names.iter().filter(|name| !name.is_empty()).map(|name| layout.find_column(name)).collect()
    };

    let texts = find_all(&options.text)?;
    let tags = options.tags.as_deref().map(find_all).transpose()?;
    let time = find_time_column(profile, |index| !texts.contains(&index))?;
    let time_of_day = time.and_then(|index| profile.find_time_of_day(index)).filter(|index| !texts.contains(index));
    let is_used = |index: &usize| Some(*index) != time_of_day && !is_padding(profile, *index);
    let indices: Vec<usize> = (0..layout.names.len()).filter(is_used).collect();
    let is_series = time.is_some() && indices.len() > 1 && options.duplicates != Some(DuplicatePolicy::Keep);
    if !is_series && options.duplicates.is_none() && tags.as_ref().is_some_and(|tags| !tags.is_empty()) {
        fail!(
            InvalidParameterValue,
            "tags need a column of times, but none was found; specify the time column and format"
        );
    }
    let timestamp = if is_series { DataType::Timestamp } else { DataType::TimestampTz(None) };

    // A time series needs a column besides its key.
    let tags_max = indices.len().saturating_sub(2).min(TAGS_MAX);
    let partitions: Vec<usize> =
        indices.iter().copied().filter(|index| is_device_partition(profile, *index)).take(tags_max).collect();
    let mut tags_left = tags_max - partitions.len();
    let mut mapping = Vec::new();
    for index in indices {
        let is_time = Some(index) == time;
        let data_type = match infer_type(profile, index, timestamp) {
            DataType::Date if is_time && !is_series && time_of_day.is_none() => DataType::Date,
            _ if is_time => timestamp,
            _ if texts.contains(&index) => DataType::Text,
            // A time series lacks these types.
            DataType::Uuid | DataType::Time(_) if is_series => DataType::Text,
            inferred => inferred,
        };

        let is_tag = layout.edits.is_constant(index)
            || tags.as_ref().map_or(
                partitions.contains(&index) || tags_left > 0 && is_like_tag(profile, index, data_type),
                |tags| tags.contains(&index),
            );
        tags_left = tags_left.saturating_sub((is_tag && !partitions.contains(&index)).into());
        let role = match is_series {
            true if is_time => ColumnRole::Key,
            true if is_tag => ColumnRole::Tag,
            _ => ColumnRole::Column,
        };

        let name = if layout.names[index] == "tbname" { "tbname_" } else { &layout.names[index] };
        mapping.push((
            FieldSource { index, time_of_day: time_of_day.filter(|_| is_time) },
            TableColumn::new(name, data_type, role),
        ));
    }

    mapping.sort_by_key(|(_, column)| column.role);
    if is_series {
        limit_binary_columns(&mut mapping);
    }
    Ok(mapping)
}

/// Divides the rest of a time series' row among its binary columns, each of which also needs two bytes for its length.
fn limit_binary_columns(mapping: &mut ColumnMapping) {
    let types = mapping
        .iter_mut()
        .filter(|(_, column)| column.role != ColumnRole::Tag)
        .map(|(_, column)| &mut column.data_type);
    let (binary, others): (Vec<_>, Vec<_>) = types.partition(|data_type| **data_type == DataType::BYTEA);
    let free = ROW_BYTES_MAX.saturating_sub(others.iter().map(|data_type| data_type.length()).sum());
    let length = (free / binary.len().max(1) as u32).saturating_sub(2).clamp(1, DataType::STRING_LENGTH_MAX);
    binary.into_iter().for_each(|data_type| *data_type = DataType::Varbinary(length));
}

/// Returns whether a column has neither a name nor values, as after a separator at the end of each line.
pub(super) fn is_padding(profile: &Profile, index: usize) -> bool {
    profile.columns[index].filled == 0 && profile.layout.label(index).trim().is_empty()
}

/// Returns the column for the timestamp key. Dates are preferred to numbers, which count only under a fitting name or
/// in the first column of a file without names.
pub(super) fn find_time_column(profile: &Profile, is_available: impl Fn(usize) -> bool) -> Result<Option<usize>> {
    let layout = &profile.layout;
    let options = &profile.options;
    if let Some(name) = &options.time_column {
        return layout.find_column(name).map(Some);
    }
    // A row without a key is invalid, which only --max-errors allows.
    let is_filled = |index: usize| {
        let values = profile.columns[index].values;
        values == profile.rows || options.max_errors > 0 && 2 * values > profile.rows
    };
    let is_timestamp = |index: usize| options.stated_type(index).is_some_and(DataType::is_timestamp);
    if let Some(index) =
        (0..options.stated.len()).find(|index| is_timestamp(*index) && is_available(*index) && is_filled(*index))
    {
        return Ok(Some(index));
    }
    let candidates = profile.columns.iter().enumerate().filter(|(index, column)| {
        options
            .stated_type(*index)
            .is_none_or(|stated| (stated == DataType::Date || options.time_format.is_some()) && is_filled(*index))
            && is_available(*index)
            && column.is_mostly(column.times)
            && 2 * column.times > profile.rows
    });
    let ranked = candidates.filter_map(|(index, column)| {
        let has_time_name = has_time_name(&layout.names[index]);
        let reasons = [
            !column.is_mostly(column.numbers) || (has_time_name && index == 0),
            has_time_name,
            index == 0 && (layout.header.is_none() || options.time_format.is_some()),
        ];
        // InfluxDB 2 exports the range of its query before the time.
        Some((matches!(layout.label(index), "_start" | "_stop"), reasons.iter().position(|applies| *applies)?, index))
    });
    Ok(ranked.min().map(|(.., index)| index))
}

pub(super) fn has_time_name(name: &str) -> bool {
    name.split('_').any(|word| TIME_WORDS.contains(&word))
}

/// Returns whether the files are divided by a column that is no part of the time.
fn is_device_partition(profile: &Profile, index: usize) -> bool {
    let name = profile.layout.names[index].as_str();
    let is_label = profile
        .options
        .stated_type(index)
        .is_some_and(|data_type| data_type == DataType::Text || data_type.is_integer());
    is_label
        && profile.options.stated[index].is_partition
        && !has_time_name(name)
        && !["year", "month", "week", "hour", "dt"].contains(&name)
}

fn infer_type(profile: &Profile, index: usize, timestamp: DataType) -> DataType {
    let column = &profile.columns[index];
    if let Some(stated) = profile.options.stated_type(index) {
        if stated.is_timestamp() { timestamp } else { stated }
    } else if column.is_mostly(column.numbers) {
        let mark = profile.choose_mark(index).ok().flatten().unwrap_or(DecimalMark::Point);
        match column.has_fraction[mark as usize] {
            _ if column.has_numeric_code || profile.has_joined_values(index) => DataType::Text,
            true => DataType::Double,
            false => DataType::BigInt,
        }
    } else if column.is_mostly(column.times) {
        if column.has_time_of_day { timestamp } else { DataType::Date }
    } else if column.booleans > 0 && column.booleans == column.values {
        DataType::Bool
    } else {
        DataType::Text
    }
}

pub(super) fn is_zone_column(name: &str) -> bool {
    matches!(name, "tz" | "timezone" | "tz_cd" | "time_zone" | "utc_offset")
}

/// Returns the columns of the file that could be the tags of a time series.
pub(super) fn list_possible_tags(profile: &Profile) -> Vec<usize> {
    let is_possible = |index: &usize| is_like_tag(profile, *index, infer_type(profile, *index, DataType::Timestamp));
    (0..profile.columns.len()).filter(is_possible).collect()
}

/// Returns whether a column holds names or identifiers that every row has and that repeat.
fn is_like_tag(profile: &Profile, index: usize, data_type: DataType) -> bool {
    let column = &profile.columns[index];
    let repeats =
        column.distinct.as_ref().is_some_and(|distinct| (1..=profile.rows / 2).contains(&(distinct.len() as u64)));
    let is_name = data_type == DataType::Text || (data_type.is_integer() && column.is_identifier);
    // Such a column follows from the time, so it would cut one series into pieces.
    let is_part_of_time = column.is_mostly(column.times_of_day)
        || column.calendar_words == column.values && column.words.len() > 1
        || is_zone_column(&profile.layout.names[index]);
    is_name
        && !is_part_of_time
        && !matches!(profile.options.stated_type(index), Some(DataType::Time(_)))
        && repeats
        && !profile.states.contains(index)
        && 10 * column.filled >= 9 * profile.rows
}

/// Returns limits under which no time of the file is rounded, and none expires within a year.
pub(super) fn propose_limits(profile: &Profile, mapping: &ColumnMapping) -> TimeLimits {
    let times = mapping.iter().filter(|(_, column)| column.data_type.is_timestamp());
    let digits =
        times.map(|(source, _)| profile.columns[source.time_of_day.unwrap_or(source.index)].second_digits).max();
    let precision = match digits {
        Some(9) => Precision::Nano,
        Some(6) => Precision::Mixed,
        _ => Precision::Milli,
    };
    let key = mapping.iter().find(|(_, column)| column.role == ColumnRole::Key);
    let keep_minutes = propose_keep_minutes(key.and_then(|(source, _)| profile.columns[source.index].earliest_day));
    TimeLimits { precision, keep_minutes }
}

pub(super) fn propose_keep_minutes(earliest_day: Option<i64>) -> i64 {
    let age_days = earliest_day.map_or(0, |day| chrono::Utc::now().timestamp() / 60 / DAY_MINUTES - day);
    KEEP_DAYS.into_iter().find(|days| *days > age_days + 365).unwrap_or(KEEP_DAYS[1]) * DAY_MINUTES
}

pub(super) fn format_create_database(name: &str, limits: TimeLimits) -> String {
    let name = quote_ident(name);
    // Every default holds milliseconds. Microseconds need a name, because the default is 'ms' during an upgrade.
    let precision = match limits.precision {
        Precision::Milli => String::new(),
        finer => format!(" PRECISION '{}'", finer.name()),
    };
    let days = limits.keep_minutes / DAY_MINUTES;
    format!("CREATE DATABASE IF NOT EXISTS {name}{precision} KEEP {days};")
}

pub(super) fn format_create_table(path: &TablePath, columns: &[TableColumn]) -> String {
    let is_series = columns.iter().any(|column| column.role == ColumnRole::Key);
    let define = |column: &TableColumn| match column.data_type {
        // In a plain table, FLOAT has double precision.
        DataType::Float if !is_series => format!("{} REAL", quote_ident(&column.name)),
        data_type => format!("{} {data_type}", quote_ident(&column.name)),
    };
    let [fields, tags] = [false, true].map(|is_tag| {
        let chosen = columns.iter().filter(|column| (column.role == ColumnRole::Tag) == is_tag);
        chosen.map(define).collect::<Vec<_>>().join(", ")
    });
    if !tags.is_empty() {
        return format!("CREATE STABLE IF NOT EXISTS {path} ({fields}) TAGS ({tags});");
    }
    let kind = if is_series { "series" } else { "plain" };
    format!("CREATE TABLE IF NOT EXISTS {path} ({fields}) WITH (kind = '{kind}');")
}
