//! The parsed form of SQL statements, which the parser passes to the session. Names are already case-folded and
//! unquoted.
//!
//! Options and similar values are stored in types defined here. Expressions remain in sqlparser's AST.

mod access;
pub mod block;
mod channel;
mod compound;
mod copy;
mod database;
pub mod definitions;
mod dump;
mod explain;
mod insert;
mod modify;
mod objects;
mod options;
pub mod procedures;
mod recovery;
pub mod streams;
mod table;

use model::connection::CancelScope;
use model::schema::Column;
use sqlparser::ast;

use crate::kill::Target;
pub use access::{AccessStatement, GrantStatement, GrantTarget, ObjectClass, PrivilegeName, RoleName, SetOwner};
pub use channel::ChannelCommand;
pub use compound::{CommonTable, CompoundStatement, LockTables};
pub use copy::{CopyInputOptions, CopyStatement, LogVerbosity};
pub use database::DatabaseOption;
pub use dump::{DumpedTimeSeries, HYPERTABLE_CONSTRAINT, decode_hypertable, encode_hypertable};
pub use explain::ExplainFormat;
pub use insert::{ConflictTarget, Insert, InsertRow, InsertSource, InsertTarget, OnConflict, Using};
pub use modify::{Merge, MergeAction, MergeClause, Modification, RowAction, TargetTable};
pub use objects::{ColumnSequence, ObjectAction, ObjectKind, ObjectStatement, OnCommit, Overriding, SequenceClauses};
pub use options::ParserOptions;
pub use recovery::{BackupSchedule, ShowArchivedDdl};
pub use table::{
    AlterColumn, AlterTable, ChunkOption, CommentTarget, Constraint, ConstraintKind, CreateIndex, DropBehavior,
    DropOptions, IndexStatement, LikeClause, Reference,
};

/// A parsed statement with its text and its position in the client's message.
#[derive(Clone, Debug)]
pub struct ParsedStatement {
    /// The parsed statement.
    pub statement: Statement,
    /// The statement's text, without the semicolon.
    pub text: String,
    /// The number of characters that precede `text` in the message. It is added to error positions.
    pub offset: u32,
}

/// A table name of the form `t`, `db.t`, `public.t` or `db.public.t`. The session decides whether a single qualifier is
/// a database or a schema.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TableName {
    /// The names before the table name, such as `db` and `public` in `db.public.t`. Empty for a bare name.
    pub qualifier: Vec<String>,
    /// The unqualified table name.
    pub name: String,
    /// The 1-based character position of the name in the statement, or 0 if it is unknown.
    pub position: u32,
}

