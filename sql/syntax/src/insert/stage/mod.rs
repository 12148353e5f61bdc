//! Collects the rows of a statement in columns until the statement ends. Both paths of INSERT and COPY use this code,
//! so they accept and reject the same rows.
//!
//! A [`RowTarget`] describes what each value of a row is for. To add a row, call [`RowStage::begin_row`], then
//! [`RowStage::put`] for each value, then [`RowStage::end_row`]. After a row is rejected, call
//! [`RowStage::undo_row`] before using the stage again.

mod current_row;
mod slots;

use std::hash::BuildHasher;
use std::sync::Arc;

use model::error::Subject;
use model::fast_hash::{FastHashState, FastMap};
use model::schema::{Column, Relation, RelationKind, Table};
use model::write::{Keys, RowBatch, TableRef, WriteColumn};
use model::{ColumnId, DataType, DatabaseId, Precision, Result, Suid, TimeRange, Value, error};

use super::key_range::check_key;
use super::{InputLosses, InsertBatch, ResolvedTable};
use crate::charset::check_utf8;
use crate::literal::{ColumnBuilder, Literal, LiteralContext, LiteralRules, is_in_1970, read_excess_nanos};
use crate::statement::{ColumnName, TableName};

/// The maximum number of rows for which memory is allocated in advance.
const RESERVED_ROWS_MAX: usize = 16_384;
/// The approximate memory that a staged table uses besides its name, in bytes.
const TABLE_BYTES: usize = 96;
/// The maximum length of a table name in bytes, as in TDengine.
const TABLE_NAME_BYTES_MAX: usize = 192;

/// The target of one value of an inserted row: the timestamp, a column, a tag or the table name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slot {
    /// The timestamp key of a time series.
    Key,
    /// A column, by its index in the relation.
    Column(usize),
    /// A tag, by its index in the relation.
    Tag(usize),
    /// The name of the child table.
    TableName,
}

/// The destination of the rows of one VALUES clause or COPY: the table, and the column that each value fills.
#[derive(Clone, Debug)]
pub struct RowTarget {
    /// The index in `RowStage::relations` of the buffer that receives the rows.
    relation: usize,
    /// The destination table, as an index into `StagedRows::tables`. `None` if each row names its table in `tbname`.
    table: Option<u32>,
    /// The destination of each value in a row.
    pub slots: Vec<Slot>,
    /// A NOT NULL column without a default that the statement omits. If there is one, every row is rejected.
    missing_not_null: Option<String>,
    /// Whether a column list was given.
    pub has_column_list: bool,
}

/// A buffer that collects all rows of one statement, grouped by relation.
pub struct RowStage {
    relations: Vec<StagedRows>,
    /// Maps a relation's ID to the index of its buffered rows in `relations`.
    positions: FastMap<Suid, usize>,
    /// The time zone, current time and date order used to parse timestamp literals.
    pub context: LiteralContext,
    /// Whether a missing child table is an error unless the row has tags, as in COPY.
    pub needs_tags: bool,
}

/// The rows that an INSERT or COPY has buffered for one table or super table.
struct StagedRows {
    database: DatabaseId,
    relation: Arc<Relation>,
    precision: Precision,
    keep: TimeRange,
    rules: LiteralRules,
    tables: Vec<TableRef>,
    by_name: TableNameIndex,
    ordinals: Vec<u32>,
    keys: Vec<i64>,
    rows: usize,
    /// The estimated number of rows. Columns are preallocated to this size, because growing them copies their data.
    expected_rows: usize,
    columns: Vec<Option<ColumnBuilder>>,
    /// A scratch builder that converts the timestamp key of the current row.
    key: ColumnBuilder,
    tags: Vec<ColumnBuilder>,
    /// Whether the current row has a value for any tag.
    has_tags: bool,
    name: RowTable,
    /// The last timestamp string parsed, and its value. Adjacent rows often repeat it, and then skip the parsing.
    last_time: (String, i64),
    /// The previous row's index into `tables`. It predicts the next row's table, as tables tend to repeat in order.
    last_table: u32,
    /// Whether a [`RowTarget`] holds an index into `tables`. If so, `tables` must be kept when the rows are taken out.
    keeps_tables: bool,
    /// The approximate memory used by the table names, in bytes.
    table_bytes: usize,
    losses: InputLosses,
}

