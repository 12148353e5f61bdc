//! The aggregate that implements `histogram`. It counts the values in each bin and returns a list with one JSON text
//! per bin, in TDengine's format.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, Field, FieldRef, Float64Type, Int64Type};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::format_state_name;
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Signature, Volatility};
use datafusion::physical_expr::expressions::Literal;
use model::{error, fail};
use serde_json::Value;

use crate::to_numbers;
use sql_context::error::to_datafusion;

/// The name of the aggregate to which `histogram` is lowered.
pub const HISTOGRAM: &str = "__histogram";

/// The maximum number of bins in a histogram, not counting the two outer bins that `"infinity": true` adds.
const BINS_MAX: usize = 1000;

/// Returns the aggregate function `__histogram`.
pub(super) fn function() -> AggregateUDF {
    AggregateUDF::from(Histogram(Signature::any(4, Volatility::Immutable)))
}

/// Parses the bin type and the JSON bin description of a `histogram` call into the boundaries (edges) of the bins.
/// Returns at least two edges, in ascending order. A bin includes its upper edge.
pub fn parse_edges(kind: &str, description: &str) -> model::Result<Vec<f64>> {
    let json: Value = serde_json::from_str(description).unwrap_or_default();
    let (edges, example) = match kind.to_ascii_lowercase().as_str() {
        "user_input" => {
            let edges = json.as_array().filter(|edges| edges.len() <= BINS_MAX + 1);
            (edges.and_then(|edges| edges.iter().map(Value::as_f64).collect()), "[0, 5, 15]")
        }
        "linear_bin" => (
            generate_edges(&json, "width", |start, width, n| start + width * n),
            r#"{"start": 0, "width": 5, "count": 3, "infinity": false}"#,
        ),
        "log_bin" => (
            generate_edges(&json, "factor", |start, factor, n| start * factor.max(0.0).powf(n)),
            r#"{"start": 1, "factor": 2, "count": 3, "infinity": false}"#,
        ),
        _ => fail!(InvalidParameterValue, "histogram bin type must be 'user_input', 'linear_bin' or 'log_bin'"),
    };
    edges.filter(|edges| edges.len() > 1 && edges.is_sorted_by(|low, high| low < high)).ok_or_else(|| {
        error!(InvalidParameterValue, "histogram requires 1 to {BINS_MAX} bins with ascending edges")
            .with_hint(format!("Specify the bins in the form '{example}'."))
    })
}

fn generate_edges(json: &Value, step: &str, edge: fn(f64, f64, f64) -> f64) -> Option<Vec<f64>> {
    let start = json["start"].as_f64()?;
    let step = json[step].as_f64()?;
    let count = json["count"].as_u64().filter(|count| (1..=BINS_MAX as u64).contains(count))?;
    let mut edges: Vec<f64> = (0..=count).map(|n| edge(start, step, n as f64)).collect();
    if json["infinity"].as_bool()? {
        edges.extend([f64::NEG_INFINITY, f64::INFINITY]);
    }
    edges.sort_by(f64::total_cmp);
    Some(edges)
}

/// Formats an edge like C's `%g`: six significant digits without trailing zeros.
fn format_edge(edge: f64) -> String {
    let scientific = format!("{edge:.5e}");
    let Some((digits, exponent)) = scientific.split_once('e') else { return scientific };
    let shorten = |text: &str| text.parse().unwrap_or(edge);
    match exponent.parse().unwrap_or(0) {
        -4..6 => shorten(&scientific).to_string(),
        exponent => format!("{}e{exponent:+03}", shorten(digits)),
    }
}

/// The aggregate function `__histogram(value, bin type, bin description, normalized)`.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Histogram(Signature);

impl AggregateUDFImpl for Histogram {
    fn name(&self) -> &'static str {
        HISTOGRAM
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        if !args[0].is_numeric() {
            return Err(to_datafusion(error!(UndefinedFunction, "histogram requires a numeric argument")));
        }
        Ok(DataType::new_list(DataType::Utf8, true))
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let counts = DataType::new_list(DataType::Int64, true);
        Ok(vec![Arc::new(Field::new(format_state_name(args.name, "counts"), counts, true))])
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let literal = |at: usize| args.exprs[at].downcast_ref::<Literal>().map(|literal| literal.value().to_string());
        let [kind, bins, normalized] = [1, 2, 3].map(|at| literal(at).unwrap_or_default());
        let edges = parse_edges(&kind, &bins).map_err(to_datafusion)?;
        Ok(Box::new(HistogramAccumulator { counts: vec![0; edges.len() - 1], edges, normalized: normalized == "1" }))
    }
}

/// The accumulator of `__histogram`, with one count for each bin.
#[derive(Debug)]
struct HistogramAccumulator {
    edges: Vec<f64>,
    counts: Vec<i64>,
    /// Whether each count is reported as a fraction of the total.
    normalized: bool,
}

impl Accumulator for HistogramAccumulator {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for value in to_numbers::<Float64Type>(&values[0])?.iter().flatten() {
            let bin = self.edges.partition_point(|edge| *edge < value).checked_sub(1);
            if let Some(count) = bin.and_then(|bin| self.counts.get_mut(bin)) {
                *count += 1;
            }
        }
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        for counts in states[0].as_list::<i32>().iter().flatten() {
            self.counts
                .iter_mut()
                .zip(counts.as_primitive::<Int64Type>().values())
                .for_each(|(sum, count)| *sum += count);
        }
        Ok(())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let counts: Vec<ScalarValue> = self.counts.iter().map(|count| (*count).into()).collect();
        Ok(vec![ScalarValue::List(ScalarValue::new_list_nullable(&counts, &DataType::Int64))])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let total = self.counts.iter().sum::<i64>().max(1) as f64;
        let describe = |(edges, count): (&[f64], &i64)| {
            let lower = format_edge(edges[0]);
            let upper = format_edge(edges[1]);
            let count = if self.normalized { format!("{:.6}", *count as f64 / total) } else { count.to_string() };
            ScalarValue::from(format!(r#"{{"lower_bin":{lower}, "upper_bin":{upper}, "count":{count}}}"#))
        };
        let bins: Vec<ScalarValue> = self.edges.windows(2).zip(&self.counts).map(describe).collect();
        Ok(ScalarValue::List(ScalarValue::new_list_nullable(&bins, &DataType::Utf8)))
    }

    fn size(&self) -> usize {
        size_of_val(self) + size_of_val(&self.edges[..]) + size_of_val(&self.counts[..])
    }
}
