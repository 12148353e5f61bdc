//! Persists a vnode's metadata. Each flush writes the changes since the previous flush in one batch, together with the
//! applied log position (the watermark).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use model::{DatabaseId, Precision, Suid, VgroupId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::halt::Halt;
use crate::kv::{BlockStore, MetaBatch};
use crate::vnode::aliases::Aliases;
use crate::vnode::chunks::TableChunks;
use crate::vnode::keys;
use crate::vnode::pair::gaps::SkippedPositions;
use crate::vnode::pair::histories::History;
use crate::vnode::runs::header_cache::HeaderCache;
use crate::vnode::series::Series;
use crate::vnode::series::changes::{SeriesChanges, WrittenPage};
use crate::vnode::series::page::PageInfo;
use crate::vnode::state::State;
use crate::vnode::tombstones::{ListInfo, PageStore, TombstoneChanges, WrittenTombstones};
use crate::vnode::watchers::Watchers;
use crate::vnode::write::retry::{LowWatermark, Outcome, RetryChanges};
use crate::vnode::{Bookmarks, IdRemap, ReplicationState, VnodeOptions};
use crate::wal::Position;

/// The newest format version of vnode metadata, for vnodes with lists of tombstones (record type `M`).
const FORMAT: u32 = 10;
/// The metadata format version of vnodes with chunks (record types `O` and `Q`).
const FORMAT_CHUNKED: u32 = 9;
/// The metadata format version of vnodes with tombstones of composite keys (record type `U`).
const FORMAT_COMPOSITE: u32 = 8;
/// The metadata format version of vnodes with cold runs (record types `B` and `C`).
const FORMAT_COLD: u32 = 7;
/// The metadata format version of vnodes with pages of series (record types `H`, `I`, `J` and `Z`).
const FORMAT_PAGED: u32 = 6;

/// The metadata format version of vnodes with watchers (record type `X`).
const FORMAT_WATCHED: u32 = 5;

/// The metadata format version of vnodes with active-active replication, which adds the record types `Y` (replication
/// state) and `V` (table histories).
const FORMAT_PAIRED: u32 = 4;

/// The metadata format version of vnodes that store the positions of log readers (record type `L`) or the relation ids
/// from before a restore (record type `N`).
const FORMAT_BOOKMARKED: u32 = 3;

/// The metadata format version of vnodes created by a vgroup split. It adds the record type `K`, which tells which run
/// files came from the original vnode.
const FORMAT_SPLIT: u32 = 2;

/// The metadata format version of a newly created vnode. It is raised only when a feature needs that, so that older
/// releases can still read the vnode.
const FORMAT_PLAIN: u32 = 1;

/// The fixed properties that a vnode was created with. Opening it with different ones fails.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) vgroup: VgroupId,
    pub(crate) database: DatabaseId,
    pub(crate) precision: Precision,
    pub(crate) duration_ticks: i64,
}

impl Identity {
    /// Returns the identity of a vnode with these options.
    pub(crate) fn from_options(options: &VnodeOptions) -> Self {
        Self {
            vgroup: options.vgroup,
            database: options.database,
            precision: options.precision,
            duration_ticks: options.duration_ticks,
        }
    }

    fn encode(&self, format: u32) -> Vec<u8> {
        let mut value = format.to_le_bytes().to_vec();
        value.extend(encode(self));
        value
    }
}

/// The metadata record that every flush rewrites: the applied log position, the Raft membership, and the vnode's
/// counters.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Counters {
    applied: Option<Position>,
    membership: Option<(Position, Vec<u8>)>,
    epoch: u64,
    clock: u64,
    next_sid: u32,
}

pub(super) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::to_vec(value).expect("vnode metadata is always serializable")
}

fn decode<T: DeserializeOwned>(place: &str, key: &[u8], bytes: &[u8]) -> Result<T, Halt> {
    postcard::from_bytes(bytes).map_err(|error| {
        Halt::corrupt(format!(
            "{place}: could not decode metadata record {}: {error}",
            String::from_utf8_lossy(&key[..1])
        ))
    })
}

