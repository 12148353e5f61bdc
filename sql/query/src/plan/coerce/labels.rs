//! Tracks which text values are `json`, `jsonb`, `uuid`, `inet` or CHAR(n), so that they do not decay to `text`.
//!
//! Only a [`TypeLabel`] distinguishes these types, and DataFusion drops it in CASE, rows, arrays, aggregates, unnest
//! and elsewhere. Before coercion, one pass therefore infers the labels from the tables upwards, and attaches them
//! explicitly to every expression that has one.
//!
//! Start reading at [`infer`].

use std::cell::RefCell;
use std::mem::take;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::utils::base_type;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::{Cast, ScalarFunction};
use datafusion::logical_expr::utils::{grouping_set_to_exprlist, merge_schema};
use datafusion::logical_expr::{Distinct, Expr, LogicalPlan, Operator};
use sql_functions::pg::casts::enums;

use super::as_aggregate_call;
use super::chars::{CharResolver, cast_elements, convert_outputs, list_compared_pairs};
use super::fields::{field_of, type_of};
use super::padding::{find_cast_label, find_char_label, is_char_cast};
use super::scopes::{Input, Scopes, find_label, find_subquery, rewrite_keeping_names};
use super::string_types::{
    Choice, find_named_type, forget_length, is_string_type, is_undeclared, is_unknown, merge_labels,
};
use crate::compat::signatures::Signature;
use crate::plan::semantics::shared_operands::binding::{Binding, declare_variable, replace_variables};
use crate::tree::{PlanTree, Tree};
use sql_functions::concatenation::TEXTCAT;
use sql_functions::pg::casts::type_label::{TypeLabel, attach_label};
use sql_functions::pg::{COMPARED_ARRAY, QUANTIFIED, keyed_values, values_marker};
use syntax::pgtype::PgType;

/// For each output column of a plan node, the label that marks it as holding `json` or `jsonb`, or `None`.
pub(super) type Labels = Vec<Option<TypeLabel>>;

/// Infers the type labels in a plan and attaches them to its expressions. A plan without any is returned
/// unchanged. With `resolves_chars`, a plan with a CHAR(n) also has that type and VARCHAR tracked, and its expressions
/// resolved by [`CharResolver`].
pub(super) fn infer(plan: LogicalPlan, resolves_chars: bool) -> Result<LogicalPlan> {
    let tracks_chars = resolves_chars && has_chars(&plan);
    if !tracks_chars && !has_labels(&plan) {
        return Ok(plan);
    }
    Ok(LabelInference { scopes: Scopes::default(), tracks_chars }.rewrite_plan(plan)?.0)
}

fn has_labels(plan: &LogicalPlan) -> bool {
    let is_labelled = |expr: &Expr| match expr {
        _ if find_collected_alias(expr).is_some() => true,
        Expr::ScalarFunction(call) => declares_label(call),
        _ => false,
    };
    has_source(plan, |field| TypeLabel::from_field(field).is_some(), is_labelled)
}

/// Returns whether a plan has a value of the type CHAR(n).
pub(in crate::plan) fn has_chars(plan: &LogicalPlan) -> bool {
    let is_cast = |expr: &Expr| match expr {
        Expr::Cast(cast) => matches!(find_named_type(cast), Some(TypeLabel::Char(_))),
        other => is_char_cast(other),
    };
    has_source(plan, |field| find_char_label(field).is_some(), is_cast)
}

/// Returns whether a plan reads a column or a parameter that `accepts_field`, or has an expression that
/// `accepts_expr`.
fn has_source(plan: &LogicalPlan, accepts_field: fn(&Field) -> bool, accepts_expr: fn(&Expr) -> bool) -> bool {
    let accepts = |expr: &Expr| match expr {
        Expr::Placeholder(parameter) => parameter.field.as_deref().is_some_and(accepts_field),
        other => accepts_expr(other),
    };
    plan.any_node(|node| match node {
        LogicalPlan::TableScan(_) => node.schema().fields().iter().any(|field| accepts_field(field)),
        _ => node.any_expr(accepts),
    })
}

