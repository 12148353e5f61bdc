//! Plans SET TAG so that only the streams that can read the tag are recomputed.

use model::replication::pair::HashRange;
use model::schema::ChildTable;
use model::stream::Stream;
use model::watch::{WatchAction, WatchOp};
use model::write::Change;
use model::{Catalog, ColumnId, Value};

use super::whole_rows::may_read_whole_rows;

/// Returns the changes that set tags of `child`, and hide that from the streams whose results stay the same.
pub(crate) fn plan_tag_change(catalog: &Catalog, child: &ChildTable, values: Vec<(ColumnId, Value)>) -> Vec<Change> {
    let suid = child.parent.suid;
    let hash = model::hash::table_hash(&child.name);
    let changed: Vec<_> = child.parent.tags.iter().filter(|tag| values.iter().any(|(id, _)| *id == tag.id)).collect();
    let is_unaffected = |stream: &Stream| {
        let query = &stream.definition.query;
        !changed.is_empty()
            && changed.iter().all(|tag| !query.columns.contains(&tag.name))
            && catalog.digest_owner_condition(stream.target.suid, suid) == Some(0)
            && !may_read_whole_rows(query)
    };
    let ignore = |stream: Stream| {
        Change::Watch(WatchOp {
            watcher: stream.watcher(),
            hashes: HashRange { first: hash, last: hash },
            action: WatchAction::IgnoreTagChange(stream.definition.epoch),
        })
    };
    let set_tags = Change::SetTags { suid, name: child.name.clone(), values };
    catalog.readers(suid).0.into_iter().filter(is_unaffected).map(ignore).chain([set_tags]).collect()
}
