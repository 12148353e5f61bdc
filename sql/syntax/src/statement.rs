//! What a statement says, as the parser gives it to the session. Names are folded and unquoted already.
//!
//! Values of TAGS, options and the like are kept as typed here; expressions stay sqlparser's AST.

mod database;
mod insert;
mod options;
mod recovery;

use model::connection::Stop;
use model::schema::Column;
use sqlparser::ast;

use crate::kill::Target;
use crate::pgvalue::CopyFormat;
pub use database::DatabaseOption;
pub use insert::{Insert, InsertRow, InsertSource, InsertTarget, Using};
pub use options::ParserOptions;
pub use recovery::{BackupSchedule, ShowArchivedDdl};

/// One statement and where it stood.
#[derive(Clone, Debug)]
pub struct Parsed {
    /// What it says.
    pub statement: Statement,
    /// Its own text, without the semicolon.
    pub text: String,
    /// Characters of the whole message before `text`: added to positions in errors.
    pub offset: u32,
}

/// A table's name: `t`, `db.t`, `public.t`, `db.public.t`. Which of `db` and `schema` the first part is, the session decides.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TableName {
    /// `db` or schema, if given.
    pub qualifier: Vec<String>,
    /// The table.
    pub name: String,
    /// Where it stands in the statement: characters, starting at 1; 0 if unknown.
    pub position: u32,
}

/// The table of UPDATE and DELETE.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedTable {
    /// Its name.
    pub name: TableName,
    /// What the rest of the statement calls it.
    pub alias: Option<String>,
}

