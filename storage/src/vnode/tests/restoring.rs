//! Tests exporting a vnode and restoring it into another database, and the bookmarks of its log's readers.

use std::path::Path;
use std::sync::Arc;

use model::command::{Entry, LogConsumer, Operation, ReaderAck, SourcePosition};
use model::{Suid, TimeRange, VgroupId};

use crate::vnode::tests::concurrency::{entry, position};
use crate::vnode::tests::options;
use crate::vnode::tests::splitting::{SUID, all_of, rows};
use crate::vnode::{EnvOptions, IdRemap, StorageEnv, Vnode};

/// Returns a restored copy that keeps only one relation, under a new suid.
pub(super) fn restore_copy(vnode: &Vnode, dir: &Path, (old, new): (u32, u32), env: &Arc<StorageEnv>) -> Arc<Vnode> {
    std::fs::create_dir(dir).expect("made");
    let export = vnode.export(dir).expect("exported");
    vnode.compact().expect("what is exported stays");
    let (runs, dir): (Vec<_>, _) = (export.runs.into_iter().map(|run| run.file.path).collect(), dir.join("vnode"));
    Vnode::import(&dir, &export.meta, &runs, &options(), env).expect("imported");
    let adoption = IdRemap { suids: Some([(Suid(old), Suid(new))].into()), ..IdRemap::default() };
    Vnode::remap_ids(&dir, &options(), &adoption, env).expect("adopted");
    Vnode::open(&dir, options(), Arc::clone(env)).expect("open")
}

#[test]
fn rows_and_deletes_survive_repeated_suid_remapping() {
    let on_disk = StorageEnv::new(&EnvOptions { workers: 0, ..EnvOptions::default() }).expect("environment");
    for env in [on_disk, StorageEnv::in_memory()] {
        let root = tempfile::tempdir().expect("a temporary directory");
        let mut vnode = Vnode::open(&root.path().join("first"), options(), Arc::clone(&env)).expect("open");
        for (number, (old, new)) in (1..).step_by(3).zip([(SUID, 20), (20, 3), (3, SUID)]) {
            for number in [number, number + 1] {
                let Some(Operation::Write(mut chunk)) = rows(number).pop() else { panic!("they are rows") };
                chunk.suid = Suid(old);
                vnode.apply(position(number), &entry(number, vec![Operation::Write(chunk)])).expect("apply");
            }
            vnode.flush().expect("flush");
            let range = TimeRange { min: number as i64, max: number as i64 };
            let delete = Operation::DeleteRange { suid: Suid(old), sids: None, range, counted: 0 };
            vnode.apply(position(number + 2), &entry(number + 2, vec![delete])).expect("apply");
            let expected = all_of(&vnode, old);
            assert_eq!(expected.len() as u64, 4 * (number + 2));
            vnode = restore_copy(&vnode, &root.path().join(number.to_string()), (old, new), &env);
            assert_eq!((all_of(&vnode, new), all_of(&vnode, old)), (expected, Vec::new()));
        }
        let expected = all_of(&vnode, SUID);
        let other = restore_copy(&vnode, &root.path().join("other"), (99, SUID), &env);
        assert_eq!(all_of(&vnode, SUID), expected, "after a merge");
        assert_eq!((other.table_count(), all_of(&other, SUID).len()), (0, 0), "who gets an old suid gets no old rows");
    }
}

#[test]
fn bookmarks_persist_and_admit_replayed_entries_once_in_order() {
    let env = StorageEnv::in_memory();
    let open = || Vnode::open(Path::new("2"), options(), Arc::clone(&env)).expect("open");
    let apply = |vnode: &Vnode, number: u64, operations| {
        let bytes = crate::entry::encode(&Entry { epoch: 0, ..entry(number, operations) });
        assert_eq!(bytes[0], 4, "the format");
        vnode.apply(position(number), &crate::entry::decode(bytes).expect("read")).expect("apply");
    };
    let heard = |index| vec![Operation::ReaderAck(ReaderAck { reader: LogConsumer::Archive(1), index, mark: 0 })];
    let vnode = open();
    apply(&vnode, 1, heard(9));
    apply(&vnode, 2, heard(5));
    assert_eq!(vnode.clock(), 0);
    for (number, (index, taken)) in (3..).zip([(7, 1), (7, 1), (9, 1), (8, 2)]) {
        let arrived = SourcePosition { source: LogConsumer::Standby, vgroup: VgroupId(9), index, part: 0, hlc: 0 };
        apply(&vnode, number, [rows(number), vec![Operation::SourcePosition(arrived)]].concat());
        assert_eq!(all_of(&vnode, SUID).len(), 12 * taken, "entry {index}");
    }
    vnode.flush().expect("flush");
    let before = vnode.bookmarks();
    let vnode = open();
    assert_eq!((before.min_acked_index(), vnode.bookmarks()), (9, before));
    apply(&vnode, 7, heard(ReaderAck::ALL));
    assert!(vnode.bookmarks().acks.is_empty());
}