/// An SQL statement of any kind.
#[derive(Clone, Debug)]
pub enum Statement {
    /// Only white space, comments or semicolons.
    Empty,
    /// SELECT, WITH, VALUES or TABLE. TDengine's clauses appear in GROUP BY as synthetic calls, such as
    /// `__interval(…)`; see [`crate::parser`].
    Query(Box<ast::Query>),
    /// A statement in a long message whose syntax was checked but whose tree was discarded. It is parsed again with
    /// these options when it runs.
    Deferred(ParserOptions),
    /// A query that differs from an earlier one only in its literals, and therefore has a cached plan.
    CachedQuery,
    /// EXPLAIN.
    Explain {
        /// ANALYZE: run the statement and report what happened.
        analyze: bool,
        /// VERBOSE: show more detail.
        verbose: bool,
        /// The output format.
        format: ExplainFormat,
        /// The query or other statement to explain.
        statement: Box<Statement>,
    },
    /// A message that appears to be a single INSERT, judging by its beginning. It is parsed, and may be rejected, at
    /// execution.
    InsertUnparsed,
    /// An INSERT … VALUES that is simple enough to be read without a syntax tree. Its rows are read from the SQL text
    /// at execution, when the table definitions are known.
    InsertValues,
    /// An INSERT read by the general parser: VALUES with expressions or parameters, SELECT, or FILE.
    Insert(Box<Insert>),
    /// UPDATE or DELETE.
    Modify(Box<Modification>),
    /// MERGE.
    Merge(Box<Merge>),
    /// A statement with FOR UPDATE or FOR SHARE, or with WITH and a write.
    Compound(Box<CompoundStatement>),
    /// LOCK TABLE.
    Lock(LockTables),
    /// SET CONSTRAINTS: their names, or none for ALL, and whether they become deferred.
    SetConstraints(Vec<String>, bool),
    /// COPY.
    Copy(Box<CopyStatement>),
    /// CREATE DATABASE.
    CreateDatabase {
        /// The database's name.
        name: String,
        /// The options that the statement specifies.
        options: Vec<DatabaseOption>,
        /// IF NOT EXISTS.
        if_not_exists: bool,
    },
    /// ALTER DATABASE.
    AlterDatabase {
        /// The database's name.
        name: String,
        /// The options to change.
        options: Vec<DatabaseOption>,
    },
    /// ALTER DATABASE … RENAME TO: the old name and the new one.
    RenameDatabase(String, String),
    /// DROP DATABASE.
    DropDatabase {
        /// The database's name.
        name: String,
        /// IF EXISTS.
        if_exists: bool,
    },
    /// `USE db`, which changes the session's current database.
    Use(String),
    /// CREATE STABLE, and CREATE TABLE without USING.
    CreateTable(Box<CreateTable>),
    /// CREATE TABLE … USING … TAGS, for one or more child tables.
    CreateChildren(Vec<CreateChild>),
    /// The CREATE TABLE that pg_dump wrote for a time series.
    RestoreTimeSeries(Box<DumpedTimeSeries>),
    /// CREATE TABLE … AS SELECT.
    CreateTableAs(Box<CreateTableAs>),
    /// ALTER STABLE, ALTER TABLE.
    AlterTable {
        /// The table to alter.
        table: TableName,
        /// The changes, in the order written.
        changes: Vec<AlterTable>,
        /// Whether the statement was written as ALTER STABLE.
        stable: bool,
        /// IF EXISTS.
        if_exists: bool,
    },
    /// CREATE, ALTER or DROP INDEX.
    Index(IndexStatement),
    /// COMMENT ON, with the text or `None` to remove it.
    Comment(CommentTarget, Option<String>),
    /// DROP TABLE, DROP STABLE.
    DropTable {
        /// The tables to drop.
        tables: Vec<TableName>,
        /// IF EXISTS.
        if_exists: bool,
        /// Whether the statement was written as DROP STABLE.
        stable: bool,
        /// CASCADE or RESTRICT, if given.
        behavior: Option<DropBehavior>,
    },
    /// TRUNCATE.
    Truncate {
        /// The tables to empty.
        tables: Vec<TargetTable>,
        /// RESTART IDENTITY: the sequences that their columns own start over.
        restart_identity: bool,
        /// Whether tables with foreign keys to these tables are emptied too.
        cascade: bool,
    },
    /// CREATE VIEW.
    CreateView {
        /// The view's name.
        view: TableName,
        /// The column names in `CREATE VIEW v (a, b)`, which rename the query's first columns. Empty if there is no
        /// list.
        columns: Vec<ColumnName>,
        /// The text of the view's query, in the form in which the catalog stores it.
        query: String,
        /// OR REPLACE.
        or_replace: bool,
    },
    /// CREATE DNODE, which authorizes a server process to join the cluster.
    CreateDnode {
        /// The dnode's internal address, as `host:port`.
        endpoint: String,
    },
    /// CREATE MNODE ON DNODE.
    CreateMnode {
        /// The ID of the dnode that will host the mnode.
        dnode: u32,
    },
    /// A statement about schemas or sequences, ALTER VIEW or DROP VIEW.
    Object(Box<ObjectStatement>),
    /// A statement about a function, type or extension.
    Definition(Box<definitions::DefinitionStatement>),
    /// A call of one of TimescaleDB's procedures.
    Procedure(Box<procedures::ProcedureQuery>),
    /// DO.
    Do(Box<block::Block>),
    /// `CLUSTER table`.
    ClusterTable(TableName),
    /// `VACUUM FULL [table, …]`.
    VacuumFull(Vec<TableName>),
    /// GRANT, REVOKE, OWNER TO and related statements.
    Access(Box<AccessStatement>),
    /// A statement that is recognized but not implemented, such as CREATE TYPE, CREATE INDEX, CREATE EXTENSION,
    /// COMMENT ON, ANALYZE or a VACUUM without FULL. It is either rejected or ignored.
    Other(UnimplementedStatement),
    /// DESCRIBE.
    Describe(TableName),
    /// One of TDengine's SHOW statements.
    Show(Show),
    /// SHOW with the name of a setting, or `ALL` for all settings.
    ShowSetting(String),
    /// SET.
    Set {
        /// The setting's name in lower case.
        name: String,
        /// The new values, or `None` for DEFAULT.
        values: Option<Vec<String>>,
        /// Whether this is SET LOCAL, which lasts only until the end of the transaction.
        local: bool,
    },
    /// RESET with the name of a setting, or `all` for all settings.
    Reset(String),
    /// SET TRANSACTION, SET SESSION CHARACTERISTICS AS TRANSACTION.
    SetTransaction {
        /// The transaction modes that the statement specifies.
        modes: TransactionModes,
        /// True for SET SESSION CHARACTERISTICS, which sets the modes of the session's future transactions.
        session: bool,
    },
    /// BEGIN, START TRANSACTION.
    Begin {
        /// The transaction modes that the statement specifies.
        modes: TransactionModes,
        /// Whether the statement was written as START TRANSACTION.
        start: bool,
    },
    /// COMMIT, END.
    Commit {
        /// Whether AND CHAIN was given, which starts a new transaction right after the commit.
        chain: bool,
    },
    /// ROLLBACK, ABORT.
    Rollback {
        /// Whether AND CHAIN was given, which starts a new transaction right after the rollback.
        chain: bool,
    },
    /// SAVEPOINT.
    Savepoint(String),
    /// RELEASE SAVEPOINT, with the savepoint's name.
    Release(String),
    /// ROLLBACK TO SAVEPOINT, with the savepoint's name.
    RollbackTo(String),
    /// DECLARE … CURSOR.
    Declare {
        /// The cursor's name.
        name: String,
        /// Whether the cursor is declared WITH HOLD, so that it stays open after its transaction commits.
        hold: bool,
        /// Whether the cursor is declared BINARY, so that it returns rows in binary format.
        binary: bool,
        /// Whether SCROLL was specified.
        scroll: bool,
        /// The query whose rows the cursor returns.
        query: Box<ast::Query>,
    },
    /// FETCH and MOVE.
    Fetch {
        /// The cursor's name.
        cursor: String,
        /// The number of rows to advance, or `None` for ALL. A negative count moves backward.
        count: Option<i64>,
        /// Whether the statement is MOVE, which returns no rows.
        only_move: bool,
    },
    /// CLOSE with the cursor's name, or `None` for ALL.
    Close(Option<String>),
    /// PREPARE.
    Prepare {
        /// The name of the prepared statement.
        name: String,
        /// The names of the parameter types, as written.
        types: Vec<String>,
        /// The text of the statement to prepare.
        text: String,
    },
    /// EXECUTE.
    Execute {
        /// The name of the prepared statement.
        name: String,
        /// The values of its parameters.
        arguments: Vec<ast::Expr>,
    },
    /// DEALLOCATE with the name of a prepared statement, or `None` for ALL.
    Deallocate(Option<String>),
    /// DISCARD with its keyword: ALL, PLANS, SEQUENCES or TEMP.
    Discard(String),
    /// LISTEN, UNLISTEN or NOTIFY.
    Channel(ChannelCommand),
    /// LOCK or CHECKPOINT, which are accepted but have no effect. Holds the command tag.
    Accepted(&'static str),
    /// CREATE USER, CREATE ROLE.
    CreateUser {
        /// The user's name.
        name: String,
        /// The options that the statement specifies.
        options: UserOptions,
        /// IF NOT EXISTS.
        if_not_exists: bool,
    },
    /// ALTER USER.
    AlterUser {
        /// The user's name.
        name: String,
        /// The options to change.
        options: UserOptions,
    },
    /// ALTER USER or ALTER DATABASE with SET or RESET, which changes a setting's default for new sessions.
    Preset {
        /// The user or database whose sessions are affected, or `None` for CURRENT_USER.
        owner: Option<model::catalog::presets::PresetOwner>,
        /// The setting's name in lower case, or `None` for ALL.
        name: Option<String>,
        /// The new values, or `None` to reset the setting.
        values: Option<Vec<String>>,
    },
    /// DROP USER.
    DropUser {
        /// The user's name.
        name: String,
        /// IF EXISTS.
        if_exists: bool,
    },
    /// FLUSH DATABASE, which writes the named database's in-memory rows to disk.
    Flush(String),
    /// COMPACT DATABASE.
    Compact {
        /// The database's name.
        name: String,
        /// The start of the time range to compact, if START WITH is given.
        start: Option<TimeBound>,
        /// The end of the time range to compact, if END WITH is given.
        end: Option<TimeBound>,
    },
    /// KILL COMPACT, which cancels the compaction with this ID.
    KillCompact(u64),
    /// A statement that administers the cluster, for example by removing a dnode or moving replicas.
    Cluster(ClusterStatement),
    /// TRIM DATABASE, which deletes the named database's expired rows immediately.
    Trim(String),
    /// OFFLOAD DATABASE, which moves the named database's old rows to cold storage immediately.
    Offload(String),
    /// BACKUP TABLE, and whether it has the option NEW_STORE.
    BackUpTables(Vec<TableName>, model::recovery::backup::BackupOptions, bool),
    /// BACKUP DATABASE, BACKUP CLUSTER.
    BackUp {
        /// The databases to back up. An empty list means the whole cluster.
        databases: Vec<String>,
        /// The destination and the other backup options.
        options: model::recovery::backup::BackupOptions,
        /// Whether the option NEW_STORE was given. It allows a backup to an object store that the cluster has used
        /// before, but that is now empty or has a different encryption key.
        new_store: bool,
    },
    /// CREATE and DROP BACKUP SCHEDULE.
    BackupSchedule(Box<BackupSchedule>),
    /// RESTORE of a table, a database or the cluster. The second field is the time given with TO TIMESTAMP, which the
    /// session parses.
    Restore(Box<model::recovery::backup::RestoreCommand>, Option<TimeBound>),
    /// ALTER CLUSTER with WAL_ARCHIVE or ARCHIVE_INTERVAL, which configures WAL archiving for the whole cluster.
    ArchiveCluster(Vec<DatabaseOption>),
    /// `ALTER CLUSTER CLAIM STORE ['url']`.
    ClaimStore(Option<String>),
    /// PROMOTE STANDBY, which makes a read-only standby cluster accept writes.
    Promote {
        /// Whether FORCE was given: the standby is promoted with the data replayed so far, without reading the rest of
        /// the WAL archive.
        force: bool,
    },
    /// A statement that manages replication between clusters: CREATE, ALTER or DROP REPLICA, DROP SUBSCRIBER, or TAKE
    /// OVER.
    Replica(Box<model::replication::ReplicationCommand>),
    /// `SUBSCRIBE $1`, which carries a replication request from another cluster.
    Subscribe,
    /// VERIFY REPLICA, which compares this cluster's data with that of the cluster it replicates from.
    VerifyReplica(Box<model::replication::verification::Verification>),
    /// A statement that manages streams, materialized views or topics.
    Stream(Box<streams::StreamStatement>),
    /// CONSUME.
    Consume(Box<streams::Consume>),
}

/// A statement that administers dnodes, mnodes, vgroup placement or running work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterStatement {
    /// DROP DNODE … [FORCE].
    DropDnode {
        /// The dnode to drop.
        dnode: DnodeName,
        /// FORCE: the dnode is treated as permanently lost.
        force: bool,
    },
    /// DROP MNODE ON DNODE.
    DropMnode {
        /// The ID of the dnode that hosts the mnode.
        dnode: u32,
    },
    /// REDISTRIBUTE VGROUP, which moves the replicas of a vgroup to the given dnodes.
    Redistribute {
        /// The vgroup's ID.
        vgroup: u32,
        /// The IDs of the dnodes that should host its replicas.
        dnodes: Vec<u32>,
    },
    /// SPLIT VGROUP, which divides the tables of a vgroup between two vgroups.
    Split {
        /// The vgroup's ID.
        vgroup: u32,
    },
    /// BALANCE VGROUP, which moves replicas to spread them evenly over the dnodes.
    Balance,
    /// BALANCE VGROUP LEADER, which spreads the Raft leaders evenly over the dnodes.
    BalanceLeaders {
        /// The database whose leaders to balance, or `None` for all databases.
        database: Option<String>,
    },
    /// RESTORE VGROUP … ACCEPT DATA LOSS, which forces vgroups to continue without their unreachable replicas.
    Restore {
        /// The IDs of the vgroups to restore.
        vgroups: Vec<u32>,
    },
    /// KILL TRANSACTION, which cancels the long-running cluster operation with this ID in SHOW TRANSACTIONS.
    KillTransaction(u64),
    /// KILL QUERY, KILL CONNECTION.
    Kill(Target),
}