/// The table that the current row has specified through `tbname`.
#[derive(Clone, Copy)]
enum RowTable {
    Missing,
    /// A table that already has staged rows.
    Existing(u32),
    /// A table for which this is the first staged row.
    New(u32),
}

/// A hash index from table names to indices in [`StagedRows::tables`]. It does not store the names, whereas a map would
/// need a second copy of each.
#[derive(Default)]
struct TableNameIndex {
    /// The hash slots, each holding a table's index plus 1, or 0 if empty. Their number is a power of two, and at least
    /// half are empty.
    slots: Vec<u32>,
    /// The hash of each table's name.
    hashes: Vec<u32>,
    state: FastHashState,
}

impl TableNameIndex {
    fn hash(&self, name: &str) -> u32 {
        (self.state.hash_one(name) >> 32) as u32
    }

    /// Looks up a table's index by the hash of its name. `has_name` checks each candidate, to rule out collisions.
    fn find(&self, hash: u32, has_name: impl Fn(u32) -> bool) -> Option<u32> {
        let mask = self.slots.len().checked_sub(1)?;
        let mut at = hash as usize & mask;
        loop {
            let ordinal = self.slots[at].checked_sub(1)?;
            if self.hashes[ordinal as usize] == hash && has_name(ordinal) {
                return Some(ordinal);
            }
            at = (at + 1) & mask;
        }
    }

    /// Indexes a new table by the hash of its name. Tables are numbered in the order of these calls.
    fn push(&mut self, hash: u32) {
        self.hashes.push(hash);
        if self.hashes.len() * 2 > self.slots.len() {
            self.slots = vec![0; (self.hashes.len() * 4).next_power_of_two()];
            (0..self.hashes.len()).for_each(|ordinal| self.insert_slot(ordinal));
        } else {
            self.insert_slot(self.hashes.len() - 1);
        }
    }

    fn insert_slot(&mut self, ordinal: usize) {
        let mask = self.slots.len() - 1;
        let mut at = self.hashes[ordinal] as usize & mask;
        while self.slots[at] != 0 {
            at = (at + 1) & mask;
        }
        self.slots[at] = ordinal as u32 + 1;
    }
}

impl StagedRows {
    fn new(resolved: &ResolvedTable, relation: &Arc<Relation>) -> Self {
        let precision = resolved.precision;
        Self {
            database: resolved.database,
            relation: relation.clone(),
            precision,
            keep: resolved.keep,
            rules: resolved.rules,
            tables: Vec::new(),
            by_name: TableNameIndex::default(),
            ordinals: Vec::new(),
            keys: Vec::new(),
            rows: 0,
            expected_rows: 0,
            columns: relation.columns.iter().map(|_| None).collect(),
            key: ColumnBuilder::for_key(precision),
            tags: relation.tags.iter().map(|tag| ColumnBuilder::new(tag.data_type, precision)).collect(),
            has_tags: false,
            name: RowTable::Missing,
            last_time: (String::new(), 0),
            last_table: 0,
            keeps_tables: false,
            table_bytes: 0,
            losses: InputLosses::default(),
        }
    }

    /// Finds the index of table `name` without hashing, by trying only the previous row's table and its successor in
    /// `tables`. Returns `None` if neither has that name.
    fn predict_table(&self, name: &[u8]) -> Option<u32> {
        let next = if self.last_table as usize + 1 < self.tables.len() { self.last_table + 1 } else { 0 };
        // Similar names tend to differ at the end, so compare the last byte first.
        let is_same = |known: &[u8]| known.last() == name.last() && known == name;
        let has_name =
            |ordinal: &u32| self.tables.get(*ordinal as usize).is_some_and(|table| is_same(table.name.as_bytes()));
        [next, self.last_table].into_iter().find(has_name)
    }

