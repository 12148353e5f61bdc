//! Resolves names for DataFusion's SQL planner. Tables are found by the unique names from lowering, and functions in
//! the shared session state.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef, SchemaRef, TimeUnit};
use datafusion::catalog::Session;
use datafusion::catalog::cte_worktable::CteWorkTable;
use datafusion::common::{DFSchema, Result, TableReference, plan_datafusion_err};
use datafusion::config::ConfigOptions;
use datafusion::datasource::{TableProvider, provider_as_source};
use datafusion::logical_expr::planner::{ContextProvider, ExprPlanner, TypePlanner};
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::{AggregateUDF, Expr, HigherOrderUDF, ScalarUDF, TableSource, WindowUDF};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use sqlparser::ast;

use super::coerce::EarlyCoercion;
use super::runtime::query_state::QueryState;
use crate::compat::periods::is_range_constructor;
use crate::lower::LoweredQuery;
use crate::tables::PlanContext;
use crate::tables::{DATE_BUCKET, INSTANT_BUCKET, SqlOrigin};
use sql_functions::strict::make_strict;
use syntax::visit::any_expr;

/// Provides the tables and functions of one statement to DataFusion's SQL planner.
pub(super) struct StatementProvider<'a> {
    /// The query state, which has the functions and options.
    pub state: &'a QueryState,
    /// The statement's tables, keyed by generated unique names. [`crate::lower`] has replaced the table names in the
    /// statement with these.
    pub tables: &'a HashMap<String, Arc<dyn TableProvider>>,
    /// The expression planners: ours first, then DataFusion's.
    pub expr_planners: Vec<Arc<dyn ExprPlanner>>,
    /// The statement, which tells whether a value can be a range.
    query: &'a ast::Query,
    tdengine_functions: bool,
    origin: SqlOrigin,
}

impl<'a> StatementProvider<'a> {
    /// Creates the provider for one statement.
    #[must_use]
    pub(super) fn new(
        state: &'a QueryState,
        LoweredQuery { tables, query, .. }: &'a LoweredQuery,
        context: &Arc<PlanContext>,
    ) -> Self {
        let early: Arc<dyn ExprPlanner> = Arc::new(EarlyCoercion(Arc::clone(context)));
        let expr_planners = std::iter::once(early).chain(state.shared().expr_planners().iter().cloned()).collect();
        Self {
            state,
            tables,
            expr_planners,
            query,
            tdengine_functions: context.tdengine_functions,
            origin: context.origin,
        }
    }
}

impl ContextProvider for StatementProvider<'_> {
    fn get_table_source(&self, name: TableReference) -> Result<Arc<dyn TableSource>> {
        syntax::budget::spend(1);
        let table = self.tables.get(name.table());
        table.cloned().map(provider_as_source).ok_or_else(|| plan_datafusion_err!("table '{}' not found", name.table()))
    }

    fn get_table_function_source(&self, name: &str, args: Vec<Expr>) -> Result<Arc<dyn TableSource>> {
        let context = SimplifyContext::builder()
            .with_config_options(Arc::clone(self.state.config().options()))
            .with_query_execution_start_time(self.state.execution_props().query_execution_start_time)
            .build();
        let simplifier = ExprSimplifier::new(context);
        let schema = DFSchema::empty();
        let simple = |arg| simplifier.coerce(arg, &schema).and_then(|arg| simplifier.simplify(arg));
        let args = args.into_iter().map(simple).collect::<Result<Vec<_>>>()?;
        // The planner replaces a view with its plan, so the scan keeps its name.
        let scan = super::runtime::series::scan_table_function(name, &args, self.state)?.build()?;
        Ok(provider_as_source(Arc::new(datafusion::datasource::ViewTable::new(scan, None))))
    }

    fn create_cte_work_table(&self, name: &str, schema: SchemaRef) -> Result<Arc<dyn TableSource>> {
        Ok(provider_as_source(Arc::new(CteWorkTable::new(name, schema))))
    }

    fn get_expr_planners(&self) -> &[Arc<dyn ExprPlanner>] {
        // DataFusion asks for them at most nodes of an expression.
        syntax::budget::spend(1);
        &self.expr_planners
    }

    fn get_type_planner(&self) -> Option<Arc<dyn TypePlanner>> {
        Some(Arc::new(SqlTypePlanner))
    }

    fn get_function_meta(&self, name: &str) -> Option<Arc<ScalarUDF>> {
        syntax::budget::spend(1);
        let name = self.origin.choose_function(name);
        match name {
            DATE_BUCKET => return Some(Arc::new(sql_functions::pg::date_keeping_bucket())),
            INSTANT_BUCKET => return self.state.scalar_functions().get("time_bucket").cloned(),
            _ => {}
        }
        // The usual `lower` and `upper` would refuse a range before coercion has seen it.
        if let Some(side) = ["lower", "upper"].iter().position(|known| *known == name)
            && any_expr(self.query, makes_range)
        {
            return Some(Arc::new(sql_functions::pg::time::ranges::bound_function(side)));
        }
        let function = self.state.scalar_functions().get(name).cloned()?;
        Some(if self.tdengine_functions && matches!(name, "greatest" | "least") {
            make_strict(function)
        } else {
            function
        })
    }

    fn get_higher_order_meta(&self, name: &str) -> Option<Arc<HigherOrderUDF>> {
        self.state.higher_order_functions().get(name).cloned()
    }

    fn get_aggregate_meta(&self, name: &str) -> Option<Arc<AggregateUDF>> {
        self.state.aggregate_functions().get(name).cloned()
    }

    fn get_window_meta(&self, name: &str) -> Option<Arc<WindowUDF>> {
        self.state.window_functions().get(name).cloned()
    }

    fn get_variable_type(&self, _names: &[String]) -> Option<DataType> {
        None
    }

    fn options(&self) -> &ConfigOptions {
        self.state.config_options()
    }

    fn udf_names(&self) -> Vec<String> {
        self.state.scalar_functions().keys().cloned().collect()
    }

    fn higher_order_function_names(&self) -> Vec<String> {
        self.state.higher_order_functions().keys().cloned().collect()
    }

    fn udaf_names(&self) -> Vec<String> {
        self.state.aggregate_functions().keys().cloned().collect()
    }

    fn udwf_names(&self) -> Vec<String> {
        self.state.window_functions().keys().cloned().collect()
    }
}

