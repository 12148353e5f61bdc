//! TimescaleDB's procedures: the functions that manage hypertables, and that run outside the query engine.

use std::ops::ControlFlow;

use model::policy::JobKind;
use sqlparser::ast::{Expr, ObjectName, Query, TableFactor};

use self::PolicyKind::{Job, Storage, Tiering};
use self::ProcedureKind::{
    AddDimension, AddPolicy, AlterJob, CompressChunk, CreateHypertable, DecompressChunk, DeleteJob, DropChunks,
    Refresh, RemovePolicy, RunJob, SetChunkInterval, ShowChunks,
};
use crate::build::fold_name_parts;
use crate::visit::{Visit, for_each_expr, visit_tables};

/// What a procedure does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcedureKind {
    /// Makes a table a hypertable.
    CreateHypertable,
    /// Adds a segment column.
    AddDimension,
    /// Sets the width of new chunks.
    SetChunkInterval,
    /// Recomputes buckets of a continuous aggregate.
    Refresh,
    /// Deletes a range of times.
    DropChunks,
    /// Lists the chunks in a range of times.
    ShowChunks,
    /// Flushes a chunk.
    CompressChunk,
    /// Only checks that a chunk exists.
    DecompressChunk,
    /// Adds a policy.
    AddPolicy(PolicyKind),
    /// Removes a policy.
    RemovePolicy(PolicyKind),
    /// Changes the options of a job.
    AlterJob,
    /// Runs a job now.
    RunJob,
    /// Removes the policy of a job.
    DeleteJob,
}

/// What a policy does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PolicyKind {
    /// Runs a job on a schedule.
    Job(JobKind),
    /// Moves chunks to cold storage.
    Tiering,
    /// Compresses or reorders chunks, which happens without it too.
    Storage,
}

/// Each procedure with its kind, and its parameters in order.
#[rustfmt::skip]
const PROCEDURES: [(&str, ProcedureKind, &str); 25] = [
    ("create_hypertable", CreateHypertable,
        "relation time_column_name partitioning_column number_partitions chunk_time_interval create_default_indexes \
        if_not_exists migrate_data associated_schema_name associated_table_prefix"),
    ("add_dimension", AddDimension, "relation column_name number_partitions chunk_time_interval if_not_exists"),
    ("set_chunk_time_interval", SetChunkInterval, "relation chunk_time_interval dimension_name"),
    ("refresh_continuous_aggregate", Refresh, "relation window_start window_end force"),
    ("drop_chunks", DropChunks, "relation older_than newer_than verbose"),
    ("show_chunks", ShowChunks, "relation older_than newer_than"),
    ("compress_chunk", CompressChunk, "chunk if_not_compressed recompress"),
    ("convert_to_columnstore", CompressChunk, "chunk if_not_columnstore recompress"),
    ("decompress_chunk", DecompressChunk, "chunk if_compressed"),
    ("convert_to_rowstore", DecompressChunk, "chunk if_columnstore if_compressed"),
    ("add_retention_policy", AddPolicy(Job(JobKind::Retention)),
        "relation drop_after if_not_exists schedule_interval initial_start timezone drop_created_before"),
    ("remove_retention_policy", RemovePolicy(Job(JobKind::Retention)), "relation if_exists"),
    ("add_continuous_aggregate_policy", AddPolicy(Job(JobKind::Refresh)),
        "relation start_offset end_offset schedule_interval if_not_exists initial_start timezone include_tiered_data \
        buckets_per_batch max_batches_per_execution refresh_newest_first"),
    ("remove_continuous_aggregate_policy", RemovePolicy(Job(JobKind::Refresh)), "relation if_not_exists if_exists"),
    ("add_tiering_policy", AddPolicy(Tiering), "relation move_after if_not_exists"),
    ("remove_tiering_policy", RemovePolicy(Tiering), "relation if_exists"),
    ("add_compression_policy", AddPolicy(Storage),
        "relation compress_after if_not_exists schedule_interval initial_start timezone compress_created_before"),
    ("remove_compression_policy", RemovePolicy(Storage), "relation if_exists"),
    ("add_columnstore_policy", AddPolicy(Storage),
        "relation after if_not_exists schedule_interval initial_start timezone created_before"),
    ("remove_columnstore_policy", RemovePolicy(Storage), "relation if_exists"),
    ("add_reorder_policy", AddPolicy(Storage), "relation index_name if_not_exists initial_start timezone"),
    ("remove_reorder_policy", RemovePolicy(Storage), "relation if_exists"),
    ("alter_job", AlterJob,
        "job_id schedule_interval max_runtime max_retries retry_period scheduled config next_start if_exists \
        check_config fixed_schedule initial_start timezone job_name"),
    ("run_job", RunJob, "job_id"),
    ("delete_job", DeleteJob, "job_id"),
];