/// The metadata changes since the last flush. Collecting them must be cheap, because writes are blocked meanwhile.
/// [`Changes::encode`] does the expensive work later.
pub(crate) struct Changes {
    series: SeriesChanges,
    tombstones: TombstoneChanges,
    row_ids: Vec<(Suid, Option<i64>)>,
    chunks: Vec<(Suid, Option<Arc<TableChunks>>)>,
    chunk_buckets: u32,
    dropped: BTreeSet<Suid>,
    gaps: BTreeSet<Suid>,
    retries: RetryChanges,
    bookmarks: Option<Bookmarks>,
    /// The active-active replication state, if any. The flag is true if it changed since the last flush.
    pairing: (bool, Option<(ReplicationState, SkippedPositions)>),
    histories: Vec<(Arc<str>, Option<History>)>,
    /// The watchers, if they have changed.
    watchers: Option<Watchers>,
    cold: Option<super::cold::ColdChanges>,
    /// The format version to write if an optional record has changed, unless the tombstones need a higher one.
    format: u32,
    counters: Counters,
}

/// Collects for a flush the metadata that changed since the previous call, and clears its dirty flags. The caller must
/// write the flush's rows to disk before these changes, so that the metadata is never ahead of the data.
pub(crate) fn take_changes(
    state: &mut State,
    paging_threshold: Option<usize>,
    tombstones: TombstoneChanges,
) -> Changes {
    let dirty = std::mem::take(&mut state.dirty);
    Changes {
        series: state.series.take_changes(paging_threshold),
        tombstones,
        row_ids: dirty.row_ids.into_iter().map(|suid| (suid, state.row_ids.get(&suid).copied())).collect(),
        chunks: dirty.chunks.into_iter().map(|suid| (suid, state.chunks.get(&suid).cloned())).collect(),
        chunk_buckets: state.chunk_buckets,
        dropped: dirty.dropped,
        gaps: dirty.gaps,
        retries: state.retries.take_changes(),
        bookmarks: dirty.bookmarks.then(|| state.bookmarks.clone()),
        pairing: (dirty.pairing, state.pairing.clone().map(|pairing| (pairing, state.skipped_positions.clone()))),
        histories: state.histories.take_changes(),
        watchers: state.watchers.take_changes(),
        cold: state.cold.take_changes(),
        format: choose_format([
            (state.pairing.is_some(), FORMAT_PAIRED),
            (!state.watchers.is_empty(), FORMAT_WATCHED),
            (state.series.is_paged, FORMAT_PAGED),
            (!state.cold.is_empty(), FORMAT_COLD),
            (state.chunk_buckets > 0 || !state.chunks.is_empty(), FORMAT_CHUNKED),
        ]),
        counters: counters(state),
    }
}

impl Changes {
    /// Encodes the changes as one atomic batch, together with the last applied log position. `runs` holds the time
    /// bucket and number of each run file that the same flush wrote, and is stored too.
    pub(crate) fn encode(
        self,
        options: &VnodeOptions,
        store: &PageStore,
        runs: &[(i32, u32)],
    ) -> Result<(MetaBatch, Vec<WrittenPage>, WrittenTombstones), Halt> {
        let mut batch = MetaBatch::default();
        let pages = self.series.encode(&store.store, &mut batch)?;
        let tombstones = self.tombstones.encode(store, &mut batch)?;
        let format = choose_format([
            (true, self.format),
            (tombstones.has_composite_records, FORMAT_COMPOSITE),
            (tombstones.has_pages, FORMAT),
        ]);

        for suid in self.dropped {
            batch.put(keys::meta(b'D', &suid.0.to_be_bytes()), Vec::new());
        }
        for suid in self.gaps {
            batch.put(keys::meta(b'G', &suid.0.to_be_bytes()), Vec::new());
        }
        for (suid, next) in self.row_ids {
            put_or_delete(&mut batch, b'P', &suid.0.to_be_bytes(), next.as_ref());
        }
        for (suid, chunks) in self.chunks {
            put_chunks(&mut batch, suid, chunks.as_deref(), self.chunk_buckets);
        }
        put_retries(&mut batch, self.retries);

        let (has_pairing_changed, pairing) = self.pairing;
        if let Some(cold) = &self.cold {
            cold.encode(&mut batch);
        }

        // The identity record holds the format version, so it is rewritten whenever a record that affects it changes.
        if has_pairing_changed
            || format >= FORMAT_COMPOSITE
            || self.cold.is_some()
            || self.bookmarks.is_some()
            || self.watchers.is_some()
            || !pages.is_empty()
        {
            put_identity(&mut batch, options, format);
        }

        if let Some(watchers) = &self.watchers {
            put_or_delete(&mut batch, b'X', &[], Some(watchers).filter(|watchers| !watchers.is_empty()));
        }
        if let Some(bookmarks) = &self.bookmarks {
            put_or_delete(&mut batch, b'L', &[], Some(bookmarks));
        }
        if has_pairing_changed {
            put_or_delete(&mut batch, b'Y', &[], pairing.as_ref());
        }
        for (name, history) in self.histories {
            put_or_delete(&mut batch, b'V', name.as_bytes(), history.as_ref());
        }

        // The runs follow the counters, so that older releases can still read the counters.
        batch.put(keys::meta(b'A', &[]), [encode(&self.counters), encode(&runs)].concat());
        Ok((batch, pages, tombstones))
    }
}

