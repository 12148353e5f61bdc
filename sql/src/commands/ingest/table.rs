//! The rows that one round of a schemaless write has for one table, and the draft of that table's schema.

use std::collections::BTreeSet;
use std::sync::Arc;

use model::fast_hash::FastMap;
use model::schema::{
    COLLECTOR_KEY, COLUMN_NAME_BYTES, COLUMNS_MAX, Column, Relation, RelationKind, TAGS_MAX, final_window,
};
use model::write::{Keys, RowBatch, TableRef, WriteColumn};
use model::{ColumnId, DataType, Error, Result, TimeRange, Value, fail};

use super::convert::Converter;
use syntax::insert::stage::not_null_violation;
use syntax::literal::{ColumnBuilder, Literal};
use syntax::points::Field;
use syntax::points::names::{abbreviate, describe_original, shorten};

/// The target of a field that a later one of the same name replaces. No field goes to the timestamp.
const NO_COLUMN: usize = 0;
/// The tag that a new table gets if its points have none, because a super table needs one. TDengine uses this name.
const PLACEHOLDER_TAG: &str = "_tag_null";
/// The approximate memory of one value in a column, not counting text.
const CELL_BYTES: usize = 8;

/// The numbers of columns and tags in a draft, to which it returns if a point is rejected.
#[derive(Clone, Copy)]
pub(super) struct Savepoint(usize, usize);

/// The staged rows of one table.
pub(super) struct TableStage {
    /// The table as the catalog has it, or `None` for a new one.
    pub(super) stored: Option<Arc<Relation>>,
    /// The table with the columns and tags that the rows need.
    pub(super) draft: Arc<Relation>,
    /// The reason why no column or tag may be added.
    pub(super) frozen: Option<Error>,
    /// The range of times that the table retains.
    pub(super) keep: TimeRange,
    /// The integer columns for whose floats a point was rejected.
    pub(super) narrow_columns: BTreeSet<ColumnId>,
    pub(super) children: Vec<TableRef>,
    /// The children whose names a tag has given. Unlike a derived name, such a name does not imply the tags.
    pub(super) named_children: BTreeSet<model::Name>,
    /// The series that were not cached, with the indexes of their children.
    pub(super) new_series: Vec<(u128, u32)>,
    ordinals: Vec<u32>,
    keys: Vec<i64>,
    /// The nanoseconds that were cut from the time of each child and key. It is empty until a time loses any.
    excess_nanos: FastMap<(u32, i64), i32>,
    /// The values of each column of the draft that any row has set.
    builders: Vec<Option<Box<ColumnBuilder>>>,
    builder_count: usize,
    /// The indexes of the columns by name. It is filled when a field is first out of order.
    by_name: FastMap<String, usize>,
    /// The indexes of the NOT NULL columns.
    required: Vec<usize>,
    /// The column of each field of the current point.
    targets: Vec<usize>,
}

impl TableStage {
    pub(super) fn new(name: &str, stored: Option<Arc<Relation>>, keep: TimeRange, frozen: Option<Error>) -> Self {
        let draft = stored.clone().unwrap_or_else(|| {
            let columns =
                vec![Column { nullable: false, ..Column::new(ColumnId::KEY, COLLECTOR_KEY, DataType::Timestamp) }];
            Arc::new(Relation {
                columns,
                next_column: ColumnId::KEY.next(),
                ..Relation::new(name, RelationKind::Super)
            })
        });
        Self {
            required: (1..draft.columns.len()).filter(|index| !draft.columns[*index].nullable).collect(),
            stored,
            draft,
            frozen,
            keep,
            children: Vec::new(),
            narrow_columns: BTreeSet::new(),
            named_children: BTreeSet::new(),
            new_series: Vec::new(),
            ordinals: Vec::new(),
            keys: Vec::new(),
            excess_nanos: FastMap::default(),
            builders: Vec::new(),
            builder_count: 0,
            by_name: FastMap::default(),
            targets: Vec::new(),
        }
    }

    pub(super) fn has_rows(&self) -> bool {
        !self.keys.is_empty()
    }

    /// Returns whether the draft must be committed before the rows are written.
    pub(super) fn is_changed(&self) -> bool {
        self.stored.as_ref().is_none_or(|stored| stored.next_column != self.draft.next_column)
    }

    pub(super) fn savepoint(&self) -> Savepoint {
        Savepoint(self.draft.columns.len(), self.draft.tags.len())
    }