/// Returns whether the result field of a call may have a label of its own.
fn declares_label(call: &ScalarFunction) -> bool {
    is_json_function(call)
        || super::canonical_text::is_canonical_cast(call)
        || matches!(call.name(), enums::CAST | "pg_ctid")
}

/// Returns the type of the elements, if `expr` makes an array of casts to `regclass` or `regtype`.
fn find_collected_alias(expr: &Expr) -> Option<TypeLabel> {
    let (name, args) =
        if let Expr::ScalarFunction(call) = expr { (call.name(), &call.args[..]) } else { as_aggregate_call(expr)? };
    let ("array_agg" | "make_array", [Expr::ScalarFunction(element), ..]) = (name, args) else { return None };
    match element.name() {
        "pg_regclass" | "to_regclass" => Some(TypeLabel::Scalar(PgType::REGCLASS)),
        "pg_regtype" | "to_regtype" => Some(TypeLabel::Scalar(PgType::REGTYPE)),
        _ => None,
    }
}

fn converts_to_text(expr: &Expr) -> bool {
    match expr {
        Expr::ScalarFunction(call) => {
            matches!(call.name(), "pg_text" | "pg_varchar" | "pg_bpchar" | "quote_literal" | "quote_nullable")
                || call.name().starts_with(TEXTCAT.name())
        }
        Expr::BinaryExpr(binary) => binary.op == Operator::StringConcat,
        // The cast of a parameter has not become a call.
        Expr::Cast(cast) => {
            find_named_type(cast).is_some_and(|label| [TypeLabel::TEXT, TypeLabel::VARCHAR].contains(&label))
        }
        _ => false,
    }
}

fn is_json_function(call: &ScalarFunction) -> bool {
    call.name().contains("json")
}

/// The pass that infers the type label of each column.
pub(super) struct LabelInference {
    pub(super) scopes: Scopes,
    tracks_chars: bool,
}

/// The facts that JSON type inference needs about the plan node whose expressions it is visiting.
struct NodeContext {
    schema: DFSchema,
    /// The index in the scopes at which this node's inputs start. Earlier entries belong to enclosing queries.
    first_input: usize,
    /// Whether the node is a join or an aggregate. Its column references then get no JSON label. A label wraps the
    /// column in a function call, and the column could no longer serve as a join or grouping key.
    reads_tables: bool,
}

impl LabelInference {
    /// Rewrites one node, and returns it with the labels of its outputs. Its inputs are rewritten already, and start at
    /// `first_input` in the scopes.
    pub(super) fn rewrite_node(&mut self, node: LogicalPlan, first_input: usize) -> Result<(LogicalPlan, Labels)> {
        let reads_tables = matches!(node, LogicalPlan::Join(_) | LogicalPlan::Aggregate(_));
        let site = NodeContext { schema: merge_schema(&node.inputs()), first_input, reads_tables };
        let mut node = rewrite_keeping_names(node, |expr| self.label_tree(expr, &site))?;
        let labels = self.output_labels(&node, &site)?;
        if self.tracks_chars {
            self.resolve_node(&mut node, &labels, &site)?;
        }
        Ok((node, labels))
    }

    fn label_tree(&mut self, expr: Expr, site: &NodeContext) -> Result<Expr> {
        let expr = if self.tracks_chars { self.resolve_written_arrays(expr, site)? } else { expr };
        let inference = RefCell::new(self);
        expr.transform_down_up(
            |part| inference.borrow_mut().label_binding(part, site),
            |part| inference.borrow_mut().label_expr(part, site).map(Transformed::yes),
        )
        .data()
    }

