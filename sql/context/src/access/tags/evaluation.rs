//! Evaluates a [`TagCondition`] on the tags of many child tables at once. No tag value can cause an error.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray, BooleanArray, Scalar, StringArray};
use datafusion::arrow::compute::kernels::{cmp, comparison};
use datafusion::arrow::compute::{and_kleene, is_null, not, or_kleene};
use datafusion::arrow::datatypes::{DataType as Arrow, Float32Type, Float64Type, UInt32Type};
use datafusion::arrow::error::ArrowError;
use futures::TryStreamExt;
use model::access::{TagCondition, TagTest};
use model::scan::{ScanRequest, Series, TagsRequest};
use model::schema::{Column, Relation};
use model::{ColumnId, DataPlane, DataType, Error, Precision, Result, Sid, Value, VgroupId};
use syntax::literal::{ColumnBuilder, Literal, LiteralContext, normalize_nan};
use syntax::pgvalue::ValueSettings;

/// Returns the tables among `series` whose tags satisfy `condition`. They are listed by id, because a name can pass to
/// another table.
///
/// # Errors
///
/// If the vgroup cannot be read.
pub async fn select_series(
    plane: &dyn DataPlane,
    vgroup: VgroupId,
    relation: &Arc<Relation>,
    precision: Precision,
    series: Series,
    condition: &TagCondition,
) -> Result<Series> {
    let tested: Vec<&Column> = relation.tags.iter().filter(|tag| tests_tag(condition, tag.id)).collect();
    let tags = tested.iter().map(|tag| tag.id).collect();
    let request = TagsRequest { relation: Arc::clone(relation), precision, tags, series, bare: true };
    let mut batches = plane.scan(vgroup, ScanRequest::Tags(request)).await?;
    let mut sids = Vec::new();
    while let Some(batch) = batches.try_next().await? {
        let columns = tested.iter().copied().zip(batch.columns()[1..].iter().map(normalize_floats)).collect();
        let results = TagBatch { columns, tables: batch.num_rows(), precision }.evaluate(condition)?;
        let ids = batch.column(0).as_primitive::<UInt32Type>().values();
        sids.extend(results.iter().zip(ids).filter(|(result, _)| *result == Some(true)).map(|(_, id)| Sid(*id)));
    }
    sids.sort_unstable();
    Ok(Series::Sids(sids.into()))
}

/// Returns whether a child table satisfies `condition`. `tags` has one value for each tag of `stable`, in order.
pub fn matches(condition: &TagCondition, stable: &Relation, tags: &[Value]) -> bool {
    matches!(find_mismatch(condition, stable, &[tags], |tags, id| tags.get(find_tag(stable, id)?.0)), Ok(None))
}

/// Returns the first of `tables` that does not satisfy `condition`. A tag that `read_tag` does not find is NULL.
pub(super) fn find_mismatch<'a, T>(
    condition: &TagCondition,
    stable: &Relation,
    tables: &'a [T],
    read_tag: impl Fn(&'a T, ColumnId) -> Option<&'a Value>,
) -> Result<Option<&'a T>> {
    // Tags and constants count the same ticks, so their unit does not matter.
    let mut batch = TagBatch { columns: Vec::new(), tables: tables.len(), precision: Precision::Nano };
    for tag in stable.tags.iter().filter(|tag| tests_tag(condition, tag.id)) {
        let values = tables.iter().map(|table| read_tag(table, tag.id).unwrap_or(&Value::Null));
        batch.columns.push((tag, build_array(tag, batch.precision, values)?));
    }
    Ok(batch.evaluate(condition)?.iter().position(|result| result != Some(true)).map(|index| &tables[index]))
}

/// The tested tags of some child tables, with one row per table.
struct TagBatch<'a> {
    columns: Vec<(&'a Column, ArrayRef)>,
    tables: usize,
    precision: Precision,
}

