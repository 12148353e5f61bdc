//! Runs random histories with crashes against a model that tracks what was queued and what was acknowledged.
//!
//! The model of a group is the list of all its past states. After a crash, the group must be in one of these states,
//! and no older than the last acknowledgement that covers that kind of crash. All records have a single order, so the
//! groups must also be consistent: if one group kept a change, every group kept all changes queued before it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use model::VgroupId;
use model::options::FsyncPolicy;
use parking_lot::Mutex;
use proptest::prelude::*;

use crate::files::{LogFiles as _, SimulatedFiles};
use crate::halt::Halt;
use crate::wal::format::SEGMENT_HEADER_BYTES;
use crate::wal::{Completion, GroupRecovery, GroupState, Position, Record, Stepper, Wal, WalSettings};

/// One step of a random history.
#[derive(Clone, Debug)]
enum Step {
    Append { group: u32, sizes: Vec<usize>, policy: FsyncPolicy, term: u64 },
    Vote { group: u32, vote: u8 },
    Truncate { group: u32, back: u64 },
    Purge { group: u32, ahead: u64 },
    Drop { group: u32 },
    Turn { wait_ms: u64 },
    CrashProcess,
    CrashMachine { seed: u64 },
    FailSync { after: u64 },
    Close,
}

fn step() -> impl Strategy<Value = Step> {
    let policy = prop_oneof![
        Just(FsyncPolicy::Always),
        Just(FsyncPolicy::Never),
        (1..50_u32).prop_map(|period_ms| FsyncPolicy::Every { period_ms }),
    ];
    let group = 0..4_u32;
    prop_oneof![
        12 => (group.clone(), prop::collection::vec(0..700_usize, 1..4), policy, 0..2_u64)
            .prop_map(|(group, sizes, policy, term)| Step::Append { group, sizes, policy, term }),
        2 => (group.clone(), any::<u8>()).prop_map(|(group, vote)| Step::Vote { group, vote }),
        2 => (group.clone(), 0..4_u64).prop_map(|(group, back)| Step::Truncate { group, back }),
        3 => (group.clone(), 0..6_u64).prop_map(|(group, ahead)| Step::Purge { group, ahead }),
        1 => group.prop_map(|group| Step::Drop { group }),
        8 => (0..30_u64).prop_map(|wait_ms| Step::Turn { wait_ms }),
        1 => Just(Step::CrashProcess),
        2 => any::<u64>().prop_map(|seed| Step::CrashMachine { seed }),
        1 => (0..4_u64).prop_map(|after| Step::FailSync { after }),
        1 => Just(Step::Close),
    ]
}

/// A group's log as a reader sees it.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    vote: Option<Bytes>,
    purged: Option<Position>,
    entries: Vec<Record>,
}

impl Model {
    fn last(&self) -> Option<Position> {
        self.entries.last().map(|record| record.position).or(self.purged)
    }
}

/// The number of changes that are guaranteed to survive a process crash (`written`) and a machine crash (`synced`).
#[derive(Debug, Default)]
struct DurableCounts {
    written: usize,
    synced: usize,
}

/// A log on simulated files, and the model of its history.
struct World {
    files: SimulatedFiles,
    settings: WalSettings,
    log: Option<(Wal, Stepper)>,
    /// The state of all groups after each change, in queue order.
    history: Vec<BTreeMap<u32, Model>>,
    promise: Arc<Mutex<DurableCounts>>,
    now_ms: u64,
    term: u64,
}

impl World {
    fn new() -> Self {
        let settings =
            WalSettings { segment_bytes: 4096, pool_segments_max: 2, cache_bytes_max: 1000, ..Default::default() };
        let mut world = Self {
            files: SimulatedFiles::new(),
            settings,
            log: None,
            history: vec![BTreeMap::new()],
            promise: Arc::default(),
            now_ms: 0,
            term: 1,
        };
        world.open();
        world
    }

    fn open(&mut self) {
        let (wal, recovery, stepper) =
            Wal::open_stepped(Arc::new(self.files.clone()), self.settings.clone()).expect("nothing is damaged");
        assert!(recovery.unattributed_damage.is_empty(), "nothing is damaged: {recovery:?}");
        self.log = Some((wal, stepper));
    }

    fn wal(&self) -> &Wal {
        &self.log.as_ref().expect("the log is open").0
    }

    /// Reads the current contents of all groups from the log.
    fn read_groups(&self) -> BTreeMap<u32, Model> {
        let wal = self.wal();
        let read_group = |id: VgroupId| {
            let log = wal.group(id).expect("no group is damaged");
            let GroupState { vote, purged, last } = log.state();
            let entries = log.read(0..u64::MAX, usize::MAX).expect("everything can be read");
            let model = Model { vote, purged, entries };
            assert_eq!(model.last(), last);
            (id.0, model)
        };
        wal.groups().into_iter().map(read_group).collect()
    }

