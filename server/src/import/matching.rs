//! Matches the columns of a file with those of an existing table.

use model::{Result, error};

use super::layout::normalize_name;
use super::plan::{ColumnMapping, FieldSource};
use super::profile::Profile;
use super::proposal::{find_time_column, is_padding};
use super::table::{ColumnRole, Destination};

/// Returns the columns of the table that the file has values for: by name, or by position if it has no header.
pub(super) fn match_columns(profile: &Profile, table: &Destination) -> Result<ColumnMapping> {
    let layout = &profile.layout;
    // The index in the file of each column of the table.
    let mut indices: Vec<Option<usize>> = vec![None; table.columns.len()];
    let key = table.columns.iter().position(|column| column.role == ColumnRole::Key);
    if let (Some(key), Some(name)) = (key, &profile.options.time_column) {
        indices[key] = Some(layout.find_column(name)?);
    }

    // Exact names are matched first, so that a similar name cannot take the column of an exact one.
    for is_exact in [true, false] {
        for (at, column) in table.columns.iter().enumerate() {
            let name = normalize_name(&column.name);
            let has_name =
                |index: usize| if is_exact { layout.label(index) == column.name } else { layout.names[index] == name };
            indices[at] = indices[at]
                .or_else(|| (0..layout.names.len()).find(|index| has_name(*index) && !indices.contains(&Some(*index))));
        }
    }
    if layout.header.is_none() && indices.iter().all(Option::is_none) {
        indices = match_by_position(profile, table)?;
    }
    if let Some(key) = key.filter(|key| indices[*key].is_none()) {
        indices[key] = find_time_column(profile, |index| !indices.contains(&Some(index)))?;
    }

    // With columns `date` and `time`, a key named `time` needs both.
    let is_date = |index: &usize| profile.columns[*index].is_mostly(profile.columns[*index].times);
    if let Some(key) = key.filter(|key| indices[*key].is_some())
        && let Some(date) = (0..layout.names.len())
            .filter(is_date)
            .filter(|date| profile.find_time_of_day(*date) == indices[key])
            .min_by_key(|date| (Some(date + 1) != indices[key], profile.columns[*date].numbers))
    {
        indices[key] = Some(date);
    }

    let mapping = table.columns.iter().zip(&indices).filter_map(|(column, index)| {
        let index = (*index)?;
        let time_of_day = profile
            .find_time_of_day(index)
            .filter(|time| column.data_type.is_timestamp() && !indices.contains(&Some(*time)));
        Some((FieldSource { index, time_of_day }, column.clone()))
    });
    let mapping = mapping.collect();
    check_required_columns(profile, table, &mapping)?;
    Ok(mapping)
}

fn match_by_position(profile: &Profile, table: &Destination) -> Result<Vec<Option<usize>>> {
    let column_count = profile.columns.len();
    let filled = (0..column_count).rfind(|index| !is_padding(profile, *index)).map_or(0, |last| last + 1);
    let omitted = usize::from(table.columns[0].role == ColumnRole::Tbname && profile.columns[0].times > 0);
    let expected = table.columns.len() - omitted;
    if !(filled..=column_count).contains(&expected) {
        let error = error!(
            BadCopyFileFormat,
            "the file has no header and {column_count} columns, but {} has {expected}", table.path
        );
        return Err(error.with_hint("Add a line with the names of the columns."));
    }
    Ok((0..table.columns.len()).map(|at| at.checked_sub(omitted)).collect())
}

fn check_required_columns(profile: &Profile, table: &Destination, mapping: &ColumnMapping) -> Result<()> {
    let has = |role| mapping.iter().any(|(_, column)| column.role == role);
    let missing = match table.key() {
        _ if mapping.is_empty() => "any column".to_owned(),
        Some(key) if !has(ColumnRole::Key) => format!("the timestamp key \"{}\"", key.name),
        _ if table.columns[0].role == ColumnRole::Tbname && !has(ColumnRole::Tbname) && !has(ColumnRole::Tag) => {
            "tbname or any tag".to_owned()
        }
        _ => return Ok(()),
    };
    let layout = &profile.layout;
    Err(error!(UndefinedColumn, "the file does not have {missing} of {}", table.path).with_hint(format!(
        "It was read as {}. Its columns are: {}.",
        layout.describe(),
        layout.names.join(", ")
    )))
}
