//! Sessions that change a plain table under locks, in the order in which the SQL layer reads, locks and writes.
//!
//! Every read checks three rules: no key is stored twice, every reference has its key, and a counter equals the number
//! of receipts, one of which is written with each increment. The rules hold for every prefix of the log, so writes
//! that a power loss may remove do not disturb them. Each transaction stays within one shard.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::{AsArray, Date32Array, Float64Array, Int32Array, RecordBatch};
use arrow::datatypes::{Date32Type, Float64Type, Int64Type};
use futures::TryStreamExt;
use model::catalog::CatalogChange;
use model::catalog::relations::RelationEdit;
use model::chunk::{DAY_US, hash_segments};
use model::lock::{Lock, LockAddress, LockHolder, LockMode, LockScope, LockTarget, WaitPolicy};
use model::scan::{Output, RowsRequest, ScanRequest, Series};
use model::schema::definition::Hypertable;
use model::schema::property::Property;
use model::schema::{Column, Relation, RelationKind};
use model::shard::{Placement, SHARD_BITS, SHARDS, shard_of_hash};
use model::write::{Change, Keys, RowBatch, TableRef, WriteBatch, WriteColumn};
use model::{ColumnId, DataPlane, DataType, DatabaseId, Result, SqlState, error};

use super::ledger::{DATABASE, Ledger};
use crate::Node;
use crate::tests::dnode::full_scan_request;

/// The name of the plain table. Its first column has the kind of a row.
const BOOK: &str = "book";

const COUNTER: i32 = 0;
const RECEIPT: i32 = 1;
const KEY: i32 = 2;
const REFERENCE: i32 = 3;

/// The longest pause between two transactions, and before a COMMIT, in milliseconds.
const PAUSE_MS: u64 = 600;

/// A row's id, kind and value.
type Row = (i64, i32, i64);

/// One transaction on the table.
struct Transaction {
    plane: Arc<dyn DataPlane>,
    relation: Arc<Relation>,
    device: i32,
    shard: u8,
    address: LockAddress,
    locks: Arc<dyn LockHolder>,
    ledger: Ledger,
}

/// Creates an ordinary table, a hypertable or a sharded one. Each kind of row has a time window, long ago.
pub(super) async fn create_table(plane: &dyn DataPlane, database: DatabaseId, variant: u64) -> Result<()> {
    let columns = [("kind", DataType::Date), ("value", DataType::Double), ("device", DataType::Int)];
    let columns =
        columns.into_iter().zip(1..).map(|((name, data_type), id)| Column::new(ColumnId(id), name, data_type));
    let mut table =
        Relation { columns: columns.collect(), next_column: ColumnId(4), ..Relation::new(BOOK, RelationKind::Plain) };
    let placement = [Placement::Spread, Placement::Home, Placement::Sharded][variant as usize % 3];
    table.replace_property(Property::Series(plane.catalog().databases[DATABASE].choose_series(BOOK, placement)));
    if placement != Placement::Spread {
        table.replace_property(Property::Hypertable(Hypertable { time: ColumnId(1), ..Hypertable::default() }));
        table.edit_hypertable_options(|options| {
            (options.interval, options.segments, options.cold_after_ms) = (Some(DAY_US), vec![ColumnId(3)], Some(0))
        });
    }
    let edit = RelationEdit { relations: vec![table], ..RelationEdit::default() };
    plane.change_catalog(CatalogChange::PutRelations { database, edit }).await.map(drop)
}

/// Creates or increments a counter.
pub(super) async fn increment_once(node: Arc<Node>, ledger: Ledger) -> Result<()> {
    Transaction::begin(&node, &ledger).ok_or_else(|| error!(UndefinedTable, "{BOOK} is gone"))?.increment().await
}

