//! Fetches from the vgroups the facts that a plan's catalog functions need, because functions cannot wait.

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::{Expr, LogicalPlan};
use model::Result;

use crate::tree::{PlanTree, Tree};
use sql_context::catalogs::pg::dump;
use sql_context::catalogs::{CatalogContext, names, sizes};
use sql_context::error::from_datafusion;

/// The facts that the functions of a plan need.
#[derive(Default)]
struct NeededFacts {
    /// The oids of the tables whose sizes are needed. `None` stands for all tables.
    table_sizes: HashSet<Option<u32>>,
    database_sizes: bool,
    dump_definitions: bool,
}

impl NeededFacts {
    fn add_call(&mut self, expr: &Expr, context: &CatalogContext) {
        let Expr::ScalarFunction(call) = expr else { return };
        match call.name() {
            "pg_table_size" | "approximate_row_count" => {
                let name = call.args.first().and_then(|table| table.as_literal()?.try_as_str()?);
                self.table_sizes.insert(name.and_then(|name| names::resolve_relation_oid(context, name)));
            }
            "pg_database_size" => self.database_sizes = true,
            "pg_get_constraintdef" => self.dump_definitions = dump::is_dumping(context),
            _ => {}
        }
    }
}

/// Returns the context in which `plan` runs: `context`, with the sizes and definitions that its functions read.
pub(crate) async fn complete_context(plan: &LogicalPlan, context: &Arc<CatalogContext>) -> Result<Arc<CatalogContext>> {
    let mut needed = NeededFacts::default();
    let mut inspect = |expr: &Expr| {
        needed.add_call(expr, context);
        Ok(TreeNodeRecursion::Continue)
    };
    plan.visit_nodes(|node| node.visit_exprs(|expr| expr.apply(&mut inspect))).map_err(from_datafusion)?;
    let mut complete = Arc::clone(context);
    if !needed.table_sizes.is_empty() {
        let is_needed = |oid| needed.table_sizes.contains(&None) || needed.table_sizes.contains(&Some(oid));
        Arc::make_mut(&mut complete).fetched.tables = sizes::fetch_table_sizes(context, is_needed).await;
    }
    if needed.database_sizes {
        Arc::make_mut(&mut complete).fetched.databases = sizes::fetch_database_sizes(context).await?;
    }
    if needed.dump_definitions {
        Arc::make_mut(&mut complete).fetched.dump_conditions = dump::fetch_conditions(context).await;
    }
    Ok(complete)
}
