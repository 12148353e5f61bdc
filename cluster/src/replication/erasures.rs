//! Extracts the partner cluster's drops of child tables and truncations from a replicated page, so that SHOW ARCHIVED
//! DDL lists them in this cluster too.

use std::collections::BTreeMap;

use model::command::COUNTER_BITS;
use model::replication::pair::Page;
use model::write::{Change, Tables};
use model::{Name, Suid, TimeRange};
use storage::vnode::{ReplicationState, Vnode};

/// The kind of destructive statement that a replicated change came from.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum ErasureKind {
    Drop,
    Truncate,
}

/// Finds the DROP TABLE and TRUNCATE operations in a batch of replicated changes, so that they can be logged here too.
/// Returns at most one of each per relation, with the earliest time in milliseconds at which the source ran it.
pub(super) fn extract_erasures(vnode: &Vnode, page: &Page, state: &ReplicationState) -> Vec<(Change, i64)> {
    let mut groups: BTreeMap<(Suid, ErasureKind), (Vec<String>, u64)> = BTreeMap::new();
    let mut add = |key, name: Option<&String>, version: u64| {
        let (names, first) = groups.entry(key).or_insert((Vec::new(), version));
        names.extend(name.filter(|name| names.last() != Some(name)).cloned());
        *first = version.min(*first);
    };

    let received_version = page.after.map_or(0, |mark| mark.version);
    for table in
        page.tables.iter().filter(|table| table.dropped > received_version && !state.site.originated(table.dropped))
    {
        if let Some(holder) = vnode.find_ids(&[Name::from(table.name.as_str())])[0] {
            add((holder.suid, ErasureKind::Drop), Some(&table.name), table.dropped);
        }
    }
    for delete in page.deletes.iter().filter(|delete| delete.range == TimeRange::ALL) {
        add((delete.suid, ErasureKind::Truncate), delete.table.as_ref(), delete.version);
    }

    let to_change = |((suid, kind), (names, version)): ((Suid, ErasureKind), (Vec<String>, u64))| {
        let change = match kind {
            ErasureKind::Drop => Change::DropTables { suid, names },
            ErasureKind::Truncate => {
                let tables = if names.is_empty() { Tables::All } else { Tables::Named(names) };
                Change::DeleteRange { suid, tables, range: TimeRange::ALL }
            }
        };
        (change, (version >> COUNTER_BITS) as i64)
    };
    groups.into_iter().map(to_change).collect()
}
