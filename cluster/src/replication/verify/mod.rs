//! Runs VERIFY REPLICA on the sink's dnode that received it. Compares definitions, then child tables, then rows, and
//! repairs the differences if requested.
//!
//! Start reading at [`ReplicaVerifier::verify_database`].

pub(super) mod checksum;
mod compare;
mod findings;
pub(super) mod repair;
pub(super) mod restart_check;

use std::collections::BTreeSet;
use std::sync::Arc;

use model::catalog::Database;
use model::replication::verification::{Finding, FindingStatus, Verification};
use model::replication::{ReplicationChange, SourceSchemaChange};
use model::schema::{Relation, RelationKind};
use model::{Catalog, Result, Suid, TimeRange, error};

use super::link_requests::{ClusterHandle, DatabaseRequest, LinkState};
use super::{ReplicationService, format_error_line};
use crate::catalog::replication::{link_ended_error, unknown_replica_error};
use checksum::{ChecksumBucket, ChecksumProbe, RelationShape, RowProbe};
use compare::{BucketDifferences, ClusterComparison, ConfirmedDifferences, diff_checksums, refine_probe};
use findings::{FindingSubject, Findings};
use repair::RepairWrite;

/// The number of tables whose rows are compared together.
const TABLES_PER_BATCH: usize = 256;

/// The time range, in seconds, that one checksum covers in the first pass over a time-series table.
const BUCKET_WIDTH_S: i64 = 86_400;

/// The number of row ids that one checksum covers in the first pass over a plain table.
const BUCKET_WIDTH_ROW_IDS: i64 = 1 << 14;

/// The index of this cluster in a [`ClusterComparison`] and in its pairs of results.
const LOCAL: usize = 0;

const SOURCE: usize = 1;

/// Returns the databases that a VERIFY REPLICA statement selects.
fn select_databases(catalog: &Catalog, request: &Verification) -> Result<Vec<Arc<Database>>> {
    if let Some(name) = request.replica.as_ref().filter(|name| !catalog.replication.replicas.contains_key(*name)) {
        return Err(unknown_replica_error(name));
    }
    let is_chosen = |database: &&Arc<Database>| {
        let replica = catalog.inbound(database.id).map(|inbound| &inbound.replica);
        replica.is_some_and(|replica| request.replica.as_ref().is_none_or(|name| name == replica))
            && (request.databases.is_empty() || request.databases.contains(&database.name))
    };
    let chosen: Vec<Arc<Database>> = catalog.databases.values().filter(is_chosen).cloned().collect();
    let refusal = match request.databases.iter().find(|name| chosen.iter().all(|database| database.name != **name)) {
        Some(name) => error!(UndefinedObject, "database \"{name}\" is not part of this replica"),
        None if chosen.is_empty() => error!(UndefinedObject, "this cluster is not the sink of any replicated database"),
        None => return Ok(chosen),
    };
    Err(refusal.with_hint("Run VERIFY REPLICA on the sink. SHOW REPLICAS lists the replicated databases"))
}

impl ReplicationService {
    /// Runs VERIFY REPLICA and returns its result rows. An error in one database is reported as a finding.
    pub(crate) async fn verify_replica(&self, request: Verification) -> Result<Vec<Finding>> {
        self.check_can_replicate()?;
        let catalog = self.router.refresh().await?;
        let mut result = Vec::new();
        for database in select_databases(&catalog, &request)? {
            let mut findings = Findings::new(&database.name);
            let verify = async {
                let comparison = ClusterComparison(ClusterHandle::local_and_source(&self.links, database.id).await?);
                let is_two_way = comparison.0[SOURCE].request::<LinkState>(DatabaseRequest::Links).await?.is_sink;
                let findings = &mut findings;
                let repair = request.repair;
                ReplicaVerifier {
                    service: self,
                    database: &database,
                    comparison,
                    two_way: is_two_way,
                    repair,
                    findings,
                }
                .verify_database()
                .await
            };
            if let Err(error) = verify.await {
                findings.add(None, FindingStatus::Unknown, format_error_line(&error));
            }
            let findings = findings.finish();
            self.record_check(&catalog, database.id, &findings).await?;
            result.extend(findings);
        }
        Ok(result)
    }
}

/// Compares one database with its source, and optionally repairs it.
struct ReplicaVerifier<'a> {
    service: &'a ReplicationService,
    database: &'a Database,
    comparison: ClusterComparison<'a>,
    /// Whether the source also replicates this cluster's changes.
    two_way: bool,
    repair: bool,
    findings: &'a mut Findings,
}