/// Writes the identity record, which holds the format version.
pub(crate) fn put_identity(batch: &mut MetaBatch, options: &VnodeOptions, format: u32) {
    batch.put(keys::meta(b'F', &[]), Identity::from_options(options).encode(format));
}

/// Writes the chunks of a table, and the number of buckets that all chunks have used up.
pub(super) fn put_chunks(batch: &mut MetaBatch, suid: Suid, chunks: Option<&TableChunks>, buckets: u32) {
    put_or_delete(batch, b'Q', &suid.0.to_be_bytes(), chunks);
    put_or_delete(batch, b'O', &[], Some(&buckets));
}

/// Returns the lowest format version that holds bookmarks and the features that are in use.
fn choose_format(features: impl IntoIterator<Item = (bool, u32)>) -> u32 {
    features.into_iter().filter_map(|(is_used, format)| is_used.then_some(format)).fold(FORMAT_BOOKMARKED, u32::max)
}

/// Returns the lowest format version that holds bookmarks and the records in `store`.
pub(crate) fn find_format(store: &dyn BlockStore) -> Result<u32, Halt> {
    let has = |key: &[u8]| store.get_meta(key).map(|value| value.is_some());
    let identity = store.get_meta(b"F")?;
    let has_format = |format: u32| identity.as_ref().is_some_and(|record| record.starts_with(&format.to_le_bytes()));
    Ok(choose_format([
        (has(b"Y")?, FORMAT_PAIRED),
        (has(b"X")?, FORMAT_WATCHED),
        (has(b"H")?, FORMAT_PAGED),
        (has(b"B")?, FORMAT_COLD),
        (has_format(FORMAT_COMPOSITE), FORMAT_COMPOSITE),
        (has(b"O")?, FORMAT_CHUNKED),
        (has_format(FORMAT), FORMAT),
    ]))
}

/// Sets a metadata key, or deletes it if `value` is `None`.
pub(super) fn put_or_delete<T: Serialize>(batch: &mut MetaBatch, letter: u8, rest: &[u8], value: Option<&T>) {
    let key = keys::meta(letter, rest);
    match value {
        Some(value) => batch.put(key, encode(value)),
        None => batch.delete(key),
    }
}

fn put_retries(batch: &mut MetaBatch, changes: RetryChanges) {
    for ((writer, seq), outcome) in changes.outcomes {
        let mut request = writer.to_be_bytes().to_vec();
        request.extend_from_slice(&seq.to_be_bytes());
        put_or_delete(batch, b'R', &request, outcome.as_ref());
    }
    for (writer, floor) in changes.watermarks {
        put_or_delete(batch, b'W', &writer.to_be_bytes(), floor.as_ref());
    }
}

/// Writes the applied position and the counters of `state`.
pub(super) fn put_counters(batch: &mut MetaBatch, state: &State) {
    put_or_delete(batch, b'A', &[], Some(&counters(state)));
}

/// Reads the cold runs of the flushed state.
pub(super) fn read_cold_runs(store: &dyn BlockStore, place: &str) -> Result<Vec<model::cold::ColdRun>, Halt> {
    let mut runs = Vec::new();
    store.visit_meta(&mut |key, value| {
        if key.starts_with(b"C") {
            runs.push(decode(place, key, value)?);
        }
        Ok(key.first() <= Some(&b'C'))
    })?;
    Ok(runs)
}

fn counters(state: &State) -> Counters {
    Counters {
        applied: state.applied,
        membership: state.membership.as_ref().map(|(position, bytes)| (*position, bytes.to_vec())),
        epoch: state.epoch,
        clock: state.clock,
        next_sid: state.next_sid,
    }
}

