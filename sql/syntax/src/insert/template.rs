//! Fast execution of a prepared INSERT … VALUES.
//!
//! A [`InsertTemplate`] is the analyzed statement. Each execution writes its values directly into the columns of an
//! [`InsertBuffer`] buffer, without using the AST. All executions in a transaction share that buffer, so a pipeline of
//! a thousand single-row INSERTs becomes one write. Errors and their positions are the same as for [`super::from_ast`].

use std::sync::Arc;

use arrow::array::ArrayRef;
use model::schema::Column;
use model::schema::Table;
use model::{Catalog, Result};
use sqlparser::ast::{Expr, SelectItem, UnaryOperator, Value as Sql};

use super::TableResolver;
use super::constants::clock_word;
use super::stage::{RowStage, RowTarget, Slot};
use super::{CellValue, InsertBatch, ResolvedTable};
use crate::charset::check_utf8;
use crate::literal::{Literal, LiteralContext};
use crate::statement::{ColumnName, Insert, InsertSource, TableName};

/// The size in bytes above which the buffered rows should be passed on for writing.
const BUFFER_BYTES_MAX: usize = 16 << 20;
/// The number of rows between two checks of the buffer's size.
const SIZE_CHECK_ROWS: usize = 1024;

/// A prepared INSERT into one table.
#[derive(Debug, PartialEq)]
pub struct InsertTemplate {
    /// The table.
    pub table: TableName,
    /// The values that are neither literals nor parameters. The caller evaluates them for each execution.
    pub expressions: Vec<SelectItem>,
    /// The RETURNING clause, and the alias by which it knows the table.
    returning: (Vec<SelectItem>, Option<String>),
    columns: Option<Vec<ColumnName>>,
    /// The super table, the tag list and the number of tags of USING. Rows then start with the name and the tags.
    using: Option<(TableName, Option<Vec<ColumnName>>, usize)>,
    rows: Vec<TemplateRow>,
    /// The number of values in each row.
    width: usize,
}

/// One VALUES row of a prepared INSERT, with its character position in the SQL text for error reports.
#[derive(Debug, PartialEq)]
struct TemplateRow {
    position: u32,
    items: Vec<TemplateItem>,
}

/// One value in a VALUES row of a prepared INSERT, with its character position in the SQL text for error reports.
#[derive(Debug, PartialEq)]
struct TemplateItem {
    position: u32,
    value: TemplateValue,
}

/// A value in a template: a parameter, an expression, a literal or the current time.
#[derive(Debug, PartialEq)]
enum TemplateValue {
    /// A parameter by its 0-based index, so `$1` is 0.
    Parameter(usize),
    /// An expression by its index.
    Computed(usize),
    Null,
    Bool(bool),
    Number(String),
    Text(String),
    /// `now` or `now()`.
    Now,
}

/// The value of a parameter, in a form that can be stored in its column.
pub enum BoundValue<'a> {
    /// The parameter is used as the client sent it.
    Literal(Literal<'a>),
    /// The client sent the parameter as a different type, and it was converted.
    Cell(CellValue),
}

impl InsertTemplate {
    /// Returns whether the statement gives values for the column `name`, which is at position `at` of its table.
    #[must_use]
    pub fn assigns(&self, at: usize, name: &str) -> bool {
        self.columns.as_ref().map_or(at < self.width, |listed| listed.iter().any(|column| column.name == name))
    }

    /// Builds the template of an INSERT. Returns `None` if the statement has literals or clauses that only the general
    /// path supports. The template only builds rows, so ON CONFLICT is left to the caller.
    pub fn from_insert(insert: &Insert) -> Option<Self> {
        let [target] = insert.targets.as_slice() else { return None };
        let (InsertSource::Values(values), None) = (&target.source, target.overriding) else { return None };
        let using = target.using.as_ref();
        let needs_general_path = using.is_some_and(|using| {
            using.ttl_days > 0
                || !using.comment.is_empty()
                || !insert.returning.is_empty()
                || !using.values.iter().all(super::is_literal)
        });
        if needs_general_path {
            return None;
        }

        // With USING, each row starts with the child table's name and tags, as in an INSERT into the super table.
        let name = crate::build::text(&target.table.name);
        let prefix: Vec<_> = using
            .iter()
            .flat_map(|using| {
                [(&name, &target.table.position)].into_iter().chain(using.values.iter().zip(&using.positions))
            })
            .collect();

        let width = prefix.len() + values.first()?.values.len();
        let mut rows = Vec::with_capacity(values.len());
        let mut expressions = Vec::new();
        for row in values {
            let items = prefix.iter().copied().chain(row.values.iter().zip(&row.positions));
            let items = items.map(|(expr, position)| {
                // The caller evaluates expressions. Any other unrecognized value leaves the statement to the general
                // path.
                let value = match TemplateValue::from_expr(expr) {
                    None if !super::is_literal(expr) => {
                        expressions.push(SelectItem::UnnamedExpr(expr.clone()));
                        TemplateValue::Computed(expressions.len() - 1)
                    }
                    value => value?,
                };
                Some(TemplateItem { position: *position, value })
            });
            let items = items.collect::<Option<Vec<TemplateItem>>>().filter(|items| items.len() == width)?;
            rows.push(TemplateRow { position: row.position, items });
        }

        let returning = (insert.returning.clone(), target.alias.clone());
        let using = using.map(|using| (using.stable.clone(), using.tags.clone(), using.values.len()));
        Some(Self {
            table: target.table.clone(),
            using,
            returning,
            columns: target.columns.clone(),
            expressions,
            rows,
            width,
        })
    }