/// Every statement there is.
#[derive(Clone, Debug)]
pub enum Statement {
    /// Only white space, comments or semicolons.
    Empty,
    /// SELECT, WITH, VALUES, TABLE: TDengine's clauses are marker calls in GROUP BY, see [`crate::parser`].
    Query(Box<ast::Query>),
    /// One of many in its message: it can be read, and is read again by these options when it runs.
    Later(ParserOptions),
    /// A query whose text has come before with other literals, and has a plan.
    Repeated,
    /// EXPLAIN.
    Explain {
        /// Run it and show what happened.
        analyze: bool,
        /// More of it.
        verbose: bool,
        /// `FORMAT JSON`.
        json: bool,
        /// What to explain: a query or another statement.
        statement: Box<Statement>,
    },
    /// A message that is one INSERT as far as its beginning tells: it is read, or refused, at execution.
    InsertUnread,
    /// INSERT with VALUES that the fast path takes: the text is read at execution, when the tables are known.
    InsertValues,
    /// INSERT that the general parser read: VALUES with expressions or parameters, SELECT, FILE.
    Insert(Box<Insert>),
    /// DELETE.
    Delete {
        /// From where.
        table: ChangedTable,
        /// `WHERE`.
        condition: Option<ast::Expr>,
    },
    /// UPDATE.
    Update {
        /// Which.
        table: ChangedTable,
        /// Column and new value.
        assignments: Vec<(String, ast::Expr)>,
        /// `WHERE`.
        condition: Option<ast::Expr>,
    },
    /// COPY.
    Copy(Box<Copy>),
    /// CREATE DATABASE.
    CreateDatabase {
        /// Its name.
        name: String,
        /// What was given.
        options: Vec<DatabaseOption>,
        /// IF NOT EXISTS.
        if_not_exists: bool,
    },
    /// ALTER DATABASE.
    AlterDatabase {
        /// Its name.
        name: String,
        /// What was given.
        options: Vec<DatabaseOption>,
    },
    /// ALTER DATABASE … RENAME TO: the old name and the new one.
    RenameDatabase(String, String),
    /// DROP DATABASE.
    DropDatabase {
        /// Its name.
        name: String,
        /// IF EXISTS.
        if_exists: bool,
    },
    /// USE.
    Use(String),
    /// CREATE STABLE, and CREATE TABLE without USING.
    CreateTable(Box<CreateTable>),
    /// CREATE TABLE … USING … TAGS, one or many.
    CreateChildren(Vec<CreateChild>),
    /// CREATE TABLE … AS SELECT.
    CreateTableAs(Box<CreateTableAs>),
    /// ALTER STABLE, ALTER TABLE.
    AlterTable {
        /// Which.
        table: TableName,
        /// Changes, in order.
        changes: Vec<AlterTable>,
        /// ALTER STABLE was written.
        stable: bool,
        /// IF EXISTS.
        if_exists: bool,
    },
    /// DROP TABLE, DROP STABLE.
    DropTable {
        /// Which.
        tables: Vec<TableName>,
        /// IF EXISTS.
        if_exists: bool,
        /// DROP STABLE was written.
        stable: bool,
    },
    /// TRUNCATE.
    Truncate(Vec<TableName>),
    /// CREATE VIEW.
    CreateView {
        /// Its name.
        view: TableName,
        /// The names of its first columns.
        columns: Vec<ColumnName>,
        /// The SELECT as given.
        query: String,
        /// OR REPLACE.
        or_replace: bool,
    },
    /// CREATE DNODE: authorises a server process.
    CreateDnode {
        /// `host:port` of its internal port.
        endpoint: String,
    },
    /// CREATE MNODE ON DNODE.
    CreateMnode {
        /// Which dnode.
        dnode: u32,
    },
    /// DROP VIEW.
    DropView {
        /// Which.
        view: TableName,
        /// IF EXISTS.
        if_exists: bool,
    },
    /// CREATE SCHEMA, CREATE INDEX, CREATE EXTENSION, COMMENT ON, ANALYZE, VACUUM, GRANT …: known, and refused or passed
    /// over by name.
    Other(Other),
    /// DESCRIBE.
    Describe(TableName),
    /// SHOW of TDengine's things.
    Show(Show),
    /// SHOW of a setting, `ALL` for all.
    ShowSetting(String),
    /// SET.
    Set {
        /// Which setting, lower case.
        name: String,
        /// Values; none for DEFAULT.
        values: Option<Vec<String>>,
        /// SET LOCAL.
        local: bool,
    },
    /// RESET, `all` for all.
    Reset(String),
    /// SET TRANSACTION, SET SESSION CHARACTERISTICS AS TRANSACTION.
    SetTransaction {
        /// What was said.
        modes: TransactionModes,
        /// For the transactions to come.
        session: bool,
    },
    /// BEGIN, START TRANSACTION.
    Begin {
        /// What was said.
        modes: TransactionModes,
        /// START TRANSACTION was written.
        start: bool,
    },
    /// COMMIT, END.
    Commit {
        /// AND CHAIN.
        chain: bool,
    },
    /// ROLLBACK, ABORT.
    Rollback {
        /// AND CHAIN.
        chain: bool,
    },
    /// SAVEPOINT.
    Savepoint(String),
    /// RELEASE.
    Release(String),
    /// ROLLBACK TO.
    RollbackTo(String),
    /// DECLARE … CURSOR.
    Declare {
        /// Its name.
        name: String,
        /// WITH HOLD.
        hold: bool,
        /// BINARY.
        binary: bool,
        /// SCROLL was asked for.
        scroll: bool,
        /// The query.
        query: Box<ast::Query>,
    },
    /// FETCH and MOVE.
    Fetch {
        /// Which cursor.
        cursor: String,
        /// How many rows forward; None for ALL. Negative is backward.
        count: Option<i64>,
        /// MOVE: no rows are sent.
        only_move: bool,
    },
    /// CLOSE; None for ALL.
    Close(Option<String>),
    /// PREPARE.
    Prepare {
        /// Its name.
        name: String,
        /// Type names as given.
        types: Vec<String>,
        /// The statement's own text.
        text: String,
    },
    /// EXECUTE.
    Execute {
        /// Which.
        name: String,
        /// Arguments.
        arguments: Vec<ast::Expr>,
    },
    /// DEALLOCATE; None for ALL.
    Deallocate(Option<String>),
    /// DISCARD with its word: ALL, PLANS, SEQUENCES, TEMP.
    Discard(String),
    /// LISTEN, UNLISTEN, NOTIFY, LOCK, CHECKPOINT: accepted without effect; the command tag.
    Accepted(&'static str),
    /// CREATE USER, CREATE ROLE.
    CreateUser {
        /// Its name.
        name: String,
        /// What was given.
        options: UserOptions,
        /// IF NOT EXISTS.
        if_not_exists: bool,
    },
    /// ALTER USER.
    AlterUser {
        /// Its name.
        name: String,
        /// What was given.
        options: UserOptions,
    },
    /// SET and RESET of ALTER USER and ALTER DATABASE.
    Preset {
        /// For whose sessions; None is CURRENT_USER.
        owner: Option<model::presets::Owner>,
        /// Which setting, lower case; None is ALL.
        name: Option<String>,
        /// Values; none to reset it.
        values: Option<Vec<String>>,
    },
    /// DROP USER.
    DropUser {
        /// Its name.
        name: String,
        /// IF EXISTS.
        if_exists: bool,
    },
    /// FLUSH DATABASE.
    Flush(String),
    /// COMPACT DATABASE.
    Compact {
        /// Which.
        name: String,
        /// START WITH.
        start: Option<TimeBound>,
        /// END WITH.
        end: Option<TimeBound>,
    },
    /// KILL COMPACT.
    KillCompact(u64),
    /// Dnodes and mnodes leave, replicas move.
    Cluster(Cluster),
    /// TRIM DATABASE.
    Trim(String),
    /// BACKUP DATABASE, BACKUP CLUSTER.
    BackUp {
        /// Which databases; none: the cluster.
        databases: Vec<String>,
        /// Where to, and how.
        options: model::backup::BackupOptions,
        /// NEW_STORE: the store may be empty or have another key, although the cluster has written to it before.
        new_store: bool,
    },
    /// CREATE and DROP BACKUP SCHEDULE.
    BackupSchedule(Box<BackupSchedule>),
    /// RESTORE of a table, a database or the cluster, with the time of TO TIMESTAMP, which the session reads.
    Restore(Box<model::backup::RestoreOrder>, Option<TimeBound>),
    /// ALTER CLUSTER with WAL_ARCHIVE and ARCHIVE_INTERVAL.
    ArchiveCluster(Vec<DatabaseOption>),
    /// PROMOTE STANDBY.
    Promote {
        /// FORCE.
        force: bool,
    },
    /// CREATE, ALTER and DROP REPLICA, DROP SUBSCRIBER.
    Replica(Box<model::replication::Order>),
    /// `SUBSCRIBE $1`: a question of another cluster.
    Subscribe,
    /// VERIFY REPLICA.
    VerifyReplica(Box<model::verification::Verification>),
}

/// A statement about dnodes and where vgroups are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cluster {
    /// DROP DNODE … [FORCE].
    DropDnode {
        /// Which.
        dnode: DnodeName,
        /// It is dead.
        force: bool,
    },
    /// DROP MNODE ON DNODE.
    DropMnode {
        /// Which dnode.
        dnode: u32,
    },
    /// REDISTRIBUTE VGROUP.
    Redistribute {
        /// Which vgroup.
        vgroup: u32,
        /// Who is to carry it.
        dnodes: Vec<u32>,
    },
    /// SPLIT VGROUP.
    Split {
        /// Which vgroup.
        vgroup: u32,
    },
    /// BALANCE VGROUP.
    Balance,
    /// BALANCE VGROUP LEADER.
    BalanceLeaders {
        /// Of which database; None: of all.
        database: Option<String>,
    },
    /// RESTORE VGROUP … ACCEPT DATA LOSS.
    Restore {
        /// Which vgroups.
        vgroups: Vec<u32>,
    },
    /// KILL TRANSACTION.
    KillTransaction(u64),
    /// KILL QUERY, KILL CONNECTION.
    Kill(Target),
}