/// One of TimescaleDB's procedures.
#[derive(Clone, Copy, Debug)]
pub struct Procedure {
    /// Its name.
    pub name: &'static str,
    /// What it does.
    pub kind: ProcedureKind,
    /// The names of its parameters, separated by spaces.
    pub parameters: &'static str,
}

impl Procedure {
    /// Looks up a word in any case.
    #[must_use]
    pub fn find(word: &str) -> Option<Self> {
        PROCEDURES.iter().find(|(name, ..)| word.eq_ignore_ascii_case(name)).map(|&(name, kind, parameters)| Self {
            name,
            kind,
            parameters,
        })
    }

    fn from_name(name: &ObjectName) -> Option<Self> {
        let mut parts = fold_name_parts(name);
        Self::find(&parts.pop()?).filter(|_| parts.is_empty() || parts == ["public"])
    }

    /// Returns the procedure that an expression calls at its top.
    #[must_use]
    pub fn from_expr(expr: &Expr) -> Option<Self> {
        if let Expr::Function(call) = expr { Self::from_name(&call.name) } else { None }
    }

    /// Returns the procedure that an item of FROM calls.
    #[must_use]
    pub fn from_table(table: &TableFactor) -> Option<Self> {
        match table {
            TableFactor::Table { name, args: Some(_), .. } | TableFactor::Function { name, .. } => {
                Self::from_name(name)
            }
            _ => None,
        }
    }

    /// Returns whether a call can change anything.
    #[must_use]
    pub fn writes(&self) -> bool {
        self.kind != ShowChunks
    }

    /// Returns the error for a call in a place where it cannot be made before the query runs.
    #[must_use]
    pub fn misplaced_call(&self) -> model::Error {
        model::error!(FeatureNotSupported, "{} is not supported in this place", self.name)
            .with_hint("Call it in the select list of the outermost query, or as its only table.")
    }

    /// Returns whether a call returns any number of rows.
    #[must_use]
    pub fn returns_set(&self) -> bool {
        matches!(self.kind, DropChunks | ShowChunks)
    }
}

/// Lists all calls of procedures in a tree.
pub fn list_procedures(tree: &impl Visit) -> Vec<Procedure> {
    let mut found = Vec::new();
    for_each_expr(tree, |expr| found.extend(Procedure::from_expr(expr)));
    let _: ControlFlow<()> = visit_tables(tree, |table| {
        found.extend(Procedure::from_table(table));
        ControlFlow::Continue(())
    });
    found
}

/// A query that calls procedures.
#[derive(Clone, Debug)]
pub struct ProcedureQuery {
    /// The query.
    pub query: Query,
    /// Whether it was written as CALL, which returns no rows.
    pub is_call: bool,
}

impl ProcedureQuery {
    /// Returns the name of the first procedure that writes.
    #[must_use]
    pub fn write_command(&self) -> Option<&'static str> {
        list_procedures(&self.query).into_iter().find(Procedure::writes).map(|procedure| procedure.name)
    }
}
