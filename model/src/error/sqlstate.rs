//! The table of SQLSTATEs. The enum, the codes sent to clients, the retry advice and the manual's list are all
//! generated from it.

/// Advice on whether retrying a failed statement can help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// A retry will fail in the same way.
    Never,
    /// The statement had no effect, and a later retry may succeed.
    Later,
    /// The statement may or may not have taken effect.
    Unknown,
}

macro_rules! sql_states {
    ($($(#[doc = $doc:literal])+ $name:ident = $code:literal, $retry:ident;)+) => {
        /// The SQLSTATE of an error: the kind of failure that is reported to a client.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum SqlState {
            $($(#[doc = $doc])+ $name,)+
        }

        impl SqlState {
            /// All SQLSTATEs that this server defines, in declaration order.
            pub const ALL: &'static [Self] = &[$(Self::$name,)+];

            /// Returns the five-character code that is sent to clients.
            #[must_use]
            pub const fn code(self) -> &'static str {
                match self { $(Self::$name => $code,)+ }
            }

            /// Returns the description of the code, as it appears in the manual.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self { $(Self::$name => concat!($($doc),+),)+ }
            }

            /// Returns whether retrying the statement can help.
            #[must_use]
            pub const fn retry(self) -> Retry {
                match self { $(Self::$name => Retry::$retry,)+ }
            }

            /// Returns the SQLSTATE with this five-character code, or `None` if this server does not define it.
            #[must_use]
            pub fn from_code(code: &str) -> Option<Self> {
                match code { $($code => Some(Self::$name),)+ _ => None }
            }
        }
    };
}

sql_states! {
    /// A protocol message is malformed or arrived out of order.
    ProtocolViolation = "08P01", Never;
    /// The session has lost an advisory lock, so its connection is closed.
    ConnectionFailure = "08006", Never;
    /// The statement is valid SQL, but uses a feature that this server does not support.
    FeatureNotSupported = "0A000", Never;
    /// A GRANT or REVOKE makes no sense for its object or role.
    InvalidGrantOperation = "0LP01", Never;
    /// A string is too long for its column.
    StringDataRightTruncation = "22001", Never;
    /// A string function was given an invalid length or position.
    SubstringError = "22011", Never;
    /// An index is outside a value.
    ArraySubscriptError = "2202E", Never;
    /// A SIMILAR TO pattern has an escaped double quote in an invalid position.
    InvalidUseOfEscapeCharacter = "2200C", Never;
    /// A sequence has reached its last value.
    SequenceGeneratorLimitExceeded = "2200H", Never;
    /// A regular expression is invalid.
    InvalidRegularExpression = "2201B", Never;
    /// The argument of a logarithm is zero or negative.
    InvalidArgumentForLogarithm = "2201E", Never;
    /// The result of a power function is not a real number.
    InvalidArgumentForPower = "2201F", Never;
    /// The bounds or the bucket count of `width_bucket` are invalid.
    InvalidArgumentForWidthBucket = "2201G", Never;
    /// LIMIT is negative.
    InvalidRowCountInLimit = "2201W", Never;
    /// OFFSET is negative.
    InvalidRowCountInOffset = "2201X", Never;
    /// A number is outside its type's range.
    NumericValueOutOfRange = "22003", Never;
    /// A date or time value is malformed or has invalid fields.
    InvalidDatetimeFormat = "22007", Never;
    /// A timestamp is outside its type's range or the database's retention period (KEEP).
    DatetimeFieldOverflow = "22008", Never;
    /// A subquery used as an expression returned more than one row.
    CardinalityViolation = "21000", Never;
    /// The escape string of LIKE or SIMILAR TO is not a single character.
    InvalidEscapeSequence = "22025", Never;
    /// Division by zero.
    DivisionByZero = "22012", Never;
    /// The offset of a window frame is negative or NaN.
    InvalidPrecedingOrFollowingSize = "22013", Never;
    /// A parameter, setting or option has an invalid value.
    InvalidParameterValue = "22023", Never;
    /// An argument that must not be null was NULL.
    NullValueNotAllowed = "22004", Never;
    /// A string is not valid UTF-8, or contains a NUL byte.
    CharacterNotInRepertoire = "22021", Never;
    /// A character cannot be represented in the client's encoding.
    UntranslatableCharacter = "22P05", Never;
    /// A string cannot be parsed as a value of its type.
    InvalidTextRepresentation = "22P02", Never;
    /// A binary value has the wrong length or format.
    InvalidBinaryRepresentation = "22P03", Never;
    /// A line of COPY input has the wrong number of columns or an invalid escape sequence.
    BadCopyFileFormat = "22P04", Never;
    /// A column that must not be null was given NULL.
    NotNullViolation = "23502", Never;
    /// A row with the same primary key already exists.
    UniqueViolation = "23505", Never;
    /// A row references a key that does not exist, or a referenced key is removed.
    ForeignKeyViolation = "23503", Never;
    /// A row fails a CHECK constraint.
    CheckViolation = "23514", Never;
    /// A portal or prepared statement is in the wrong state for the operation.
    InvalidCursorState = "24000", Never;
    /// The statement cannot run inside a transaction block.
    ActiveSqlTransaction = "25001", Never;
    /// The statement writes, but the transaction, the table or the cluster is read-only.
    ReadOnlySqlTransaction = "25006", Never;
    /// A client was idle inside a transaction for too long.
    IdleInTransactionSessionTimeout = "25P03", Never;
    /// A transaction lasted longer than `transaction_timeout`.
    TransactionTimeout = "25P04", Never;
    /// There is no transaction in progress.
    NoActiveSqlTransaction = "25P01", Never;
    /// The current transaction is aborted, and only ROLLBACK is accepted.
    InFailedSqlTransaction = "25P02", Never;
    /// A prepared statement does not exist.
    InvalidSqlStatementName = "26000", Never;
    /// The user is not allowed to log in, or not over this kind of connection.
    InvalidAuthorizationSpecification = "28000", Never;
    /// The password is wrong.
    InvalidPassword = "28P01", Never;
    /// Other objects depend on the object to drop.
    DependentObjectsStillExist = "2BP01", Never;
    /// A cursor or portal does not exist.
    InvalidCursorName = "34000", Never;
    /// A database does not exist.
    InvalidCatalogName = "3D000", Never;
    /// A schema does not exist.
    InvalidSchemaName = "3F000", Never;
    /// A savepoint does not exist.
    InvalidSavepoint = "3B001", Never;
    /// The statement conflicted with a concurrent change or move, or lost its locks, its snapshot or a stage.
    SerializationFailure = "40001", Later;
    /// The outcome of a write is unknown, for example after a timeout or a failover. It may or may not have been
    /// applied.
    StatementCompletionUnknown = "40003", Unknown;
    /// Transactions waited for each other's locks, and this one was aborted.
    DeadlockDetected = "40P01", Later;
    /// The user lacks the required privilege.
    InsufficientPrivilege = "42501", Never;
    /// The statement has a syntax error.
    SyntaxError = "42601", Never;
    /// A name is too long or malformed.
    InvalidName = "42602", Never;
    /// A column name is specified more than once.
    DuplicateColumn = "42701", Never;
    /// A column name is ambiguous.
    AmbiguousColumn = "42702", Never;
    /// A column does not exist.
    UndefinedColumn = "42703", Never;
    /// A named object other than a table, column or function does not exist.
    UndefinedObject = "42704", Never;
    /// A named object other than a table or database already exists.
    DuplicateObject = "42710", Never;
    /// A function of that name and those parameters exists.
    DuplicateFunction = "42723", Never;
    /// The body or the parameters of a function are not valid.
    InvalidFunctionDefinition = "42P13", Never;
    /// A table alias in FROM, or a CTE name, is specified more than once.
    DuplicateAlias = "42712", Never;
    /// More than one function or operator matches the argument types.
    AmbiguousFunction = "42725", Never;
    /// A column is neither grouped nor aggregated.
    GroupingError = "42803", Never;
    /// Data types do not match.
    DatatypeMismatch = "42804", Never;
    /// The object is of the wrong kind for the operation.
    WrongObjectType = "42809", Never;
    /// A foreign key does not match a unique key of the referenced table.
    InvalidForeignKey = "42830", Never;
    /// There is no cast between two types.
    CannotCoerce = "42846", Never;
    /// A function or operator does not exist for these types.
    UndefinedFunction = "42883", Never;
    /// A value was given for a column that is GENERATED ALWAYS.
    GeneratedAlways = "428C9", Never;
    /// The name is reserved for the system.
    ReservedName = "42939", Never;
    /// A table, super table or child table does not exist.
    UndefinedTable = "42P01", Never;
    /// A parameter `$n` has no value.
    UndefinedParameter = "42P02", Never;
    /// A cursor of this name already exists.
    DuplicateCursor = "42P03", Never;
    /// A database of this name already exists.
    DuplicateDatabase = "42P04", Never;
    /// A prepared statement of this name already exists.
    DuplicatePreparedStatement = "42P05", Never;
    /// A schema of this name already exists.
    DuplicateSchema = "42P06", Never;
    /// A table of this name already exists.
    DuplicateTable = "42P07", Never;
    /// A table name in a column reference matches several tables.
    AmbiguousAlias = "42P09", Never;
    /// A column reference is not allowed in this part of the statement.
    InvalidColumnReference = "42P10", Never;
    /// A table definition is invalid.
    InvalidTableDefinition = "42P16", Never;
    /// The expression of an index or generated column is not allowed there.
    InvalidObjectDefinition = "42P17", Never;
    /// The type of a parameter cannot be inferred.
    IndeterminateDatatype = "42P18", Never;
    /// A recursive query does not have the required form.
    InvalidRecursion = "42P19", Never;
    /// A window function appears where it is not allowed.
    WindowingError = "42P20", Never;
    /// The disk is full.
    DiskFull = "53100", Later;
    /// Out of memory: a memory budget is exhausted.
    OutOfMemory = "53200", Later;
    /// The connection limit is reached.
    TooManyConnections = "53300", Later;
    /// A configured limit is reached. The message names the limit.
    ConfigurationLimitExceeded = "53400", Never;
    /// A value exceeds a built-in size limit.
    ProgramLimitExceeded = "54000", Never;
    /// A statement is larger or more deeply nested than the limit.
    StatementTooComplex = "54001", Never;
    /// Too many columns.
    TooManyColumns = "54011", Never;
    /// The object is not in the state that the operation requires.
    ObjectNotInPrerequisiteState = "55000", Never;
    /// The object is in use.
    ObjectInUse = "55006", Later;
    /// A setting cannot be changed now.
    CantChangeRuntimeParam = "55P02", Never;
    /// Another transaction holds a lock, and NOWAIT or `lock_timeout` ended the wait.
    LockNotAvailable = "55P03", Later;
    /// The statement was cancelled, by the user or by `statement_timeout`.
    QueryCanceled = "57014", Never;
    /// The server is shutting down.
    AdminShutdown = "57P01", Later;
    /// A client was idle for too long.
    IdleSessionTimeout = "57P05", Never;
    /// The cluster cannot serve the request right now, for example because a vgroup has no leader during a failover or
    /// after quorum loss.
    CannotConnectNow = "57P03", Later;
    /// Reading or writing a file failed.
    IoError = "58030", Later;
    /// The source of a replication link has lost changes that its sink has already received.
    SnapshotTooOld = "72000", Never;
    /// The configuration file has an error.
    ConfigFileError = "F0000", Never;
    /// A DO block has run RAISE EXCEPTION.
    RaiseException = "P0001", Never;
    /// An internal error, which indicates a bug in this server.
    InternalError = "XX000", Never;
    /// Stored data is corrupt: it fails its checksum.
    DataCorrupted = "XX001", Never;
}