    /// Finds or adds the table with this name. Returns its index and whether it was added.
    fn intern_table(&mut self, name: &str) -> (u32, bool) {
        if let Some(ordinal) = self.predict_table(name.as_bytes()) {
            return (ordinal, false);
        }

        let has_name = |ordinal: u32| self.tables.get(ordinal as usize).is_some_and(|table| table.name == name);
        let hash = self.by_name.hash(name);
        if let Some(ordinal) = self.by_name.find(hash, has_name) {
            return (ordinal, false);
        }

        self.by_name.push(hash);
        if self.tables.len() == self.tables.capacity() {
            // Grow aggressively, since many tables suggest that more will follow. Unused capacity is cheap, but moving
            // the entries is not.
            self.tables.reserve_exact(7 * self.tables.len() + 1);
        }
        self.table_bytes += TABLE_BYTES + name.len();
        self.tables.push(TableRef { name: name.into(), create: None });
        (self.tables.len() as u32 - 1, true)
    }

    /// Sets the table of the current row.
    fn put_name(&mut self, name: &str) {
        self.name = match self.intern_table(name) {
            (ordinal, true) => RowTable::New(ordinal),
            (ordinal, false) => RowTable::Existing(ordinal),
        };
    }

    /// Adds the value at the start of `text` to the current row, if it is a short number, the previous timestamp or a
    /// table name, and `,` or `)` follows. Returns its length in bytes, or `None` if it needs full parsing.
    fn push_plain(&mut self, slot: Slot, text: &str) -> Option<usize> {
        const ENDS: [u8; 2] = *b",)";
        match (slot, text.as_bytes().first()?) {
            (Slot::Column(index), b'0'..=b'9' | b'-') => {
                let row = self.rows;
                let text = text.as_bytes();
                let known = self.columns[index].as_mut().and_then(|builder| builder.push_short_bigint(row, text, ENDS));
                known.or_else(|| self.builder(index).push_number(text, ENDS))
            }
            (Slot::Key, b'0'..=b'9' | b'-') => self.push_tick(text.as_bytes(), ENDS),
            (Slot::Key, b'\'') => self.push_same_time(text.as_bytes()),
            (Slot::TableName, b'\'') => {
                let body = &text[1..];
                let within = &body.as_bytes()[..body.len().min(TABLE_NAME_BYTES_MAX + 1)];
                let length = memchr::memchr(b'\'', within)?;
                let name = Some(&body[..length]).filter(|name| is_table_name(name))?;
                matches!(body.as_bytes().get(length + 1), Some(b',' | b')')).then(|| self.put_name(name))?;
                Some(length + 2)
            }
            _ => None,
        }
    }

    /// Consumes an integer timestamp key at the start of `text`, if it is within the allowed range and one of the
    /// delimiters `ends` follows it. Returns its length in bytes.
    fn push_tick(&mut self, text: &[u8], ends: [u8; 2]) -> Option<usize> {
        let (number, length) = crate::literal::leading_integer(text)?;
        let tick = number.checked_mul(self.precision.ticks_per_number())?;
        let is_delimited = text.get(length).is_some_and(|byte| ends.contains(byte));
        if !is_delimited || is_in_1970(tick, self.precision) || check_key(tick, self.precision, self.keep).is_err() {
            return None;
        }
        self.keys.push(tick);
        Some(length)
    }

    /// Reuses the last parsed timestamp for the current row if `text` starts with the same string literal. Returns the
    /// literal's length in bytes, including the quotes, or `None` if it differs.
    fn push_same_time(&mut self, text: &[u8]) -> Option<usize> {
        let (last, tick) = &self.last_time;
        let behind = text.strip_prefix(b"'")?.strip_prefix(last.as_bytes())?;
        if last.is_empty() || !matches!(behind, [b'\'', b',' | b')', ..]) {
            return None;
        }
        self.keys.push(*tick);
        Some(last.len() + 2)
    }

