//! Reads the rows of a plain table, in order to compare them with the partner cluster's rows or to replace those.
//!
//! Rows are compared by the names and values of their cells, because row ids and column ids differ between clusters. If
//! two versions of the program hash differently, equal rows only look different, and nothing is replaced.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use arrow::row::{RowConverter, SortField};
use futures::{StreamExt, TryStreamExt};
use model::catalog::Database;
use model::chunk::CHUNK_SHIFT;
use model::command::{Chunk, Entry, Operation, Stamp, TableCreation, Target};
use model::options::CacheModel;
use model::scan::{Order, Output, RowStream, RowsRequest, ScanRequest, Series, cell_bytes};
use model::schema::Relation;
use model::shard::SHARD_BITS;
use model::write::{Keys, UNCOMMITTED_ROW_ID, WriteColumn};
use model::{ColumnId, DatabaseId, Error, Result, Suid, TimeRange, error};
use serde::{Deserialize, Serialize};

use super::links::LinkManager;
use super::partner::PartnerRequest;
use super::protocol::SourceClient;
use crate::catalog::replication::link_ended_error;

/// The number of row hashes at which a page of [`RowHashes`] is full.
const HASHES_MAX: usize = 100_000;

/// The maximum number of rows in one page of a plain table that is sent to the partner cluster.
const PAGE_ROWS: usize = 16_384;

/// The maximum size of one page of a plain table, unless a single row is larger.
const PAGE_BYTES: usize = 2 << 20;

/// One page of row hashes of a plain table.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RowHashes {
    hashes: Vec<u64>,
    /// The position at which the next page starts, or `None` after the last page.
    next: Option<i64>,
}

/// A reader for the rows of one plain table in this cluster.
pub(super) struct PlainTableReader<'a> {
    manager: &'a LinkManager,
    database: Arc<Database>,
    pub(super) relation: Arc<Relation>,
}

impl<'a> PlainTableReader<'a> {
    /// Creates a reader for the plain table with id `suid`.
    pub(super) fn by_suid(manager: &'a LinkManager, suid: Suid) -> Result<Self> {
        let catalog = manager.context.catalog();
        let (database, relation) =
            catalog.relation(suid).ok_or_else(|| error!(UndefinedTable, "table {suid} was dropped"))?;
        Ok(Self { manager, database: Arc::clone(database), relation: Arc::clone(relation) })
    }

    /// Creates a reader for the plain table `name` in a database.
    pub(super) fn by_name(manager: &'a LinkManager, database: DatabaseId, name: &str) -> Result<Self> {
        let database = manager.context.catalog().database_by_id(database).cloned().ok_or_else(link_ended_error)?;
        let relation = database.relations.get(name).filter(|relation| !relation.is_time_series()).cloned();
        let relation = relation.ok_or_else(|| error!(UndefinedTable, "the source has no plain table \"{name}\""))?;
        Ok(Self { manager, database, relation })
    }

    /// Scans the row ids and all columns, starting at the [position](to_position) `from`.
    fn scan(&self, from: i64) -> impl futures::Stream<Item = Result<RecordBatch>> + Unpin {
        let (first, row_id) = from_position(&self.relation, from);
        let scan = move |shard: u8| self.scan_shard(shard, if shard == first { row_id } else { i64::MIN }, None);
        futures::stream::iter(first..self.relation.count_shards()).then(scan).try_flatten().boxed()
    }

    async fn scan_shard(&self, shard: u8, from: i64, limit: Option<usize>) -> Result<RowStream> {
        let series = self.relation.shard_series(shard);
        let columns = [ColumnId::KEY].into_iter().chain(self.relation.columns.iter().map(|column| column.id));
        let request = RowsRequest {
            relation: Arc::clone(&self.relation),
            precision: self.database.options.precision,
            output: columns.map(Output::Column).collect(),
            series: Series::Named([series.clone()].into()),
            range: TimeRange { min: from, ..TimeRange::ALL },
            filters: Vec::new(),
            conditions: Vec::new(),
            order: Order::SeriesTime,
            limit,
            overlay: Vec::new(),
            cachemodel: CacheModel::None,
        };
        let catalog = self.manager.context.catalog();
        let database = catalog.database_by_id(self.database.id).ok_or_else(link_ended_error)?;
        let batches =
            self.manager.router.scan(catalog.vgroup_of(database, &series).id, ScanRequest::Rows(request)).await?;
        Ok(Box::pin(batches.try_filter(|batch| std::future::ready(batch.num_rows() > 0))))
    }

    /// Returns one page of row hashes, starting at the position `from`.
    pub(super) async fn read_hashes(&self, from: i64) -> Result<RowHashes> {
        let mut batches = self.scan(from);
        let mut hashes = Vec::new();
        while let Some(batch) = batches.try_next().await? {
            hashes.extend(hash_rows(&self.relation, &batch)?);
            if hashes.len() >= HASHES_MAX {
                return Ok(RowHashes {
                    hashes,
                    next: row_ids(&batch).last().map(|last| to_position(&self.relation, *last) + 1),
                });
            }
        }
        Ok(RowHashes { hashes, next: None })
    }

    async fn visit_hashes(&self, mut visit: impl FnMut(u64)) -> Result<()> {
        let mut batches = self.scan(TimeRange::ALL.min);
        while let Some(batch) = batches.try_next().await? {
            hash_rows(&self.relation, &batch)?.into_iter().for_each(&mut visit);
        }
        Ok(())
    }

    /// Returns a checksum of all rows, which does not depend on their order.
    pub(super) async fn checksum(&self) -> Result<u64> {
        let mut sum = 0_u64;
        self.visit_hashes(|hash| sum = sum.wrapping_add(hash)).await?;
        Ok(sum)
    }

