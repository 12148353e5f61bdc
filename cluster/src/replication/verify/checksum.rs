//! Computes checksums of a database in one cluster: of its definitions, of its tags, and of its rows by table and key
//! range.
//!
//! Checksums depend only on names and values. They never depend on ids, versions or column order, which differ between
//! the clusters. Both clusters must compute them in the same way, so the hash function is part of the protocol. Start
//! reading at [`ChecksumReader::scan`].

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::DataType as Arrow;
use futures::TryStreamExt;
use model::catalog::Database;
use model::replication::pair::HashRange;
use model::scan::{Order, Output, RowsRequest, ScanRequest, Series, TagsRequest, cell_bytes};
use model::schema::{ChildTable, Column, Relation};
use model::{Catalog, ColumnId, DatabaseId, Result, TimeRange, VgroupId, error};
use serde::{Deserialize, Serialize};

use crate::catalog::replication::link_ended_error;
use crate::replication::links::LinkManager;

/// The number of bytes of row data after which a checksum scan returns a partial result, so that no single request
/// takes long.
const SCAN_BYTES_MAX: usize = 32 << 20;

/// The index of the first tag column in the output of a tag scan. The columns before it describe the table, with its
/// name at index 1.
const TAGS_START: usize = 4;

/// The count and checksum of a set of rows. The checksum of a union is the sum of the checksums of its parts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checksum {
    pub(super) rows: u64,
    pub(super) sum: u64,
}

impl Checksum {
    const fn from_row_hash(hash: u64) -> Self {
        Self { rows: 1, sum: hash }
    }

    /// Adds the checksum of another set of rows to this one.
    pub(super) const fn add(&mut self, other: Self) {
        (self.rows, self.sum) = (self.rows + other.rows, self.sum.wrapping_add(other.sum));
    }
}

/// Identifies what one checksum covers, as (table or view name, range number). A row belongs to the range with the
/// number `key / width`: see [`RowProbe::width`]. Checksums of definitions and tags use the number 0.
pub(super) type ChecksumBucket = (String, i64);

/// Checksums by table name and key range. Ranges without rows have no entry.
pub(super) type Checksums = BTreeMap<ChecksumBucket, Checksum>;

/// Identifies a relation in both clusters by its name. It includes a hash of the definition, so that a concurrent ALTER
/// or DROP is detected.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RelationShape {
    pub(super) name: String,
    pub(super) definition: u64,
}

/// A request for checksums.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ChecksumProbe {
    /// Requests one checksum for the definition of each relation and view.
    Definitions,
    /// Requests one checksum for the tags and TTL of each child table in this hash range.
    Children(RelationShape, HashRange),
    /// Requests checksums of rows, one for each table and key range.
    Rows(RowProbe),
}

/// A request for checksums of rows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RowProbe {
    pub(super) relation: RelationShape,
    pub(super) tables: Vec<String>,
    pub(super) range: TimeRange,
    /// The width of the key range that each checksum covers, in timestamp units or row ids. A width of 1 yields a
    /// checksum for each row.
    pub(super) width: i64,
}

/// The checksums that answer a [`ChecksumProbe`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ChecksumPage {
    pub(super) checksums: Checksums,
    /// The position at which the scan stopped, if it stopped early: the table and key of the last row read. Only that
    /// table's checksums may be incomplete.
    pub(super) stopped_at: Option<(String, i64)>,
}

/// A reader that computes checksums of one local database, using one version of the catalog.
pub(crate) struct ChecksumReader<'a> {
    pub(super) manager: &'a LinkManager,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) database: Arc<Database>,
}

impl<'a> ChecksumReader<'a> {
    /// Creates a reader for a database with the current catalog. Fails if the database was dropped.
    pub(crate) fn new(manager: &'a LinkManager, id: DatabaseId) -> Result<Self> {
        let catalog = manager.context.catalog();
        let database = Arc::clone(catalog.database_by_id(id).ok_or_else(link_ended_error)?);
        Ok(Self { manager, catalog, database })
    }

    /// Returns the relation that `shape` describes. Fails with 40001 if it has been altered or dropped.
    pub(super) fn relation(&self, shape: &RelationShape) -> Result<&Arc<Relation>> {
        let found =
            self.database.relations.get(&shape.name).filter(|relation| hash_definition(relation) == shape.definition);
        found
            .ok_or_else(|| error!(SerializationFailure, "table \"{}\" was altered or dropped concurrently", shape.name))
    }