    /// Records a change in the model, and returns the callback for its acknowledgement.
    fn change(&mut self, synced: bool, change: impl FnOnce(&mut BTreeMap<u32, Model>)) -> Completion {
        let mut now = self.history.last().expect("there is a beginning").clone();
        change(&mut now);
        self.history.push(now);
        let upto = self.history.len() - 1;
        let promise = Arc::clone(&self.promise);
        Box::new(move |result| {
            if result.is_ok() {
                let mut promise = promise.lock();
                promise.written = promise.written.max(upto);
                if synced {
                    promise.synced = promise.synced.max(upto);
                }
            }
        })
    }

    fn append(&mut self, id: u32, sizes: &[usize], policy: FsyncPolicy, term: u64) {
        self.term += term;
        let model = self.history.last().and_then(|now| now.get(&id)).cloned().unwrap_or_default();
        let first = model.last().map_or(1, |last| last.index + 1);
        let record = |(index, bytes): (u64, &usize)| Record {
            position: Position { term: self.term, node: 1, index },
            kind: u8::try_from(index % 256).expect("a byte"),
            payload: Bytes::from(vec![u8::try_from(self.history.len() % 256).expect("a byte"); *bytes]),
        };
        let records: Vec<_> = (first..).zip(sizes).map(record).collect();
        let log = self.wal().group(VgroupId(id)).expect("no group is damaged");
        // A crash may keep only a prefix of the records, so model each as a separate change. Only the last one is
        // acknowledged.
        let mut done: Completion = Box::new(|_| ());
        for record in records.clone() {
            done = self.change(policy == FsyncPolicy::Always, |now| now.entry(id).or_default().entries.push(record));
        }
        assert!(log.append(records, policy, done).now_or_never().is_some(), "there is room in the queue");
    }

    /// Checks after a crash that the recovered log equals a past state that includes the first `kept` changes.
    fn check(&mut self, kept: usize) {
        self.open();
        let seen = self.read_groups();
        let found = self.history.iter().skip(kept).any(|state| {
            let mut state = state.clone();
            // A group that never wrote anything is not recovered.
            state.retain(|_, model| *model != Model::default());
            let mut seen = seen.clone();
            seen.retain(|_, model| *model != Model::default());
            state == seen
        });
        let wanted = &self.history[kept];
        assert!(found, "after a crash: {seen:#?}\nis older than, or never was: {wanted:#?}");
        self.history = vec![seen];
        *self.promise.lock() = DurableCounts::default();
    }

    fn crash(&mut self, seed: Option<u64>) {
        self.log = None;
        let kept = match seed {
            None => self.promise.lock().written,
            Some(_) => self.promise.lock().synced,
        };
        match seed {
            None => self.files.crash_process(),
            Some(seed) => self.files.crash_machine(seed),
        }
        self.settings.same_boot = seed.is_none();
        self.check(kept);
    }

