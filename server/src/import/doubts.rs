//! Finds the columns that an import may have misjudged. Each message names the option that overrides the choice.

use model::DataType;

use super::numbers::is_any_of;
use super::options::{AskedOption, Choice, Question};
use super::plan::{ColumnMapping, FieldSource};
use super::profile::{CLOCK_WORDS, Profile};
use super::proposal::{has_time_name, is_zone_column};
use super::table::{ColumnRole, TableColumn};
use super::zones::{find_zone, parse_zone};

/// Returns warnings about times that are passed over, and about numbers that become text.
pub(super) fn list_doubts(profile: &Profile, mapping: &ColumnMapping, is_new_table: bool) -> Vec<String> {
    let names = &profile.layout.names;
    let options = &profile.options;
    let mut warnings = Vec::new();
    let key = mapping.iter().find(|(_, column)| column.role == ColumnRole::Key).map(|(source, _)| *source);
    let is_forced_text =
        |index: usize| options.text.iter().any(|name| profile.layout.find_column(name).ok() == Some(index));
    // The owner of an existing table has decided what its other columns mean.
    let is_open = |index: &usize| {
        key.is_none_or(|key| key.index != *index && key.time_of_day != Some(*index))
            && !is_forced_text(*index)
            && (is_new_table || key.is_some() && mapping.iter().all(|(source, _)| source.index != *index))
    };

    for index in (0..names.len()).filter(is_open) {
        let name = &names[index];
        let column = &profile.columns[index];
        if options.time_column.is_none()
            && (key.is_some() || options.duplicates.is_none())
            && could_be_time(profile, index)
        {
            let chosen = key.map_or("no column".to_owned(), |key| format!("\"{}\"", names[key.index]));
            warnings.push(format!("{chosen} is the time of the rows; if \"{name}\" is, add --time-column {name}"));
        } else if key.is_some_and(|key| lacks_time_of_day(profile, key))
            && column.values > 0
            && (column.is_mostly(column.times_of_day) || name.split('_').any(|word| CLOCK_WORDS.contains(&word)))
        {
            warnings
                .push(format!("all times are midnight; if \"{name}\" is the time of day, add --time-of-day {name}"));
        }

        let is_text =
            mapping.iter().any(|(source, target)| source.index == index && target.data_type == DataType::Text);
        if is_text && profile.layout.dialect.json.is_some() && column.is_mostly(column.numbers) {
            warnings.push(format!(
                "column \"{name}\" is text, because its numbers are strings; \
                 to store numbers, create the table yourself"
            ));
        }
        if let Some(unit) = column.find_common_unit().filter(|_| is_text && profile.layout.dialect.json.is_none()) {
            warnings
                .push(format!("column \"{name}\" is text, because of a unit; to store numbers, add --unit '{unit}'"));
        }
    }
    warnings
}

/// Asks for the time zone if the file names one in a header, a title or a column, but not in its times.
pub(super) fn ask_timezone(profile: &Profile, mapping: &ColumnMapping) -> Option<Question> {
    let layout = &profile.layout;
    let is_local = |(source, column): &&(FieldSource, TableColumn)| {
        column.data_type.is_timestamp()
            && !matches!(column.data_type, DataType::LocalTimestamp(_))
            && profile.columns[source.time_of_day.unwrap_or(source.index)].has_local_times
    };
    let sources: Vec<FieldSource> = mapping.iter().filter(is_local).map(|(source, _)| *source).collect();
    if profile.options.timezone.is_some() || profile.options.exact || sources.is_empty() {
        return None;
    }

    let mut labels = sources.iter().flat_map(|source| source.time_of_day.into_iter().chain([source.index]));
    let in_header = labels.find_map(|index| {
        let label = layout.label(index);
        Some((format!("the header {label:?}"), find_zone(label)?))
    });
    let in_title = layout
        .titles
        .iter()
        .find_map(|title| Some((format!("line {}", title.line), title.trimmed_fields().find_map(find_zone)?)));
    let in_column = layout.names.iter().zip(&profile.columns).find_map(|(name, column)| {
        let only_word = match &column.words[..] {
            [word] if column.numbers == 0 => word.as_str(),
            _ => "",
        };
        (is_zone_column(name) && column.values > 0 && !is_any_of(only_word, &["UTC", "GMT", "Z", "Etc/UTC"]))
            .then(|| (format!("the column \"{name}\""), only_word.to_owned()))
    });

    let (place, zone) = in_header.or(in_title).or(in_column)?;
    let named = Some(zone).filter(|zone| !zone.is_empty() && parse_zone(zone).is_ok());
    let zones = named.into_iter().chain([profile.options.timezone_name().unwrap_or("UTC").to_owned()]);
    Some(Question {
        option: AskedOption::Timezone,
        message: format!("{place} names a time zone; choose the zone of the times, or name one such as Europe/Berlin"),
        choices: zones.map(|zone| Choice::new(&zone, format!("the times are in {zone}"))).collect(),
    })
}

fn lacks_time_of_day(profile: &Profile, key: FieldSource) -> bool {
    key.time_of_day.is_none() && !profile.columns[key.index].is_after_midnight
}

/// Many numbers fit a given format or a spreadsheet's days, so those count only under a fitting name.
fn could_be_time(profile: &Profile, index: usize) -> bool {
    let column = &profile.columns[index];
    let is_distinctive = !column.is_mostly(column.numbers)
        || has_time_name(&profile.layout.names[index])
        || profile.options.time_format.is_none() && profile.choose_notation(index).is_ok();
    let is_partition = profile.options.stated.get(index).is_some_and(|stated| stated.is_partition);
    profile.columns.len() > 1
        && !is_partition
        && column.is_mostly(column.times)
        && 2 * column.times >= profile.rows
        && is_distinctive
}