    /// Labels a binding, whose variables get the labels of its operands. Leaves other expressions alone.
    fn label_binding(&mut self, mut expr: Expr, site: &NodeContext) -> Result<Transformed<Expr>> {
        let Some(Binding { operands, body }) = Binding::take_from(&mut expr) else { return Ok(Transformed::no(expr)) };
        let operands =
            operands.into_iter().map(|operand| self.label_tree(operand, site)).collect::<Result<Vec<_>>>()?;
        let declare = |(at, operand)| {
            Ok(with_label(declare_variable(at, operand, &site.schema)?, self.existing_label(operand, site)))
        };
        let variables = operands.iter().enumerate().map(declare).collect::<Result<Vec<_>>>()?;
        let body = self.label_tree(replace_variables(body, &variables)?, site)?;
        Ok(Transformed::new(Binding { operands, body }.into_expr(), true, TreeNodeRecursion::Jump))
    }

    /// Resolves the uses of `ARRAY[a, b]` that decide the types of its elements: a cast, ANY and ALL.
    fn resolve_written_arrays(&mut self, expr: Expr, site: &NodeContext) -> Result<Expr> {
        let resolve = |part: Expr| match part {
            Expr::ScalarFunction(mut marker) if marker.name() == QUANTIFIED => {
                let mut test = marker.args.swap_remove(0);
                let operands: Vec<&mut Expr> = match &mut test {
                    Expr::InList(list) => list.list.iter_mut().chain([&mut *list.expr]).collect(),
                    other => {
                        list_compared_pairs(other).into_iter().flat_map(|pair| [pair.subject, pair.element]).collect()
                    }
                };
                for operand in operands {
                    *operand = self.label_tree(take(operand), site)?;
                }
                let resolved = self.with_resolver(site, |resolver| resolver.resolve_quantified(test));
                Ok(Transformed::new(resolved, true, TreeNodeRecursion::Jump))
            }
            other => Ok(Transformed::yes(cast_elements(other, &site.schema))),
        };
        expr.transform_down(resolve).data()
    }

