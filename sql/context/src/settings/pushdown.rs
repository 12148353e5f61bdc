//! The settings that switch optimizations off. Optimizer rules read them from DataFusion's configuration.

use datafusion::common::Result;
use datafusion::config::{ConfigExtension, ExtensionOptions};

/// The session settings that control which parts of a query are pushed down to vgroups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pushdown {
    /// `push_aggregates`: whether vgroups aggregate their own rows.
    pub aggregates: bool,
    /// `block_statistics`: whether a query may be answered from the statistics stored with each block of rows, without
    /// decoding the rows.
    pub statistics: bool,
    /// `push_conditions`: whether vgroups evaluate conditions on columns.
    pub conditions: bool,
    /// `distributed`: whether LIMIT is pushed down, so that vgroups return only their first rows, and whether large
    /// queries get stages.
    pub limits: bool,
    /// `last_cache`: whether queries may be answered from the vgroups' cache of newest values.
    pub last_cache: bool,
    /// `aggregate_cache`: whether vgroups reuse the states of time windows.
    pub aggregate_cache: bool,
    /// `push_joins`: whether vgroups skip tables and time ranges that have no match on the other side of a join.
    pub joins: bool,
    /// `use_keys`: whether rows of plain tables are looked up by primary key, and child tables by tag.
    pub keys: bool,
    /// `enable_hashjoin`: whether joins may hold one side in memory.
    pub hash_joins: bool,
    /// `optimizer`: whether the planner applies its optional rules.
    pub optimizer: bool,
}

impl Default for Pushdown {
    fn default() -> Self {
        Self {
            aggregates: true,
            statistics: true,
            conditions: true,
            limits: true,
            last_cache: true,
            aggregate_cache: true,
            joins: true,
            keys: true,
            hash_joins: true,
            optimizer: true,
        }
    }
}

impl ConfigExtension for Pushdown {
    const PREFIX: &'static str = "marigraph_pushdown";
}

impl ExtensionOptions for Pushdown {
    fn as_any(&self) -> &dyn std::any::Any {
        self
    }

    fn as_any_mut(&mut self) -> &mut dyn std::any::Any {
        self
    }

    fn cloned(&self) -> Box<dyn ExtensionOptions> {
        Box::new(*self)
    }

    fn set(&mut self, key: &str, _: &str) -> Result<()> {
        datafusion::common::config_err!("pushdown option {key} can be changed only as a session setting")
    }

    fn entries(&self) -> Vec<datafusion::config::ConfigEntry> {
        Vec::new()
    }
}
