//! Rows that both clusters had before they were paired: the one that was written last stays, as a whole.
//!
//! Below its horizon a vnode has merged the versions of cells and carried out deletes, and each replica at other moments. So rows of
//! a first copy are stored above it, and the leader leaves out those that must not win.

use std::collections::HashMap;
use std::sync::Arc;

use model::TimeRange;
use model::command::Chunk;
use model::write::Keys;

use super::take::{names, versions};
use crate::halt::Halt;
use crate::vnode::Vnode;
use crate::vnode::read::merge::Source;
use crate::vnode::read::segment::{SeriesFilter, Wanted};

impl Vnode {
    /// The rows of a page's chunk that are to be taken, if some are not.
    ///
    /// # Errors
    ///
    /// As [`Vnode::scan`].
    pub fn sift(&self, chunk: &Chunk) -> Result<Option<Vec<u32>>, Halt> {
        let (Some(pairing), Keys::Given(keys), Some(versions)) = (self.pairing(), &chunk.keys, versions(chunk)) else {
            return Ok(None);
        };
        let floor = pairing.inbound.as_ref().map_or(0, |flow| flow.floor);
        let (mut view, tables) = self.view_and(chunk.suid, &names(chunk).collect::<Vec<_>>());
        let place = |row: usize| {
            let table = tables[chunk.ordinals.get(row).map_or(0, |at| *at as usize)].as_ref()?;
            (versions[row] <= floor).then_some((table.sid, keys[row]))
        };
        let mut own: HashMap<(u32, i64), u64> = (0..keys.len()).filter_map(place).map(|place| (place, 0)).collect();
        if own.is_empty() {
            return Ok(None);
        }
        let mut sids: Vec<u32> = tables.iter().flatten().map(|series| series.sid).collect();
        sids.sort_unstable();
        sids.dedup();
        let (series, range) = (SeriesFilter::Set(sids.into()), TimeRange::of(keys.iter().copied()));
        let wanted = Arc::new(Wanted { columns: Vec::new(), series, range, tombstones: view.tombstones.clone() });
        view.retain_runs(|run| run.header.version_min <= floor);
        view.chunks.retain(|chunk| chunk.versions.iter().any(|version| *version <= floor));
        for mut source in view.sources(&wanted)? {
            note_versions(&mut *source, floor, &mut own)?;
        }
        // Of equal versions that say whose they are, the source has all that is here, and perhaps older cells of its own.
        let wins = |row: &usize| {
            let (theirs, own) = (versions[*row], place(*row).map_or(0, |place| own[&place]));
            theirs > own || (theirs == own && (own > pairing.born || pairing.yields()))
        };
        let taken: Vec<u32> = (0..keys.len()).filter(wins).map(|row| row as u32).collect();
        Ok((taken.len() < keys.len()).then_some(taken))
    }
}

/// Raises the version of each of some places to the greatest that a source has of it, up to `floor`.
fn note_versions(source: &mut dyn Source, floor: u64, places: &mut HashMap<(u32, i64), u64>) -> Result<(), Halt> {
    while source.bound().is_some() {
        let Some(segment) = source.next()? else { continue };
        for row in (0..segment.rows()).filter(|row| segment.versions.get(*row) <= floor) {
            places.entry(segment.place(row)).and_modify(|own| *own = segment.versions.get(row).max(*own));
        }
    }
    Ok(())
}
