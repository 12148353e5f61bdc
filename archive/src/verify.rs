//! Verifies that the object store holds all blobs that backups and their WAL archives need.

use std::collections::BTreeMap;

use futures::StreamExt;
use model::recovery::TimelinePosition;
use model::{Result, SqlState};

use crate::{Archive, BLOB_BYTES, Blob, Manifest, format_time_ms, timeline, total_blob_bytes};

/// The blobs that the verified backups need, by object name. Each has a description of its content, which is reported
/// if the blob is missing or damaged.
type RequiredBlobs = BTreeMap<String, (Blob, String)>;

fn require_blobs(needed: &mut RequiredBlobs, blobs: &[Blob], what: &str) {
    needed.extend(blobs.iter().map(|blob| (blob.name.clone(), (blob.clone(), what.to_owned()))));
}

impl Archive {
    /// Verifies the given backups and their WAL archives. Returns one line for each object that is missing or damaged.
    /// Without `read`, only the sizes of blobs are compared. Calls `progress` with the bytes checked so far and the
    /// total.
    pub async fn verify(&self, backups: &[&Manifest], read: bool, progress: impl Fn(u64, u64)) -> Result<Vec<String>> {
        let mut needed = RequiredBlobs::new();
        let mut links = BTreeMap::<u64, (TimelinePosition, &str)>::new();
        let mut problems = Vec::new();

        // Collect the blobs of the backups, and the earliest segment from which each timeline is needed.
        for (id, saved) in backups.iter().flat_map(|backup| backup.contents().map(|(saved, _)| (&backup.id, saved))) {
            for part in &saved.parts {
                let vgroup = format!("vgroup {} of \"{}\" in backup {id}", part.vgroup.0, saved.name());
                require_blobs(&mut needed, &part.meta, &format!("the tables of {vgroup}"));
                require_blobs(&mut needed, &part.log, &format!("the last writes to {vgroup}"));
                for run in &part.runs {
                    require_blobs(
                        &mut needed,
                        &run.pieces,
                        &format!("{} in {vgroup}", run.describe(saved.slice.database.options.precision)),
                    );
                }
            }
            if let Some(link) = saved.link {
                let (first, _) = links.entry(link.timeline).or_insert((link, saved.name()));
                first.cut = first.cut.min(link.cut);
            }
        }

        // Add the blobs that the archive segments refer to.
        let mut listed = self.list_readable_blobs().await?;
        let mut has_remote_wal = false;
        for (link, name) in links.into_values() {
            let numbers = record_damage(
                self.segments_after_base(link).await,
                &format!("the WAL archive of \"{name}\""),
                &mut problems,
            )?;
            let Some(numbers) = numbers else { continue };
            let mut segments = self.read_segments(link.timeline, numbers);
            while let Some(segment) = segments.next().await {
                let Some(segment) =
                    record_damage(segment, &format!("an archive segment of \"{name}\""), &mut problems)?
                else {
                    continue;
                };
                has_remote_wal |= segment.linger_ms.is_some();
                let what = format!("writes to \"{name}\" before {}", format_time_ms(segment.moment.ended_ms));
                segment.stretches.iter().for_each(|stretch| require_blobs(&mut needed, &stretch.log, &what));
            }
            let entries = self.objects.list_readable(&timeline::folder(link.timeline)).await;
            listed.sizes.extend(entries.map_err(self.store_error("list objects in"))?);
        }

        let what = "the owner record of the remote WAL";
        if record_damage(self.list_owners().await, what, &mut problems)?
            .is_some_and(|owners| owners.is_empty() && has_remote_wal)
        {
            problems.push(format!("{}: {what}", self.corruption_error("owner", "is missing")));
        }

        // A blob that is not listed with the right size is always read, and the error says what is wrong with it.
        let mut done_bytes = 0;
        let total_bytes = total_blob_bytes(needed.values().map(|(blob, _)| blob));
        let must_read = |blob: &Blob| read || !listed.contains(blob);
        let blobs: Vec<&Blob> = needed.values().map(|(blob, _)| blob).filter(|blob| must_read(blob)).collect();
        let mut contents = self.read_ahead(blobs, 4 * BLOB_BYTES);
        for (blob, what) in needed.values() {
            if must_read(blob) {
                record_damage(contents.next_blob().await, what, &mut problems)?;
            }
            done_bytes += blob.bytes;
            progress(done_bytes, total_bytes);
        }
        self.verify_cold_runs(backups, read, &mut problems).await.map(|()| problems)
    }

    /// Adds a line to `problems` for each cold run of `backups` that is missing or damaged.
    pub async fn verify_cold_runs(&self, backups: &[&Manifest], read: bool, problems: &mut Vec<String>) -> Result<()> {
        let databases = backups.iter().flat_map(|backup| &backup.databases);
        let runs: BTreeMap<_, _> =
            databases.flat_map(|saved| saved.cold_runs.iter().map(move |run| (run.id, (saved, run)))).collect();
        let listing = self.list_readable_cold_runs().await?;
        for (saved, run) in runs.into_values() {
            let rows = crate::RunBackup::from(run).describe(saved.slice.database.options.precision);
            record_damage(
                self.verify_cold_run(&listing, run, read).await,
                &format!("{rows} of \"{}\"", saved.name()),
                problems,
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

fn record_damage<T>(read: Result<T>, what: &str, problems: &mut Vec<String>) -> Result<Option<T>> {
    match read {
        Err(error) if is_unreadable_object(&error) => {
            problems.push(format!("{error}: {what}"));
            Ok(None)
        }
        read => read.map(Some),
    }
}