/// Runs one transaction after another. Failed ones are not retried.
pub(super) async fn keep_running(node: Arc<Node>, ledger: Ledger) {
    loop {
        pause().await;
        let Some(transaction) = ledger.is_active().then(|| Transaction::begin(&node, &ledger)).flatten() else {
            continue;
        };
        let outcome = if rand::random() { transaction.increment().await } else { transaction.change_key().await };
        if let Err(error) = outcome
            && matches!(error.state(), SqlState::InternalError | SqlState::DeadlockDetected)
        {
            ledger.record_violation(format!("a transaction failed: {error}"));
        }
    }
}

/// Checks the rules once more, and returns the number of increments.
pub(super) async fn count_increments(node: Arc<Node>, ledger: Ledger) -> Result<usize> {
    node.plane().refresh().await?;
    let transaction = Transaction::begin(&node, &ledger).ok_or_else(|| error!(UndefinedTable, "{BOOK} is gone"))?;
    Ok(find(&transaction.read().await?, RECEIPT, 0).len())
}

async fn pause() {
    tokio::time::sleep(Duration::from_millis(rand::random_range(1..PAUSE_MS))).await;
}

fn find(rows: &[Row], kind: i32, value: i64) -> Vec<i64> {
    rows.iter().filter(|row| (row.1, row.2) == (kind, value)).map(|row| row.0).collect()
}

impl Transaction {
    fn begin(node: &Arc<Node>, ledger: &Ledger) -> Option<Self> {
        let plane: Arc<dyn DataPlane> = node.plane();
        let database = Arc::clone(plane.catalog().database(DATABASE)?);
        let relation = Arc::clone(database.relations.get(BOOK)?);
        // These two devices are in different halves of the hash range.
        let device = if relation.is_sharded() && rand::random() { 7 } else { 0 };
        let shard = shard_of_hash(hash_segments([Arc::new(Int32Array::from(vec![device])) as _], 1)[0])
            % relation.count_shards();
        let address = LockAddress { database: database.id, hash: relation.shard_hash(shard) };
        Some(Self {
            locks: plane.lock_holder(1, LockScope::Transaction)?,
            plane,
            device,
            shard,
            relation,
            address,
            ledger: ledger.clone(),
        })
    }

    async fn increment(&self) -> Result<()> {
        let read_at = self.locks.read_clock(self.address).await?;
        let Some(mut counter) = self.read_counter().await? else {
            self.lock(Lock::single(LockTarget::Table(self.relation.suid), LockMode::Exclusive, 0)).await?;
            let is_missing = self.read_counter().await?.is_none();
            return if is_missing { self.commit(vec![self.put(None, COUNTER, 0)], false).await } else { Ok(()) };
        };
        let lock = Lock::single(LockTarget::Rows(self.relation.suid), LockMode::Exclusive, counter.0);
        if self.lock(Lock { read_at, shard_clocks: vec![read_at; SHARDS.into()], ..lock }).await? {
            counter = self.read_counter().await?.ok_or_else(|| error!(UndefinedObject, "the counter is gone"))?;
        }
        self.commit(vec![self.put(Some(counter.0), COUNTER, counter.2 + 1), self.put(None, RECEIPT, 0)], false).await
    }

    /// References a key, inserts it, or deletes it with its references.
    async fn change_key(&self) -> Result<()> {
        let key = rand::random_range(0..2);
        let suid = self.relation.suid;
        let mode = if rand::random() { LockMode::Shared } else { LockMode::Exclusive };
        self.lock(Lock::single(LockTarget::Keys(suid, 0), mode, i64::from(self.shard) << (63 - SHARD_BITS) | key))
            .await?;
        let rows = self.read().await?;
        let keys = [find(&rows, KEY, key), find(&rows, REFERENCE, key)].concat();
        let change = match (mode, keys.is_empty()) {
            (LockMode::Shared, true) => return Ok(()),
            (LockMode::Shared, false) => self.put(None, REFERENCE, key),
            (_, true) => self.put(None, KEY, key),
            (_, false) => Change::DeleteKeys {
                suid,
                ordinals: vec![0; keys.len()],
                names: vec![self.relation.series().to_owned()],
                keys,
                second_keys: Vec::new(),
            },
        };
        self.commit(vec![change], true).await
    }

