//! Reads JSON Lines, in which each line is an object, as the records of a table whose columns are the keys.

use std::collections::HashMap;

use serde::de::IgnoredAny;
use serde_json::Deserializer;

use super::records::{FIELDS_MAX, Record};

const NOT_AN_OBJECT: &str = "the line is not a valid JSON object";

/// The column of each key.
#[derive(Clone)]
pub(super) struct JsonColumns(HashMap<String, usize>);

impl JsonColumns {
    /// Returns the columns and a header with their keys, if the first line of `sample` is an object.
    pub(super) fn detect(sample: &str, comment: Option<char>) -> Option<(Self, Record)> {
        let lines = sample
            .trim_start()
            .split(['\n', '\r'])
            .filter(|line| !line.is_empty() && !line.starts_with(comment.as_slice()));
        split_object(lines.clone().next()?).filter(|members| !members.is_empty())?;
        let mut columns = HashMap::new();
        let mut header = Record::default();
        for (key, _) in lines.filter_map(split_object).flatten() {
            if columns.len() < FIELDS_MAX && !columns.contains_key(&key) {
                header.insert_field(columns.len(), &key, false);
                columns.insert(key, columns.len());
            }
        }
        Some((Self(columns), header))
    }

    /// Returns the first key of a line that has no column.
    pub(super) fn find_unknown_key(&self, line: &[u8]) -> Option<String> {
        split_object(std::str::from_utf8(line).ok()?)?
            .into_iter()
            .map(|(key, _)| key)
            .find(|key| !self.0.contains_key(key))
    }

    /// Adds the values of a line to an empty record. Numbers and nested values keep their text.
    pub(super) fn read_line(&self, line: &[u8], record: &mut Record) -> Result<(), &'static str> {
        if line.trim_ascii().is_empty() {
            return Ok(());
        }
        let mut values = vec![None; self.0.len()];
        for (key, value) in std::str::from_utf8(line).ok().and_then(split_object).ok_or(NOT_AN_OBJECT)? {
            let column = self
                .0
                .get(&key)
                .ok_or("the line has a key that the first MiB lacks; add it to the first line, as null")?;
            if values[*column].replace(value).is_some() {
                return Err("the line repeats a key");
            }
        }
        for (index, value) in values.into_iter().enumerate() {
            match value.filter(|value| *value != "null").unwrap_or_default() {
                text if text.starts_with('"') => {
                    record.insert_field(index, &serde_json::from_str::<String>(text).map_err(|_| NOT_AN_OBJECT)?, true)
                }
                other => record.insert_field(index, other, false),
            }
        }
        Ok(())
    }
}

/// Returns whether a text starts like an object or an array of objects, after any comment lines.
pub(super) fn starts_like_json(text: &str) -> bool {
    let lines = text.lines().filter(|line| !line.starts_with(['#', '/']));
    let start: String = lines.flat_map(str::chars).filter(|next| !next.is_whitespace()).take(3).collect();
    start.trim_start_matches('[').starts_with("{\"")
}

/// Returns the keys of an object, each with the text of its value.
fn split_object(line: &str) -> Option<Vec<(String, &str)>> {
    let mut rest = line.trim().strip_prefix('{')?;
    serde_json::from_str::<IgnoredAny>(line).ok()?;
    let mut take_value = || {
        let mut values = Deserializer::from_str(rest).into_iter::<IgnoredAny>();
        values.next()?.ok()?;
        let (value, after) = rest.split_at(values.byte_offset());
        rest = after.trim_start().get(1..)?;
        Some(value.trim_start())
    };
    std::iter::from_fn(|| take_value().zip(take_value()))
        .map(|(key, value)| Some((serde_json::from_str(key).ok()?, value)))
        .collect()
}
