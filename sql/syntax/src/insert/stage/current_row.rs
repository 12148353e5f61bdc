//! Inspects or discards the newest row.

use arrow::array::ArrayRef;
use model::schema::Column;
use model::{ColumnId, DataType, Value};

use super::{RowStage, RowTable, RowTarget, TableNameIndex};
use crate::literal::ticks_to_array;

impl RowStage {
    /// Sends the current row to the child table that line protocol would use for its tags.
    #[inline(never)]
    pub(super) fn put_name_from_tags(&mut self, target: &RowTarget) {
        let name = crate::insert::name_child_table(self.relation(target), self.current_tags(target));
        self.relations[target.relation].put_name(&name);
    }

    /// Returns the tags that the current row has specified, with their values.
    pub fn current_tags(&self, target: &RowTarget) -> impl Iterator<Item = (&Column, Value)> {
        let rows = &self.relations[target.relation];
        let given = rows.relation.tags.iter().zip(&rows.tags).filter(|(_, builder)| !builder.is_empty());
        given.map(|(tag, builder)| (tag, builder.value(0)))
    }

    /// Copies a value that the last complete row of a time series has given. `column` is an index in the relation.
    pub(crate) fn copy_last_value(&self, target: &RowTarget, column: usize) -> ArrayRef {
        let rows = &self.relations[target.relation];
        match &rows.columns[column] {
            Some(values) => values.copy_row(rows.rows - 1),
            None => ticks_to_array(vec![rows.keys[rows.rows - 1]], None, DataType::Timestamp.arrow(rows.precision)),
        }
    }

    /// Discards the current row, and its child table if no other row has named it. Must not be called after
    /// [`Self::end_row`] has accepted the row.
    pub fn undo_row(&mut self, target: &RowTarget) {
        let rows = &mut self.relations[target.relation];
        rows.keys.truncate(rows.rows);
        rows.columns.iter_mut().flatten().for_each(|column| column.truncate(rows.rows));
        if let RowTable::New(_) = std::mem::replace(&mut rows.name, RowTable::Missing)
            && let Some(table) = rows.tables.pop()
        {
            rows.table_bytes -= super::TABLE_BYTES + table.name.len();
            rows.by_name.pop();
        }
    }
}

impl TableNameIndex {
    /// Removes the newest table. Its slot can simply be emptied, because no other table was inserted past it.
    fn pop(&mut self) {
        let entry = self.hashes.len() as u32;
        let Some(hash) = self.hashes.pop() else { return };
        let mask = self.slots.len() - 1;
        let mut at = hash as usize & mask;
        while self.slots[at] != entry {
            at = (at + 1) & mask;
        }
        self.slots[at] = 0;
    }
}

impl super::StagedRows {
    /// Compares the tags of the current row with those that an earlier row gave its table.
    pub(super) fn compare_row_tags(
        &mut self,
        ordinal: u32,
        context: &crate::literal::LiteralContext,
    ) -> model::Result<()> {
        let table = &self.tables[ordinal as usize];
        if !self.has_tags || !context.checks_tags {
            return Ok(());
        }
        let first = table.create.as_deref().unwrap_or_default();
        let mut expected = first.iter();
        let mut given = self.relation.tags.iter().zip(&self.tags).filter(|(_, builder)| !builder.is_empty());
        if given.all(|(tag, builder)| {
            expected.next().is_some_and(|(id, value)| *id == tag.id && builder.has_value(0, value))
        }) {
            return Ok(());
        }
        let tags = self.row_tags();
        self.losses.compare_tags(&table.name, first, &tags, context)
    }

    /// Returns the tags of the current row that are not NULL.
    pub(super) fn row_tags(&self) -> Vec<(ColumnId, Value)> {
        let given =
            self.relation.tags.iter().zip(&self.tags).filter(|(_, builder)| self.has_tags && !builder.is_empty());
        given.map(|(tag, builder)| (tag.id, builder.value(0))).filter(|(_, value)| *value != Value::Null).collect()
    }
}