    /// Converts a row's timestamp literal to an integer in the database's precision. Returns `None` if it is NULL.
    fn key_ticks(&mut self, literal: Literal<'_>, reading: &LiteralContext) -> Result<Option<i64>> {
        match literal {
            Literal::Text(text) if !text.is_empty() && text == self.last_time.0 => return Ok(Some(self.last_time.1)),
            Literal::Binary(bytes) => return crate::literal::binary_timestamp(bytes, self.precision).map(Some),
            _ => {}
        }

        self.key.clear();
        self.rules.append(&mut self.key, literal, reading)?;
        let tick = self.key.integer(0);
        // A time that loses digits is not reused, because each of its rows must record them.
        if let (Literal::Text(text), Some(tick)) = (literal, tick)
            && read_excess_nanos(literal, self.precision) == 0
        {
            text.clone_into(&mut self.last_time.0);
            self.last_time.1 = tick;
        }
        Ok(tick)
    }

    /// Returns the builder of a column, ready to receive the value of the current row.
    fn builder(&mut self, index: usize) -> &mut ColumnBuilder {
        self.builder_at(index, self.rows)
    }

    /// Returns the builder of column `index`, padded so that its next value goes to `row`. Padded rows omit the column.
    fn builder_at(&mut self, index: usize, row: usize) -> &mut ColumnBuilder {
        let data_type = self.relation.columns[index].data_type;
        let precision = self.precision;
        let expected = self.expected_rows;
        let new = || ColumnBuilder::new(data_type, precision).with_capacity(expected);
        let builder = self.columns[index].get_or_insert_with(new);
        builder.pad_absent(row);
        builder
    }
}

impl RowStage {
    /// Creates an empty row buffer for one statement.
    #[must_use]
    pub fn new(reading: LiteralContext) -> Self {
        Self { relations: Vec::new(), positions: FastMap::default(), context: reading, needs_tags: false }
    }

    /// Registers the table `resolved` as a destination, and returns the handle for adding rows to it. If `child` is
    /// given, `resolved` is a super table, and the rows go to the child table with that name and those tags.
    ///
    /// # Errors
    ///
    /// 42703 or 42701 for an invalid column list, and 42809 for a super table without `tbname`. The errors have
    /// positions.
    pub fn add_target(
        &mut self,
        table: &TableName,
        resolved: &ResolvedTable,
        child: Option<(&str, Vec<(ColumnId, Value)>)>,
        columns: Option<&[ColumnName]>,
    ) -> Result<RowTarget> {
        // The name is `None` if the rows go to a super table, and each names its own child table.
        let (relation, name) = match (&resolved.table, &child) {
            (Table::Relation(relation), Some((name, _))) => (relation, Some((*name).to_owned())),
            (Table::Relation(relation), None) if relation.kind == RelationKind::Super => (relation, None),
            (Table::Relation(relation), None) => (relation, Some(relation.series().to_owned())),
            (Table::Child(child), _) => (&child.parent, Some(child.name.clone())),
        };
        let tags_suffice = !resolved.rules.is_lenient && !self.needs_tags;
        let slots = slots::map_slots(relation, columns, name.is_none(), tags_suffice, table)?;

        // All targets of one relation share a buffer.
        let relation_index = *self.positions.entry(relation.suid).or_insert_with(|| {
            self.relations.push(StagedRows::new(resolved, relation));
            self.relations.len() - 1
        });
        let rows = &mut self.relations[relation_index];
        rows.keeps_tables |= name.is_some();

        // The first USING clause for a child table supplies its tags. Those of later ones are compared with them.
        let ordinal = name
            .map(|name| -> Result<u32> {
                let ordinal = rows.intern_table(&name).0;
                let table = &mut rows.tables[ordinal as usize];
                match (&table.create, child) {
                    (None, child) => table.create = child.map(|(_, tags)| tags),
                    (Some(first), Some((_, tags))) => rows.losses.compare_tags(&name, first, &tags, &self.context)?,
                    (Some(_), None) => {}
                }
                Ok(ordinal)
            })
            .transpose()?;

        // An omitted NOT NULL column is only noted here. `end_row` reports it for each row.
        let is_given = |index: usize, column: &Column| {
            slots.contains(&Slot::Column(index)) || (column.id == ColumnId::KEY && slots.contains(&Slot::Key))
        };
        let is_missing = |(index, column): (usize, &Column)| {
            let is_key = relation.is_time_series() && column.id == ColumnId::KEY;
            (is_key || (!column.nullable && !super::has_default(relation, column))) && !is_given(index, column)
        };
        let missing = relation.columns.iter().enumerate().find(|pair| is_missing(*pair));
        let missing = missing.map(|(_, column)| column.name.clone());

        Ok(RowTarget {
            relation: relation_index,
            table: ordinal,
            slots,
            missing_not_null: missing,
            has_column_list: columns.is_some(),
        })
    }

