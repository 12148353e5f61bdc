//! Reads columns from folders such as `site=north`, into which Spark, DuckDB and others partition their files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use model::DataType;
use percent_encoding::percent_decode_str;

use super::layout::normalize_name;
use super::source::InputFile;
use super::table::Destination;
use crate::stdio::print_error;

const NULL_VALUE: &str = "__HIVE_DEFAULT_PARTITION__";

/// A column that has one value in all rows of a file.
#[derive(Clone)]
pub(crate) struct Partition {
    pub(super) name: String,
    pub(super) value: Option<String>,
    pub(super) data_type: DataType,
}

/// Returns the column and the value in the name of a folder.
pub(super) fn parse_folder(folder: &Path) -> Option<(String, String)> {
    let (name, value) = folder.file_name()?.to_str()?.split_once('=').filter(|(name, _)| !name.is_empty())?;
    let decode = |text: &str| percent_decode_str(text).decode_utf8().map_or_else(|_| text.to_owned(), String::from);
    Some((decode(name), decode(value)))
}

fn parse_folders(path: &Path) -> BTreeMap<String, String> {
    path.ancestors().skip(usize::from(!path.is_dir())).map_while(parse_folder).collect()
}

/// Gives Parquet files the columns of their folders.
///
/// A folder above all `arguments` counts only if the table has its column.
pub(super) fn assign_partitions(files: &mut [InputFile], arguments: &[PathBuf], table: &Destination) {
    let folders: Vec<_> = files.iter().map(|file| parse_folders(&file.path)).collect();
    for name in folders.iter().flat_map(BTreeMap::keys).collect::<BTreeSet<_>>() {
        let values: Vec<_> =
            folders.iter().map(|partition| partition.get(name).filter(|value| *value != NULL_VALUE)).collect();
        let matters =
            values.iter().any(|value| *value != values[0]) || !parse_folders(&arguments[0]).contains_key(name);
        let has_column = table.columns.iter().any(|column| normalize_name(&column.name) == normalize_name(name));
        if files[0].is_parquet && (has_column || matters) {
            let data_type = infer_type(values.iter().flatten().map(|value| value.as_str()));
            for (file, value) in files.iter_mut().zip(values) {
                file.partitions.push(Partition { name: name.clone(), value: value.cloned(), data_type });
            }
        } else if matters {
            print_error(format_args!(
                "warning: the values of \"{name}\" in the names of folders are not imported; add them with --constant"
            ));
        }
    }
}

fn infer_type<'a>(mut values: impl Iterator<Item = &'a str> + Clone) -> DataType {
    fn keeps_text<T: std::str::FromStr + ToString>(text: &str) -> bool {
        text.parse::<T>().is_ok_and(|value| value.to_string() == text)
    }
    if values.clone().all(keeps_text::<i64>) {
        DataType::BigInt
    } else if values.all(keeps_text::<chrono::NaiveDate>) {
        DataType::Date
    } else {
        DataType::Text
    }
}