impl Cluster {
    /// What the client is told.
    #[must_use]
    pub fn tag(&self) -> &'static str {
        match self {
            Self::DropDnode { .. } => "DROP DNODE",
            Self::DropMnode { .. } => "DROP MNODE",
            Self::Redistribute { .. } => "REDISTRIBUTE VGROUP",
            Self::Split { .. } => "SPLIT VGROUP",
            Self::Balance => "BALANCE VGROUP",
            Self::BalanceLeaders { .. } => "BALANCE VGROUP LEADER",
            Self::Restore { .. } => "RESTORE VGROUP",
            Self::KillTransaction(_) => "KILL TRANSACTION",
            Self::Kill(Target { what: Stop::Session, .. }) => "KILL CONNECTION",
            Self::Kill(_) => "KILL QUERY",
        }
    }
}

/// How a statement names a dnode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DnodeName {
    /// By its number.
    Id(u32),
    /// By `host:port`.
    Endpoint(String),
}

/// A time as it was written, to be read in the precision of a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeBound {
    /// Text, or ticks in digits.
    pub text: String,
    /// Where it stands: characters of the statement, starting at 1.
    pub position: u32,
}

/// Characteristics of a transaction, as settings: `transaction_read_only` and its kin with their values, in order.
pub type TransactionModes = Vec<(&'static str, &'static str)>;