    /// Returns the table whose columns the rows fill: the super table of USING, or else the written one.
    pub fn resolve_table<'r>(&self, resolver: &'r dyn TableResolver) -> Option<&'r ResolvedTable> {
        match &self.using {
            Some((stable, ..)) => super::tags::resolve_stable(resolver, &self.table, stable).ok(),
            None => resolver.resolve(&self.table),
        }
    }

    /// Returns the column list of the INSERT into a super table that is equivalent to one with USING.
    fn list_using_columns(&self, table: &ResolvedTable) -> Option<Vec<ColumnName>> {
        let ((_, tags, count), Table::Relation(relation)) = (self.using.as_ref()?, &table.table) else { return None };
        let to_name = |name: &str| ColumnName { name: name.to_owned(), position: 0 };
        let choose = |listed: &Option<Vec<ColumnName>>, columns: &[Column]| match listed {
            Some(listed) => listed
                .iter()
                .all(|entry| columns.iter().any(|column| column.name == entry.name))
                .then(|| listed.clone()),
            None => Some(columns.iter().map(|column| to_name(&column.name)).collect()),
        };
        let tags = choose(tags, &relation.tags).filter(|tags| tags.len() == *count)?;
        Some([vec![to_name("tbname")], tags, choose(&self.columns, &relation.columns)?].concat())
    }

    /// Returns the number of rows of one execution.
    pub fn count_rows(&self) -> usize {
        self.rows.len()
    }

    /// Returns PostgreSQL's command tag for one execution of this INSERT, such as `INSERT 0 3`.
    pub fn command_tag(&self) -> String {
        format!("INSERT 0 {}", self.rows.len())
    }
}

impl TemplateValue {
    fn from_expr(expr: &Expr) -> Option<Self> {
        match expr {
            Expr::Value(value) => Some(match &value.value {
                Sql::Null => Self::Null,
                Sql::Boolean(value) => Self::Bool(*value),
                Sql::Number(digits, _) => Self::Number(digits.clone()),
                Sql::SingleQuotedString(text) | Sql::DoubleQuotedString(text) => Self::Text(text.clone()),
                Sql::Placeholder(name) => {
                    Self::Parameter(name.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)?)
                }
                _ => return None,
            }),
            Expr::UnaryOp { op: op @ (UnaryOperator::Minus | UnaryOperator::Plus), expr } => {
                match Self::from_expr(expr)? {
                    Self::Number(digits) if !digits.starts_with(['-', '+']) => {
                        Some(Self::Number(format!("{}{digits}", if *op == UnaryOperator::Minus { '-' } else { '+' })))
                    }
                    _ => None,
                }
            }
            _ => (clock_word(expr)? == "now").then_some(Self::Now),
        }
    }
}

/// Collects the rows from many executions of prepared INSERTs, so that they can be written as one batch.
pub struct InsertBuffer {
    stage: RowStage,
    /// The catalog version from which the table definitions were taken. No rows may be added once the catalog changes,
    /// because the definitions may be outdated.
    catalog: Arc<Catalog>,
    targets: Vec<(Arc<InsertTemplate>, RowTarget)>,
    rows: usize,
    checked_rows: usize,
    /// Whether the buffer should be passed on for writing before more rows are added.
    large: bool,
    /// Whether a statement gives tags, which are checked only when the rows are written.
    pub has_tags: bool,
}

impl InsertBuffer {
    /// Creates an empty buffer for tables resolved in `catalog`.
    #[must_use]
    pub fn new(catalog: Arc<Catalog>, reading: LiteralContext) -> Self {
        Self {
            stage: RowStage::new(reading),
            catalog,
            targets: Vec::new(),
            rows: 0,
            checked_rows: 0,
            large: false,
            has_tags: false,
        }
    }

    /// Returns whether the buffer was created for this version of the catalog, so that rows may still be added.
    pub fn matches_catalog(&self, catalog: &Arc<Catalog>) -> bool {
        Arc::ptr_eq(&self.catalog, catalog)
    }

    /// Sets the time and the settings with which the following rows are read.
    pub fn set_context(&mut self, context: LiteralContext) {
        self.stage.context = context;
    }

    /// Returns the index that `add_template` assigned to this prepared INSERT, or `None` if it is not registered.
    pub fn find_template(&self, template: &Arc<InsertTemplate>) -> Option<usize> {
        self.targets.iter().position(|(known, _)| Arc::ptr_eq(known, template) || known == template)
    }