    /// Returns the definition of the table, or super table, that receives the rows of `target`.
    pub fn relation(&self, target: &RowTarget) -> &Arc<Relation> {
        &self.relations[target.relation].relation
    }

    /// Returns the timestamp precision of the database that receives the rows of `target`.
    pub fn precision(&self, target: &RowTarget) -> Precision {
        self.relations[target.relation].precision
    }

    /// Returns which of TDengine's additional literal formats are accepted in the rows of `target`.
    pub(super) fn rules(&self, target: &RowTarget) -> LiteralRules {
        self.relations[target.relation].rules
    }

    /// Returns the column or tag that `slot` fills, or `None` if the slot holds the child table's name.
    pub fn column(&self, target: &RowTarget, slot: Slot) -> Option<&Column> {
        let relation = self.relation(target);
        match slot {
            Slot::Key => relation.columns.first(),
            Slot::Column(index) => relation.columns.get(index),
            Slot::Tag(index) => relation.tags.get(index),
            Slot::TableName => None,
        }
    }

    /// Returns the data type of the values for `slot`, or `None` if the slot holds the child table's name.
    pub fn data_type(&self, target: &RowTarget, slot: Slot) -> Option<DataType> {
        self.column(target, slot).map(|column| column.data_type)
    }

    /// Preallocates memory for about `rows` rows. Does nothing if the statement writes to several relations, because
    /// each one's share of the rows is unknown.
    pub fn reserve_rows(&mut self, target: &RowTarget, rows: usize) {
        if let ([staged], 0) = (&mut self.relations[..], target.relation) {
            staged.expected_rows = rows.min(RESERVED_ROWS_MAX);
            staged.keys.reserve(staged.expected_rows);
            staged.ordinals.reserve(staged.expected_rows);
        }
    }

    /// Starts a row.
    pub fn begin_row(&mut self, target: &RowTarget) {
        let rows = &mut self.relations[target.relation];
        rows.name = RowTable::Missing;
        if std::mem::take(&mut rows.has_tags) {
            rows.tags.iter_mut().for_each(ColumnBuilder::clear);
        }
    }

    /// Adds the number at the start of `text` to the current row, if it is short, `slot` is a numeric column or the
    /// key, and one of the delimiters `ends` follows. Returns its length in bytes, or `None` if nothing was added.
    pub fn put_number(&mut self, target: &RowTarget, slot: Slot, text: &[u8], ends: [u8; 2]) -> Option<usize> {
        let rows = &mut self.relations[target.relation];
        match slot {
            Slot::Column(index) => rows.builder(index).push_number(text, ends),
            Slot::Key => rows.push_tick(text, ends),
            Slot::Tag(_) | Slot::TableName => None,
        }
    }

    /// Adds values from the start of `text` to the current row, which already has `from` values. Handles only short
    /// numbers, repeated timestamps and table names, and stops at anything else. Returns the number of values added,
    /// and the byte offset of the comma or parenthesis after the last one.
    pub fn put_plain(&mut self, target: &RowTarget, from: usize, text: &str) -> (usize, usize) {
        let rows = &mut self.relations[target.relation];
        let mut count = 0;
        let mut end = 0;
        let mut at = 0;
        for slot in target.slots.get(from..).unwrap_or_default() {
            let Some(length) = rows.push_plain(*slot, &text[at..]) else { break };
            count += 1;
            end = at + length;
            if text.as_bytes().get(end) != Some(&b',') {
                break;
            }
            at = end + 1;
        }
        (count, end)
    }