/// A column's name and where it stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnName {
    /// The column.
    pub name: String,
    /// Characters, starting at 1.
    pub position: u32,
}

/// CREATE TABLE … USING … TAGS.
#[derive(Clone, Debug)]
pub struct CreateChild {
    /// Its name.
    pub table: TableName,
    /// Its super table and tags.
    pub using: Using,
    /// IF NOT EXISTS.
    pub if_not_exists: bool,
}

/// CREATE STABLE, or CREATE TABLE of a normal or plain table.
#[derive(Clone, Debug)]
pub struct CreateTable {
    /// Its name.
    pub table: TableName,
    /// Columns in order; ids are zero.
    pub columns: Vec<Column>,
    /// Tags in order; `Some` makes it a super table.
    pub tags: Option<Vec<Column>>,
    /// Positions of PRIMARY KEY columns.
    pub primary_key: Vec<u16>,
    /// `SERIAL` columns were among them.
    pub serial: bool,
    /// The first column is of the type `TIMESTAMP`, with nothing behind the word.
    pub timed: bool,
    /// `WITH (kind = 'plain' | 'series')`.
    pub kind: Option<String>,
    /// TEMP, TEMPORARY.
    pub temporary: bool,
    /// COMMENT.
    pub comment: Option<String>,
    /// IF NOT EXISTS.
    pub if_not_exists: bool,
    /// CREATE STABLE was written.
    pub stable: bool,
    /// TTL and KEEP.
    pub expiries: Vec<Expiry>,
    /// Options that are accepted without effect (SMA, storage parameters), by name: a NOTICE says so.
    pub ignored: Vec<String>,
}

/// CREATE TABLE … AS SELECT.
#[derive(Clone, Debug)]
pub struct CreateTableAs {
    /// The table. Its columns are the query's.
    pub create: CreateTable,
    /// Names of its first columns, if given.
    pub names: Vec<ColumnName>,
    /// The query.
    pub query: Box<ast::Query>,
    /// WITH NO DATA.
    pub empty: bool,
}

/// One change of ALTER TABLE. Columns are named, not numbered: the session looks them up.
#[derive(Clone, Debug)]
pub enum AlterTable {
    /// ADD COLUMN.
    AddColumn(Column),
    /// DROP COLUMN.
    DropColumn(String),
    /// MODIFY COLUMN.
    ModifyColumn(Column),
    /// MODIFY COLUMN with nothing but ENCODE, COMPRESS, LEVEL: what is None stays as it is.
    ModifyCompression(String, model::schema::Compression),
    /// RENAME COLUMN.
    RenameColumn(String, String),
    /// ADD TAG.
    AddTag(Column),
    /// DROP TAG.
    DropTag(String),
    /// MODIFY TAG.
    ModifyTag(Column),
    /// RENAME TAG.
    RenameTag(String, String),
    /// SET TAG of a child table.
    SetTags(Vec<(ColumnName, ast::Expr)>),
    /// COMMENT.
    Comment(String),
    /// RENAME TO.
    Rename(String),
    /// TTL or KEEP.
    Expiry(Expiry),
    /// Other options, by name: accepted with a NOTICE.
    Ignored(String),
}