    /// Registers a prepared INSERT into `table`, and returns the index to pass to `append_rows`. Returns `None` if this
    /// buffer cannot handle the INSERT, so that it must run as an ordinary statement.
    pub fn add_template(&mut self, template: &Arc<InsertTemplate>, table: &ResolvedTable) -> Option<usize> {
        let listed = if template.using.is_some() { Some(template.list_using_columns(table)?) } else { None };
        let target = self
            .stage
            .add_target(&template.table, table, None, listed.as_deref().or(template.columns.as_deref()))
            .ok()?;
        self.has_tags |= target.slots.iter().any(|slot| matches!(slot, Slot::Tag(_)));

        let mut items = template.rows.iter().flat_map(|row| target.slots.iter().zip(&row.items));
        let needs_cast = items.any(|(slot, item)| item.value == TemplateValue::Now && *slot != Slot::Key);
        if needs_cast || target.slots.len() != template.width {
            return None;
        }
        self.targets.push((Arc::clone(template), target));
        Some(self.targets.len() - 1)
    }

    /// Buffers the rows of one execution of a prepared INSERT. `at` is the index returned by `add_template`, and
    /// `given` and `computed` supply the values of parameters and expressions. After an error, the transaction has
    /// failed and the buffer must not be used again.
    ///
    /// # Errors
    ///
    /// The same as for [`super::from_ast`], and any error from `given`.
    pub fn append_rows<'a>(
        &mut self,
        at: usize,
        given: &mut dyn FnMut(usize, &Column) -> Result<BoundValue<'a>>,
        computed: &dyn Fn(usize, &Column) -> Result<CellValue>,
    ) -> Result<()> {
        let Self { stage, targets, rows, .. } = self;
        let (template, target) = &targets[at];
        for row in &template.rows {
            stage.begin_row(target);
            for (slot, item) in target.slots.iter().zip(&row.items) {
                put_item(stage, target, *slot, &item.value, given, computed)
                    .map_err(|error| error.or_at(item.position))?;
            }
            stage.end_row(target).map_err(|error| error.or_at(row.position))?;
            *rows += 1;
        }
        Ok(())
    }

    /// Returns whether the buffer has grown large enough to be passed on for writing.
    pub fn is_large(&mut self) -> bool {
        if self.rows - self.checked_rows >= SIZE_CHECK_ROWS {
            self.checked_rows = self.rows;
            self.large |= self.stage.bytes() > BUFFER_BYTES_MAX;
        }
        self.large
    }

    /// Returns whether the template `at` has one row, with a value for each of these columns of its relation.
    pub fn gives_one_row(&self, at: usize, columns: &[usize]) -> bool {
        let (template, target) = &self.targets[at];
        let is_given = |column: &usize| {
            target.slots.contains(&Slot::Column(*column)) || *column == 0 && target.slots.contains(&Slot::Key)
        };
        template.rows.len() == 1 && columns.iter().all(is_given)
    }

    /// Copies a value of the row that the template `at` has just added to a time series.
    pub fn copy_last_value(&self, at: usize, column: usize) -> ArrayRef {
        self.stage.copy_last_value(&self.targets[at].1, column)
    }

    /// Removes and returns the buffered rows. The templates stay registered.
    pub fn take(&mut self) -> Vec<InsertBatch> {
        (self.rows, self.checked_rows, self.large) = (0, 0, false);
        self.stage.take()
    }
}

fn put_item<'a>(
    stage: &mut RowStage,
    target: &RowTarget,
    slot: Slot,
    value: &TemplateValue,
    given: &mut dyn FnMut(usize, &Column) -> Result<BoundValue<'a>>,
    computed: &dyn Fn(usize, &Column) -> Result<CellValue>,
) -> Result<()> {
    let literal = match value {
        TemplateValue::Parameter(at) => {
            let given = match stage.column(target, slot) {
                Some(column) => given(*at, column)?,
                None => given(*at, &super::tbname_column())?,
            };
            match given {
                BoundValue::Literal(literal) => literal,
                BoundValue::Cell(cell) => {
                    return super::general::with_cell_literal(&cell, |literal| stage.put(target, slot, literal));
                }
            }
        }
        TemplateValue::Computed(at) => {
            let cell = stage
                .column(target, slot)
                .map_or_else(|| computed(*at, &super::tbname_column()), |column| computed(*at, column))?;
            return super::general::with_cell_literal(&cell, |literal| stage.put(target, slot, literal));
        }
        TemplateValue::Null => Literal::Null,
        TemplateValue::Bool(value) => Literal::Bool(*value),
        TemplateValue::Number(digits) => Literal::Number(digits),
        TemplateValue::Text(text) => Literal::Text(text),
        TemplateValue::Now => Literal::Text("now"),
    };
    stage.put(target, slot, literal)
}

/// Converts a parameter in text format to a literal.
///
/// # Errors
///
/// 22021 if it is not valid UTF-8.
pub fn text_parameter(bytes: &[u8]) -> Result<BoundValue<'_>> {
    Ok(BoundValue::Literal(Literal::Text(check_utf8(bytes)?)))
}