/// Loads a vnode's fixed properties ([`Identity`], `None` for a new store) and its other metadata from `store`. `place`
/// names the vnode in error messages.
pub(crate) fn read(
    store: &Arc<dyn BlockStore>,
    cache: &Arc<HeaderCache>,
    place: &str,
) -> Result<(Option<Identity>, State), Halt> {
    let pages = PageStore::new(store, cache);
    let mut state = State::default();
    let mut identity = None;
    store.visit_meta(&mut |key, value| {
        match key.first() {
            Some(b'F') => identity = Some(read_identity(place, value)?),
            Some(b'I') => {
                let id = fixed_bytes(place, &key[1..])?;
                let identities = store.get_meta(&identities_key(key))?;
                state.series.load_page(
                    u64::from_be_bytes(id),
                    decode(place, key, value)?,
                    identities.as_deref(),
                    store,
                )?;
            }
            Some(b'J') => {}
            Some(b'M') => {
                let id = u64::from_be_bytes(fixed_bytes(place, &key[1..])?);
                state.tombstones.load_list(id, decode(place, key, value)?, &pages);
            }
            Some(b'Z') => return Ok(false),
            Some(_) => load_record(&mut state, place, key, value)?,
            None => return Err(Halt::corrupt(format!("{place}: empty metadata key"))),
        }
        Ok(true)
    })?;
    state.dirty = Default::default();
    Ok((identity, state))
}

/// Returns the key of a page's identities, given that of its description.
fn identities_key(info_key: &[u8]) -> Vec<u8> {
    keys::meta(b'J', &info_key[1..])
}

/// Checks that a store belongs to the vnode that `options` describes. `found` is the identity read from the store; if
/// it is `None`, the store is new and the identity is written to it.
pub(crate) fn ensure_identity(
    store: &dyn BlockStore,
    found: Option<&Identity>,
    options: &VnodeOptions,
    place: &str,
) -> Result<(), Halt> {
    let identity = Identity::from_options(options);
    match found {
        None => {
            let mut batch = MetaBatch::default();
            batch.put(keys::meta(b'F', &[]), identity.encode(FORMAT_PLAIN));
            store.write_meta(batch)
        }
        Some(found) if *found != identity => {
            Err(Halt::corrupt(format!("{place} belongs to {found:?}, but was opened as {identity:?}")))
        }
        Some(_) => Ok(()),
    }
}

/// Returns the metadata changes that turn a copied store into a new vnode during a vgroup split.
///
/// The new vnode keeps only the tables in the hash range of `options`. It starts a new log, with `membership` applied
/// at `position`. Run files numbered below `inherited` come from the original vnode.
pub(crate) fn split_batch(
    store: &dyn BlockStore,
    options: &VnodeOptions,
    (position, membership): (Position, Bytes),
    inherited: u32,
    place: &str,
) -> Result<MetaBatch, Halt> {
    let new_identity = Identity::from_options(options);
    let mut batch = MetaBatch::default();
    let mut stored_identity = None;
    let mut gaps = BTreeSet::new();
    let mut format = FORMAT_SPLIT;

    // Edit the records directly. Loading the state of all tables would be slow, and writers are waiting.
    store.visit_meta(&mut |key, value| {
        match key.first() {
            Some(b'F') => stored_identity = Some(read_identity(place, value)?),
            Some(b'A') => {
                let counters: Counters = decode(place, key, value)?;
                let membership = Some((position, membership.to_vec()));
                put_or_delete(
                    &mut batch,
                    b'A',
                    &[],
                    Some(&Counters { applied: Some(position), membership, ..counters }),
                );
            }
            Some(b'L') => {
                // Readers continue from the start of the new log.
                let mut bookmarks: Bookmarks = decode(place, key, value)?;
                bookmarks.acks.values_mut().for_each(|ack| ack.index = position.index);
                put_or_delete(&mut batch, b'L', &[], Some(&bookmarks));
                format = format.max(FORMAT_BOOKMARKED);
            }
            Some(b'B') => format = FORMAT_COLD,
            Some(b'M') => format = FORMAT,
            Some(b'O') => format = format.max(FORMAT_CHUNKED),
            Some(b'U') => format = format.max(FORMAT_COMPOSITE),
            Some(b'H') => format = format.max(FORMAT_PAGED),
            Some(b'I') => {
                if let Some(identities) = store.get_meta(&identities_key(key))? {
                    let mut info: PageInfo = decode(place, key, value)?;
                    info.restrict_to(&identities, options.hashes())?;
                    gaps.insert(info.suid);
                    batch.put(key.to_vec(), encode(&info));
                }
            }
            Some(b'Z') => return Ok(false),
            Some(b'X') => format = format.max(FORMAT_WATCHED),
            Some(b'Y') => format = format.max(FORMAT_PAIRED),
            Some(b'S') => {
                let series: Series = decode(place, key, value)?;
                if !options.owns(&series.name) {
                    gaps.insert(series.suid);
                    batch.delete(key.to_vec());
                }
            }
            _ => {}
        }
        Ok(true)
    })?;

    let is_same_database =
        |stored: &Identity| Identity { vgroup: new_identity.vgroup, ..stored.clone() } == new_identity;
    if !stored_identity.as_ref().is_some_and(is_same_database) {
        return Err(Halt::corrupt(format!(
            "cannot split {place}: {stored_identity:?} does not match the new vnode {new_identity:?}"
        )));
    }

    // The runs still hold the rows of the other vnode's tables, which are treated like those of dropped tables.
    for suid in gaps {
        batch.put(keys::meta(b'G', &suid.0.to_be_bytes()), Vec::new());
    }
    batch.put(keys::meta(b'F', &[]), new_identity.encode(format));
    put_or_delete(&mut batch, b'K', &[], Some(&inherited));
    Ok(batch)
}

