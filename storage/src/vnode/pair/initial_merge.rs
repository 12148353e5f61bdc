//! The initial merge of rows that both clusters had before they were paired. The row that was written last wins as a
//! whole.
//!
//! Below its horizon, a vnode has already merged cell versions and applied deletes, and each replica has done so at
//! different times. Rows of an initial copy are therefore stored above the horizon, and the leader filters out those
//! that must not win.

use std::collections::HashMap;
use std::sync::Arc;

use model::TimeRange;
use model::command::Chunk;
use model::second_key::{SecondKey, SecondKeys};
use model::write::Keys;

use super::apply::{row_versions, table_names};
use crate::halt::Halt;
use crate::vnode::Vnode;
use crate::vnode::read::merge::Source;
use crate::vnode::read::segment::{ScanSpec, SeriesFilter};

impl Vnode {
    /// Resolves conflicts between rows that both clusters had before replication began; the row written last wins.
    /// Returns the indices of the rows in the received `chunk` that are to be applied, or `None` if all are.
    ///
    /// # Errors
    ///
    /// The same as for [`Vnode::scan`].
    pub fn select_winning_rows(&self, chunk: &Chunk) -> Result<Option<Vec<u32>>, Halt> {
        let (Some(pairing), Keys::Given(keys), Some(versions)) = (self.pairing(), &chunk.keys, row_versions(chunk))
        else {
            return Ok(None);
        };
        let floor = pairing.inbound.as_ref().map_or(0, |flow| flow.floor);
        let (mut view, tables) =
            self.view_with_tables(chunk.suid, &table_names(chunk).collect::<Vec<_>>(), &Default::default())?;
        let second_keys = SecondKeys::find(&chunk.columns);
        let place = |row: usize| {
            let sid = tables[chunk.ordinals.get(row).map_or(0, |at| *at as usize)]?;
            (versions[row] <= floor).then(|| (sid, keys[row], second_keys.get(row).into_owned()))
        };
        let mut local_versions: HashMap<(u32, i64, SecondKey), u64> =
            (0..keys.len()).filter_map(place).map(|place| (place, 0)).collect();
        if local_versions.is_empty() {
            return Ok(None);
        }
        let mut sids: Vec<u32> = tables.iter().flatten().copied().collect();
        sids.sort_unstable();
        sids.dedup();
        let series = SeriesFilter::Set(sids.into());
        let range = TimeRange::covering(keys.iter().copied());
        let spec = Arc::new(ScanSpec { columns: Vec::new(), series, range, tombstones: view.tombstones.clone() });
        view.retain_runs(|run| run.header.version_min <= floor);
        view.chunks.retain(|chunk| chunk.versions.iter().any(|version| *version <= floor));
        for mut source in view.sources(&spec)? {
            collect_versions(&mut *source, floor, &mut local_versions)?;
        }
        // If equal versions identify their cluster, the source's row has all local cells, and perhaps older cells of
        // its own.
        let wins = |row: &usize| {
            let theirs = versions[*row];
            let ours = place(*row).map_or(0, |place| local_versions[&place]);
            theirs > ours || (theirs == ours && (ours > pairing.paired_at || pairing.partner_wins_ties()))
        };
        let taken: Vec<u32> = (0..keys.len()).filter(wins).map(|row| row as u32).collect();
        Ok((taken.len() < keys.len()).then_some(taken))
    }
}

/// Looks up the local versions of rows. `places` maps a row to the newest version found so far, and is
/// updated from the rows of `source`. Versions above `floor` are ignored.
fn collect_versions(
    source: &mut dyn Source,
    floor: u64,
    places: &mut HashMap<(u32, i64, SecondKey), u64>,
) -> Result<(), Halt> {
    while source.bound().is_some() {
        let Some(segment) = source.next()? else { continue };
        for row in (0..segment.rows()).filter(|row| segment.versions.get(*row) <= floor) {
            let place = (segment.sids[row], segment.keys[row], segment.second_keys.get(row).into_owned());
            places.entry(place).and_modify(|newest| *newest = segment.versions.get(row).max(*newest));
        }
    }
    Ok(())
}