    /// Waits for a lock, and returns whether its row must be read again.
    async fn lock(&self, lock: Lock) -> Result<bool> {
        Ok(self.locks.acquire(self.address, lock, WaitPolicy::Wait(None)).await?.expect("there is no timeout").is_stale)
    }

    /// Writes the changes. A transaction that relies on keys gives up where the SQL layer would check them again.
    async fn commit(&self, changes: Vec<Change>, relies_on_keys: bool) -> Result<()> {
        pause().await;
        loop {
            let guards = self.locks.guards()?;
            if !self.ledger.is_active() || (relies_on_keys && self.locks.was_interrupted()) {
                return Ok(());
            }
            let batch = WriteBatch { database: self.address.database, changes: changes.clone() };
            match self.plane.write_guarded(batch, &guards).await.and_then(|outcome| outcome.total()) {
                Err(error) if error.state() == SqlState::SerializationFailure => self.locks.verify().await?,
                written => return written.map(drop),
            }
            pause().await;
        }
    }

    fn put(&self, id: Option<i64>, kind: i32, value: i64) -> Change {
        let values = [
            Arc::new(Date32Array::from(vec![kind])) as _,
            Arc::new(Float64Array::from(vec![value as f64])) as _,
            Arc::new(Int32Array::from(vec![self.device])) as _,
        ];
        let columns = self.relation.columns.iter().zip(values);
        Change::Rows(RowBatch {
            suid: self.relation.suid,
            version: self.relation.version,
            tables: vec![TableRef { name: self.relation.series().into(), create: None }],
            ordinals: Vec::new(),
            keys: id.map_or(Keys::Assigned(1), |id| Keys::Given(vec![id])),
            columns: columns
                .map(|(column, values)| WriteColumn {
                    id: column.id,
                    data_type: column.data_type,
                    values,
                    absent: None,
                })
                .collect(),
        })
    }

    async fn read_counter(&self) -> Result<Option<Row>> {
        Ok(self.read().await?.into_iter().find(|row| row.1 == COUNTER))
    }

    /// Reads all rows and checks the rules.
    async fn read(&self) -> Result<Vec<Row>> {
        let ScanRequest::Rows(request) = full_scan_request(&self.relation) else { unreachable!("it asks for rows") };
        let output =
            [ColumnId::KEY, self.relation.columns[0].id, self.relation.columns[1].id].map(Output::Column).into();
        let catalog = self.plane.catalog();
        let vgroup = catalog.vgroup_of_hash(&catalog.databases[DATABASE], self.address.hash).id;
        let series = Series::Named([self.relation.shard_series(self.shard)].into());
        let scan = self.plane.scan(vgroup, ScanRequest::Rows(RowsRequest { output, series, ..request })).await?;
        let mut rows = Vec::new();
        for batch in scan.try_collect::<Vec<RecordBatch>>().await? {
            let ids = batch.column(0).as_primitive::<Int64Type>();
            let kinds = batch.column(1).as_primitive::<Date32Type>();
            let values = batch.column(2).as_primitive::<Float64Type>();
            rows.extend((0..batch.num_rows()).map(|row| (ids.value(row), kinds.value(row), values.value(row) as i64)));
        }
        for (_, kind, value) in &rows {
            let broken = match *kind {
                COUNTER if find(&rows, RECEIPT, 0).len() as i64 != *value => "the counter differs from its receipts",
                KEY if find(&rows, KEY, *value).len() > 1 => "a key is stored twice",
                REFERENCE if find(&rows, KEY, *value).is_empty() => "a reference has no key",
                _ => continue,
            };
            self.ledger.record_violation(format!("{broken}: {rows:?}"));
        }
        Ok(rows)
    }
}