impl ReplicaVerifier<'_> {
    async fn verify_database(&mut self) -> Result<()> {
        let suspects = diff_checksums(&self.comparison.read_checksums(&ChecksumProbe::Definitions).await?);
        let confirmed = self.comparison.confirm(&ChecksumProbe::Definitions, suspects).await?;
        let reported =
            self.repair_and_report(&ChecksumProbe::Definitions, FindingSubject::Definitions, confirmed).await?;

        // Compare the rows only of those relations whose definitions are equal now.
        let [here, source] = self.comparison.read_checksums(&ChecksumProbe::Definitions).await?;
        let catalog = self.service.context.catalog();
        let database = catalog.database_by_id(self.database.id).ok_or_else(link_ended_error)?;
        for (name, relation) in database.relations.iter() {
            let bucket = (name.clone(), 0);
            match here.get(&bucket).filter(|checksum| source.get(&bucket) == Some(*checksum)) {
                Some(definition) => {
                    let shape = RelationShape { name: name.clone(), definition: definition.sum };
                    self.verify_relation(&catalog, relation, &shape).await?;
                }
                None if reported.contains_key(&bucket) => {}
                None => self.findings.add(Some(name), FindingStatus::Unknown, "it was altered concurrently".to_owned()),
            }
        }
        Ok(())
    }

    async fn verify_relation(&mut self, catalog: &Catalog, relation: &Relation, shape: &RelationShape) -> Result<()> {
        if relation.kind != RelationKind::Super {
            return self
                .verify_rows(relation, shape, relation.list_series())
                .await
                .map(|()| self.findings.name_table(relation));
        }

        for vgroup in catalog.vgroups.values() {
            if vgroup.database != self.database.id {
                continue;
            }
            let probe = ChecksumProbe::Children(shape.clone(), vgroup.hashes());
            let children = self.comparison.read_checksums(&probe).await?;
            let confirmed = self.comparison.confirm(&probe, diff_checksums(&children)).await?;
            let remaining = self.repair_and_report(&probe, FindingSubject::Children, confirmed).await?;

            // The rows of a table that exists on only one side need no separate finding.
            let is_on_both =
                |child: &ChecksumBucket| remaining.get(child).is_none_or(|both| both.iter().all(Option::is_some));
            let [here, source] = children;
            let names: BTreeSet<ChecksumBucket> =
                here.into_keys().chain(source.into_keys()).filter(is_on_both).collect();
            let names: Vec<String> = names.into_iter().map(|child| child.0).collect();
            for tables in names.chunks(TABLES_PER_BATCH) {
                self.verify_rows(relation, shape, tables.to_vec()).await?;
            }
        }
        Ok(())
    }

    /// Returns the later of the two clusters' retention cutoffs for a relation.
    async fn keep_floor(&self, shape: &RelationShape) -> Result<i64> {
        let [here, source] = &self.comparison.0;
        let local_floor: i64 = here.request(DatabaseRequest::KeepFloor(shape.clone())).await?;
        Ok(local_floor.max(source.request(DatabaseRequest::KeepFloor(shape.clone())).await?))
    }

    async fn verify_rows(&mut self, relation: &Relation, shape: &RelationShape, tables: Vec<String>) -> Result<()> {
        let precision = self.database.options.precision;
        let subject = FindingSubject::Rows(relation.is_time_series().then_some(precision.nanos_per_tick()));
        let width = if relation.is_time_series() {
            BUCKET_WIDTH_S * precision.ticks_per_second()
        } else if relation.segments().is_empty() {
            BUCKET_WIDTH_ROW_IDS
        } else {
            BUCKET_WIDTH_ROW_IDS << (model::chunk::CHUNK_SHIFT - model::chunk::HASH_SHIFT)
        };
        let range = TimeRange { min: self.keep_floor(shape).await?, max: i64::MAX };
        self.findings.tables += tables.len() as u64;

        let mut pending = vec![RowProbe { relation: shape.clone(), tables, range, width }];
        while let Some(rows) = pending.pop() {
            let probe = ChecksumProbe::Rows(rows.clone());
            let checksums = self.comparison.read_checksums(&probe).await?;
            if rows.width == width {
                self.findings.rows += checksums[LOCAL].values().map(|checksum| checksum.rows).sum::<u64>();
            }
            // Narrow the differing ranges down until each checksum covers a single key.
            if rows.width > 1 {
                pending.extend(refine_probe(&rows, &checksums).into_iter().rev());
                continue;
            }
            let mut confirmed = self.comparison.confirm(&probe, diff_checksums(&checksums)).await?;
            if !confirmed.different.is_empty() {
                // The retention cutoff may have advanced since the range was chosen.
                let floor = self.keep_floor(shape).await?;
                confirmed.different.retain(|(_, key), _| *key >= floor);
            }
            self.repair_and_report(&probe, subject, confirmed).await?;
        }
        Ok(())
    }

    /// Repairs the differences if requested, and adds them to the findings. Returns those that remain.
    async fn repair_and_report(
        &mut self,
        probe: &ChecksumProbe,
        subject: FindingSubject,
        confirmed: ConfirmedDifferences,
    ) -> Result<BucketDifferences> {
        let ConfirmedDifferences { mut different, changing } = confirmed;
        self.findings.add_all(subject, FindingStatus::Changing, &changing);
        let mut failure = Ok(());
        if self.repair && !different.is_empty() {
            match self.repair_differences(probe, &different).await {
                Ok(remaining) => {
                    let repaired: BucketDifferences;
                    (different, repaired) =
                        different.into_iter().partition(|(bucket, _)| remaining.contains_key(bucket));
                    self.findings.add_all(subject, FindingStatus::Repaired, &repaired);
                }
                Err(error) => failure = Err(error),
            }
        }
        self.findings.add_all(subject, FindingStatus::Different, &different);
        failure.map(|()| different)
    }

    /// Repairs the given differences, and returns those that remain after the repair has replicated.
    async fn repair_differences(
        &self,
        probe: &ChecksumProbe,
        different: &BucketDifferences,
    ) -> Result<BucketDifferences> {
        match probe {
            ChecksumProbe::Definitions => self.repair_definitions(different).await?,
            ChecksumProbe::Children(shape, _) | ChecksumProbe::Rows(RowProbe { relation: shape, .. }) => {
                let repairs = self.plan_repairs(shape, different, matches!(probe, ChecksumProbe::Rows(_)))?;
                for (step, (cluster, repair)) in repairs.into_iter().enumerate() {
                    if step > 0 {
                        // Both steps may concern one timestamp, so the first must have arrived.
                        self.comparison.recheck(probe, different).await?;
                    }
                    self.comparison.0[cluster].request::<()>(DatabaseRequest::Repair(shape.clone(), repair)).await?;
                }
            }
        }
        let remaining = self.comparison.recheck(probe, different).await?;
        Ok(self.comparison.confirm(probe, remaining).await?.different)
    }

    /// Returns the writes that remove the given differences, each with the cluster that must run it.
    ///
    /// The source's data normally wins. This cluster's data wins only for a plain table that it owns under two-way
    /// replication. Data that only the losing cluster has is deleted. The exception is time-series data under two-way
    /// replication, which is copied to the winner.
    fn plan_repairs(
        &self,
        shape: &RelationShape,
        different: &BucketDifferences,
        is_about_rows: bool,
    ) -> Result<Vec<(usize, RepairWrite)>> {
        let catalog = self.service.context.catalog();
        let relation =
            catalog.database_by_id(self.database.id).and_then(|database| database.relations.get(&shape.name));
        let relation = relation.ok_or_else(link_ended_error)?;
        let is_plain = !relation.is_time_series();
        let is_owner = is_plain && self.two_way && catalog.check_writable(self.database.id, relation.suid).is_ok();
        let (winner, loser) = if is_owner { (LOCAL, SOURCE) } else { (SOURCE, LOCAL) };

        let (winning, extra): (Vec<ChecksumBucket>, Vec<ChecksumBucket>) =
            different.keys().cloned().partition(|bucket| different[bucket][winner].is_some());
        let copies_extra = self.two_way && !is_plain;
        let repair = |(cluster, buckets, keeps): (usize, Vec<ChecksumBucket>, bool)| {
            let names = || buckets.iter().map(|bucket| bucket.0.clone()).collect();
            let repair = match (is_about_rows, keeps) {
                (false, true) => RepairWrite::RewriteChildren(names()),
                (false, false) => RepairWrite::DropChildren(names()),
                (true, true) => RepairWrite::RewriteRows(buckets),
                (true, false) => RepairWrite::DeleteRows(buckets),
            };
            (cluster, repair)
        };

        let mut steps = [(winner, winning, true), (loser, extra, copies_extra)];
        if is_about_rows && relation.second_key().is_some() {
            // The loser may have extra rows at a timestamp that the winner has too.
            steps[1].1 = different.keys().filter(|bucket| different[*bucket][loser].is_some()).cloned().collect();
            if !copies_extra {
                steps.reverse();
            }
        }
        Ok(steps.into_iter().filter(|step| !step.1.is_empty()).map(repair).collect())
    }

    /// Recreates the tables, views and columns that were dropped here but still exist at the source. Does nothing under
    /// two-way replication, which either makes the definitions equal by itself or reports a conflict.
    async fn repair_definitions(&self, different: &BucketDifferences) -> Result<()> {
        if self.two_way {
            return Ok(());
        }
        let catalog = self.service.context.catalog();
        let id = self.database.id;
        let (database, inbound) = catalog.database_by_id(id).zip(catalog.inbound(id)).ok_or_else(link_ended_error)?;
        let is_sound = |relation: &&Arc<Relation>| {
            !relation.is_time_series() || !different.contains_key(&(relation.name.clone(), 0))
        };
        let relations = database.relations.values().filter(is_sound).map(|relation| relation.suid);
        let sound: BTreeSet<Suid> = relations.chain(database.views.values().map(|view| view.suid)).collect();

        for (suid, mapping) in &inbound.mappings {
            if !sound.contains(&mapping.local) {
                self.service
                    .changes
                    .change_replication(ReplicationChange::MergeSchema(
                        inbound.link,
                        inbound.index,
                        SourceSchemaChange::Drop(*suid),
                    ))
                    .await?;
            }
        }

        self.service
            .schemas
            .pull_schema(&self.service.partner.connect_source_of(id).await?, id, inbound.link, 0)
            .await
            .map(drop)
    }
}
