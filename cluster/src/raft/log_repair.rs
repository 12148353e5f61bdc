//! Gives a replica without a leader the committed entries that it has missed, from a copy outside its group.
//!
//! They are sent as ordinary appends in the name of a leader that is no member. That leader adds no entry of its own,
//! so whatever it overwrites was never committed.

use std::io;

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use storage::wal::Position;

use super::messages::{AppendResponse, Encoded};
use super::types::{Command, Entry, NO_REPLICA, Types, Vote, log_id};
use crate::codec::decode;
use crate::peers::RaftCall;

/// Appends `entries` after the entry `previous`. An empty payload stands for one of Raft's own entries. Returns `false`
/// if the replica lacks `previous`. `call` sends a request to the replica.
pub(crate) async fn append_committed<F: Future<Output = io::Result<Vec<u8>>>>(
    call: impl Fn(RaftCall) -> F,
    previous: Position,
    entries: &[(Position, Bytes)],
) -> io::Result<bool> {
    let to_entry = |(position, payload): &(Position, Bytes)| Entry {
        log_id: log_id(*position),
        payload: if payload.is_empty() { EntryPayload::Blank } else { EntryPayload::Normal(Command(payload.clone())) },
    };
    let last = entries.last().map_or(previous, |(position, _)| *position);
    let mut term = last.term;
    loop {
        let request = AppendEntriesRequest::<Types> {
            vote: Vote::new_committed(term + 1, NO_REPLICA),
            prev_log_id: Some(log_id(previous)),
            entries: entries.iter().map(to_entry).collect(),
            leader_commit: None,
        };
        match decode(&call(RaftCall::Append(request.encode())).await?)? {
            AppendResponse::HigherVote(vote) => term = Vote::from(vote).leader_id.term.max(term + 1),
            response => return Ok(matches!(response, AppendResponse::Success)),
        }
    }
}
