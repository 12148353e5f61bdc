//! The request and the result of VERIFY REPLICA, which compares the contents of two paired clusters.

/// The arguments of VERIFY REPLICA, which compares replicated databases with those of the source cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verification {
    /// The name of the REPLICA object (CREATE REPLICA) whose databases are compared with their source. `None` means
    /// all.
    pub replica: Option<String>,
    /// The databases to compare. Empty means all that the selected REPLICA object replicates.
    pub databases: Vec<String>,
    /// Whether differences are repaired.
    pub repair: bool,
}

/// One row of the result of VERIFY REPLICA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The name of the database.
    pub database: String,
    /// The name of the table or view; None if the finding concerns the whole database.
    pub table: Option<String>,
    /// The result of comparing the table or database between the two clusters.
    pub status: FindingStatus,
    /// A description of the difference.
    pub detail: String,
}

/// The outcome of comparing a part of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FindingStatus {
    /// No difference was found.
    Equal,
    /// No result: concurrent writes changed the data during every attempt to compare it.
    Changing,
    /// The data differed, and has been repaired.
    Repaired,
    /// The data could not be compared, for example because the link is lagging.
    Unknown,
    /// The data differs between the two clusters, although replication has caught up.
    Different,
}

impl FindingStatus {
    /// Returns the text of the `status` column.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Equal => "equal",
            Self::Changing => "changing",
            Self::Repaired => "repaired",
            Self::Unknown => "unknown",
            Self::Different => "different",
        }
    }
}
