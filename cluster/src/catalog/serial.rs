//! Allocates the values of sequences. The mnode group allocates them, so that two dnodes never use the same value.

use model::catalog::counter::{Counter, CounterChange, CounterKey, entry_column};
use model::catalog::{CatalogChange, CatalogOutcome};
use model::schema::Column;
use model::{Catalog, ColumnId, Result, Suid, error, fail};

/// Allocates `count` consecutive values, none below `floor`, and returns the first.
///
/// A dnode requests more values than it needs and assigns them locally. Values that it has not used when it stops are
/// skipped.
pub(super) fn allocate(
    catalog: &mut Catalog,
    suid: Suid,
    column: ColumnId,
    floor: i64,
    count: u32,
) -> Result<CatalogOutcome> {
    let name = &find_column(catalog, (suid, column))?.name;
    let first = catalog.serials.get(&(suid, column)).map_or(floor, |next| floor.max(*next));
    let after = first.checked_add(i64::from(count)).ok_or_else(|| {
        error!(NumericValueOutOfRange, "nextval: reached maximum value of sequence of column \"{name}\"")
    })?;
    catalog.serials.insert((suid, column), after);
    Ok(CatalogOutcome::Serial(first))
}

/// Reserves values of a sequence, or sets its counter.
pub(super) fn change(catalog: &mut Catalog, key: CounterKey, change: &CounterChange) -> Result<CatalogOutcome> {
    let column = find_column(catalog, key)?;
    if entry_column(column.id) != column.id {
        fail!(TooManyColumns, "column \"{}\" cannot have a sequence: its table has had too many columns", column.name);
    }
    let stored = Counter::load(&catalog.serials, key);
    let (first, counter) = match *change {
        CounterChange::Set(new) => (new.last, Counter { epoch: stored.map_or(0, |old| old.epoch) + 1, ..new }),
        CounterChange::Reserve { options, count, largest_used, returned } => {
            let resumed = returned.filter(|(_, end)| Some(*end) == stored).map(|(used, _)| used);
            let from = resumed.or(stored).unwrap_or(Counter::starting_at(options.start, &options));
            let from = largest_used.map_or(from, |largest| skip_used_values(from, options.increment, largest));
            let exhausted = || error!(SequenceGeneratorLimitExceeded, "the sequence has no values left");
            from.advance(&options, count).ok_or_else(exhausted)?
        }
    };
    counter.store(&mut catalog.serials, key);
    Ok(CatalogOutcome::Counter(first, counter))
}

/// Advances an ascending counter in whole increments, until its next value is above `largest`.
fn skip_used_values(counter: Counter, increment: i64, largest: i64) -> Counter {
    let excess = largest.abs_diff(counter.last).checked_rem(increment.unsigned_abs()).unwrap_or(0);
    counter.skip_past(Counter { last: largest.saturating_sub_unsigned(excess), is_called: true, ..counter })
}

/// Returns the column that a counter belongs to.
fn find_column(catalog: &Catalog, (suid, column): CounterKey) -> Result<&Column> {
    let relation = catalog.relation(suid).map(|(_, relation)| relation);
    let found = relation.and_then(|relation| {
        relation.columns.iter().chain(relation.hidden_columns()).find(|candidate| candidate.id == column)
    });
    found.ok_or_else(|| {
        error!(UndefinedColumn, "a SERIAL column of the table no longer exists")
            .with_detail("It was dropped while the statement was running")
    })
}

/// Removes the counters of the columns that `change` has dropped.
pub(super) fn prune_counters(catalog: &mut Catalog, change: &CatalogChange) {
    let mut serials = catalog.serials.clone();
    let mut keys: Vec<&CounterKey> = Vec::new();
    if matches!(change, CatalogChange::DropDatabase { .. }) {
        keys.extend(catalog.serials.keys());
    }
    for suid in change.altered_relations().iter().chain(change.dropped_relations()) {
        keys.extend(catalog.serials.range((*suid, ColumnId(0))..=(*suid, ColumnId(u16::MAX))).map(|(key, _)| key));
    }
    for key in keys.into_iter().filter(|(suid, id)| find_column(catalog, (*suid, entry_column(*id))).is_err()) {
        serials.remove(key);
    }
    catalog.serials = serials;
}
