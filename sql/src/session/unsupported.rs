//! Hints that suggest alternatives to statements that are not supported at all.

use model::{Error, error};

/// Hints that suggest an alternative to an unsupported statement. A hint is used if the statement's error message
/// contains one of the keywords paired with it.
const ALTERNATIVES: [(&[&str], &str); 9] = [
    (&["DROP OWNED"], "Use REASSIGN OWNED. DROP USER removes the user's grants."),
    (&["ALTER DNODE", "ALTER ALL", "ALTER CLUSTER"], "Change the configuration and restart the dnodes one by one."),
    (&["ALTER LOCAL"], "SET changes a setting of the session; SHOW ALL lists them."),
    (
        &["RESTORE DNODE", "RESTORE MNODE", "RESTORE VNODE"],
        "Run DROP DNODE … FORCE, then let the dnode rejoin with an empty data directory.",
    ),
    (&["ASSIGN LEADER"], "To resume a vgroup on its surviving replica, use RESTORE VGROUP … ACCEPT DATA LOSS."),
    (&[" QNODE", " SNODE", " BNODE"], "Every dnode runs queries. To add capacity, use CREATE DNODE."),
    (&[" VTABLE"], "Instead of a virtual table, create a view that combines the tables with FULL JOIN … USING (ts)."),
    (&[" TRIGGER", " PROCEDURE"], "Run these statements from the client. Streams and topics follow changes."),
    (&[" AGGREGATE"], "Put the expression into a view, or compute it in the client."),
];

/// Returns error 0A000 with the message `reason`, and a hint if there is an alternative.
pub(super) fn unsupported_statement(reason: &str) -> Error {
    let error = error!(FeatureNotSupported, "{reason}");
    match ALTERNATIVES.iter().find(|(words, _)| words.iter().any(|word| reason.contains(word))) {
        Some((_, way)) => error.with_hint(*way).at(1),
        None => error,
    }
}
