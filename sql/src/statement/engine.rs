//! The state that all sessions of one process share.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use model::catalog::ScramVerifier;
use model::{DataPlane, Result};

use super::ingest::IngestState;
use super::plan_cache::{self, PlanCounts};
use super::{sequences, txn};
use sql_context::catalogs::{SessionObserver, Variables};
use sql_context::memory::SqlMemory;
use sql_query::plan::Planner;

/// The size in bytes from which a message is parsed on a planner thread. Parsing such a message takes as long as
/// running many queries, and would delay other clients.
pub(crate) const LONG_MESSAGE_BYTES: usize = 32 << 10;

/// The state that all sessions of one process share.
pub struct Engine {
    pub(crate) plane: Arc<dyn DataPlane>,
    pub(crate) planner: Planner,
    /// Computes a password's SCRAM verifier. The wire protocol layer supplies it, because authentication is implemented
    /// there.
    pub(crate) scram: ScramHasher,
    pub(crate) settings: EngineSettings,
    /// The engine's start time, in milliseconds since the epoch.
    pub(crate) started_ms: i64,
    pub(crate) sequences: Arc<sequences::SequenceAllocator>,
    pub(crate) serial_keys: super::serial_keys::SerialKeys,
    /// Locks on the rows of time series that sessions are about to change.
    pub(crate) row_locks: txn::row_locks::LockTable<i64>,
    /// Cached plans for frequently repeated query texts.
    pub(super) plans: Arc<plan_cache::SharedPlans>,
    pub(crate) ingest: IngestState,
    pub(super) recently_listed: Arc<sql_context::catalogs::objects::RecentObjects>,
}

impl Engine {
    /// Creates an engine that runs statements over `plane`.
    #[must_use]
    pub fn new(plane: Arc<dyn DataPlane>, planner: Planner, scram: ScramHasher, settings: EngineSettings) -> Arc<Self> {
        Arc::new(Self {
            ingest: IngestState::new(planner.memory()),
            sequences: sequences::SequenceAllocator::new(&plane, &planner),
            plane,
            planner,
            scram,
            recently_listed: Arc::default(),
            settings,
            started_ms: wall_clock_us() / 1000,
            row_locks: Default::default(),
            serial_keys: Default::default(),
            plans: Default::default(),
        })
    }

    /// Returns the plan cache's hit and miss counts since the engine started.
    #[must_use]
    pub fn plan_counts(&self) -> PlanCounts {
        self.plans.counts()
    }

    /// Returns the data plane, which is the interface to the cluster.
    #[must_use]
    pub fn plane(&self) -> &Arc<dyn DataPlane> {
        &self.plane
    }

    /// Returns the memory pools of queries and running statements.
    #[must_use]
    pub fn memory(&self) -> &SqlMemory {
        self.planner.memory()
    }
}

/// The facts about the server process that the engine needs.
#[derive(Default)]
pub struct EngineSettings {
    /// The server setting `password_length_min`.
    pub password_length_min: usize,
    /// The object stores that members of the backup role may use.
    pub backup_urls: Vec<String>,
    /// The values of read-only session settings, for SHOW.
    pub server_settings: Vec<(&'static str, String)>,
    /// The configuration of the process, for SHOW VARIABLES.
    pub variables: Option<Variables>,
    /// Lists the client sessions for system tables such as `pg_stat_activity`.
    pub observer: Option<Arc<dyn SessionObserver>>,
}

/// A function that computes the SCRAM verifier that is stored for a password.
pub type ScramHasher = fn(&str) -> Result<ScramVerifier>;

/// Returns the wall clock time in microseconds since the epoch.
pub(crate) fn wall_clock_us() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_micros()).unwrap_or(i64::MAX)
}