    /// Returns whether the local plain table can be overwritten with the source cluster's copy without losing a local
    /// change.
    ///
    /// `inherited` is set if the source took the table over. It is the table's checksum at that moment. Overwriting is
    /// then safe if the local rows have that checksum, or if both copies are now equal.
    ///
    /// If `inherited` is `None`, overwriting is safe if the source has every local row.
    pub(super) async fn is_replaceable(
        &self,
        client: &SourceClient,
        source: DatabaseId,
        inherited: Option<u64>,
    ) -> Result<bool> {
        if inherited.is_some() && inherited == Some(self.checksum().await?) {
            return Ok(true);
        }

        // Count the local rows by hash, and strike out those that the source has.
        let mut unmatched: HashMap<u64, u64> = HashMap::new();
        self.visit_hashes(|hash| *unmatched.entry(hash).or_default() += 1).await?;
        let mut next = Some(TimeRange::ALL.min);
        while let Some(from) = next.filter(|_| inherited.is_some() || !unmatched.is_empty()) {
            let request = PartnerRequest::RowHashes { database: source, table: self.relation.name.clone(), from };
            let source_page: RowHashes = client.send_partner_request(request).await?;
            for hash in source_page.hashes {
                match unmatched.remove(&hash) {
                    None if inherited.is_some() => return Ok(false),
                    None | Some(1) => {}
                    Some(count) => _ = unmatched.insert(hash, count - 1),
                }
            }
            next = source_page.next;
        }
        Ok(unmatched.is_empty())
    }

    /// Returns one page of one shard, from the position `from`, as a log entry. Fails unless this cluster owns the
    /// table.
    pub(super) async fn read_page(&self, from: i64) -> Result<Vec<u8>> {
        if self.manager.context.catalog().check_writable(self.database.id, self.relation.suid).is_err() {
            return Err(error!(
                ObjectNotInPrerequisiteState,
                "cannot copy plain table \"{}\": the source cluster does not own it yet", self.relation.name
            ));
        }
        let (shard, from) = from_position(&self.relation, from);
        let batch = self.scan_shard(shard, from, Some(PAGE_ROWS)).await?.try_next().await?;
        let operations = batch.into_iter().map(|batch| Operation::Write(self.build_chunk(shard, batch))).collect();
        let entry = Entry { stamp: Stamp::default(), database: DatabaseId::default(), epoch: 0, operations };
        Ok(storage::entry::encode(&entry).into())
    }

    fn build_chunk(&self, shard: u8, mut batch: RecordBatch) -> Chunk {
        while batch.num_rows() > 1 && cell_bytes(&batch) > PAGE_BYTES {
            batch = batch.slice(0, batch.num_rows() / 2);
        }
        let columns = self.relation.columns.iter().zip(&batch.columns()[1..]).map(|(column, values)| WriteColumn {
            id: column.id,
            data_type: column.data_type,
            values: Arc::clone(values),
            absent: None,
        });
        let table = TableCreation { name: self.relation.shard_series(shard).into(), uid: 0, tags: Vec::new() };
        Chunk {
            suid: self.relation.suid,
            version: 0,
            targets: vec![Target::Create(table.into())],
            ordinals: Vec::new(),
            keys: Keys::Given(row_ids(&batch).to_vec()),
            columns: columns.collect(),
        }
    }
}

/// The number of bits below the shard, in a row id and in a position.
const ID_SHIFT: u32 = CHUNK_SHIFT as u32 - SHARD_BITS;
const POSITION_SHIFT: u32 = UNCOMMITTED_ROW_ID.ilog2() - SHARD_BITS;

/// Returns a number that orders rows by shard and then by id. Without shards, it is the id.
pub(super) fn to_position(table: &Relation, row_id: i64) -> i64 {
    if !table.is_sharded() {
        return row_id;
    }
    first_position(table.find_shard(row_id)) | (row_id >> CHUNK_SHIFT << ID_SHIFT) | (row_id % (1 << ID_SHIFT))
}

pub(super) fn first_position(shard: u8) -> i64 {
    i64::from(shard) << POSITION_SHIFT
}

/// Returns the shard and the row id of a position.
fn from_position(table: &Relation, position: i64) -> (u8, i64) {
    if !table.is_sharded() || position < 0 {
        return (0, position);
    }
    let shard = position >> POSITION_SHIFT;
    let chunk = (position % (1 << POSITION_SHIFT)) >> ID_SHIFT;
    (shard as u8, (chunk << CHUNK_SHIFT) | (shard << ID_SHIFT) | (position % (1 << ID_SHIFT)))
}

fn row_ids(batch: &RecordBatch) -> &[i64] {
    batch.column(0).as_primitive::<Int64Type>().values()
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Hashes each row. The hash ignores the order of the columns and any cell that is NULL.
fn hash_rows(relation: &Relation, batch: &RecordBatch) -> Result<Vec<u64>> {
    let mut sums = vec![0_u64; batch.num_rows()];
    for (column, values) in relation.columns.iter().zip(&batch.columns()[1..]) {
        let converter = RowConverter::new(vec![SortField::new(values.data_type().clone())]).map_err(Error::internal)?;
        let cells = converter.convert_columns(std::slice::from_ref(values)).map_err(Error::internal)?;
        for (row, sum) in sums.iter_mut().enumerate().filter(|(row, _)| values.is_valid(*row)) {
            *sum = sum.wrapping_add(hash((&column.name, cells.row(row).data())));
        }
    }
    Ok(sums.into_iter().map(hash).collect())
}