    /// Returns the retention cutoff of a relation at `now_ms`, or `i64::MIN` if it is not a time series.
    pub(crate) fn keep_floor(&self, shape: &RelationShape, now_ms: i64) -> Result<i64> {
        let relation = self.relation(shape)?;
        Ok(if relation.is_time_series() {
            self.catalog.retention_cutoff(&self.database, relation.suid, now_ms)
        } else {
            i64::MIN
        })
    }

    /// Computes the checksums that `probe` requests. A scan of rows may stop early.
    pub(crate) async fn scan(&self, probe: &ChecksumProbe) -> Result<ChecksumPage> {
        let checksums = match probe {
            ChecksumProbe::Definitions => self.scan_definitions(),
            ChecksumProbe::Children(shape, hashes) => self.scan_children(self.relation(shape)?, *hashes).await?,
            ChecksumProbe::Rows(probe) => return self.scan_rows(probe).await,
        };
        Ok(ChecksumPage { checksums, stopped_at: None })
    }

    fn scan_definitions(&self) -> Checksums {
        let relations = self.database.relations.iter().map(|(name, relation)| (name, hash_definition(relation)));
        let views = self.database.views.iter().map(|(name, view)| (name, hash_bytes(0, view.query.as_bytes())));
        relations.chain(views).map(|(name, hash)| ((name.clone(), 0), Checksum::from_row_hash(hash))).collect()
    }

    async fn scan_children(&self, relation: &Relation, hashes: HashRange) -> Result<Checksums> {
        let mut relation = relation.clone();
        relation.tags.extend(ChildTable::hidden_tags());
        let tags = relation.tags.iter().map(|tag| tag.id).collect();
        let relation = Arc::new(relation);
        let precision = self.database.options.precision;
        let request = TagsRequest { relation, precision, tags, series: Series::All, bare: false };
        let mut checksums = Checksums::new();
        for vgroup in &self.database.vgroups {
            if self.catalog.vgroups[vgroup].hashes().intersect(hashes).is_none() {
                continue;
            }
            let mut batches = self.manager.router.scan(*vgroup, ScanRequest::Tags(request.clone())).await?;
            while let Some(batch) = batches.try_next().await? {
                let children = batch.column(1).as_string::<i32>().iter().flatten().zip(hash_rows(&batch, TAGS_START));
                let children = children.filter(|(name, _)| hashes.contains_table(name));
                checksums.extend(children.map(|(name, hash)| ((name.to_owned(), 0), Checksum::from_row_hash(hash))));
            }
        }
        Ok(checksums)
    }

    /// Returns one scan per vgroup that reads the given tables in table and key order. Each outputs the table name, the
    /// key and then the [`value_columns`].
    pub(super) fn row_scans(
        &self,
        relation: &Arc<Relation>,
        tables: &[String],
        range: TimeRange,
    ) -> Vec<(VgroupId, ScanRequest)> {
        let mut by_vgroup: BTreeMap<VgroupId, Vec<String>> = BTreeMap::new();
        for name in tables {
            by_vgroup.entry(self.catalog.vgroup_of(&self.database, name).id).or_default().push(name.clone());
        }
        let values = value_columns(relation).map(|column| Output::Column(column.id));
        let output: Vec<Output> =
            [Output::TableName, Output::Column(ColumnId::KEY)].into_iter().chain(values).collect();
        let request = |names: Vec<String>| RowsRequest {
            relation: Arc::clone(relation),
            precision: self.database.options.precision,
            output: output.clone(),
            series: Series::Named(names.into()),
            range,
            filters: Vec::new(),
            conditions: Vec::new(),
            order: Order::SeriesTime,
            limit: None,
            overlay: Vec::new(),
            cachemodel: self.database.options.cachemodel,
        };
        by_vgroup.into_iter().map(|(vgroup, names)| (vgroup, ScanRequest::Rows(request(names)))).collect()
    }