/// Returns the metadata changes that reassign a restored store to another database. Also returns the maps from new to
/// old relation ids, because the run files still use the old ids. `runs` are the numbers of these files.
pub(crate) fn remap_batch(
    store: &dyn BlockStore,
    options: &VnodeOptions,
    adoption: &IdRemap,
    runs: &[u32],
    place: &str,
) -> Result<(MetaBatch, Aliases), Halt> {
    let mut batch = MetaBatch::default();
    let mut aliases = Aliases::default();
    if let Some(suids) = &adoption.suids {
        let before = remap_suids(store, suids, &mut batch, place)?;
        let next = runs.iter().max().map_or(0, |last| last + 1);
        aliases = before.after_restore(suids, runs.iter().copied(), next);
        put_or_delete(&mut batch, b'N', &[], Some(&aliases));
    }
    put_identity(&mut batch, options, find_format(store)?);
    put_or_delete(&mut batch, b'L', &[], Some(&adoption.bookmarks));
    Ok((batch, aliases))
}

/// Adds to `batch` the changes that renumber relations as `suids` says (old id to new id). Unlisted relations are
/// deleted, and so are the request outcomes kept for deduplicating retries. Returns the id translations left by earlier
/// restores.
fn remap_suids(
    store: &dyn BlockStore,
    suids: &BTreeMap<Suid, Suid>,
    batch: &mut MetaBatch,
    place: &str,
) -> Result<Aliases, Halt> {
    // Write the moved keys after all deletes, because one relation's new key may be another's old key.
    let mut moved = MetaBatch::default();
    let mut aliases = Aliases::default();

    store.visit_meta(&mut |key, value| {
        match key.split_first() {
            Some((b'N', _)) => aliases = decode(place, key, value)?,
            Some((b'D' | b'R' | b'W', _)) => batch.delete(key.to_vec()),
            Some((letter @ (b'G' | b'P' | b'Q' | b'T' | b'U'), suid)) => {
                batch.delete(key.to_vec());
                if let Some(new_suid) = suids.get(&Suid(u32::from_be_bytes(fixed_bytes(place, suid)?))) {
                    moved.put(keys::meta(*letter, &new_suid.0.to_be_bytes()), value.to_vec());
                }
            }
            Some((b'C', id)) => {
                let run: model::cold::ColdRun = decode(place, key, value)?;
                let stored_suids = Some(super::aliases::compose(run.stored_suids.as_ref(), suids));
                put_or_delete(batch, b'C', id, Some(&model::cold::ColdRun { stored_suids, ..run }));
            }
            Some((b'M', id)) => {
                let mut info: ListInfo = decode(place, key, value)?;
                info.suid = info.suid.and_then(|suid| suids.get(&suid).copied());
                put_or_delete(batch, b'M', id, Some(&info));
            }
            Some((b'X', _)) => {
                let watchers: Watchers = decode(place, key, value)?;
                put_or_delete(batch, b'X', &[], Some(&watchers.remap(suids)).filter(|watchers| !watchers.is_empty()));
            }
            Some((b'I', _)) => {
                let mut info: PageInfo = decode(place, key, value)?;
                match suids.get(&info.suid) {
                    Some(new_suid) => info.suid = *new_suid,
                    // Deleting its identities retires the page.
                    None => batch.delete(identities_key(key)),
                }
                batch.put(key.to_vec(), encode(&info));
            }
            Some((b'Z', _)) => return Ok(false),
            Some((b'S', sid)) => {
                let series: Series = decode(place, key, value)?;
                put_or_delete(
                    batch,
                    b'S',
                    sid,
                    suids.get(&series.suid).map(|new_suid| Series { suid: *new_suid, ..series }).as_ref(),
                );
            }
            _ => {}
        }
        Ok(true)
    })?;

    batch.changes.extend(moved.changes);
    Ok(aliases)
}