impl ClusterStatement {
    /// Returns the command tag that is sent to the client.
    #[must_use]
    pub fn command_tag(&self) -> &'static str {
        match self {
            Self::DropDnode { .. } => "DROP DNODE",
            Self::DropMnode { .. } => "DROP MNODE",
            Self::Redistribute { .. } => "REDISTRIBUTE VGROUP",
            Self::Split { .. } => "SPLIT VGROUP",
            Self::Balance => "BALANCE VGROUP",
            Self::BalanceLeaders { .. } => "BALANCE VGROUP LEADER",
            Self::Restore { .. } => "RESTORE VGROUP",
            Self::KillTransaction(_) => "KILL TRANSACTION",
            Self::Kill(Target { what: CancelScope::Session, .. }) => "KILL CONNECTION",
            Self::Kill(_) => "KILL QUERY",
        }
    }
}

/// A reference to a dnode in a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DnodeName {
    /// The dnode's ID.
    Id(u32),
    /// The dnode's address, as `host:port`.
    Endpoint(String),
}

/// A timestamp as written in a statement. It is parsed later, in the precision of its database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeBound {
    /// The unparsed timestamp: a date and time, or an integer time since 1970 in the database's precision.
    pub text: String,
    /// The 1-based character position in the statement.
    pub position: u32,
}