    /// Adds one value in PostgreSQL's binary format to the current row.
    ///
    /// # Errors
    ///
    /// The same as for [`Self::put`].
    pub fn put_binary(&mut self, target: &RowTarget, slot: Slot, bytes: &[u8]) -> Result<()> {
        let rows = &mut self.relations[target.relation];
        if slot == Slot::TableName
            && let Some(known) = rows.predict_table(bytes)
        {
            rows.name = RowTable::Existing(known);
            return Ok(());
        }
        self.put(target, slot, Literal::Binary(bytes))
    }

    /// Returns the size of a slot's values in PostgreSQL's binary format, if the slot is a numeric column whose values
    /// are stored without conversion.
    pub fn binary_width(&self, target: &RowTarget, slot: Slot) -> Option<usize> {
        let column = self.column(target, slot).filter(|_| matches!(slot, Slot::Column(_)))?;
        ColumnBuilder::binary_width(column.data_type)
    }

    /// Fills one column of the last `starts.len()` rows from binary data. Each row's value is at byte `start + offset`
    /// of `data`. The slot must have a [`RowStage::binary_width`].
    pub fn put_binary_column(&mut self, target: &RowTarget, slot: Slot, data: &[u8], starts: &[usize], offset: usize) {
        let Slot::Column(index) = slot else { return };
        let rows = &mut self.relations[target.relation];
        if let Some(first) = rows.rows.checked_sub(starts.len()).filter(|_| !starts.is_empty()) {
            rows.builder_at(index, first).extend_binary(data, starts, offset);
        }
    }

    /// Adds one value to the current row.
    ///
    /// # Errors
    ///
    /// The same as for [`ColumnBuilder::append`]. Also 23502 for NULL in a NOT NULL column, and 22008 for a timestamp
    /// outside the retention period (KEEP).
    pub fn put(&mut self, target: &RowTarget, slot: Slot, literal: Literal<'_>) -> Result<()> {
        let rows = &mut self.relations[target.relation];
        let is_null = matches!(literal, Literal::Null | Literal::Value(Value::Null));
        let is_absent = matches!(literal, Literal::Absent);
        let rules = rows.rules;

        match slot {
            Slot::Key => {
                if is_null || is_absent {
                    return Err(not_null_violation(&rows.relation.columns[0].name, &rows.relation.name));
                }
                let Some(tick) = rows.key_ticks(literal, &self.context)? else {
                    return Err(not_null_violation(&rows.relation.columns[0].name, &rows.relation.name));
                };
                check_key(tick, rows.precision, rows.keep)?;
                if self.context.checks_times {
                    rows.losses.add_excess(rows.keys.len(), read_excess_nanos(literal, rows.precision));
                }
                rows.keys.push(tick);
            }
            Slot::Column(index) => {
                let column = &rows.relation.columns[index];
                // An absent value is replaced with the column's default later.
                let is_missing = is_null || is_absent && !super::has_default(&rows.relation, column);
                if !column.nullable && (is_missing || rules.is_null_text(literal, column.data_type)) {
                    return Err(not_null_violation(&column.name, &rows.relation.name));
                }
                rules.append(rows.builder(index), literal, &self.context)?;
            }
            Slot::Tag(index) => {
                rows.has_tags = true;
                rules.append(&mut rows.tags[index], literal, &self.context)?;
            }
            Slot::TableName => rows.put_name(table_name(literal, &rows.relation.name)?),
        }
        Ok(())
    }

    /// Ends the current row.
    ///
    /// # Errors
    ///
    /// 23502 if the row has no value for a NOT NULL column.
    pub fn end_row(&mut self, target: &RowTarget) -> Result<()> {
        if target.table.is_none() && matches!(self.relations[target.relation].name, RowTable::Missing) {
            self.put_name_from_tags(target);
        }

        let rows = &mut self.relations[target.relation];
        if let Some(column) = &target.missing_not_null {
            return Err(not_null_violation(column, &rows.relation.name));
        }

        // The first row of a child table supplies its tags. Those of later rows are compared with them.
        let ordinal = match (target.table, rows.name) {
            (Some(ordinal), _) => ordinal,
            (None, RowTable::Existing(ordinal)) => rows.compare_row_tags(ordinal, &self.context).map(|()| ordinal)?,
            (None, RowTable::New(ordinal)) => {
                rows.tables[ordinal as usize].create = (rows.has_tags || !self.needs_tags).then(|| rows.row_tags());
                ordinal
            }
            (None, RowTable::Missing) => return Err(not_null_violation("tbname", &rows.relation.name)),
        };

        rows.last_table = ordinal;
        rows.ordinals.push(ordinal);
        rows.rows += 1;
        Ok(())
    }