    async fn scan_rows(&self, probe: &RowProbe) -> Result<ChecksumPage> {
        let mut checksums = Checksums::new();
        let mut bytes = 0;
        let width = probe.width.max(1);
        let mut stopped_at: Option<(String, i64)> = None;
        for (vgroup, request) in self.row_scans(self.relation(&probe.relation)?, &probe.tables, probe.range) {
            let mut batches = self.manager.router.scan(vgroup, request).await?;
            while let Some(batch) = batches.try_next().await? {
                // The next page starts after a timestamp, which has several rows if the key is composite.
                let is_in_page =
                    |row: &(&str, i64)| stopped_at.as_ref().is_none_or(|(table, key)| *row == (table.as_str(), *key));
                let rows: Vec<_> = row_keys(&batch).take_while(is_in_page).zip(hash_rows(&batch, 1)).collect();
                let bucket = |key: i64| key.div_euclid(width);
                for run in rows.chunk_by(|(a, _), (b, _)| a.0 == b.0 && bucket(a.1) == bucket(b.1)) {
                    let ((table, key), _) = run[0];
                    let checksum = checksums.entry((table.to_owned(), bucket(key))).or_default();
                    run.iter().for_each(|(_, hash)| checksum.add(Checksum::from_row_hash(*hash)));
                }

                if rows.len() < batch.num_rows() {
                    return Ok(ChecksumPage { checksums, stopped_at });
                }

                bytes += cell_bytes(&batch);
                if let Some(((table, key), _)) = rows.last().filter(|_| bytes > SCAN_BYTES_MAX) {
                    stopped_at = Some(((*table).to_owned(), *key));
                }
                tokio::task::yield_now().await;
            }
        }
        Ok(ChecksumPage { checksums, stopped_at: None })
    }
}

/// Returns the columns of a relation without its key.
pub(super) fn value_columns(relation: &Relation) -> impl Iterator<Item = &Column> {
    relation.columns.iter().filter(|column| column.id != ColumnId::KEY)
}

/// Returns the table name and key of each row in a batch from one of the [`ChecksumReader::row_scans`].
pub(super) fn row_keys(batch: &RecordBatch) -> impl Iterator<Item = (&str, i64)> {
    let keys = batch.column(1).to_data().buffer::<i64>(0)[..batch.num_rows()].to_vec();
    batch.column(0).as_string::<i32>().iter().flatten().zip(keys)
}

fn hash_definition(relation: &Relation) -> u64 {
    let hash = |seed: u64, column: &Column| {
        hash_bytes(hash_bytes(seed, column.name.as_bytes()), &crate::codec::encode(&column.data_type))
    };
    let columns =
        relation.columns.iter().map(|column| hash(if column.id == ColumnId::SECOND_KEY { 3 } else { 1 }, column));
    columns.chain(relation.tags.iter().map(|tag| hash(2, tag))).fold(relation.kind as u64, u64::wrapping_add)
}

/// Hashes each row of a batch, starting at `first_column`.
fn hash_rows(batch: &RecordBatch, first_column: usize) -> Vec<u64> {
    let mut sums = vec![0; batch.num_rows()];
    for (field, values) in batch.schema().fields().iter().zip(batch.columns()).skip(first_column) {
        add_cells(&mut sums, hash_bytes(0, field.name().as_bytes()), values);
    }
    sums.into_iter().map(mix).collect()
}

/// Adds the hash of each cell that is not NULL to the sum of its row.
fn add_cells(sums: &mut [u64], seed: u64, values: &ArrayRef) {
    let mut add = |hash: &dyn Fn(usize) -> u64| {
        let rows = sums.iter_mut().enumerate().filter(|(row, _)| values.is_valid(*row));
        rows.for_each(|(row, sum)| *sum = sum.wrapping_add(hash(row)));
    };
    match values.data_type() {
        Arrow::Utf8 => add(&|row| hash_bytes(seed, values.as_string::<i32>().value(row).as_bytes())),
        Arrow::Binary => add(&|row| hash_bytes(seed, values.as_binary::<i32>().value(row))),
        Arrow::Boolean => add(&|row| hash_bytes(seed, &[u8::from(values.as_boolean().value(row))])),
        number => {
            let data = values.to_data();
            let width = number.primitive_width().expect("all other types are numbers");
            let numbers = &data.buffers()[0].as_slice()[data.offset() * width..];
            add(&|row| hash_bytes(seed, &numbers[row * width..][..width]));
        }
    }
}

fn hash_bytes(seed: u64, bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let hash = words.iter().fold(mix(seed ^ bytes.len() as u64), |hash, word| mix(hash ^ u64::from_le_bytes(*word)));
    mix(hash ^ rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)))
}

/// One step of SplitMix64, in which each input bit affects about half of the output bits.
const fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ value >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ value >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ value >> 31
}
