//! INSERT … ON CONFLICT.
//!
//! The statement finds the rows that have its keys and, for DO UPDATE, locks them. It then locks the other keys and
//! looks again. If another transaction has stored one of these in between, it releases the locks and starts over.

use std::collections::{BTreeSet, HashMap, HashSet};

use arrow::array::{ArrayRef, AsArray};
use datafusion::arrow::array::{RecordBatch, UInt64Array};
use datafusion::arrow::compute::{concat_batches, interleave_record_batch, take_record_batch};
use datafusion::execution::memory_pool::MemoryReservation;
use futures::future::BoxFuture;
use model::lock::LockMode;
use model::scan::cell_bytes;
use model::schema::{Column, Relation, Table};
use model::{Error, Result, error, fail};
use sqlparser::ast::Expr;

use super::conflict_target::{choose_arbiters, normalize};
use super::insert::{InsertTables, write_complete_rows};
use super::inserted_rows::resolve_returning;
use super::returning::{Returning, reserve};
use super::row_editor::RowEditor;
use super::row_locker::RowLocker;
use super::target_query::{assigned_columns, assigned_values, infer_assigned_parameters, resolve_assignments};
use crate::commands::admin::remote_wal::await_remote_wal;
use crate::statement::StatementContext;
use crate::statement::constraints::keys::{KeyConstraint, KeySet};
use crate::statement::constraints::rows::check_rows;
use crate::statement::internal_queries::to_ticks;
use crate::statement::plan_cache::generated::visit_assigned_literals;
use crate::statement::plan_cache::select_lists::{SelectList, evaluate_rows};
use crate::statement::resolve::ResolvedObject;
use crate::statement::row_query::{RowQuery, collect_batch, numbered_items};
use crate::values::{BoundParameters, Outcome, Parameter, Rows, declared_or_text};
use sql_context::plain_table::{PlainTable, row_values};
use sql_query::plan::PlannedQuery;
use sql_query::plan::template::literal_type::LiteralType;
use sql_query::tables::changed_rows::ROW_NUMBER;
use syntax::build;
use syntax::insert::{InsertBatch, TableResolver};
use syntax::pgtype::PgType;
use syntax::statement::{ConflictTarget, Insert, OnConflict};
use syntax::visit::any_expr;

/// The name under which DO UPDATE reads the proposed row.
const EXCLUDED: &str = "excluded";
/// The memory for the hashes and positions of one proposed row, in bytes.
const ROW_BYTES: usize = 128;

/// Returns whether an INSERT has an ON CONFLICT clause for a plain table. A time series needs no special handling.
pub(super) fn is_needed(insert: &Insert, tables: &InsertTables) -> bool {
    let table = || tables.resolve(&insert.targets[0].table).map(|resolved| &resolved.table);
    insert.on_conflict.is_some() && matches!(table(), Some(Table::Relation(relation)) if !relation.is_time_series())
}

/// Checks an ON CONFLICT clause, and adds the types of its parameters to those of the inserted values.
pub(super) async fn describe(
    context: &StatementContext,
    insert: &Insert,
    clause: &OnConflict,
    mut types: Vec<Option<PgType>>,
) -> Result<Vec<PgType>> {
    if insert.targets.len() > 1 {
        fail!(FeatureNotSupported, "ON CONFLICT is not supported in an INSERT into several tables");
    }
    let (found, _) = resolve_returning(context, insert).await?;
    let Some(upsert) = Upsert::new(context, insert, &found)? else {
        return check_time_series_clause(insert, clause, found.relation()?).map(|()| declared_or_text(&types));
    };
    if !upsert.list_expressions().iter().any(has_parameter) {
        return Ok(declared_or_text(&types));
    }

    infer_assigned_parameters(&upsert.assignments, &mut types);
    let no_rows = RecordBatch::new_empty(upsert.table.row_schema());
    Ok(upsert.plan_update(context, &no_rows, &no_rows, &types).await?.parameters)
}

