//! Identifies functions between identical builds.
//!
//! A name is not enough. Some of our functions replace DataFusion's, whose rewrites still insert their own, and the
//! planner inserts functions that have no name in SQL.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::execution::SessionStateDefaults;
use datafusion::execution::context::SessionState;
use datafusion::logical_expr::{AggregateUDF, ScalarUDF, WindowUDF};

use crate::exec::checkpoints::windows::{check_aggregate, check_window_function};
use crate::exec::distinct::sets;
use crate::exec::encoding::{coding_error, refuse};
use crate::plan::workarounds::per_row::per_row_function;
use sql_functions::portable::internal_functions;

/// All functions that hold no values from a statement.
pub(in crate::plan::distributed) struct FunctionTable {
    pub(super) scalars: Variants<ScalarUDF>,
    pub(super) aggregates: Variants<AggregateUDF>,
    pub(super) windows: Variants<WindowUDF>,
}

impl FunctionTable {
    /// Lists the functions that are registered in `state`, and those that plans can contain besides.
    pub(in crate::plan::distributed) fn new(state: &SessionState) -> Self {
        let scalars = list_registered(state.scalar_functions())
            .chain(SessionStateDefaults::default_scalar_functions())
            .chain(internal_functions())
            .chain([Arc::new(per_row_function())]);
        let aggregates = list_registered(state.aggregate_functions())
            .chain(SessionStateDefaults::default_aggregate_functions())
            .chain([sql_functions::aggregate::bytea_agg::function(), sets::function()])
            .chain(sql_functions::aggregate::POSTGRES_VARIANTS.iter().cloned())
            .chain(
                ["array_agg", "string_agg"]
                    .into_iter()
                    .filter_map(sql_functions::aggregate::irreversible::find_function),
            )
            .flat_map(|function| {
                let for_sorted_input = function.as_ref().clone().with_beneficial_ordering(true).ok().flatten();
                [Arc::clone(&function), check_aggregate(function)].into_iter().chain(for_sorted_input.map(Arc::new))
            });
        let windows = list_registered(state.window_functions())
            .chain(SessionStateDefaults::default_window_functions())
            .chain([true, false].map(sql_functions::pg::varying_lag_lead))
            .map(check_window_function);
        Self {
            scalars: Variants::new(scalars, ScalarUDF::name),
            aggregates: Variants::new(aggregates, AggregateUDF::name),
            windows: Variants::new(windows, WindowUDF::name),
        }
    }
}

/// Returns the functions of a registry in an order that is the same in every process.
fn list_registered<F>(registry: &HashMap<String, Arc<F>>) -> impl Iterator<Item = Arc<F>> {
    let mut entries: Vec<_> = registry.iter().collect();
    entries.sort_by_key(|(name, _)| *name);
    entries.into_iter().map(|(_, function)| Arc::clone(function))
}

/// The different functions of each name.
pub(super) struct Variants<F>(HashMap<String, Vec<Arc<F>>>);

impl<F: PartialEq> Variants<F> {
    fn new(functions: impl Iterator<Item = Arc<F>>, name: fn(&F) -> &str) -> Self {
        let mut by_name: HashMap<String, Vec<Arc<F>>> = HashMap::new();
        for function in functions {
            let variants = by_name.entry(name(&function).to_owned()).or_default();
            if !variants.contains(&function) {
                variants.push(function);
            }
        }
        Self(by_name)
    }

    /// Returns the number of a function among those of its name.
    pub(super) fn find(&self, name: &str, function: &F) -> Result<u8> {
        let position = self.0.get(name).and_then(|variants| variants.iter().position(|variant| **variant == *function));
        position.and_then(|at| u8::try_from(at).ok()).map_or_else(|| refuse(format!("the function {name}")), Ok)
    }

    /// Reverses [`Self::find`].
    pub(super) fn get(&self, name: &str, variant: Option<u8>) -> Result<Arc<F>> {
        let function = self.0.get(name).zip(variant).and_then(|(variants, at)| variants.get(usize::from(at)));
        function.cloned().ok_or_else(|| coding_error(format!("unknown function {name}")))
    }
}