/// Calls a function by its main name where it encloses another call by an alias. DataFusion labels such a call with the
/// text of its arguments, which includes their labels, and so doubles at each level.
pub(super) fn resolve_nested_aliases(query: &mut ast::Query, state: &QueryState) {
    let functions = state.scalar_functions();
    let find_main_name = |expr: &ast::Expr| {
        let ast::Expr::Function(call) = expr else { return None };
        let written = syntax::build::fold_ident(call.name.0.last()?.as_ident()?);
        let function = functions.get(&written).filter(|function| function.name() != written)?;
        (functions.get(function.name()) == Some(function)).then(|| function.name())
    };
    syntax::visit::for_each_expr_mut(query, |expr| {
        let Some(name) = find_main_name(expr) else { return };
        let call: &ast::Expr = expr;
        if any_expr(call, |part| !std::ptr::eq(part, call) && find_main_name(part).is_some())
            && let ast::Expr::Function(call) = expr
        {
            call.name = vec![ast::Ident::new(name)].into();
        }
    });
}

fn makes_range(expr: &ast::Expr) -> bool {
    let ast::Expr::Function(call) = expr else { return false };
    syntax::build::fold_name_parts(&call.name).last().is_some_and(|name| is_range_constructor(name))
}

/// Maps the SQL types for which we use a different Arrow type than DataFusion does.
#[derive(Debug)]
pub(crate) struct SqlTypePlanner;

impl TypePlanner for SqlTypePlanner {
    fn plan_type_field(&self, written: &ast::DataType) -> Result<Option<FieldRef>> {
        if let Some(field) = plan_string_type(written) {
            return Ok(Some(Arc::new(field)));
        }
        let utc = || Some(Arc::from("UTC"));
        let data_type = match written {
            ast::DataType::Timestamp(_, ast::TimezoneInfo::Tz | ast::TimezoneInfo::WithTimeZone) => {
                Some(DataType::Timestamp(TimeUnit::Microsecond, utc()))
            }
            ast::DataType::Timestamp(..) => Some(DataType::Timestamp(TimeUnit::Microsecond, None)),
            ast::DataType::TinyInt(_) => Some(DataType::Int16),
            ast::DataType::JSON | ast::DataType::JSONB => Some(DataType::Utf8),
            ast::DataType::Bytea | ast::DataType::Varbinary(_) => Some(DataType::Binary),
            ast::DataType::Float(_) => Some(DataType::Float64),
            _ => None,
        };
        Ok(data_type.map(|data_type| Arc::new(Field::new("", data_type, true))))
    }
}

/// Returns the field for a cast to a string type, or to an array of one. Arrow has one type for all of them, so the
/// name of the field tells them apart: `text`, `varchar`, `name`, or `bpchar` with its length, if it has one.
fn plan_string_type(written: &ast::DataType) -> Option<Field> {
    if let ast::DataType::Array(ast::ArrayElemTypeDef::SquareBracket(element, None)) = written {
        let element = plan_string_type(element)?;
        return Some(Field::new(element.name(), DataType::new_list(element.data_type().clone(), true), true));
    }
    let name = match crate::compat::text_cast_function(written) {
        Some(("pg_varchar", _)) => "varchar".to_owned(),
        Some(("pg_bpchar", None)) => "bpchar".to_owned(),
        Some(("pg_bpchar", Some(length))) => format!("bpchar{length}"),
        _ if *written == crate::compat::name_type() => "name".to_owned(),
        _ if *written == ast::DataType::Text => "text".to_owned(),
        _ => return None,
    };
    Some(Field::new(name, DataType::Utf8, true))
}