/// Transaction modes in the order written, each as the name and value of a setting such as `transaction_read_only`.
pub type TransactionModes = Vec<(&'static str, &'static str)>;

/// A column name with its position in the statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnName {
    /// The column's name.
    pub name: String,
    /// The 1-based character position in the statement.
    pub position: u32,
}

/// The definition of one child table in CREATE TABLE … USING … TAGS.
#[derive(Clone, Debug)]
pub struct CreateChild {
    /// The child table's name.
    pub table: TableName,
    /// The super table and the tag values.
    pub using: Using,
    /// IF NOT EXISTS.
    pub if_not_exists: bool,
}

/// A CREATE STABLE statement, or a CREATE TABLE statement for a normal or plain table.
#[derive(Clone, Debug, Default)]
pub struct CreateTable {
    /// The table's name.
    pub table: TableName,
    /// The column definitions in order. Their column IDs have not been assigned yet, and are all zero.
    pub columns: Vec<Column>,
    /// The tags in order. `Some` makes the table a super table.
    pub tags: Option<Vec<Column>>,
    /// The indices of the PRIMARY KEY columns.
    pub primary_key: Vec<u16>,
    /// The column constraints and table constraints, including the primary key.
    pub constraints: Vec<Constraint>,
    /// The LIKE clauses.
    pub likes: Vec<LikeClause>,
    /// `WITH (placement = …)`.
    pub placement: model::shard::Placement,
    /// The SERIAL and identity columns, by name.
    pub sequences: Vec<(String, ColumnSequence)>,
    /// Whether the first column is declared as just `TIMESTAMP`, without a precision or a time zone clause, and the
    /// name is not spelled `"public"."t"`. Only then can a table without tags be a time series by default.
    pub starts_with_timestamp: bool,
    /// The table kind requested by `WITH (kind = …)`: `plain` for a relational table, or `series` for a time series.
    /// With `None`, it is inferred from the definition.
    pub kind: Option<String>,
    /// `WITH (tsdb.hypertable)`.
    pub is_hypertable: bool,
    /// `WITH (tsdb.partition_column = …)`: the time column of a hypertable.
    pub partition_column: Option<String>,
    /// The options for the chunks of a hypertable.
    pub chunk_options: Vec<ChunkOption>,
    /// The ON COMMIT clause of a temporary table. The name of such a table has the qualifier `pg_temp`.
    pub on_commit: Option<OnCommit>,
    /// The text of the table's COMMENT option, if given.
    pub comment: Option<String>,
    /// IF NOT EXISTS.
    pub if_not_exists: bool,
    /// Whether the statement was written as CREATE STABLE.
    pub stable: bool,
    /// The TTL and KEEP options that were given, which limit how long the table or its rows are kept.
    pub expiries: Vec<Expiry>,
    /// The names of options that are accepted but have no effect, such as SMA and storage parameters. A NOTICE reports
    /// them.
    pub ignored: Vec<String>,
}

