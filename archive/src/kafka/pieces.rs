//! Splits objects into Kafka records, and joins them again. A record's key is a [`PieceKey`] in JSON.

use std::collections::BTreeMap;

use bytes::Bytes;
use rskafka::record::RecordAndOffset;
use serde::{Deserialize, Serialize};

/// Brokers accept 1 MB by default.
pub(super) const PIECE_BYTES: usize = 512 << 10;

/// Says which part of which object a record holds.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct PieceKey {
    /// Distinguishes the object stores that share a topic.
    pub(super) store: u64,
    /// Distinguishes the attempts to write an object.
    pub(super) attempt: u64,
    pub(super) name: String,
    pub(super) index: usize,
    pub(super) count: usize,
}

impl PieceKey {
    /// Returns `None` for a foreign record.
    pub(super) fn parse(record: &RecordAndOffset, store: u64) -> Option<Self> {
        serde_json::from_slice::<Self>(record.record.key.as_ref()?).ok().filter(|key| key.store == store)
    }
}

/// Collects the pieces of incomplete objects.
#[derive(Default)]
pub(super) struct Assembler {
    /// The offset of the first piece, and the pieces so far, by attempt.
    partial: BTreeMap<u64, (i64, Vec<Vec<u8>>)>,
}

impl Assembler {
    /// Returns the object that a piece completes. Ignores duplicates, and the rest of an object whose start is unknown.
    pub(super) fn add(&mut self, key: &PieceKey, offset: i64, value: Vec<u8>) -> Option<Bytes> {
        if key.index == 0 {
            self.partial.entry(key.attempt).or_insert((offset, Vec::new()));
        }
        let (_, pieces) = self.partial.get_mut(&key.attempt).filter(|(_, pieces)| pieces.len() == key.index)?;
        pieces.push(value);
        (pieces.len() == key.count)
            .then(|| self.partial.remove(&key.attempt))?
            .map(|(_, pieces)| pieces.concat().into())
    }

    /// Returns the offset at which the first incomplete object from `offset` on starts.
    pub(super) fn first_incomplete(&self, offset: i64) -> Option<i64> {
        self.partial.values().map(|(first, _)| *first).filter(|first| *first >= offset).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interleaved_and_repeated_pieces_are_joined_once() {
        let mut assembler = Assembler::default();
        let pieces = [(9, 1), (1, 0), (2, 0), (1, 0), (2, 1), (3, 0), (2, 1), (1, 1)].into_iter().zip(0..);
        let objects = pieces.filter_map(|((attempt, index), offset)| {
            let key = PieceKey { store: 0, attempt, name: String::new(), index, count: 2 };
            assembler.add(&key, offset, vec![attempt as u8, index as u8])
        });
        assert_eq!(objects.collect::<Vec<_>>(), [vec![2, 0, 2, 1], vec![1, 0, 1, 1]]);
        assert_eq!([0, 6].map(|offset| assembler.first_incomplete(offset)), [Some(5), None]);
    }
}