fn read_identity(place: &str, bytes: &[u8]) -> Result<Identity, Halt> {
    let Some((format, rest)) = bytes.split_first_chunk::<4>() else {
        return Err(Halt::corrupt(format!("{place}: the vnode's identity record (metadata key F) is too short")));
    };
    let format = u32::from_le_bytes(*format);
    if format > FORMAT {
        return Err(Halt::newer(place, format, FORMAT));
    }
    decode(place, b"F", rest)
}

fn fixed_bytes<const N: usize>(place: &str, bytes: &[u8]) -> Result<[u8; N], Halt> {
    bytes
        .try_into()
        .map_err(|_| Halt::corrupt(format!("{place}: metadata key has an invalid length of {} bytes", bytes.len())))
}

/// Adds one metadata record to `state`. The letters are listed in [`keys`].
fn load_record(state: &mut State, place: &str, key: &[u8], value: &[u8]) -> Result<(), Halt> {
    let rest = &key[1..];
    let suid = || Ok::<_, Halt>(Suid(u32::from_be_bytes(fixed_bytes(place, rest)?)));
    match key[0] {
        b'A' => {
            let failed = |error| Halt::corrupt(format!("{place}: could not decode the last flush record: {error}"));
            let (counters, runs): (Counters, &[u8]) = postcard::take_from_bytes(value).map_err(failed)?;
            // No runs follow the counters if the record comes from an older release, or not from a flush.
            if !runs.is_empty() {
                state.flushed = decode(place, key, runs)?;
            }
            state.applied = counters.applied;
            state.membership = counters.membership.map(|(position, bytes)| (position, Bytes::from(bytes)));
            state.epoch = counters.epoch;
            state.clock = counters.clock;
            state.next_sid = state.next_sid.max(counters.next_sid);
        }
        b'S' => {
            let series: Series = decode(place, key, value)?;
            state.next_sid = state.next_sid.max(series.sid + 1);
            state.series.load_table(series);
        }
        b'B' => state.cold.upload = decode(place, key, value)?,
        b'C' => {
            let run: Arc<model::cold::ColdRun> = decode(place, key, value)?;
            state.cold.runs.insert(run.objects.id, run);
        }
        b'H' => state.series.load_key(decode(place, key, value)?),
        b'D' => {
            state.dropped.insert(suid()?);
        }
        b'G' => state.load_table_drop(suid()?),
        b'K' => state.inherited = decode(place, key, value)?,
        b'L' => state.bookmarks = decode(place, key, value)?,
        b'N' => state.aliases = decode(place, key, value)?,
        b'P' => {
            state.row_ids.insert(suid()?, decode(place, key, value)?);
        }
        b'O' => state.chunk_buckets = decode(place, key, value)?,
        b'Q' => _ = state.chunks.insert(suid()?, decode(place, key, value)?),
        b'T' => state.tombstones.load_resident(suid()?, decode(place, key, value)?),
        b'U' => state.tombstones.load_composite(suid()?, decode(place, key, value)?),
        b'R' => {
            let rest: [u8; 24] = fixed_bytes(place, rest)?;
            let (writer, seq) = rest.split_at(16);
            let request =
                (u128::from_be_bytes(fixed_bytes(place, writer)?), u64::from_be_bytes(fixed_bytes(place, seq)?));
            let outcome: Outcome = decode(place, key, value)?;
            state.retries.load(request, outcome);
        }
        b'V' => state.histories.load(String::from_utf8_lossy(rest).into(), decode(place, key, value)?),
        b'X' => state.watchers = decode(place, key, value)?,
        // Releases before 2.0 neither write nor read the skipped positions after the replication state.
        b'Y' => match postcard::take_from_bytes(value) {
            Ok((pairing, [])) => state.pairing = Some(pairing),
            _ => {
                let (pairing, skipped) = decode(place, key, value)?;
                (state.pairing, state.skipped_positions) = (Some(pairing), skipped);
            }
        },
        b'W' => {
            let watermark: LowWatermark = decode(place, key, value)?;
            state.retries.load_watermark(u128::from_be_bytes(fixed_bytes(place, rest)?), watermark);
        }
        other => return Err(Halt::corrupt(format!("{place}: metadata key has the unknown kind {other}"))),
    }
    Ok(())
}