/// Runs an INSERT … ON CONFLICT for rows that have their defaults.
pub(super) fn run<'a>(
    context: &'a mut StatementContext,
    insert: &'a Insert,
    batches: Vec<InsertBatch>,
    bound: &'a BoundParameters<'a>,
) -> BoxFuture<'a, Result<Outcome>> {
    Box::pin(async move {
        let (found, returning) = resolve_returning(context, insert).await?;
        let upsert =
            Upsert::new(context, insert, &found)?.ok_or_else(|| Error::internal("ON CONFLICT needs a plain table"))?;
        let proposed = upsert.collect_rows(batches)?;
        let written = upsert.write(context, &proposed, returning, bound).await?;
        let tag = || Outcome::Command(format!("INSERT 0 {}", written.positions.len()));
        Ok(written.returned.map_or_else(tag, Outcome::Rows))
    })
}

/// The proposed rows that an INSERT has inserted, or used for an update.
pub(super) struct WrittenRows {
    /// Their positions among the proposed rows, ascending.
    pub(super) positions: Vec<usize>,
    /// The result of RETURNING, with one row for each position.
    pub(super) returned: Option<Rows>,
}

/// An ON CONFLICT clause, resolved in its table.
pub(super) struct Upsert<'a> {
    insert: &'a Insert,
    table: PlainTable,
    qualifier: &'a str,
    /// The unique indexes on which a conflict is handled. DO UPDATE has exactly one.
    arbiters: Vec<KeyConstraint>,
    assignments: Vec<(Column, Expr)>,
    condition: &'a Option<Expr>,
    reserved: MemoryReservation,
}

/// The fate of the proposed rows, by their positions.
struct Decision {
    inserted: Vec<usize>,
    /// For DO UPDATE, each other proposed row with the position of its partner in `existing`.
    conflicts: Vec<(usize, usize)>,
    existing: RecordBatch,
}

impl<'a> Upsert<'a> {
    /// Returns `None` unless the table is a plain one.
    pub(super) fn new(context: &StatementContext, insert: &'a Insert, found: &ResolvedObject) -> Result<Option<Self>> {
        let (Some(table), Some(clause)) = (found.plain_table(), &insert.on_conflict) else { return Ok(None) };
        let target = &insert.targets[0];
        let qualifier = target.alias.as_ref().unwrap_or(&target.table.name);
        let assignments = resolve_assignments(&clause.assignments, found)?;
        let arbiters = choose_arbiters(context, &table, &clause.target)?;
        let reserved = context.planner.memory().query_reservation("the rows of ON CONFLICT");
        Ok(Some(Self { insert, table, qualifier, arbiters, assignments, condition: &clause.condition, reserved }))
    }

    /// Returns the proposed rows as one batch, and reserves the memory for their processing.
    pub(super) fn collect_rows(&self, batches: Vec<InsertBatch>) -> Result<RecordBatch> {
        let bytes = batches.iter().map(|batch| 2 * batch.rows.bytes() + ROW_BYTES * batch.rows.rows()).sum();
        reserve(&self.reserved, bytes)?;
        let proposed = batches.into_iter().map(|batch| self.table.rows_from_write(&batch.rows));
        concat_batches(&self.table.row_schema(), &proposed.collect::<Result<Vec<_>>>()?).map_err(Error::internal)
    }

    /// Returns the hash of each row's key if DO UPDATE must not meet a key twice, and otherwise nothing.
    pub(super) async fn hash_updated_keys(
        &self,
        context: &StatementContext,
        proposed: &RecordBatch,
    ) -> Result<Vec<Option<u128>>> {
        if self.assignments.is_empty() {
            return Ok(Vec::new());
        }
        Ok(self.arbiters[0].compute(context, proposed).await?.hashes)
    }

    /// Returns the values and the condition of DO UPDATE.
    pub(super) fn list_expressions(&self) -> Vec<Expr> {
        self.assignments.iter().map(|(_, value)| value).chain(self.condition).cloned().collect()
    }

