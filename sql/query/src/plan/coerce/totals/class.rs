//! Infers the number class of an expression from those of its operands, and converts the operands that must be
//! numerics.

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::DFSchema;
use datafusion::common::utils::base_type;
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{Expr, Operator};

use super::exact::make_exact;
use crate::plan::coerce::operators::operator_of;
use crate::plan::coerce::{as_aggregate_call, as_integer_literal};
use crate::plan::coerce::{cast_to, fields, narrow_literal};
use crate::tables::PlanContext;
use crate::tables::layout::TOTAL;
use model::schema::definition::Total;
use sql_functions::chain;
use sql_functions::pg::values_marker;

/// The type that a number, or an array's elements, would have in PostgreSQL. It identifies sums and averages of
/// integers, which can be `numeric` there but are bigint or double in Marigraph.
///
/// The variants are ordered: arithmetic on two classes yields the later one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NumberClass {
    /// An integer other than a bigint, or an untyped literal. Its sum is an integer in both PostgreSQL and Marigraph.
    Integer,
    Bigint,
    /// A sum of bigints: a numeric in PostgreSQL, but a bigint here.
    Sum,
    Numeric,
    /// An average of integers that was rounded to so many decimals. It is a double here.
    Rounded(u8),
    /// An average of integers: a numeric in PostgreSQL, but a double here.
    Average,
    /// An average of bigints, which may have more digits than a double can hold.
    BigAverage,
    /// A float, or any non-numeric type.
    Other,
}

impl NumberClass {
    /// Returns the number class that `data_type` alone implies, for a value that is not a sum or an average. An array
    /// is classified by its elements.
    pub(super) fn from_type(data_type: &DataType) -> Self {
        match base_type(data_type) {
            DataType::Int64 => Self::Bigint,
            other if other.is_integer() || other.is_null() => Self::Integer,
            other if other.is_decimal() => Self::Numeric,
            _ => Self::Other,
        }
    }

    /// Returns the class of a table's column.
    pub(super) fn from_column(field: &Field) -> Self {
        match (field.metadata().get(TOTAL).and_then(|word| Total::decode(word)), field.data_type()) {
            (Some(_), DataType::Int64) => Self::Sum,
            (Some(total), DataType::Float64) => total.scale.map_or(Self::Average, Self::Rounded),
            (_, other) => Self::from_type(other),
        }
    }

    /// Returns what a column must record to keep this class.
    pub(super) fn to_total(self) -> Option<Total> {
        let scale = if let Self::Rounded(scale) = self { Some(scale) } else { None };
        (self == Self::Sum || self.is_average()).then_some(Total { scale })
    }

    /// Returns the class that results from combining operands of the given `classes`. The greatest of them wins, in the
    /// order of the enum's variants. For example, an integer plus a numeric is a numeric.
    pub(super) fn common<'a>(classes: impl IntoIterator<Item = &'a Self>) -> Self {
        classes.into_iter().copied().max().unwrap_or(Self::Other)
    }

    /// Returns whether this is an average of integers, which has type `numeric` in PostgreSQL but double in Marigraph.
    pub(super) fn is_average(self) -> bool {
        matches!(self, Self::Rounded(_) | Self::Average | Self::BigAverage)
    }
}

/// Returns whether the aggregate `name`, applied to integers, returns a numeric in PostgreSQL but a double here.
pub(super) fn is_statistic(name: &str) -> bool {
    matches!(name, "avg" | "var" | "variance" | "var_samp" | "var_pop" | "stddev" | "stddev_samp" | "stddev_pop")
}

/// Returns whether `call` is `round`, `trunc`, `ceil` or `floor`.
pub(super) fn is_rounding(call: &ScalarFunction) -> bool {
    matches!(call.name(), "round" | "trunc" | "ceil" | "floor")
}

fn is_cast(call: &ScalarFunction) -> bool {
    matches!(call.name(), "pg_numeric" | "pg_text" | "pg_varchar" | "to_char")
}

/// Returns the binary operators that `call` applies to its arguments, such as `+` and `/` for a call that computes
/// `(a + b) / c`. Returns `None` for an ordinary function.
fn list_operators(call: &ScalarFunction) -> Option<Vec<Operator>> {
    match chain::steps_of(call) {
        Some(steps) => steps.iter().map(|step| operator_of(step)).collect(),
        None => Some(vec![operator_of(&call.func)?]),
    }
}