/// A CREATE TABLE … AS SELECT statement.
#[derive(Clone, Debug)]
pub struct CreateTableAs {
    /// The table to create. Its columns come from the query.
    pub create: CreateTable,
    /// The column names in `CREATE TABLE t (a, b) AS …`, which rename the query's first columns. Empty if there is no
    /// list.
    pub names: Vec<ColumnName>,
    /// The query that provides the new table's columns and rows.
    pub query: Box<ast::Query>,
    /// Whether WITH NO DATA was given, which creates the table without the query's rows.
    pub no_data: bool,
}

/// The time to live of a table, or the retention period of its rows. 0 means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// TTL: the table's time to live, in days.
    TtlDays(u32),
    /// KEEP: the retention period of the rows, in minutes.
    KeepMinutes(u32),
}

/// The options specified in CREATE USER or ALTER USER.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserOptions {
    /// The password given with PASS or PASSWORD. `None` if the option is omitted, and `Some(None)` for `PASSWORD NULL`,
    /// which means no password.
    pub password: Option<Option<String>>,
    /// Whether the password was given with PASS. If so, TDengine's password rules apply; otherwise PostgreSQL's do.
    pub pass: bool,
    /// Whether the user may log in (`ENABLE 0|1`, LOGIN or NOLOGIN), if specified.
    pub enabled: Option<bool>,
    /// Whether the user may see system information such as dnodes, vgroups and users (`SYSINFO 0|1`), if specified.
    pub sysinfo: Option<bool>,
    /// Whether the user may create databases (`CREATEDB [0|1]` or NOCREATEDB), if specified.
    pub createdb: Option<bool>,
    /// Whether the user is a superuser (SUPERUSER or NOSUPERUSER), if specified.
    pub superuser: Option<bool>,
    /// IN ROLE, which only CREATE accepts.
    pub in_roles: Vec<RoleName>,
    /// CREATEROLE or NOCREATEROLE.
    pub createrole: Option<bool>,
    /// The time after VALID UNTIL, as written.
    pub valid_until: Option<String>,
    /// The limits that are set, or removed by `None`.
    pub limits: Vec<(model::catalog::attributes::Attribute, Option<i64>)>,
}

