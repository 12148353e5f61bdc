//! Reads the names and tags of tables, wherever they are. Each page is visited once, in any order of tables.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef};

use super::page::Page;
use super::{Series, TableAttribute};
use crate::halt::Halt;

/// The place of a table's name and tags.
#[derive(Clone, Copy)]
pub(crate) enum TableSource<'a> {
    Memory(&'a Arc<Series>),
    /// A page, and the sid of the table.
    Page(&'a Page, u32),
}

/// Tables divided into groups by their place. Group 0 is in memory, and the others are pages.
#[derive(Default)]
struct Groups<'a> {
    resident: Vec<&'a Arc<Series>>,
    pages: Vec<(&'a Page, Vec<u32>)>,
    /// The group of each table and its index there, in the original order.
    order: Vec<(usize, usize)>,
}

impl<'a> Groups<'a> {
    fn new(sources: impl Iterator<Item = TableSource<'a>>) -> Self {
        let mut groups = Self::default();
        let mut numbers = BTreeMap::new();
        for source in sources {
            match source {
                TableSource::Memory(series) => {
                    groups.order.push((0, groups.resident.len()));
                    groups.resident.push(series);
                }
                TableSource::Page(page, sid) => {
                    let number = *numbers.entry(page.id).or_insert_with(|| {
                        groups.pages.push((page, Vec::new()));
                        groups.pages.len()
                    });
                    let (_, sids) = &mut groups.pages[number - 1];
                    groups.order.push((number, sids.len()));
                    sids.push(sid);
                }
            }
        }
        groups
    }
}

/// Reads one attribute of each table.
pub(crate) fn read_column<'a>(
    attribute: &TableAttribute,
    sources: impl Iterator<Item = TableSource<'a>>,
) -> Result<ArrayRef, Halt> {
    let Groups { resident, pages, order } = Groups::new(sources);
    let mut arrays = vec![attribute.column(resident.into_iter())];
    for (page, sids) in pages {
        arrays.push(page.read_column(attribute, &sids)?);
    }
    if let Some(whole) = arrays.iter().find(|array| array.len() == order.len()) {
        return Ok(Arc::clone(whole));
    }
    let arrays: Vec<&dyn Array> = arrays.iter().map(AsRef::as_ref).collect();
    Ok(arrow::compute::interleave(&arrays, &order).expect("the arrays have one type"))
}

/// Reads whole tables.
pub(crate) fn read_tables<'a>(sources: impl Iterator<Item = TableSource<'a>>) -> Result<Vec<Arc<Series>>, Halt> {
    let Groups { resident, pages, order } = Groups::new(sources);
    let read = pages.iter().map(|(page, sids)| page.read_tables(sids)).collect::<Result<Vec<_>, _>>()?;
    let pick =
        |(group, index): (usize, usize)| Arc::clone(if group == 0 { resident[index] } else { &read[group - 1][index] });
    Ok(order.into_iter().map(pick).collect())
}