    /// Returns whether DO UPDATE may change the value of a unique key.
    pub(super) fn may_change_keys(&self) -> bool {
        // ORMs assign every column, including those of the key on which the two rows are equal.
        let arbiter_columns = self.arbiters.first().and_then(|arbiter| arbiter.index.columns()).unwrap_or_default();
        let changes = self.assignments.iter().filter(|(column, value)| {
            !(arbiter_columns.contains(&column.id) && is_proposed_value(&column.name, value))
        });
        let mut changed: Vec<_> = changes.map(|(column, _)| column.id).collect();
        if !changed.is_empty() {
            changed.extend(self.table.relation.generated_columns().map(|generated| generated.column));
        }

        let unique_keys = KeyConstraint::list(&self.table).into_iter().filter(|key| key.foreign.is_none());
        unique_keys.flat_map(|key| key.input_columns()).any(|column| changed.contains(&column))
    }

    /// Inserts the proposed rows, or updates the rows with which they conflict.
    pub(super) async fn write(
        &self,
        context: &mut StatementContext,
        proposed: &RecordBatch,
        mut returning: Returning<'_>,
        bound: &BoundParameters<'_>,
    ) -> Result<WrittenRows> {
        check_rows(context, &self.table, proposed, None).await?;
        let decision = self.decide(context, proposed).await?;
        let mut editor = RowEditor::new(context, self.table.clone(), assigned_columns(&self.assignments));
        let (updated, origins) = self.update(context, proposed, &decision, &mut editor, bound).await?;

        // Each written row is in batch 0 if it is new and in batch 1 if it was updated. They keep the proposed order.
        let find_position = |(batch, row): &(usize, usize)| if *batch == 0 { *row } else { origins[*row] };
        let mut order: Vec<_> = decision.inserted.iter().map(|row| (0, *row)).collect();
        order.extend((0..origins.len()).map(|row| (1, row)));
        order.sort_unstable_by_key(find_position);
        let mut written = WrittenRows { positions: order.iter().map(find_position).collect(), returned: None };
        if !self.insert.returning.is_empty() {
            let rows = interleave_record_batch(&[proposed, &updated], &order).map_err(Error::internal)?;
            returning.push_upserted(row_values(&rows), |row| order[row].0 == 1)?;
            written.returned = Some(returning.evaluate(context, bound, "INSERT 0").await?);
        }

        if !origins.is_empty() {
            context.transaction.begin_single_statement();
            editor.write(context).await?;
        }
        if !decision.inserted.is_empty() {
            let inserted = self.table.rows_to_write(&take_rows(proposed, decision.inserted)?, None);
            write_complete_rows(context, vec![inserted]).await?;
        } else if origins.is_empty() {
            await_remote_wal(context, &self.insert.targets[0].table).await?;
        }
        Ok(written)
    }