/// One of TDengine's SHOW statements.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Show {
    /// SHOW DATABASES, which includes the system databases.
    Databases,
    /// `SHOW [NORMAL|CHILD] [db.]TABLES [LIKE]`: the kind (`normal`, `child` or empty), the database and the pattern.
    Tables(String, Option<String>, Option<String>),
    /// `SHOW [db.]STABLES [LIKE]`: the database and the pattern.
    Stables(Option<String>, Option<String>),
    /// SHOW [db.]VGROUPS.
    Vgroups(Option<String>),
    /// `SHOW TAGS FROM child [FROM db]`, which lists the tag values of one child table.
    Tags(TableName),
    /// `SHOW TABLE TAGS [tag, …] FROM st`, which lists the tag values of each child table of a super table.
    TableTags(Vec<String>, TableName),
    /// `SHOW CARDINALITY [FOR st]`, which counts the child tables of each super table, or the values of each tag.
    Cardinality(Option<TableName>),
    /// SHOW CREATE TABLE, SHOW CREATE STABLE.
    CreateTable(TableName),
    /// SHOW CREATE DATABASE.
    CreateDatabase(String),
    /// SHOW CREATE VIEW.
    CreateView(TableName),
    /// SHOW COMPACT, which describes the compaction with this ID.
    Compact(i64),
    /// `SHOW db.ALIVE`, which reports whether a database is available. `None` stands for SHOW CLUSTER ALIVE.
    Alive(Option<String>),
    /// SHOW BACKUPS [FROM url]. An empty URL means the server's default location.
    Backups(String),
    /// SHOW BACKUP SCHEDULES.
    BackupSchedules,
    /// SHOW ARCHIVED DDL, which lists the DDL statements recorded in a WAL archive.
    ArchivedDdl(Box<ShowArchivedDdl>),
    /// SHOW WAL ARCHIVE.
    WalArchive,
    /// `SHOW [CLUSTER | LOCAL | DNODE n] VARIABLES [LIKE]`: the dnode's ID and the pattern.
    Variables(Option<i64>, Option<String>),
    /// SHOW VNODES ON DNODE, with the dnode's ID.
    VnodesOn(i64),
    /// SHOW INDEXES FROM, with the table's name.
    Indexes(TableName),
    /// SHOW VIEWS, with the database and the LIKE pattern.
    Views(Option<String>, Option<String>),
    /// `SHOW db.STREAMS`, with the database's name.
    Streams(String),
    /// SHOW CREATE STREAM.
    CreateStream(TableName),
    /// SHOW USER DATABASES, which omits the system databases.
    UserDatabases,
    /// A SHOW statement without arguments, such as SHOW DNODES, MNODES, VNODES, USERS, CLUSTER, QUERIES, CONNECTIONS,
    /// TRANSACTIONS or COMPACTS. Holds the keyword in lower case.
    Thing(String),
}

/// The handling of a statement that is recognized but not implemented.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnimplementedStatement {
    /// The statement is accepted without effect, and returns this command tag.
    Accept(&'static str),
    /// The statement is rejected with 0A000 and this message.
    Refuse(String),
}
