//! Verifies that the object store holds all blobs that backups and their WAL archives need.

use std::collections::BTreeMap;

use futures::StreamExt;
use model::recovery::TimelinePosition;
use model::{Result, SqlState};

use crate::{Archive, BLOB_BYTES, Blob, Manifest, format_time_ms, timeline, total_blob_bytes};

/// The blobs that the verified backups need, by object name. Each has a description of its content, which is reported
/// if the blob is missing or damaged.
type RequiredBlobs = BTreeMap<String, (Blob, String)>;

fn require_blobs(needed: &mut RequiredBlobs, pieces: &[Blob], what: &str) {
    needed.extend(pieces.iter().map(|piece| (piece.name.clone(), (piece.clone(), what.to_owned()))));
}

impl Archive {
    /// Verifies the given backups and their WAL archives. Returns one line for each object that is missing or damaged.
    /// Without `read`, only the sizes of blobs are compared. Calls `progress` with the bytes checked so far and the
    /// total.
    pub async fn verify(&self, backups: &[&Manifest], read: bool, progress: impl Fn(u64, u64)) -> Result<Vec<String>> {
        let mut needed = RequiredBlobs::new();
        let mut links = BTreeMap::<u64, (TimelinePosition, &str)>::new();
        let mut wrong = Vec::new();
        for (id, saved) in backups.iter().flat_map(|of| of.contents().map(|(saved, _)| (&of.id, saved))) {
            for part in &saved.parts {
                let of = format!("vgroup {} of \"{}\" in backup {id}", part.vgroup.0, saved.name());
                require_blobs(&mut needed, &part.meta, &format!("the tables of {of}"));
                require_blobs(&mut needed, &part.log, &format!("the last writes to {of}"));
                for run in &part.runs {
                    require_blobs(
                        &mut needed,
                        &run.pieces,
                        &format!("{} in {of}", run.describe(saved.slice.database.options.precision)),
                    );
                }
            }
            if let Some(link) = saved.link {
                let (first, _) = links.entry(link.timeline).or_insert((link, saved.name()));
                first.cut = first.cut.min(link.cut);
            }
        }
        let mut known = self.list_readable_blobs().await?;
        let mut remote = false;
        for (link, name) in links.into_values() {
            let numbers = record_damage(
                self.segments_after_base(link).await,
                &format!("the WAL archive of \"{name}\""),
                &mut wrong,
            )?;
            let Some(numbers) = numbers else { continue };
            let mut cuts = self.read_segments(link.timeline, numbers);
            while let Some(cut) = cuts.next().await {
                let Some(cut) = record_damage(cut, &format!("an archive segment of \"{name}\""), &mut wrong)? else {
                    continue;
                };
                remote |= cut.linger_ms.is_some();
                let what = format!("writes to \"{name}\" before {}", format_time_ms(cut.moment.ended_ms));
                cut.stretches.iter().for_each(|stretch| require_blobs(&mut needed, &stretch.log, &what));
            }
            let entries = self.objects.list_readable(&timeline::folder(link.timeline)).await;
            known.sizes.extend(entries.map_err(self.store_error("list objects in"))?);
        }
        let what = "the owner record of the remote WAL";
        if record_damage(self.list_owners().await, what, &mut wrong)?.is_some_and(|all| all.is_empty() && remote) {
            wrong.push(format!("{}: {what}", self.corruption_error("owner", "is missing")));
        }
        let mut done = 0;
        let all = total_blob_bytes(needed.values().map(|(piece, _)| piece));
        let is_read = |piece: &Blob| read || !known.contains(piece);
        let pieces: Vec<&Blob> = needed.values().map(|(piece, _)| piece).filter(|piece| is_read(piece)).collect();
        let mut contents = self.read_ahead(pieces, 4 * BLOB_BYTES);
        for (piece, what) in needed.values() {
            if is_read(piece) {
                record_damage(contents.next_blob().await, what, &mut wrong)?;
            }
            done += piece.bytes;
            progress(done, all);
        }
        self.verify_cold_runs(backups, read, &mut wrong).await.map(|()| wrong)
    }

    /// Adds a line to `wrong` for each cold run of `backups` that is missing or damaged.
    pub async fn verify_cold_runs(&self, backups: &[&Manifest], read: bool, wrong: &mut Vec<String>) -> Result<()> {
        let databases = backups.iter().flat_map(|backup| &backup.databases);
        let runs: BTreeMap<_, _> =
            databases.flat_map(|saved| saved.cold_runs.iter().map(move |run| (run.id, (saved, run)))).collect();
        let listing = self.list_readable_cold_runs().await?;
        for (saved, run) in runs.into_values() {
            let rows = crate::RunBackup::from(run).describe(saved.slice.database.options.precision);
            record_damage(
                self.verify_cold_run(&listing, run, read).await,
                &format!("{rows} of \"{}\"", saved.name()),
                wrong,
            )?;
        }
        Ok(())
    }
}

/// Returns whether an error is about one object that is missing, damaged or frozen, in a store that works.
#[must_use]
pub fn is_unreadable_object(error: &model::Error) -> bool {
    error.state() == SqlState::DataCorrupted || error.fields().cause == Some(model::Cause::FrozenObject)
}

fn record_damage<T>(read: Result<T>, what: &str, wrong: &mut Vec<String>) -> Result<Option<T>> {
    match read {
        Err(error) if is_unreadable_object(&error) => {
            wrong.push(format!("{error}: {what}"));
            Ok(None)
        }
        read => read.map(Some),
    }
}