    /// Finds the conflicts, and takes the locks that keep the decision valid.
    async fn decide(&self, context: &StatementContext, proposed: &RecordBatch) -> Result<Decision> {
        let mut hashes = Vec::new();
        let mut sets = Vec::new();
        for arbiter in &self.arbiters {
            let keys = arbiter.compute(context, proposed).await?;
            let mut set = KeySet::default();
            set.add(&keys, &|_| true, &self.reserved)?;
            set.sort();
            hashes.push(keys.hashes);
            sets.push(set);
        }

        let first_lock = context.locks.next_number();
        'attempt: loop {
            let decision = match self.assignments.is_empty() {
                true => self.skip_conflicts(context, proposed, &hashes, &sets).await?,
                false => self.lock_conflicts(context, &hashes[0], &sets[0]).await?,
            };

            // Lock the keys that will be inserted. If another transaction has stored one in the meantime, decide again.
            for ((arbiter, hashes), set) in self.arbiters.iter().zip(&hashes).zip(&sets) {
                let mut new = set.subset(decision.inserted.iter().filter_map(|row| hashes[*row]).collect());
                new.sort();
                context.locks.lock_keys(&self.table, arbiter.index.id, LockMode::Exclusive, &new.hashes).await?;
                if !find_existing(context, arbiter, &new).await?.is_empty() {
                    context.locks.release_since(first_lock).await;
                    continue 'attempt;
                }
            }
            return Ok(decision);
        }
    }

    /// Decides for DO NOTHING. `hashes` and `sets` have the proposed keys of each arbiter.
    async fn skip_conflicts(
        &self,
        context: &StatementContext,
        proposed: &RecordBatch,
        hashes: &[Vec<Option<u128>>],
        sets: &[KeySet],
    ) -> Result<Decision> {
        let mut taken = HashSet::new();
        let mut inserted = Vec::new();
        for (index, (arbiter, set)) in self.arbiters.iter().zip(sets).enumerate() {
            let existing = find_existing(context, arbiter, set).await?;
            let first_lock = context.locks.next_number();
            // Wait for the transactions that are removing these keys.
            context.locks.lock_keys(&self.table, arbiter.index.id, LockMode::Shared, &existing.hashes).await?;
            let remaining = find_existing(context, arbiter, &existing).await?;
            if context.planner.snapshot.is_some() {
                // A conflict with a row that the snapshot lacks is a serialization failure.
                let mut locker = RowLocker::new(context, self.table.clone()).await?;
                let mut scan = arbiter.find_rows(context, &remaining).await?;
                while let Some((rows, _)) = scan.next().await? {
                    locker.add(&rows, rows.num_columns() - 1)?;
                }
                locker.mode = LockMode::Shared;
                locker.confirm(context).await?;
            }
            context.locks.release_since(first_lock).await;
            taken.extend(remaining.hashes.iter().map(|hash| (index, *hash)));
        }

        // A proposed row also conflicts with the earlier rows of the statement.
        for row in 0..proposed.num_rows() {
            let keys = hashes.iter().enumerate().filter_map(|(index, hashes)| Some((index, hashes[row]?)));
            if !keys.clone().any(|key| taken.contains(&key)) {
                taken.extend(keys);
                inserted.push(row);
            }
        }
        Ok(Decision { inserted, conflicts: Vec::new(), existing: proposed.slice(0, 0) })
    }

    /// Decides for DO UPDATE, and locks the existing rows.
    async fn lock_conflicts(
        &self,
        context: &StatementContext,
        hashes: &[Option<u128>],
        keys: &KeySet,
    ) -> Result<Decision> {
        let mut locker = RowLocker::new(context, self.table.clone()).await?;
        let (batches, found) = loop {
            let mut batches = Vec::new();
            let mut found = Vec::new();
            let mut scan = self.arbiters[0].find_rows(context, keys).await?;
            while let Some((rows, keys)) = scan.next().await? {
                reserve(&self.reserved, 2 * cell_bytes(&rows))?;
                locker.add(&rows, rows.num_columns() - 1)?;
                found.extend(keys.hashes);
                batches.push(rows);
            }
            if locker.confirm(context).await? {
                break (batches, found);
            }
        };

        let partners: HashMap<Option<u128>, usize> = found.into_iter().zip(0..).collect();
        let mut inserted = Vec::new();
        let mut conflicts = Vec::new();
        let mut new_keys = HashSet::new();
        for (row, hash) in hashes.iter().enumerate() {
            match partners.get(hash) {
                Some(partner) => conflicts.push((row, *partner)),
                None if hash.is_none_or(|hash| new_keys.insert(hash)) => inserted.push(row),
                None => return Err(affected_twice()),
            }
        }
        let existing = concat_batches(&self.table.row_schema(), &batches).map_err(Error::internal)?;
        Ok(Decision { inserted, conflicts, existing })
    }

    /// Passes the updates to `editor`. Returns the updated rows, and the position of the proposed row for each.
    async fn update(
        &self,
        context: &StatementContext,
        proposed: &RecordBatch,
        decision: &Decision,
        editor: &mut RowEditor,
        bound: &BoundParameters<'_>,
    ) -> Result<(RecordBatch, Vec<usize>)> {
        if self.assignments.is_empty() {
            return Ok((proposed.slice(0, 0), Vec::new()));
        }
        let (proposed_rows, partners) = decision.conflicts.iter().copied().unzip();
        let excluded = take_rows(proposed, proposed_rows)?;
        let old = take_rows(&decision.existing, partners)?;

        let values = match self.evaluate_compiled(context, &old, &excluded, bound).await {
            Some(values) => values,
            None => {
                let types: Vec<_> = bound.types.iter().copied().map(Some).collect();
                let planned = self.plan_update(context, &old, &excluded, &types).await?;
                if decision.conflicts.is_empty() {
                    return Ok((old, Vec::new()));
                }
                collect_batch(context.run_planned(&planned, context.parameter_values(bound)?).await?, None)
                    .await?
                    .columns()
                    .to_vec()
            }
        };

        // After the assigned values comes a column with the numbers of the conflicts that satisfy the WHERE clause.
        let accepted = to_ticks(&values[self.assignments.len()])?;
        if accepted.is_empty() {
            return Ok((old.slice(0, 0), Vec::new()));
        }
        let (origins, partners): (Vec<_>, Vec<_>) =
            accepted.values().iter().map(|row| decision.conflicts[*row as usize]).unzip();

        // No later proposed row may meet an updated one, whether or not it satisfies the WHERE clause.
        let last_origins: HashMap<_, _> =
            decision.conflicts.iter().map(|(origin, partner)| (partner, origin)).collect();
        if origins.iter().zip(&partners).any(|(origin, partner)| last_origins[partner] != origin) {
            return Err(affected_twice());
        }

        let assigned = assigned_values(context, &self.assignments, &values, self.table.precision())?;
        Ok((editor.change(context, &take_rows(&decision.existing, partners)?, &assigned).await?, origins))
    }

    fn list_values(&self) -> impl Iterator<Item = Expr> {
        self.assignments.iter().map(|(_, value)| value.clone()).chain([build::qualified(EXCLUDED, ROW_NUMBER)])
    }

    /// Returns the result of [`Self::plan_update`] without a plan, if the session has repeated the clause.
    async fn evaluate_compiled(
        &self,
        context: &StatementContext,
        old: &RecordBatch,
        excluded: &RecordBatch,
        bound: &BoundParameters<'_>,
    ) -> Option<Vec<ArrayRef>> {
        let query =
            RowQuery::over_whole_rows(context, &self.table, &[(self.qualifier, old), (EXCLUDED, excluded)]).ok()?;
        let mut values: Vec<_> = self.list_values().collect();
        let mut parameters = bound.values.to_vec();
        let mut types = bound.types.to_vec();

        // Literals become parameters, so that statements that differ only in them share the compiled list.
        for (value, (column, _)) in values
            .iter_mut()
            .zip(&self.assignments)
            .filter(|_| bound.values.is_empty() && !context.plan_context().tdengine_functions)
        {
            // A float column reads the digits directly.
            let is_float = column.data_type.is_float() && matches!(value, Expr::Value(_));
            visit_assigned_literals(value, &mut |literal, literal_type| {
                types.push(match literal_type {
                    LiteralType::Operand(PgType::NUMERIC) if is_float => PgType::TEXT,
                    LiteralType::Operand(PgType::NUMERIC) => return,
                    LiteralType::Operand(pg_type) => pg_type,
                    _ => PgType::TEXT,
                });
                let text = build::as_string_literal(literal).map_or_else(|| literal.to_string(), str::to_owned);
                parameters.push(Parameter { value: Some(text.into()), binary: false });
                *literal = Expr::value(sqlparser::ast::Value::Placeholder(format!("${}", types.len())));
            });
        }

        let bound = &BoundParameters { values: &parameters, types: &types };
        let items = numbered_items(values.into_iter().chain(self.condition.clone()).collect());
        let list =
            SelectList { items: &items, types: bound.types, rows: Some(&query), defined_in: None, is_assigned: true };
        let mut values = evaluate_rows(context, list, bound).await?;
        let Some(mask) = values.pop_if(|_| self.condition.is_some()) else { return Some(values) };
        values.iter().map(|column| arrow::compute::filter(column, mask.as_boolean_opt()?).ok()).collect()
    }

    /// Plans the query for the new values and the position of each conflict that satisfies the WHERE clause.
    async fn plan_update(
        &self,
        context: &StatementContext,
        old: &RecordBatch,
        excluded: &RecordBatch,
        types: &[Option<PgType>],
    ) -> Result<PlannedQuery> {
        let query = RowQuery::over_whole_rows(context, &self.table, &[(self.qualifier, old), (EXCLUDED, excluded)])?;
        let planning =
            context.plan_context().with_target_columns(self.assignments.iter().map(|(column, _)| Some(column)));
        query.plan(context, numbered_items(self.list_values().collect()), self.condition.clone(), planning, types).await
    }
}