    fn run_writer(&mut self) {
        let now_ms = self.now_ms;
        let (wal, stepper) = self.log.as_mut().expect("the log is open");
        stepper.step(now_ms);
        if wal.halted().is_some() {
            // A sync failed, so the process reopens its log. Entries acknowledged as written may not be on disk, but
            // must still be visible to the process.
            self.files.heal();
            self.crash(None);
        }
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Append { group, sizes, policy, term } => self.append(group, &sizes, policy, term),
            Step::Vote { group, vote } => {
                let vote = Bytes::from(vec![vote; 20]);
                let log = self.wal().group(VgroupId(group)).expect("no group is damaged");
                let saved = vote.clone();
                let done = self.change(true, |now| now.entry(group).or_default().vote = Some(saved));
                log.save_vote(vote, done);
            }
            Step::Truncate { group, back } => {
                let Some(last) = self.history.last().and_then(|now| now.get(&group)?.last()) else { return };
                let Some(index) = last.index.checked_sub(back) else { return };
                drop(self.change(false, |now| {
                    now.entry(group).or_default().entries.retain(|record| record.position.index <= index);
                }));
                self.wal().group(VgroupId(group)).expect("not damaged").truncate_after(Some(index)).expect("open");
            }
            Step::Purge { group, ahead } => self.purge(group, ahead),
            Step::Drop { group } => {
                let done = self.change(true, |now| drop(now.remove(&group)));
                self.wal().drop_group(VgroupId(group), done);
            }
            Step::Turn { wait_ms } => {
                self.now_ms += wait_ms;
                self.run_writer();
            }
            Step::CrashProcess => self.crash(None),
            Step::CrashMachine { seed } => self.crash(Some(seed)),
            Step::FailSync { after } => self.files.fail_sync_after(after),
            Step::Close => {
                self.files.heal();
                let wal = self.wal().clone();
                let mut closing = Box::pin(async move { wal.close().await });
                assert!((&mut closing).now_or_never().is_none());
                let (_, stepper) = self.log.as_mut().expect("the log is open");
                stepper.step(self.now_ms);
                closing.now_or_never().expect("closed").expect("without failure");
                self.log = None;
                self.files.crash_machine_hard();
                self.settings.same_boot = false;
                self.check(self.history.len() - 1);
            }
        }
    }

    fn purge(&mut self, group: u32, ahead: u64) {
        let Some(model) = self.history.last().and_then(|now| now.get(&group)).cloned() else { return };
        let base = model.entries.first().map(|record| record.position).or(model.purged);
        let Some(base) = base else { return };
        let index = base.index + ahead;
        let found = model.entries.iter().find(|record| record.position.index == index).map(|record| record.position);
        let position = found.unwrap_or(Position { term: self.term, node: 1, index });
        if model.purged.is_some_and(|purged| purged.index >= index) {
            return;
        }
        drop(self.change(false, |now| {
            let model = now.entry(group).or_default();
            model.entries.retain(|record| record.position.index > index);
            model.purged = Some(position);
        }));
        self.wal().group(VgroupId(group)).expect("not damaged").purge(position).expect("open");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    /// After any crash, the log is in a past state that includes all acknowledged changes.
    #[test]
    fn recovered_log_equals_a_past_state(steps in prop::collection::vec(step(), 1..60)) {
        let mut world = World::new();
        for step in steps {
            world.step(step);
            prop_assert_eq!(&world.read_groups(), &{
                let mut now = world.history.last().expect("there is a beginning").clone();
                // A group that was only opened has no record.
                now.retain(|id, model| *model != Model::default() || world.read_groups().contains_key(id));
                now
            });
        }
        world.crash(Some(0));
    }
}

/// Generates a range of damaged bytes: the segment, the offset and the length.
fn damaged_range() -> impl Strategy<Value = (prop::sample::Index, prop::sample::Index, usize)> {
    (any::<prop::sample::Index>(), any::<prop::sample::Index>(), prop_oneof![Just(1), 1..64_usize, 64..1500_usize])
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    /// After any damage beyond the segment headers, every group is either intact or reported as damaged, or the log
    /// cannot be opened at all. The next start finds the same damage.
    #[test]
    fn damage_is_never_silent(steps in prop::collection::vec(step(), 20..60), rot in damaged_range()) {
        let mut world = World::new();
        for step in steps {
            if !matches!(step, Step::CrashMachine { .. } | Step::FailSync { .. }) {
                world.step(step);
            }
        }
        world.run_writer();
        world.step(Step::Close);
        let expected = world.read_groups();
        world.log = None;

        let names: Vec<_> = world.files.list().unwrap().into_iter().filter(|name| name.ends_with(".wal")).collect();
        let name = rot.0.get(&names);
        let header = SEGMENT_HEADER_BYTES;
        let length = usize::try_from(world.files.open(name).unwrap().length().unwrap()).unwrap();
        let start = header + rot.1.index(length - header);
        let bytes = rot.2.min(length - start);
        world.files.damage(name, start, bytes);
        world.files.crash_process();

        let mut verdicts = Vec::new();
        for _ in 0..2 {
            let opened = Wal::open_stepped(Arc::new(world.files.clone()), world.settings.clone());
            if let Err(Halt::Corrupt { place }) = &opened {
                // The list of groups is lost. That requires damage to both the record that lists them and an adjacent
                // state record, so at least two bytes.
                prop_assert!(place.starts_with("group states at the start of segment") && bytes > 1, "{}", place);
                return Ok(());
            }
            let (wal, recovery, _stepper) = opened.expect("no header is damaged");
            let mut damaged = Vec::new();
            for (id, found) in &recovery.groups {
                match found {
                    GroupRecovery::Damaged { .. } => damaged.push(*id),
                    GroupRecovery::Ok { .. } => {
                        let log = wal.group(*id).unwrap();
                        let GroupState { vote, purged, .. } = log.state();
                        let model = Model { vote, purged, entries: log.read(0..u64::MAX, usize::MAX).unwrap() };
                        prop_assert_eq!(Some(&model), expected.get(&id.0),
                            "{} after {:?} in {}", id, start..start + bytes, name);
                    }
                }
            }
            for id in expected.keys() {
                prop_assert!(recovery.groups.contains_key(&VgroupId(*id)),
                    "vg{} vanished: {:?} in {}", id, start..start + bytes, name);
            }
            verdicts.push(damaged);
            drop(wal);
            world.files.crash_machine_hard();
        }
        prop_assert_eq!(&verdicts[0], &verdicts[1]);
    }
}
