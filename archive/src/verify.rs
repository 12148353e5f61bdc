//! Verifies that the object store holds all blobs that backups and their WAL archives need.

use std::collections::BTreeMap;

use futures::StreamExt;
use model::recovery::Link;
use model::{Result, SqlState};

use crate::{Archive, Manifest, PIECE_BYTES, Piece, bytes_of, time, timeline};

/// The required blobs by name, each with a description of its content for messages.
type Needed = BTreeMap<String, (Piece, String)>;

fn need(needed: &mut Needed, pieces: &[Piece], what: &str) {
    needed.extend(pieces.iter().map(|piece| (piece.name.clone(), (piece.clone(), what.to_owned()))));
}

impl Archive {
    /// Verifies the given backups and their WAL archives. Returns one line for each object that is missing or damaged.
    /// Without `read`, only the sizes of blobs are compared. Calls `progress` with the bytes checked so far and the
    /// total.
    pub async fn verify(&self, backups: &[&Manifest], read: bool, progress: impl Fn(u64, u64)) -> Result<Vec<String>> {
        let (mut needed, mut links, mut wrong) = (Needed::new(), BTreeMap::<u64, (Link, &str)>::new(), Vec::new());
        for (id, saved) in backups.iter().flat_map(|of| of.databases.iter().map(|saved| (&of.id, saved))) {
            for part in &saved.parts {
                let of = format!("vgroup {} of \"{}\" in backup {id}", part.vgroup.0, saved.name());
                need(&mut needed, &part.meta, &format!("the tables of {of}"));
                need(&mut needed, &part.log, &format!("the last writes to {of}"));
                for run in &part.runs {
                    need(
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
        let (mut known, mut remote) = (self.known().await?, false);
        for (link, name) in links.into_values() {
            let numbers =
                unless_damaged(self.behind_base(link).await, &format!("the WAL archive of \"{name}\""), &mut wrong)?;
            let Some(numbers) = numbers else { continue };
            let mut cuts = self.cuts(link.timeline, numbers);
            while let Some(cut) = cuts.next().await {
                let Some(cut) = unless_damaged(cut, &format!("an archive segment of \"{name}\""), &mut wrong)? else {
                    continue;
                };
                remote |= cut.linger_ms.is_some();
                let what = format!("writes to \"{name}\" before {}", time(cut.moment.ended_ms));
                cut.stretches.iter().for_each(|stretch| need(&mut needed, &stretch.log, &what));
            }
            known.sizes.extend(self.list(&timeline::folder(link.timeline), "").await?);
        }
        let what = "the owner record of the remote WAL";
        if unless_damaged(self.owners().await, what, &mut wrong)?.is_some_and(|all| all.is_empty() && remote) {
            wrong.push(format!("{}: {what}", self.damaged("owner", "is missing")));
        }
        let (mut done, all) = (0, bytes_of(needed.values().map(|(piece, _)| piece)));
        let is_read = |piece: &Piece| read || !known.has(piece);
        let pieces: Vec<&Piece> = needed.values().map(|(piece, _)| piece).filter(|piece| is_read(piece)).collect();
        let mut contents = self.read_ahead(pieces, 4 * PIECE_BYTES);
        for (piece, what) in needed.values() {
            if is_read(piece) {
                unless_damaged(contents.next_piece().await, what, &mut wrong)?;
            }
            done += piece.bytes;
            progress(done, all);
        }
        Ok(wrong)
    }
}

fn unless_damaged<T>(read: Result<T>, what: &str, wrong: &mut Vec<String>) -> Result<Option<T>> {
    match read {
        Err(error) if error.state() == SqlState::DataCorrupted => {
            wrong.push(format!("{error}: {what}"));
            Ok(None)
        }
        read => read.map(Some),
    }
}