    fn with_resolver<T>(&self, site: &NodeContext, resolve: impl FnOnce(CharResolver<'_>) -> T) -> T {
        resolve(CharResolver { schema: &site.schema, find_label: &|value| self.existing_label(value, site) })
    }

    /// Resolves the CHAR(n) values that a node compares or combines. `labels` are those of its outputs.
    fn resolve_node(&self, node: &mut LogicalPlan, labels: &Labels, site: &NodeContext) -> Result<()> {
        let schema = Arc::clone(node.schema());
        let inputs: Vec<&mut Arc<LogicalPlan>> = match node {
            LogicalPlan::Union(union) => union.inputs.iter_mut().collect(),
            LogicalPlan::RecursiveQuery(query) => vec![&mut query.static_term, &mut query.recursive_term],
            other => {
                self.with_resolver(site, |resolver| match other {
                    LogicalPlan::Join(join) => {
                        join.on.iter_mut().for_each(|(left, right)| resolver.compare_pair(left, right));
                    }
                    LogicalPlan::Values(list) => {
                        let cells = list.values.iter_mut().flat_map(|row| row.iter_mut().zip(labels));
                        cells.for_each(|(value, label)| resolver.convert_choice(value, label.as_ref()));
                    }
                    _ => {}
                });
                return Ok(());
            }
        };
        for (input, known) in inputs.into_iter().zip(&self.scopes.inputs[site.first_input..]) {
            convert_outputs(input, &known.labels, labels, &schema)?;
        }
        Ok(())
    }

    /// Returns the label that the metadata of a field declares.
    fn read_label(&self, field: &Field) -> Option<TypeLabel> {
        let string_label = || match PgType::from_field(field) {
            pg_type if [pg_type.oid, pg_type.element].contains(&PgType::VARCHAR.oid) => Some(TypeLabel::VARCHAR),
            pg_type if [pg_type.oid, pg_type.element].contains(&PgType::NAME.oid) => Some(TypeLabel::NAME),
            _ => find_char_label(field),
        };
        TypeLabel::from_field(field).or_else(|| self.tracks_chars.then(string_label)?)
    }

    fn output_labels(&self, plan: &LogicalPlan, site: &NodeContext) -> Result<Labels> {
        let inputs = &self.scopes.inputs[site.first_input..];
        let fields = plan.schema().fields();
        let expr_label = |expr: &Expr| self.existing_label(expr, site);
        let input_label = |at: usize| {
            merge_labels(inputs.iter().filter_map(|input| input.labels.get(at).cloned()).map(Choice::Typed))
        };
        Ok(match plan {
            LogicalPlan::Projection(node) => node.expr.iter().map(expr_label).collect(),
            LogicalPlan::Distinct(Distinct::On(node)) => node.select_expr.iter().map(expr_label).collect(),
            LogicalPlan::Aggregate(node) => {
                let keys = grouping_set_to_exprlist(&node.group_expr)?;
                let mut labels: Labels = keys.into_iter().map(expr_label).collect();
                // Grouping sets add a column with the number of the set.
                labels.resize(fields.len() - node.aggr_expr.len(), None);
                labels.into_iter().chain(node.aggr_expr.iter().map(expr_label)).collect()
            }
            LogicalPlan::Window(node) => {
                inputs[0].labels.iter().cloned().chain(node.window_expr.iter().map(expr_label)).collect()
            }
            LogicalPlan::Unnest(node) => node.dependency_indices.iter().copied().map(input_label).collect(),
            LogicalPlan::Values(node) => (0..fields.len())
                .map(|at| self.common_label(node.values.iter().filter_map(|row| row.get(at)), site))
                .collect(),
            LogicalPlan::TableScan(_) => fields.iter().map(|field| self.read_label(field)).collect(),
            LogicalPlan::Join(_) | LogicalPlan::Extension(_) => {
                plan.schema().columns().iter().map(|column| find_label(inputs, column)).collect()
            }
            LogicalPlan::Union(union) if self.tracks_chars => {
                let find_choice = |(plan, input): (&Arc<LogicalPlan>, &Input), at: usize| match plan.as_ref() {
                    LogicalPlan::Projection(list) if is_unknown(&list.expr[at]) => Choice::Untyped { is_null: false },
                    _ => Choice::Typed(input.labels.get(at).cloned().flatten()),
                };
                let choices = |at| union.inputs.iter().zip(inputs).map(move |input| find_choice(input, at));
                (0..fields.len()).map(|at| merge_labels(choices(at))).collect()
            }
            _ => (0..fields.len()).map(input_label).collect(),
        })
    }

    /// Attaches a type label to `expr` if its value holds JSON. Its subexpressions must have been processed
    /// already.
    fn label_expr(&mut self, mut expr: Expr, site: &NodeContext) -> Result<Expr> {
        if let Some(label) = TypeLabel::from_expr(&expr).cloned()
            && let Expr::ScalarFunction(call) = &mut expr
        {
            return Ok(attach_label(call.args.swap_remove(0), label));
        }

        // A cast to `bpchar` does not change a CHAR(n), and would keep a column from serving as the key of a lookup.
        if is_char_cast(&expr)
            && let Expr::ScalarFunction(cast) = &mut expr
            && let [value] = cast.args.as_mut_slice()
            && matches!(self.existing_label(value, site), Some(TypeLabel::Char(_)))
        {
            return Ok(std::mem::take(value));
        }

        let subquery_label = find_subquery(&mut expr).map(|subquery| self.rewrite_subquery(subquery)).transpose()?;
        let label = match (&mut expr, subquery_label) {
            (Expr::ScalarSubquery(_), Some(label)) => label,
            (Expr::InSubquery(test), Some(label)) if self.tracks_chars => {
                self.with_resolver(site, |resolver| resolver.resolve_subquery(test, label))?;
                None
            }
            (_, Some(_)) => None,
            (_, None) => self.derive_label(&expr, site),
        };
        if self.tracks_chars {
            let result_label = label.clone().or_else(|| self.existing_label(&expr, site));
            expr = self.with_resolver(site, |resolver| resolver.resolve(expr, result_label.as_ref()))?;
        }

        // An address is stored without its full mask, which its text has.
        if converts_to_text(&expr) {
            let print = |arg: Expr| {
                let is_address = self.existing_label(&arg, site) == Some(TypeLabel::INET)
                    && type_of(&arg, &site.schema)?.is_string();
                Ok(Transformed::yes(if is_address { sql_functions::pg::inet::to_text().call(vec![arg]) } else { arg }))
            };
            expr = expr.map_children(print).data()?;
        }
        if let Expr::ScalarFunction(call) = &expr
            && let ("pg_text_array" | "pg_varchar_array", [array]) = (call.name(), call.args.as_slice())
            && self.existing_label(array, site) == Some(TypeLabel::INET)
        {
            return Err(super::canonical_text::address_array_error());
        }

        // JSON functions read the labels at run time, and by then the optimizer may have dropped the label of a column.
        if matches!(&expr, Expr::ScalarFunction(call) if is_json_function(call) && !call.name().starts_with("__")) {
            let restate = |arg: Expr| {
                let label = self.existing_label(&arg, site);
                Ok(Transformed::yes(with_label(arg, label)))
            };
            expr = expr.map_children(restate).data()?;
        }
        Ok(with_label(expr, label))
    }

    /// Returns the type label that inference has already assigned to `expr`, if any.
    fn existing_label(&self, expr: &Expr, site: &NodeContext) -> Option<TypeLabel> {
        let can_hold_json = || type_of(expr, &site.schema).is_ok_and(|data_type| can_hold_json(&data_type));
        match expr {
            Expr::Column(column) => find_label(&self.scopes.inputs[site.first_input..], column),
            Expr::OuterReferenceColumn(_, column) => find_label(&self.scopes.inputs[..site.first_input], column),
            Expr::Alias(alias) => self.existing_label(&alias.expr, site),
            _ if is_char_cast(expr) => find_cast_label(expr).filter(|_| self.tracks_chars),
            Expr::ScalarFunction(call) if matches!(call.name(), "pg_varchar" | "pg_varchar_array") => {
                self.tracks_chars.then_some(TypeLabel::VARCHAR)
            }
            Expr::Placeholder(parameter) if !is_undeclared(parameter) => self.read_label(parameter.field.as_ref()?),
            Expr::Cast(cast) if let Some(label) = self.find_cast_type(cast, site) => Some(label).filter(is_string_type),
            // Explicit casts to text have already been rewritten to function calls.
            Expr::Cast(cast) => self.existing_label(&cast.expr, site).filter(|_| can_hold_json()),
            Expr::ScalarFunction(call) if call.name() == values_marker::NAME => {
                self.existing_label(call.args.first()?, site)
            }
            _ => match as_aggregate_call(expr) {
                Some(("string_agg", _)) => None,
                Some(_) if let Some(label) = find_collected_alias(expr) => Some(label),
                Some((name, args)) if let Some(signature) = Signature::find(name, args.len()) => {
                    self.shared_label(signature, args, site).filter(|_| can_hold_json())
                }
                Some(("array_agg", args)) => self.existing_label(args.first()?, site).map(forget_length),
                // There is no `min` or `max` of these types.
                Some(("min" | "max", [value])) if self.is_varchar_or_name(value, site) => None,
                Some((_, args)) => self.existing_label(args.first()?, site).filter(|_| can_hold_json()),
                None => TypeLabel::from_expr(expr).filter(|label| **label != TypeLabel::TEXT).cloned(),
            },
        }
    }

    fn is_varchar_or_name(&self, value: &Expr, site: &NodeContext) -> bool {
        self.existing_label(value, site).is_some_and(|label| is_string_type(&label) && !label.contains_char())
    }

    /// Returns the type that a cast names, if it gives or takes the type CHAR(n), VARCHAR or `name`.
    fn find_cast_type(&self, cast: &Cast, site: &NodeContext) -> Option<TypeLabel> {
        let label = find_named_type(cast).filter(|_| self.tracks_chars)?;
        self.existing_label(&cast.expr, site).is_none_or(|given| is_string_type(&given)).then_some(label)
    }

    /// Derives the type label that must be attached to `expr`. Returns `None` if it needs none.
    fn derive_label(&self, expr: &Expr, site: &NodeContext) -> Option<TypeLabel> {
        let declared = || self.read_label(field_of(expr, &site.schema).ok()?.as_ref());
        match expr {
            // A label would keep the column from serving as the key of a lookup.
            Expr::OuterReferenceColumn(..) if matches!(declared(), Some(TypeLabel::Char(_))) => None,
            _ if is_char_cast(expr) => self.existing_label(expr, site),
            Expr::Cast(cast) => self.find_cast_type(cast, site).filter(TypeLabel::contains_char),
            // Only this pass needs to know these types, and a label would keep the value from serving in a lookup.
            Expr::Column(_) | Expr::OuterReferenceColumn(..) | Expr::Placeholder(_)
                if self.is_varchar_or_name(expr, site) =>
            {
                None
            }
            Expr::Column(_) if site.reads_tables => None,
            Expr::Placeholder(_) if let Some(label @ TypeLabel::Char(_)) = self.existing_label(expr, site) => {
                Some(label)
            }
            Expr::Placeholder(parameter) if self.tracks_chars && is_undeclared(parameter) => None,
            Expr::Column(_) => self.existing_label(expr, site).filter(|label| declared().as_ref() != Some(label)),
            Expr::OuterReferenceColumn(_, column) => find_label(&self.scopes.inputs[..site.first_input], column),
            Expr::Literal(_, Some(_)) | Expr::Placeholder(_) => {
                TypeLabel::from_field(field_of(expr, &site.schema).ok()?.as_ref())
            }
            Expr::Case(case) => {
                // As in PostgreSQL, ELSE decides first.
                let branches = case.when_then_expr.iter().map(|(_, then)| &**then);
                self.common_label(case.else_expr.as_deref().into_iter().chain(branches), site)
            }
            Expr::BinaryExpr(binary) if binary.op == Operator::StringConcat => {
                self.concatenation_label([&*binary.left, &*binary.right].into_iter(), site)
            }
            Expr::ScalarFunction(call) => self
                .call_label(call, site)
                .or_else(|| find_collected_alias(expr))
                .or_else(|| declares_label(call).then(declared)?)
                // Some functions return a name, such as `current_user`.
                .or_else(|| self.tracks_chars.then(declared)?.filter(|label| *label == TypeLabel::NAME)),
            _ => None,
        }
    }

    /// Returns the type label that a function's result inherits from its arguments. For example, `coalesce` of
    /// `jsonb` values is `jsonb`.
    fn call_label(&self, call: &ScalarFunction, site: &NodeContext) -> Option<TypeLabel> {
        let mut args = call.args.iter().map(|arg| self.existing_label(arg, site));
        let is_compared_type = |label: &TypeLabel| is_string_type(label) || *label == TypeLabel::JSONB;
        let needs_new_label = |label: &TypeLabel| !is_string_type(label);
        match call.name() {
            // The optimizer removes these casts if the argument is already stored as text. A CHAR(n) loses its label
            // together with its padding.
            "pg_text" => args.next()?.filter(needs_new_label).map(|_| TypeLabel::TEXT),
            "pg_varchar" => args.next()?.filter(needs_new_label).map(|_| TypeLabel::VARCHAR),
            "pg_ctid" => Some(TypeLabel::Ctid),
            "nullif"
                if let [value, other] = call.args.as_slice()
                    && [value, other].into_iter().any(|operand| {
                        self.existing_label(operand, site).is_some_and(|label| is_string_type(&label))
                    }) =>
            {
                // The result has the type in which the operands are compared.
                let is_name = self.existing_label(value, site) == Some(TypeLabel::NAME);
                let is_char = self.with_resolver(site, |resolver| resolver.compares_as_char(value, other));
                is_char
                    .then(|| args.next().flatten().filter(TypeLabel::contains_char).unwrap_or(TypeLabel::Char(None)))
                    .or(is_name.then_some(TypeLabel::NAME))
            }
            COMPARED_ARRAY if is_unknown(call.args.last()?) => args.next()?.filter(is_compared_type).map(forget_length),
            COMPARED_ARRAY => args.next_back()?.filter(is_compared_type),
            "array_min" | "array_max" => args.next()?.filter(is_compared_type),
            "array_compact" | "pg_bpchar_array" => args.next()?,
            name if name.starts_with(keyed_values::PREFIX) => args.next()?,
            enums::CAST => enums::decode(call.args.get(1)?.as_literal()?.try_as_str()??).map(TypeLabel::Enum),
            "struct" => Some(TypeLabel::Row {
                fields: args.map(|field| field.map(forget_length)).collect(),
                is_anonymous: true,
            }),
            "named_struct" => Some(TypeLabel::Row {
                fields: args.skip(1).step_by(2).map(|field| field.map(forget_length)).collect(),
                is_anonymous: false,
            }),
            "get_field" => {
                let (label, [row, name]) = (args.next()??, call.args.as_slice()) else { return None };
                let DataType::Struct(fields) = type_of(row, &site.schema).ok()? else { return None };
                label.field(fields.find(name.as_literal()?.try_as_str()??)?.0).cloned()
            }
            name if name.starts_with(TEXTCAT.name()) => self.concatenation_label(call.args.iter(), site),
            name => {
                let label = self.shared_label(Signature::find(name, call.args.len())?, &call.args, site)?;
                Some(if name.contains("array") { forget_length(label) } else { label })
            }
        }
    }

    /// Returns the label of the arguments that give the result its type.
    fn shared_label(&self, signature: &Signature, arguments: &[Expr], site: &NodeContext) -> Option<TypeLabel> {
        self.common_label(signature.select_result_arguments(arguments), site)
    }

    /// Returns the label of a value that is one of `choices`.
    fn common_label<'a>(&self, choices: impl Iterator<Item = &'a Expr>, site: &NodeContext) -> Option<TypeLabel> {
        let describe = |choice: &Expr| match self.existing_label(choice, site) {
            None if is_unknown(choice) => {
                Choice::Untyped { is_null: choice.as_literal().is_some_and(ScalarValue::is_null) }
            }
            label => Choice::Typed(label),
        };
        merge_labels(choices.map(describe))
    }