/// Returns whether `expr` is a division, a rounding or a cast. In these, an integer sum or average may have to be
/// converted to `numeric` to get PostgreSQL's result.
pub(super) fn may_convert(expr: &Expr) -> bool {
    match expr {
        Expr::Cast(_) => true,
        Expr::BinaryExpr(binary) => binary.op == Operator::Divide,
        Expr::ScalarFunction(call) => {
            is_rounding(call)
                || is_cast(call)
                || list_operators(call).is_some_and(|operators| operators.contains(&Operator::Divide))
        }
        _ => false,
    }
}

/// Tracks sums and averages of integers through the expressions of one plan node, and converts them to `numeric` where
/// they are divided, rounded or cast.
pub(super) struct Classifier<'a> {
    pub(super) schema: &'a DFSchema,
    pub(super) context: &'a PlanContext,
}

impl Classifier<'_> {
    /// Converts integer sums and averages among the operands of `expr` to `numeric`, where PostgreSQL's result depends
    /// on that. Takes the [`NumberClass`] of each operand, in order, and returns that of `expr`.
    pub(super) fn convert(&self, expr: &mut Expr, classes: &[NumberClass]) -> NumberClass {
        let first = classes.first().copied().unwrap_or(NumberClass::Other);
        let is_total = (first.is_average() || first == NumberClass::Sum) && !self.context.tdengine_functions;
        if let Some(class) = self.compute_exactly(expr, classes) {
            return class;
        }

        match expr {
            Expr::BinaryExpr(binary) => {
                return self.classify_operators(&[binary.op], vec![&mut binary.left, &mut binary.right], classes);
            }
            Expr::Cast(cast) => {
                // DataFusion casts the rows of VALUES, but coercion removes that cast later.
                if matches!(cast.expr.as_ref(), Expr::ScalarFunction(call) if call.name() == values_marker::NAME) {
                    return first;
                }
                if is_total && first.is_average() && cast.field.data_type().is_integer() {
                    make_exact(&mut cast.expr, first);
                }
                return NumberClass::from_type(cast.field.data_type());
            }
            Expr::ScalarFunction(call) => {
                if let Some(operators) = list_operators(call) {
                    return self.classify_operators(&operators, call.args.iter_mut().collect(), classes);
                }
                if is_total && is_rounding(call) && first.is_average() {
                    make_exact(&mut call.args[0], first);
                    let digits = call.args.get(1).and_then(as_integer_literal).unwrap_or(0);
                    // Cast the result back to the type that client programs expect.
                    *expr = cast_to(std::mem::take(expr), DataType::Float64);
                    return NumberClass::Rounded(digits.clamp(0, u8::MAX.into()) as u8);
                }
                if is_total
                    && is_cast(call)
                    && !matches!(fields::type_of(&call.args[0], self.schema), Ok(DataType::List(_)))
                {
                    make_exact(&mut call.args[0], first);
                }
            }
            _ => {}
        }
        self.classify(expr, first, classes)
    }

    /// Makes arithmetic on rounded averages and other exact numbers use numerics, and returns the class of its result.
    /// Returns `None` for other expressions.
    fn compute_exactly(&self, expr: &mut Expr, classes: &[NumberClass]) -> Option<NumberClass> {
        if !matches!(NumberClass::common(classes), NumberClass::Rounded(_)) || self.context.tdengine_functions {
            return None;
        }
        let (operators, operands): (_, Vec<&mut Expr>) = match expr {
            Expr::BinaryExpr(binary) => (vec![binary.op], vec![&mut binary.left, &mut binary.right]),
            Expr::ScalarFunction(call) => (list_operators(call)?, call.args.iter_mut().collect()),
            _ => return None,
        };
        let divides = operators.contains(&Operator::Divide);
        if !operators.iter().all(Operator::is_numerical_operators) || divides && self.context.double_division {
            return None;
        }
        let mut scale = 0_u8;
        for (at, (operand, class)) in operands.into_iter().zip(classes).enumerate() {
            let operand_scale = match (class, fields::type_of(operand, self.schema)) {
                (NumberClass::Rounded(operand_scale), _) => {
                    make_exact(operand, *class);
                    *operand_scale
                }
                (_, Ok(DataType::Decimal128(_, operand_scale @ 0..))) => operand_scale.cast_unsigned(),
                _ => 0,
            };
            let is_factor = at > 0 && operators[at - 1] == Operator::Multiply;
            scale = if is_factor { scale.saturating_add(operand_scale) } else { scale.max(operand_scale) };
        }
        *expr = cast_to(std::mem::take(expr), DataType::Float64);
        Some(if divides { NumberClass::Average } else { NumberClass::Rounded(scale) })
    }

    /// Returns the [`NumberClass`] of an expression such as `a * b / c`, evaluated from left to right. If a division
    /// involves a sum of bigints, also converts one of its operands to `numeric`, so that it does not truncate.
    fn classify_operators(
        &self,
        operators: &[Operator],
        mut operands: Vec<&mut Expr>,
        classes: &[NumberClass],
    ) -> NumberClass {
        let mut class = classes[0];
        for (at, operator) in operators.iter().enumerate() {
            class = match (operator, class.max(classes[at + 1])) {
                (Operator::Divide, _) if self.context.double_division => NumberClass::Other,
                (Operator::Divide, NumberClass::Sum) => {
                    make_exact(
                        operands[if at == 0 && class == NumberClass::Sum { 0 } else { at + 1 }],
                        NumberClass::Sum,
                    );
                    NumberClass::Numeric
                }
                (_, common) if operator.is_numerical_operators() => common,
                (Operator::BitwiseAnd | Operator::BitwiseOr | Operator::BitwiseXor, common) => common,
                (Operator::BitwiseShiftLeft | Operator::BitwiseShiftRight, _) => class,
                _ => NumberClass::Other,
            };
        }
        class
    }

    fn classify(&self, expr: &Expr, first: NumberClass, classes: &[NumberClass]) -> NumberClass {
        let declared_class = |expr: &Expr| {
            fields::type_of(expr, self.schema)
                .map_or(NumberClass::Other, |data_type| NumberClass::from_type(&data_type))
        };

        // The class of a call depends on its name. All other expressions are decided at once.
        let name = match expr {
            Expr::Alias(_) | Expr::Negative(_) => return first,
            Expr::Literal(value, _) if value.is_null() || value.data_type().is_string() => return NumberClass::Integer,
            Expr::Literal(..) => return declared_class(&narrow_literal(expr.clone())),
            Expr::Case(case) => {
                let results = classes.iter().skip(1 + usize::from(case.expr.is_some())).step_by(2);
                return NumberClass::common(results.chain(classes.last()));
            }
            Expr::ScalarFunction(call) if is_rounding(call) && first == NumberClass::Sum => {
                let digits = call.args.get(1).and_then(as_integer_literal).and_then(|digits| digits.try_into().ok());
                return declared_class(expr).clamp(NumberClass::Sum, NumberClass::Rounded(digits.unwrap_or(0)));
            }
            Expr::ScalarFunction(call) if is_rounding(call) && first == NumberClass::Numeric => return first,
            Expr::ScalarFunction(call) => call.name(),
            _ => as_aggregate_call(expr).map_or("", |(name, _)| name),
        };

        match (name, first) {
            ("sum", NumberClass::Integer) | ("row_number" | "rank" | "dense_rank", _) => NumberClass::Bigint,
            ("sum", NumberClass::Bigint) => NumberClass::Sum,
            (_, NumberClass::Integer | NumberClass::Rounded(_)) if is_statistic(name) => NumberClass::Average,
            (_, NumberClass::Bigint | NumberClass::Sum) if is_statistic(name) => NumberClass::BigAverage,
            (
                "coalesce" | "nvl" | "nullif" | "greatest" | "least" | "mod" | "gcd" | "lcm" | "make_array"
                | "pg_series",
                _,
            ) => NumberClass::common(classes),
            _ if CLASS_PRESERVING_FUNCTIONS.contains(&name) => first,
            // Integer literals are bigints until they are coerced, and so are the results of functions over them.
            (_, NumberClass::Integer)
                if matches!(expr, Expr::ScalarFunction(_)) && !classes.contains(&NumberClass::Bigint) =>
            {
                Some(declared_class(expr)).filter(|class| *class != NumberClass::Bigint).unwrap_or(first)
            }
            _ => declared_class(expr),
        }
    }
}

/// Functions whose result has the same [`NumberClass`] as their first argument. For example, `abs` of an average still
/// counts as an average.
const CLASS_PRESERVING_FUNCTIONS: &[&str] = &[
    "sum",
    "avg",
    "min",
    "max",
    "first",
    "last",
    "__first_row",
    "last_row",
    "lag",
    "lead",
    "first_value",
    "last_value",
    "nth_value",
    "abs",
    "array_agg",
    "array_element",
    "pg_array",
    "pg_subscript",
    "pg_only",
    "pg_flatten",
    "pg_slice",
    "pg_signed",
    values_marker::NAME,
];