    /// Removes the columns and tags that were added after the savepoint.
    pub(super) fn roll_back(&mut self, Savepoint(columns, tags): Savepoint) {
        let added = self.draft.columns.len() - columns + self.draft.tags.len() - tags;
        if added > 0 {
            let draft = Arc::make_mut(&mut self.draft);
            for column in draft.columns.split_off(columns) {
                self.by_name.remove(draft.sent_column_name(&column));
            }
            draft.tags.truncate(tags);
            draft.next_column.0 -= added as u16;
        }
    }

    /// Converts the tags of a series, and adds unknown ones to the draft.
    pub(super) fn bind_tags(&mut self, tags: &[(&str, &str)], converter: &Converter) -> Result<Vec<(ColumnId, Value)>> {
        if tags.is_empty() && self.draft.tags.is_empty() {
            self.add_tag(PLACEHOLDER_TAG)?;
        }
        let bind = |(name, text): &(&str, &str)| {
            let short_name = abbreviate(name);
            let position = self.draft.tags.iter().position(|tag| self.draft.sent_column_name(tag) == short_name);
            let index = position.map_or_else(|| self.add_tag(name), Ok)?;
            let tag = &self.draft.tags[index];
            Ok((tag.id, converter.convert_text(text, tag)?))
        };
        let mut values = tags.iter().map(bind).collect::<Result<Vec<_>>>()?;
        values.sort_unstable_by_key(|(id, _)| *id);
        Ok(values)
    }

