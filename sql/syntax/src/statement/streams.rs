//! The statements about streams, materialized views, TSMAs and topics.

use model::DataType;
use model::stream::{StreamKind, Trigger};
use sqlparser::ast::Expr;

use super::{DropBehavior, Statement, TableName};

/// The query of a CREATE statement. It is parsed when the statement runs, in the same way as it is later.
#[derive(Clone, Debug, Default)]
pub struct QueryText {
    /// The SELECT, in the form in which queries are stored.
    pub text: String,
    /// Its position in the statement.
    pub position: u32,
}

/// Any of the statements that create a stream.
#[derive(Clone, Debug, Default)]
pub struct CreateStream {
    /// Which statement it was.
    pub kind: StreamKind,
    /// The name of the stream.
    pub name: TableName,
    /// Whether an existing stream of this name is no error.
    pub if_not_exists: bool,
    /// Whether it replaces a materialized view of this name, and keeps its final results.
    pub or_replace: bool,
    /// The table after INTO, or else the name.
    pub target: TableName,
    /// The query.
    pub query: QueryText,
    /// New names for the first columns of the query.
    pub columns: Vec<String>,
    /// The names and types for the grouping keys, if TAGS gives them.
    pub tags: Vec<(String, DataType)>,
    /// The prefix and suffix that SUBTABLE puts around `tbname`.
    pub affixes: Option<(String, String)>,
    /// The column between those texts, or `None` if SUBTABLE uses the alias of the first grouping key.
    pub naming_key: Option<String>,
    /// The trigger, unless it is the default.
    pub trigger: Option<Trigger>,
    /// WATERMARK.
    pub watermark_ms: i64,
    /// Whether existing rows are processed.
    pub fills_history: bool,
    /// Whether the statement waits for that.
    pub waits: bool,
    /// The time before which windows are final.
    pub since: Option<Expr>,
    /// The options that ask to skip late or updated rows, which count anyway.
    pub ignored_options: Vec<String>,
    /// `materialized_only = false`.
    pub is_real_time: bool,
    /// Whether this is a TSMA on another TSMA. The query's text then lacks its select list, which is that of the other.
    pub is_recursive: bool,
    /// The column that the query compared with `_twstart` and `_twend`, before that condition was removed.
    pub bounded_column: Option<String>,
    /// The table that this query read by name. It must be the source.
    pub bounded_table: Option<TableName>,
    /// Whether an INTERVAL window includes the row at `_twend`.
    pub includes_end: bool,
}

/// An action on an existing stream.
#[derive(Clone, Debug)]
pub enum StreamAction {
    /// PAUSE or STOP.
    Pause,
    /// RESUME or START.
    Resume,
    /// Waits until the results include all earlier writes.
    Refresh,
    /// REFRESH … WITH NO DATA.
    Empty,
    /// SET with TimescaleDB's options: the opposite of `materialized_only`, and `chunk_interval`. Others are ignored.
    SetOptions(Option<bool>, Option<String>),
    /// Computes the windows between two optional times again.
    Recalculate(Box<[Option<Expr>; 2]>),
    /// ALTER … SET (since = …), and whether it has FORCE.
    SetSince(Box<Expr>, bool),
    /// ALTER … RENAME TO.
    Rename(String),
    /// ALTER … SET SOURCE.
    SetSource(TableName),
    /// DROP.
    Drop(Option<DropBehavior>),
}

/// A statement that manages streams, materialized views or topics.
#[derive(Clone, Debug)]
pub enum StreamStatement {
    /// CREATE STREAM, TSMA or MATERIALIZED VIEW.
    Create(Box<CreateStream>),
    /// A statement about existing streams.
    Control {
        /// Their kind.
        kind: StreamKind,
        /// Their names. Only DROP takes several.
        names: Vec<TableName>,
        /// Whether missing ones are skipped.
        if_exists: bool,
        /// The action to apply to each stream.
        action: StreamAction,
    },
    /// CREATE TOPIC.
    CreateTopic {
        /// The name.
        name: TableName,
        /// Whether an existing topic of this name is no error.
        if_not_exists: bool,
        /// The query.
        query: QueryText,
    },
    /// DROP TOPIC or DROP CONSUMER GROUP.
    DropTopic {
        /// The topic.
        name: TableName,
        /// The consumer group, if only that is dropped.
        group: Option<String>,
        /// Whether a missing topic or group is skipped.
        if_exists: bool,
    },
}

impl StreamStatement {
    /// Returns the command tag.
    #[must_use]
    pub fn command_tag(&self) -> &'static str {
        match self {
            Self::Create(create) => match create.kind {
                StreamKind::Stream => "CREATE STREAM",
                StreamKind::Tsma => "CREATE TSMA",
                StreamKind::View => "CREATE MATERIALIZED VIEW",
            },
            Self::Control { kind, action, .. } => match (action, kind) {
                (StreamAction::Pause, _) => "PAUSE STREAM",
                (StreamAction::Resume, _) => "RESUME STREAM",
                (StreamAction::Recalculate(_), _) => "RECALCULATE STREAM",
                (StreamAction::SetOptions(..), _) => "ALTER MATERIALIZED VIEW",
                (StreamAction::Empty, _) | (StreamAction::Refresh, StreamKind::View) => "REFRESH MATERIALIZED VIEW",
                (StreamAction::Refresh, _) => "REFRESH STREAM",
                (
                    StreamAction::SetSince(..) | StreamAction::Rename(_) | StreamAction::SetSource(_),
                    StreamKind::View,
                ) => "ALTER MATERIALIZED VIEW",
                (StreamAction::SetSince(..) | StreamAction::Rename(_) | StreamAction::SetSource(_), _) => {
                    "ALTER STREAM"
                }
                (StreamAction::Drop(_), StreamKind::Stream) => "DROP STREAM",
                (StreamAction::Drop(_), StreamKind::Tsma) => "DROP TSMA",
                (StreamAction::Drop(_), StreamKind::View) => "DROP MATERIALIZED VIEW",
            },
            Self::CreateTopic { .. } => "CREATE TOPIC",
            Self::DropTopic { group: None, .. } => "DROP TOPIC",
            Self::DropTopic { .. } => "DROP CONSUMER GROUP",
        }
    }

    /// Returns the names of the streams or of the topic.
    #[must_use]
    pub fn names(&self) -> &[TableName] {
        match self {
            Self::Create(create) => std::slice::from_ref(&create.name),
            Self::Control { names, .. } => names,
            Self::CreateTopic { name, .. } | Self::DropTopic { name, .. } => std::slice::from_ref(name),
        }
    }
}

impl From<StreamStatement> for Statement {
    fn from(statement: StreamStatement) -> Self {
        Self::Stream(Box::new(statement))
    }
}

/// A text that a statement contains or takes as a parameter.
#[derive(Clone, Debug)]
pub enum TextArgument {
    /// The text. NULL is empty.
    Literal(String),
    /// The number of a parameter, from 1.
    Parameter(u16),
}

/// A CONSUME statement.
#[derive(Clone, Debug)]
pub struct Consume {
    /// The topic.
    pub topic: TableName,
    /// The consumer group.
    pub group: TextArgument,
    /// The batch to confirm first, unless it is empty.
    pub after: TextArgument,
    /// Whether a new group receives the stored rows too.
    pub is_from_earliest: bool,
    /// The time from which a new group receives the stored rows.
    pub from: Option<String>,
    /// The approximate size of a batch, before the topic's WHERE.
    pub rows: u64,
    /// The maximum time to wait for rows.
    pub wait_ms: i64,
    /// The timeout for the consumer to confirm the batch.
    pub timeout_ms: i64,
}
