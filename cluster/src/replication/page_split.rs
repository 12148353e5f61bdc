//! Splits a replicated page that is too large for one log entry into several entries: first its tables, then its rows,
//! and finally its deletes and its replication position.
//!
//! A crash in between leaves the position unchanged, so the page is pulled again. The parts of a row that is split by
//! columns have the same version, and are merged like partial updates.

use std::collections::BTreeSet;

use model::command::{Chunk, Target};
use model::replication::pair::{Page, TableState, VERSIONS};
use model::scan::column_bytes;
use model::write::{Keys, WriteColumn};
use storage::wal::RECORD_PAYLOAD_BYTES_MAX;

/// The maximum bytes of rows in one entry, unless a single row is larger.
const ROW_BYTES_MAX: usize = RECORD_PAYLOAD_BYTES_MAX / 4;

/// The size above which one replicated row is split by columns across several log entries. A row can grow that large
/// only through partial updates, so rows of plain tables are never split.
const SINGLE_ROW_BYTES_MAX: usize = RECORD_PAYLOAD_BYTES_MAX - 1024;

/// Splits a batch of replicated changes (`page` and its `rows`) into parts that each fit in one log entry. Nearly
/// always the whole batch fits.
pub(super) fn split_page(mut page: Page, rows: Vec<Chunk>) -> Vec<(Page, Vec<Chunk>)> {
    if rows.iter().map(chunk_bytes).sum::<usize>() <= ROW_BYTES_MAX {
        return vec![(page, rows)];
    }

    let tables = std::mem::take(&mut page.tables);
    let deletes = std::mem::take(&mut page.deletes);
    let end = page.end.take();
    let plain = std::mem::take(&mut page.plain);
    // Each entry with rows or deletes must also carry the last DROP of their tables.
    let drops = tables.iter().filter(|table| table.dropped > 0);
    let drops: Vec<TableState> = drops.map(|table| TableState { live: None, ..table.clone() }).collect();

    let mut entries = vec![(Page { tables, ..page.clone() }, Vec::new())];
    for rows in group_chunks(rows.into_iter().flat_map(split_chunk)) {
        let names: BTreeSet<&str> = rows.iter().flat_map(|chunk| &chunk.targets).map(target_name).collect();
        let tables = drops.iter().filter(|table| names.contains(table.name.as_str())).cloned().collect();
        let plain = rows.iter().map(|chunk| chunk.suid).filter(|suid| plain.contains(suid)).collect();
        entries.push((Page { tables, plain, ..page.clone() }, rows));
    }
    entries.push((Page { tables: drops, deletes, end, ..page }, Vec::new()));
    entries
}

fn target_name(target: &Target) -> &str {
    match target {
        Target::Create(table) => &table.name,
        Target::Existing { .. } => "",
    }
}

fn chunk_bytes(chunk: &Chunk) -> usize {
    let cells: usize = chunk.columns.iter().map(|column| column_bytes(&column.values)).sum();
    let names: usize = chunk.targets.iter().map(|target| 16 + target_name(target).len()).sum();
    cells + names + chunk.keys.len() * 12
}

/// Groups chunks into as few entries as possible, keeping their order.
fn group_chunks(chunks: impl Iterator<Item = Chunk>) -> Vec<Vec<Chunk>> {
    let mut groups: Vec<Vec<Chunk>> = Vec::new();
    let mut bytes = 0;
    for chunk in chunks {
        let added_bytes = chunk_bytes(&chunk);
        match groups.last_mut().filter(|_| bytes + added_bytes <= ROW_BYTES_MAX) {
            Some(group) => {
                bytes += added_bytes;
                group.push(chunk);
            }
            None => {
                bytes = added_bytes;
                groups.push(vec![chunk]);
            }
        }
    }
    groups
}

/// Halves a chunk repeatedly until each part fits in an entry.
fn split_chunk(chunk: Chunk) -> Vec<Chunk> {
    match &chunk.keys {
        Keys::Given(keys) if chunk_bytes(&chunk) > ROW_BYTES_MAX => match keys.len() {
            0 | 1 if chunk_bytes(&chunk) <= SINGLE_ROW_BYTES_MAX => vec![chunk],
            0 | 1 => split_row(&chunk),
            rows => {
                let halves = [0..rows / 2, rows / 2..rows].map(|half| slice_chunk(&chunk, keys, half));
                halves.into_iter().flat_map(split_chunk).collect()
            }
        },
        _ => vec![chunk],
    }
}

fn slice_chunk(chunk: &Chunk, keys: &[i64], rows: std::ops::Range<usize>) -> Chunk {
    let ordinals = chunk.ordinals.get(rows.clone()).unwrap_or_default();
    let first = ordinals.iter().copied().min().unwrap_or(0);
    let last = ordinals.iter().copied().max().unwrap_or(0);
    let slice = |column: &WriteColumn| WriteColumn {
        values: column.values.slice(rows.start, rows.len()),
        absent: column.absent.as_ref().map(|absent| absent.slice(rows.start, rows.len())),
        ..*column
    };
    Chunk {
        targets: chunk.targets[first as usize..=last as usize].to_vec(),
        ordinals: ordinals.iter().map(|ordinal| ordinal - first).collect(),
        keys: Keys::Given(keys[rows.clone()].to_vec()),
        columns: chunk.columns.iter().map(slice).collect(),
        ..*chunk
    }
}

/// Splits a chunk of a single row by columns.
fn split_row(chunk: &Chunk) -> Vec<Chunk> {
    let is_shared = |column: &WriteColumn| [VERSIONS, model::ColumnId::SECOND_KEY].contains(&column.id);
    let (shared, columns): (Vec<_>, Vec<_>) = chunk.columns.iter().cloned().partition(is_shared);
    let mut parts: Vec<Chunk> = Vec::new();
    let mut bytes = 0;
    for column in columns {
        let added_bytes = column_bytes(&column.values);
        if parts.is_empty() || bytes + added_bytes > ROW_BYTES_MAX {
            parts.push(Chunk { columns: shared.clone(), ..chunk.clone() });
            bytes = 0;
        }
        bytes += added_bytes;
        parts.last_mut().expect("the first column starts a part").columns.push(column);
    }
    parts
}