async fn find_existing(context: &StatementContext, unique: &KeyConstraint, keys: &KeySet) -> Result<KeySet> {
    Box::pin(context.keys.lock().await.select_keys(context, unique, keys, |rows| rows > 0)).await
}

pub(super) fn take_rows(rows: &RecordBatch, positions: Vec<usize>) -> Result<RecordBatch> {
    let positions = UInt64Array::from_iter_values(positions.into_iter().map(|position| position as u64));
    take_record_batch(rows, &positions).map_err(Error::internal)
}

fn affected_twice() -> Error {
    error!(CardinalityViolation, "ON CONFLICT DO UPDATE command cannot affect row a second time")
        .with_hint("Remove the rows with repeated keys from the statement.")
}

/// Returns whether `value` is `excluded.name`.
fn is_proposed_value(name: &str, value: &Expr) -> bool {
    matches!(value, Expr::CompoundIdentifier(parts) if parts.iter().map(build::fold_ident).eq([EXCLUDED, name]))
}

fn has_parameter(expr: &Expr) -> bool {
    any_expr(expr, build::is_placeholder)
}

/// Accepts only the clause that describes what every INSERT does in a time series.
fn check_time_series_clause(insert: &Insert, clause: &OnConflict, relation: &Relation) -> Result<()> {
    let unsupported = || {
        error!(FeatureNotSupported, "this ON CONFLICT clause is not supported for a time series")
            .with_hint("In a time series, a row with an existing timestamp updates the old row without ON CONFLICT.")
    };
    let (key, values) = relation.columns.split_at(1 + usize::from(relation.second_key().is_some()));
    let listed = &insert.targets[0].columns;
    let is_inserted =
        |name: &&String| listed.as_ref().is_none_or(|listed| listed.iter().any(|column| column.name == **name));
    let inserted: BTreeSet<_> = values.iter().map(|column| &column.name).filter(is_inserted).collect();
    let assigned: BTreeSet<_> = clause
        .assignments
        .iter()
        .map(|(name, _)| name)
        .filter(|name| key.iter().all(|part| part.name != **name))
        .collect();
    let ConflictTarget::Keys(target, None) = &clause.target else { return Err(unsupported()) };
    let target: Vec<_> =
        target.iter().map(normalize).filter(|part| *part != normalize(&build::column("tbname"))).collect();
    if target.len() == key.len()
        && key.iter().all(|part| target.contains(&normalize(&build::column(&part.name))))
        && clause.condition.is_none()
        && inserted == assigned
        && clause.assignments.iter().all(|(name, value)| is_proposed_value(name, value))
    {
        return Ok(());
    }
    Err(unsupported())
}