/// When a table or its rows end; 0 is never.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// TTL.
    TtlDays(u32),
    /// KEEP.
    KeepMinutes(u32),
}

/// What CREATE and ALTER USER were given.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserOptions {
    /// `PASS 'p'`, `PASSWORD 'p'`; `Some(None)` is `PASSWORD NULL`.
    pub password: Option<Option<String>>,
    /// PASS was written: TDengine's rules for passwords hold, otherwise PostgreSQL's.
    pub pass: bool,
    /// ENABLE 0|1, LOGIN, NOLOGIN.
    pub enabled: Option<bool>,
    /// SYSINFO 0|1.
    pub sysinfo: Option<bool>,
    /// CREATEDB 0|1.
    pub createdb: Option<bool>,
    /// SUPERUSER, NOSUPERUSER.
    pub superuser: Option<bool>,
}

/// SHOW of TDengine's things.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Show {
    /// SHOW [USER] DATABASES.
    Databases,
    /// SHOW [NORMAL|CHILD] [db.]TABLES [LIKE]; the word is `normal`, `child` or empty.
    Tables(String, Option<String>, Option<String>),
    /// SHOW [db.]STABLES [LIKE].
    Stables(Option<String>, Option<String>),
    /// SHOW [db.]VGROUPS.
    Vgroups(Option<String>),
    /// SHOW TAGS FROM child [FROM db].
    Tags(TableName),
    /// SHOW TABLE TAGS [tag, …] FROM st.
    TableTags(Vec<String>, TableName),
    /// SHOW CREATE TABLE, SHOW CREATE STABLE.
    CreateTable(TableName),
    /// SHOW CREATE DATABASE.
    CreateDatabase(String),
    /// SHOW CREATE VIEW.
    CreateView(TableName),
    /// SHOW COMPACT id.
    Compact(i64),
    /// SHOW db.ALIVE.
    Alive(Option<String>),
    /// SHOW BACKUPS [FROM url]; empty: the place of the server.
    Backups(String),
    /// SHOW BACKUP SCHEDULES.
    BackupSchedules,
    /// SHOW ARCHIVED DDL.
    ArchivedDdl(Box<ShowArchivedDdl>),
    /// SHOW WAL ARCHIVE.
    WalArchive,
    /// SHOW [CLUSTER | LOCAL | DNODE n] VARIABLES [LIKE].
    Variables(Option<i64>, Option<String>),
    /// SHOW VNODES ON DNODE.
    VnodesOn(i64),
    /// SHOW INDEXES FROM.
    Indexes(TableName),
    /// SHOW VIEWS: the database, and the pattern of LIKE.
    Views(Option<String>, Option<String>),
    /// SHOW db.STREAMS.
    Streams(String),
    /// SHOW USER DATABASES.
    UserDatabases,
    /// SHOW DNODES, MNODES, VNODES, USERS, CLUSTER, QUERIES, CONNECTIONS, TRANSACTIONS, COMPACTS, …: lower case.
    Thing(String),
}

/// Known statements that have no meaning of their own here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Other {
    /// Harmless: accepted, with this command tag.
    Accept(&'static str),
    /// Refused with 0A000 and this sentence.
    Refuse(String),
}

/// COPY.
#[derive(Clone, Debug)]
pub struct Copy {
    /// The table, or None for `COPY (query)`.
    pub table: Option<TableName>,
    /// Column list, if given.
    pub columns: Option<Vec<ColumnName>>,
    /// The query of `COPY (query) TO`.
    pub query: Option<Box<ast::Query>>,
    /// FROM STDIN; otherwise TO STDOUT.
    pub from: bool,
    /// Options.
    pub format: CopyFormat,
    /// What the data is encoded in, if not in the client's encoding.
    pub encoding: Option<&'static str>,
}