    /// Returns the approximate memory used by the staged rows, in bytes.
    pub fn bytes(&self) -> usize {
        let staged_bytes = |rows: &StagedRows| {
            let columns: usize = rows.columns.iter().flatten().map(ColumnBuilder::bytes).sum();
            columns + rows.rows * 12 + rows.table_bytes
        };
        self.relations.iter().map(staged_bytes).sum()
    }

    /// Returns the staged rows, with one batch for each relation that has any.
    pub fn finish(mut self) -> Vec<InsertBatch> {
        self.take()
    }

    /// Removes and returns the rows staged so far, like [`Self::finish`], but leaves the stage usable. Must not be
    /// called in the middle of a row.
    pub fn take(&mut self) -> Vec<InsertBatch> {
        self.relations.iter_mut().filter(|rows| rows.rows > 0).map(StagedRows::take).collect()
    }
}

impl StagedRows {
    fn take(&mut self) -> InsertBatch {
        let count = std::mem::take(&mut self.rows);
        // The next batch will probably have a similar size.
        self.expected_rows = count.min(RESERVED_ROWS_MAX);

        // A column that no row has given is left out. The others are padded to the last row.
        let builders = self.columns.iter_mut().map(Option::take);
        let columns = self.relation.columns.iter().zip(builders).filter_map(|(column, builder)| {
            let mut builder = builder?;
            builder.pad_absent(count);
            let data_type = builder.data_type();
            let (values, absent) = builder.finish();
            Some(WriteColumn { id: column.id, data_type, values, absent })
        });
        let columns = columns.collect();

        let keys = std::mem::take(&mut self.keys);
        let keys = if self.relation.is_time_series() { Keys::Given(keys) } else { Keys::Assigned(count) };

        let tables = if self.keeps_tables {
            self.tables.clone()
        } else {
            self.by_name = TableNameIndex::default();
            (self.last_table, self.table_bytes) = (0, 0);
            std::mem::take(&mut self.tables)
        };
        let ordinals = std::mem::take(&mut self.ordinals);
        let ordinals = if tables.len() > 1 { ordinals } else { Vec::new() };

        let suid = self.relation.suid;
        let version = self.relation.version;
        InsertBatch {
            database: self.database,
            losses: std::mem::take(&mut self.losses),
            rows: RowBatch { suid, version, tables, ordinals, keys, columns },
        }
    }
}

/// Returns PostgreSQL's error (23502) for a NULL in a NOT NULL column.
#[must_use]
pub fn not_null_violation(column: &str, relation: &str) -> model::Error {
    error!(
        NotNullViolation,
        "null value in column \"{column}\" of relation \"{relation}\" violates not-null constraint"
    )
    .with_subject(Subject {
        table: Some(relation.to_owned()),
        column: Some(column.to_owned()),
        ..Subject::default()
    })
}

fn table_name<'a>(literal: Literal<'a>, relation: &str) -> Result<&'a str> {
    let name = match literal {
        Literal::Text(name) => name,
        Literal::Value(Value::Text(name)) => name,
        Literal::Binary(bytes) => check_utf8(bytes)?,
        Literal::Null | Literal::Absent => return Err(not_null_violation("tbname", relation)),
        _ => return Err(error!(DatatypeMismatch, "tbname must be a string")),
    };
    if !is_table_name(name) {
        return Err(error!(InvalidName, "invalid table name \"{name}\"").with_hint(format!(
            "a table name must be 1 to {TABLE_NAME_BYTES_MAX} bytes long and must not start with a dot"
        )));
    }
    Ok(name)
}

fn is_table_name(name: &str) -> bool {
    (1..=TABLE_NAME_BYTES_MAX).contains(&name.len()) && !name.starts_with('.') && !name.contains('\0')
}
