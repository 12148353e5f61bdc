//! What to do instead of statements that are refused as a whole.

use model::{Error, error};

/// Words of a refusal, and the way out.
const WAYS: [(&[&str], &str); 10] = [
    (&["GRANT ", "REVOKE "], "Every user reads and writes every table; ALTER USER has SYSINFO, CREATEDB and ENABLE."),
    (&["ALTER DNODE", "ALTER ALL", "ALTER CLUSTER"], "Change the configuration and restart the dnodes one by one."),
    (&["ALTER LOCAL"], "SET changes a setting of the session; SHOW ALL lists them."),
    (
        &["RESTORE DNODE", "RESTORE MNODE", "RESTORE VNODE"],
        "DROP DNODE … FORCE, then let it join with an empty data directory.",
    ),
    (&["ASSIGN LEADER"], "RESTORE VGROUP … ACCEPT DATA LOSS goes on with the replica that is left."),
    (&[" QNODE", " SNODE", " BNODE"], "Every dnode runs queries: CREATE DNODE adds one."),
    (&[" VTABLE"], "A view with FULL JOIN … USING (ts) gives the same rows."),
    (&[" STREAM", " TSMA"], "Run INSERT INTO … SELECT … INTERVAL(…) from time to time."),
    (&[" TOPIC", " CONSUMER"], "Ask for the rows behind the last time that you have seen."),
    (&[" FUNCTION", " AGGREGATE"], "Put the expression into a view, or compute it in the client."),
];

/// 0A000 with this sentence.
pub(super) fn refused(reason: &str) -> Error {
    let error = error!(FeatureNotSupported, "{reason}");
    match WAYS.iter().find(|(words, _)| words.iter().any(|word| reason.contains(word))) {
        Some((_, way)) => error.with_hint(*way).at(1),
        None => error,
    }
}