    /// Finds or adds the column of each field, and converts the field to its type. Returns the memory that the row will
    /// take, including the gaps in all other columns and rows.
    pub(super) fn bind_fields(
        &mut self,
        fields: &mut [Field<'_>],
        converter: &Converter,
        as_double: bool,
    ) -> Result<usize> {
        self.targets.clear();
        let mut conflicts = Vec::new();
        let mut bytes = (self.builder_count + 2) * CELL_BYTES;
        let mut highest = 0;

        for field in fields.iter_mut() {
            // Fields mostly come in the order of the columns.
            let next = self.targets.last().map_or(1, |previous| previous + 1);
            let draft = &self.draft;
            let is_next = draft.columns.get(next).is_some_and(|column| draft.sent_column_name(column) == field.name);
            let index = if is_next { next } else { self.find_or_add_column(field, as_double)? };
            // If a point has a field twice, the later value wins.
            if index <= highest
                && let Some(earlier) = self.targets.iter_mut().find(|earlier| **earlier == index)
            {
                *earlier = NO_COLUMN;
            }

            let column = &self.draft.columns[index];
            if column.data_type != field.data_type {
                match converter.convert_field(field, column) {
                    Ok(value) => field.value = value,
                    // These are collected, so that all integer columns that need widening are found at once.
                    Err(error) if field.data_type.is_float() && column.data_type.is_integer() => {
                        conflicts.push((column.id, error))
                    }
                    Err(error) => return Err(error),
                }
            }

            // The first value of a column also pays for its gaps in the earlier rows.
            if let Value::Text(text) = &field.value {
                bytes += text.len();
            }
            if self.builders.get(index).is_none_or(Option::is_none) {
                bytes += size_of::<ColumnBuilder>() + self.keys.len() * CELL_BYTES;
            }
            highest = highest.max(index);
            self.targets.push(index);
        }

        let is_set = |index| {
            self.targets.iter().zip(&*fields).any(|(target, field)| target == index && field.value != Value::Null)
        };
        match self.required.iter().find(|index| !is_set(*index)) {
            Some(index) => Err(not_null_violation(&self.draft.columns[*index].name, &self.draft.name)),
            None => {
                self.narrow_columns.extend(conflicts.iter().map(|(id, _)| id));
                conflicts.into_iter().next().map_or(Ok(bytes), |(_, error)| Err(error))
            }
        }
    }

    fn find_or_add_column(&mut self, field: &Field<'_>, as_double: bool) -> Result<usize> {
        if self.by_name.is_empty() {
            let names = self.draft.columns.iter().map(|column| self.draft.sent_column_name(column).to_owned());
            self.by_name.extend(names.zip(0..).skip(1));
        }
        if let Some(index) = self.by_name.get(&*abbreviate(&field.name)) {
            return Ok(*index);
        }
        let data_type = if as_double && field.data_type.is_integer() { DataType::Double } else { field.data_type };
        let column = self.allocate_column(&field.name, "_field", data_type)?;
        let index = self.draft.columns.len();
        self.by_name.insert(self.draft.sent_column_name(&column).to_owned(), index);
        Arc::make_mut(&mut self.draft).columns.push(column);
        Ok(index)
    }

    fn add_tag(&mut self, name: &str) -> Result<usize> {
        if self.draft.tags.len() >= TAGS_MAX && self.draft.columns[0].name != COLLECTOR_KEY {
            fail!(TooManyColumns, "table \"{}\" cannot have more than {TAGS_MAX} tags", self.draft.name);
        }
        let tag = self.allocate_column(name, "_tag", DataType::Text)?;
        Arc::make_mut(&mut self.draft).tags.push(tag);
        Ok(self.draft.tags.len() - 1)
    }

    /// Defines a new column or tag. Its name gets `suffix` if it is taken.
    fn allocate_column(&mut self, name: &str, suffix: &str, data_type: DataType) -> Result<Column> {
        let Relation { name: table, columns, tags, next_column: id, .. } = &*self.draft;
        if name.is_empty() {
            fail!(InvalidName, "the name of a field or tag is empty");
        }
        if let Some(error) = &self.frozen {
            return Err(Error::new(error.state(), format!("cannot add \"{name}\" to table \"{table}\": {error}")));
        }
        if columns.len() + tags.len() >= COLUMNS_MAX || *id >= final_window::TAG {
            fail!(TooManyColumns, "table \"{table}\" cannot have more than {COLUMNS_MAX} columns and tags");
        }
        let is_free =
            |stored: &String| stored != "tbname" && columns.iter().chain(tags).all(|other| other.name != *stored);
        let mut candidates =
            (0..=COLUMNS_MAX).map(|count| shorten(&[name, &suffix.repeat(count)].concat(), COLUMN_NAME_BYTES));
        let stored = candidates.find(is_free).unwrap_or_default();
        let column = Column { comment: describe_original(name, &stored), ..Column::new(*id, stored, data_type) };
        Arc::make_mut(&mut self.draft).next_column = column.id.next();
        Ok(column)
    }

    /// Fails if a row would replace an earlier one only because `excess` nanoseconds were cut from its time.
    pub(super) fn check_distinct_time(&mut self, child: u32, key: i64, excess: i32) -> Result<()> {
        if self.excess_nanos.is_empty() {
            if excess == 0 || self.draft.second_key().is_some() {
                return Ok(());
            }
            self.excess_nanos.extend(self.ordinals.iter().zip(&self.keys).map(|(child, key)| ((*child, *key), 0)));
        }
        if *self.excess_nanos.entry((child, key)).or_insert(excess) != excess {
            return Err(syntax::insert::merged_times_error(&self.draft.name));
        }
        Ok(())
    }

    /// Appends the row whose fields were bound last.
    pub(super) fn push_row(&mut self, child: u32, key: i64, fields: &[Field<'_>], converter: &Converter) -> Result<()> {
        self.builders.resize_with(self.draft.columns.len(), || None);
        for (index, field) in self.targets.iter().zip(fields).filter(|(index, _)| **index != NO_COLUMN) {
            let builder = self.builders[*index].get_or_insert_with(|| {
                self.builder_count += 1;
                Box::new(ColumnBuilder::new(self.draft.columns[*index].data_type, converter.precision.stored_unit()))
            });
            builder.pad_absent(self.keys.len());
            builder.append(Literal::Value(&field.value), &converter.context)?;
        }
        self.keys.push(key);
        self.ordinals.push(child);
        Ok(())
    }

    /// Returns the rows. The draft must have been committed.
    pub(super) fn into_rows(self) -> RowBatch {
        let columns = self.draft.columns.iter().zip(self.builders).filter_map(|(column, builder)| {
            let mut builder = builder?;
            builder.pad_absent(self.keys.len());
            let (values, absent) = builder.finish();
            Some(WriteColumn { id: column.id, data_type: column.data_type, values, absent })
        });
        RowBatch {
            columns: columns.collect(),
            suid: self.draft.suid,
            version: self.draft.version,
            ordinals: if self.children.len() > 1 { self.ordinals } else { Vec::new() },
            tables: self.children,
            keys: Keys::Given(self.keys),
        }
    }
}