    /// Returns the `jsonb` type label if `||` on these operands concatenates JSON rather than text: at least one is
    /// JSON, and the rest are JSON, untyped literals or parameters.
    fn concatenation_label<'a>(
        &self,
        operands: impl Iterator<Item = &'a Expr>,
        site: &NodeContext,
    ) -> Option<TypeLabel> {
        let mut typed = operands.filter(|operand| !is_untyped(operand)).peekable();
        typed.peek()?;
        typed
            .all(|operand| self.existing_label(operand, site).is_some_and(|label| label.is_json()))
            .then_some(TypeLabel::JSONB)
    }
}

fn is_untyped(operand: &Expr) -> bool {
    match operand {
        // A parameter becomes a literal before the query runs.
        Expr::Placeholder(parameter) => parameter.field.as_ref().is_none_or(|field| field.data_type().is_string()),
        Expr::ScalarFunction(call) if call.name() == values_marker::NAME => call.args.first().is_some_and(is_untyped),
        other => other.as_literal().is_some_and(|value| value.is_null() || value.data_type().is_string()),
    }
}

/// Attaches `label` to an expression, or returns the expression unchanged if there is no label.
pub(super) fn with_label(expr: Expr, label: Option<TypeLabel>) -> Expr {
    match label {
        Some(label) => attach_label(expr, label),
        None => expr,
    }
}

fn can_hold_json(data_type: &DataType) -> bool {
    let element = base_type(data_type);
    element.is_string() || matches!(element, DataType::Null | DataType::Struct(_))
}