impl TagBatch<'_> {
    fn evaluate(&self, condition: &TagCondition) -> Result<BooleanArray> {
        match condition {
            TagCondition::All(parts) => self.combine(true, and_kleene, parts.iter().map(|part| self.evaluate(part))),
            TagCondition::Any(parts) => self.combine(false, or_kleene, parts.iter().map(|part| self.evaluate(part))),
            TagCondition::Not(inner) => not(&self.evaluate(inner)?).map_err(Error::internal),
            TagCondition::Test(id, test) => match self.columns.iter().find(|(tag, _)| tag.id == *id) {
                Some((tag, values)) => self.evaluate_test(tag, values, test),
                // The tag was dropped. NULL stays NULL under NOT, so this never admits more tables.
                None => Ok(BooleanArray::new_null(self.tables)),
            },
        }
    }

    fn evaluate_test(&self, tag: &Column, values: &ArrayRef, test: &TagTest) -> Result<BooleanArray> {
        let constant = |value| build_array(tag, self.precision, [value]).map(Scalar::new);
        let results = match test {
            TagTest::In(list) => {
                let equals = |value| cmp::eq(values, &constant(value)?).map_err(Error::internal);
                return self.combine(false, or_kleene, list.iter().map(equals));
            }
            TagTest::Less(value) => cmp::lt(values, &constant(value)?),
            TagTest::Greater(value) => cmp::gt(values, &constant(value)?),
            TagTest::Like(pattern) => comparison::like(values, &StringArray::new_scalar(pattern)),
            TagTest::IsNull => is_null(values),
        };
        results.map_err(Error::internal)
    }

    fn combine(
        &self,
        identity: bool,
        operator: fn(&BooleanArray, &BooleanArray) -> Result<BooleanArray, ArrowError>,
        mut operands: impl Iterator<Item = Result<BooleanArray>>,
    ) -> Result<BooleanArray> {
        let first = operands.next().unwrap_or_else(|| Ok(vec![identity; self.tables].into()))?;
        operands.try_fold(first, |left, right| operator(&left, &right?).map_err(Error::internal))
    }
}

fn tests_tag(condition: &TagCondition, tag: ColumnId) -> bool {
    match condition {
        TagCondition::Test(id, _) => *id == tag,
        TagCondition::All(parts) | TagCondition::Any(parts) => parts.iter().any(|part| tests_tag(part, tag)),
        TagCondition::Not(inner) => tests_tag(inner, tag),
    }
}

/// Returns the position and the definition of a tag, unless it was dropped.
pub(super) fn find_tag(stable: &Relation, id: ColumnId) -> Option<(usize, &Column)> {
    stable.tags.iter().enumerate().find(|(_, tag)| tag.id == id)
}

/// Returns the type of the constants that a tag is compared with. A text may be longer than the tag.
pub(super) const fn comparison_type(tag: &Column) -> DataType {
    if tag.data_type.is_text() { DataType::Text } else { tag.data_type }
}

/// Converts values of a tag to an array that is ready for comparisons.
pub(super) fn build_array<'a>(
    tag: &Column,
    precision: Precision,
    values: impl IntoIterator<Item = &'a Value>,
) -> Result<ArrayRef> {
    let mut builder = ColumnBuilder::new(comparison_type(tag), precision.stored_unit());
    let context = LiteralContext::new(ValueSettings::default().time_zone, 0);
    values.into_iter().try_for_each(|value| builder.append(Literal::Value(value), &context))?;
    Ok(normalize_floats(&builder.finish().0))
}

/// Gives equal floats the same bits, which Arrow compares. Adding zero turns -0 into 0.
fn normalize_floats(values: &ArrayRef) -> ArrayRef {
    normalize_nan(match values.data_type() {
        Arrow::Float32 => Arc::new(values.as_primitive::<Float32Type>().unary::<_, Float32Type>(|value| value + 0.0)),
        Arrow::Float64 => Arc::new(values.as_primitive::<Float64Type>().unary::<_, Float64Type>(|value| value + 0.0)),
        _ => Arc::clone(values),
    })
}
