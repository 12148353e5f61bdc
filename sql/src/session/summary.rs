//! Summarizes statements for the audit log. A summary consists of fixed words and the names of objects, so it cannot
//! contain a literal, a password or a URL.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use StatementClass::{Definition, Read, TransactionEnd, Write};
use model::catalog::presets::PresetOwner;
use model::recovery::schedule::ScheduleChange;
use model::replication::ReplicationCommand;
use sqlparser::ast::{Ident, ObjectName};

use super::Session;
use crate::statement::txn::read_only::write_command_name;
use syntax::statement::procedures::Procedure;
use syntax::statement::streams::StreamStatement;
use syntax::statement::{
    AccessStatement, AlterTable, ClusterStatement, CommentTarget, DnodeName, GrantTarget, IndexStatement, ObjectAction,
    ObjectStatement, ParsedStatement, RoleName, Show, Statement, TableName, UnimplementedStatement,
};
use syntax::visit::VisitorMut;

/// The kinds of statements that the levels of the audit log distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatementClass {
    /// DDL, and the administration of users, backups and the cluster.
    Definition,
    /// A change of rows.
    Write,
    /// COMMIT or ROLLBACK.
    TransactionEnd,
    /// A query, or a statement that affects only its session.
    Read,
}

/// Returns the class and the command of a statement. EXECUTE counts as the statement that it runs.
#[must_use]
pub fn classify(session: &Session, parsed: &ParsedStatement) -> (StatementClass, &'static str) {
    match parsed.statement {
        Statement::Deferred(_) => classify_text(session, &parsed.text),
        Statement::Execute { ref name, .. } => {
            session.statements.get(name).map_or((Read, "EXECUTE"), |named| classify_text(session, &named.text))
        }
        ref statement => classify_statement(statement),
    }
}

/// Returns the class and the command of the statement `text`. The most frequent statements are not parsed.
#[must_use]
pub fn classify_text(session: &Session, text: &str) -> (StatementClass, &'static str) {
    let starts_with =
        |word: &str| text.trim_start().get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word));
    if let Some(command) = ["INSERT", "UPDATE", "DELETE"].into_iter().find(|command| starts_with(command)) {
        return (Write, command);
    }
    // SELECT INTO creates a table, and a procedure changes one.
    let mut words = text.split(|letter: char| !letter.is_ascii_alphabetic() && letter != '_');
    if starts_with("SELECT") && !words.any(|word| word.eq_ignore_ascii_case("INTO") || Procedure::find(word).is_some())
    {
        return (Read, "SELECT");
    }
    // A statement that cannot be identified must not escape the log.
    parse_executed(session, text).map_or((Definition, "UNKNOWN"), |parsed| classify_statement(&parsed.statement))
}

/// Parses `text`, and follows EXECUTE to the prepared statement.
fn parse_executed(session: &Session, text: &str) -> Option<ParsedStatement> {
    let mut parsed = session.context.parse_one(text).ok()?;
    let mut followed = BTreeSet::new();
    while let Statement::Execute { name, .. } = &parsed.statement {
        let named = session.statements.get(name).filter(|named| followed.insert(named.number))?;
        parsed = session.context.parse_one(&named.text).ok()?;
    }
    Some(parsed)
}

fn classify_statement(statement: &Statement) -> (StatementClass, &'static str) {
    let command = || write_command_name(statement).unwrap_or("UNKNOWN");
    match statement {
        Statement::Query(_) | Statement::CachedQuery => (Read, "SELECT"),
        Statement::Procedure(call) if call.write_command().is_none() => (Read, "SELECT"),
        Statement::InsertUnparsed | Statement::InsertValues | Statement::Insert(_) => (Write, "INSERT"),
        Statement::Modify(_) | Statement::Merge(_) => (Write, command()),
        Statement::Compound(compound) => {
            // A compound statement counts as its last step that is not a read.
            let steps = compound.common_tables.iter().map(|table| &table.statement).chain([&compound.body]);
            steps.map(classify_statement).rfind(|(class, _)| *class != Read).unwrap_or((Read, "SELECT"))
        }
        Statement::Copy(copy) if copy.is_from => (Write, "COPY FROM"),
        Statement::Copy(_) => (Read, "COPY TO"),
        Statement::Commit { .. } => (TransactionEnd, "COMMIT"),
        Statement::Rollback { .. } => (TransactionEnd, "ROLLBACK"),
        Statement::RollbackTo(_) => (TransactionEnd, "ROLLBACK TO"),
        Statement::Begin { .. } => (Read, "BEGIN"),
        Statement::Savepoint(_) => (Read, "SAVEPOINT"),
        Statement::Release(_) => (Read, "RELEASE"),
        Statement::Empty => (Read, "EMPTY"),
        Statement::Explain { .. } => (Read, "EXPLAIN"),
        Statement::Lock(_) => (Read, "LOCK TABLE"),
        Statement::Use(_) => (Read, "USE"),
        Statement::Describe(_) => (Read, "DESCRIBE"),
        Statement::Show(_) | Statement::ShowSetting(_) => (Read, "SHOW"),
        Statement::Set { name, .. } if name == "role" => (Read, "SET ROLE"),
        Statement::Set { .. } | Statement::SetTransaction { .. } | Statement::SetConstraints(..) => (Read, "SET"),
        Statement::Reset(_) => (Read, "RESET"),
        Statement::Declare { .. } => (Read, "DECLARE CURSOR"),
        Statement::Fetch { .. } => (Read, "FETCH"),
        Statement::Close(_) => (Read, "CLOSE CURSOR"),
        Statement::Prepare { .. } => (Read, "PREPARE"),
        Statement::Deallocate(_) => (Read, "DEALLOCATE"),
        Statement::Discard(_) => (Read, "DISCARD"),
        Statement::Channel(_) => (Read, "LISTEN/NOTIFY"),
        Statement::Consume(_) => (Read, "CONSUME"),
        Statement::Subscribe => (Read, "SUBSCRIBE"),
        Statement::Accepted(tag) | Statement::Other(UnimplementedStatement::Accept(tag)) => (Read, tag),
        Statement::Access(statement) => (Definition, statement.command_tag()),
        Statement::Do(_) => (Definition, "DO"),
        Statement::ClusterTable(_) => (Definition, "CLUSTER"),
        Statement::VacuumFull(_) => (Definition, "VACUUM"),
        Statement::Flush(_) => (Definition, "FLUSH DATABASE"),
        Statement::Compact { .. } => (Definition, "COMPACT DATABASE"),
        Statement::KillCompact(_) => (Definition, "KILL COMPACT"),
        Statement::BackUp { .. } | Statement::BackUpTables(..) => (Definition, "BACKUP"),
        Statement::VerifyReplica(request) if !request.repair => (Definition, "VERIFY REPLICA"),
        _ => (Definition, command()),
    }
}

/// Returns the SQLSTATE of a pending warning that a GRANT or REVOKE has had no effect.
#[must_use]
pub fn find_privilege_warning(session: &Session) -> Option<&'static str> {
    session.context.notices.iter().map(|notice| notice.code).find(|code| matches!(*code, "01006" | "01007"))
}

/// Returns whether a table name can only refer to a child table, because the catalog has no such table or view.
#[must_use]
pub fn may_be_child_table(session: &Session, qualifier: &[String], name: &str) -> bool {
    let catalog = session.context.plane().catalog();
    let path = session.context.search_path();
    let Ok((database, schema)) = path.split_qualifier(&catalog, &session.context.database, qualifier) else {
        return false;
    };
    catalog.database(database).is_some_and(|database| {
        let find = |stored: &str| {
            (database.relations.contains_key(stored) || database.views.contains_key(stored)).then_some(())
        };
        path.may_be_child(schema) && path.find(schema, name, find).is_none()
    })
}

/// The objects that a statement names, and the rights that it changes.
#[derive(Default)]
pub struct StatementSummary {
    /// The sorted names of the objects.
    pub objects: Vec<String>,
    /// The keywords of the privileges or user options.
    pub rights: Vec<&'static str>,
}

/// Summarizes the statement `text`.
#[must_use]
pub fn summarize(session: &Session, text: &str) -> StatementSummary {
    let Some(mut parsed) = parse_executed(session, text) else { return StatementSummary::default() };
    let mut names = ObjectNames::default();
    if matches!(parsed.statement, Statement::InsertValues) {
        names.add_tables(&syntax::insert::scan_tables(&parsed.text).unwrap_or_default());
    }
    names.add_statement(&mut parsed.statement);
    if let Statement::Stream(statement) = &parsed.statement {
        let query = match &**statement {
            StreamStatement::Create(create) => Some(&create.query),
            StreamStatement::CreateTopic { query, .. } => Some(query),
            StreamStatement::DropTopic { group, .. } => {
                names.add(group);
                None
            }
            StreamStatement::Control { .. } => None,
        };
        if let Some(mut source) = query.and_then(|query| session.context.parse_one(&query.text).ok()) {
            names.add_statement(&mut source.statement);
        }
    }
    // A URL may have been written in the place of a name by mistake.
    let objects = names.0.into_iter().filter(|name| !name.is_empty() && !name.contains("://")).collect();
    StatementSummary { objects, rights: list_rights(&parsed.statement) }
}

fn list_rights(statement: &Statement) -> Vec<&'static str> {
    match statement {
        Statement::Do(block) => block.list_statements().into_iter().flat_map(list_rights).collect(),
        Statement::Access(access) => match &**access {
            AccessStatement::Privileges(grant) => {
                let keywords: BTreeSet<_> = grant.privileges.iter().map(|name| name.keyword()).collect();
                keywords.into_iter().chain(grant.condition.as_ref().map(|_| "WITH CONDITION")).collect()
            }
            AccessStatement::SetOwner(_) | AccessStatement::SetDatabaseOwner(..) => vec!["OWNER"],
            _ => Vec::new(),
        },
        Statement::CreateUser { options, .. } | Statement::AlterUser { options, .. } => {
            let flags = [
                (options.password.as_ref().map(Option::is_some), "PASSWORD", "PASSWORD NULL"),
                (options.enabled, "LOGIN", "NOLOGIN"),
                (options.superuser, "SUPERUSER", "NOSUPERUSER"),
                (options.createdb, "CREATEDB", "NOCREATEDB"),
                (options.sysinfo, "SYSINFO 1", "SYSINFO 0"),
                (options.createrole, "CREATEROLE", "NOCREATEROLE"),
            ];
            let flags = flags.into_iter().filter_map(|(flag, on, off)| Some(if flag? { on } else { off }));
            let limits = options.limits.iter().map(|(limit, _)| limit.keyword());
            flags.chain(limits).chain(options.valid_until.as_ref().map(|_| "VALID UNTIL")).collect()
        }
        _ => Vec::new(),
    }
}

/// Collects the names in a statement.
#[derive(Default)]
struct ObjectNames(BTreeSet<String>);

impl VisitorMut for ObjectNames {
    type Break = ();

    fn pre_visit_relation(&mut self, name: &mut ObjectName) -> ControlFlow<()> {
        let fold = |part: &Ident| match part.quote_style {
            None => Some(part.value.to_ascii_lowercase()),
            Some('\'') => None,
            Some(_) => Some(part.value.clone()),
        };
        self.add([name.0.iter().filter_map(|part| fold(part.as_ident()?)).collect::<Vec<_>>().join(".")]);
        ControlFlow::Continue(())
    }
}

impl ObjectNames {
    fn add(&mut self, names: impl IntoIterator<Item = impl ToString>) {
        self.0.extend(names.into_iter().map(|name| name.to_string()));
    }

    fn add_tables<'a>(&mut self, tables: impl IntoIterator<Item = &'a TableName>) {
        for table in tables {
            self.add([[&table.qualifier[..], std::slice::from_ref(&table.name)].concat().join(".")]);
        }
    }

    fn add_statement(&mut self, statement: &mut Statement) {
        let _ = statement.visit_trees(self);
        match statement {
            Statement::Explain { statement, .. } => self.add_statement(statement),
            Statement::Compound(compound) => {
                compound.common_tables.iter_mut().for_each(|table| self.add_statement(&mut table.statement));
                self.add_statement(&mut compound.body);
            }
            Statement::Do(block) => {
                block.list_statements().into_iter().for_each(|inner| self.add_statement(&mut inner.clone()))
            }
            Statement::Access(statement) => self.add_access(statement),
            _ => self.add_targets(statement),
        }
    }

    fn add_roles<'a>(&mut self, roles: impl IntoIterator<Item = &'a RoleName>) {
        self.add(roles.into_iter().map(|role| match role {
            RoleName::Named(name) => name.as_str(),
            RoleName::Public => "PUBLIC",
            RoleName::CurrentUser => "CURRENT_USER",
            RoleName::SessionUser => "SESSION_USER",
        }));
    }

    fn add_access(&mut self, statement: &AccessStatement) {
        match statement {
            AccessStatement::Privileges(grant) => {
                self.add_roles(&grant.grantees);
                for target in &grant.targets {
                    match target {
                        GrantTarget::Everything => self.add(["*.*"]),
                        GrantTarget::Contents(name) | GrantTarget::AllInSchema(_, name) => {
                            self.add([format!("{name}.*")])
                        }
                        GrantTarget::Database(name) => self.add([name]),
                        GrantTarget::Object(_, name) => self.add_tables([name]),
                        GrantTarget::Defaults(_, _, schema) => self.add(schema),
                    }
                }
            }
            AccessStatement::Membership { roles, members, .. } => self.add_roles(roles.iter().chain(members)),
            AccessStatement::SetOwner(change) => {
                self.add_tables([&change.name]);
                self.add_roles([&change.owner]);
            }
            AccessStatement::SetDatabaseOwner(name, owner) => {
                self.add([name]);
                self.add_roles([owner]);
            }
            AccessStatement::ReassignOwned(old, new) => self.add_roles(old.iter().chain([new])),
            AccessStatement::DropOwned(roles) => self.add_roles(roles),
            AccessStatement::RemovedSetting(name) => self.add([name]),
        }
    }

    /// Adds the names that are not part of a query or an expression.
    fn add_targets(&mut self, statement: &Statement) {
        match statement {
            Statement::Insert(insert) => {
                for target in &insert.targets {
                    self.add_tables(target.using.iter().map(|using| &using.stable).chain([&target.table]));
                }
            }
            Statement::Modify(modification) => self.add_tables([&modification.table.name]),
            Statement::Merge(merge) => self.add_tables([&merge.table.name]),
            Statement::Lock(lock) => self.add_tables(&lock.tables),
            Statement::Copy(copy) if copy.database.is_some() => self.add(&copy.database),
            Statement::Copy(copy) => self.add_tables(&copy.table),
            Statement::CreateTable(create) => self.add_tables([&create.table]),
            Statement::CreateTableAs(copy) => self.add_tables([&copy.create.table]),
            Statement::RestoreTimeSeries(dump) => self.add_tables([&dump.table]),
            Statement::CreateChildren(children) => {
                self.add_tables(children.iter().flat_map(|child| [&child.table, &child.using.stable]));
            }
            Statement::AlterTable { table, changes, .. } => {
                self.add_tables([table]);
                if let [AlterTable::Rename(name)] = &changes[..] {
                    self.add([name]);
                }
            }
            Statement::Index(IndexStatement::Create(index)) => {
                self.add_tables([&index.table]);
                self.add(&index.name);
            }
            Statement::Truncate { tables, .. } => self.add_tables(tables.iter().map(|table| &table.name)),
            Statement::DropTable { tables, .. }
            | Statement::BackUpTables(tables, ..)
            | Statement::Index(IndexStatement::Drop(tables, _)) => self.add_tables(tables),
            Statement::CreateView { view: name, .. }
            | Statement::Describe(name)
            | Statement::Index(IndexStatement::Rename { index: name, .. })
            | Statement::Show(
                Show::Tags(name) | Show::TableTags(_, name) | Show::Indexes(name) | Show::Cardinality(Some(name)),
            )
            | Statement::Show(Show::CreateTable(name) | Show::CreateView(name))
            | Statement::Comment(CommentTarget::Table(name) | CommentTarget::Column(name, _), _)
            | Statement::Comment(CommentTarget::Constraint(name, _) | CommentTarget::Index(name), _)
            | Statement::Comment(CommentTarget::Object(_, name), _) => self.add_tables([name]),
            Statement::Stream(statement) => self.add_tables(statement.names()),
            Statement::Definition(statement) => self.add_tables(statement.names.iter().map(|(name, _)| name)),
            Statement::Consume(consume) => self.add_tables([&consume.topic]),
            Statement::Object(statement) => match &**statement {
                ObjectStatement::CreateSchema { name, owner, .. } => {
                    self.add(name);
                    self.add_roles(owner);
                }
                ObjectStatement::Alter { name, action: ObjectAction::Rename(new_name), .. } => {
                    self.add_tables([name]);
                    self.add([new_name]);
                }
                ObjectStatement::CreateSequence { name, .. } | ObjectStatement::Alter { name, .. } => {
                    self.add_tables([name]);
                }
                ObjectStatement::Drop { names, .. } => self.add_tables(names),
            },
            _ => self.add_administered(statement),
        }
    }

    /// Adds the names of databases, users and other objects of the whole cluster.
    fn add_administered(&mut self, statement: &Statement) {
        match statement {
            Statement::CreateDatabase { name, .. }
            | Statement::AlterDatabase { name, .. }
            | Statement::DropDatabase { name, .. }
            | Statement::Compact { name, .. }
            | Statement::Use(name)
            | Statement::Flush(name)
            | Statement::Trim(name)
            | Statement::Offload(name)
            | Statement::Show(Show::CreateDatabase(name))
            | Statement::Comment(CommentTarget::Database(name), _)
            | Statement::AlterUser { name, .. }
            | Statement::DropUser { name, .. }
            | Statement::Preset { owner: Some(PresetOwner::User(name) | PresetOwner::Database(name)), .. }
            | Statement::CreateDnode { endpoint: name } => self.add([name]),
            Statement::CreateUser { name, options, .. } => {
                self.add([name]);
                self.add_roles(&options.in_roles);
            }
            Statement::Set { name, values: Some(roles), .. } if name == "role" => self.add(roles),
            Statement::RenameDatabase(old, new) => self.add([old, new]),
            Statement::BackUp { databases, .. } => self.add(databases),
            Statement::BackupSchedule(schedule) => {
                if let ScheduleChange::Create { name, .. } | ScheduleChange::Drop { name, .. } = &schedule.change {
                    self.add([name]);
                }
            }
            Statement::Restore(restore, _) => {
                self.add(restore.database.iter().flat_map(|(old, new)| [old, new]));
                self.add(restore.table.iter().flat_map(|table| [&table.name, &table.new_name]));
            }
            Statement::VerifyReplica(request) => self.add(request.replica.iter().chain(&request.databases)),
            Statement::Replica(command) => match &**command {
                ReplicationCommand::Create { name, databases, .. } => self.add(name.iter().chain(databases)),
                ReplicationCommand::Change(name, _) => self.add(name),
                ReplicationCommand::DropSubscriber(name) => self.add([name]),
                ReplicationCommand::TakeOver { databases, .. } => self.add(databases),
            },
            Statement::CreateMnode { dnode } => self.add([dnode]),
            Statement::KillCompact(id) => self.add([id]),
            Statement::Cluster(statement) => match statement {
                ClusterStatement::DropDnode { dnode: DnodeName::Endpoint(endpoint), .. } => self.add([endpoint]),
                ClusterStatement::DropDnode { dnode: DnodeName::Id(id), .. }
                | ClusterStatement::DropMnode { dnode: id }
                | ClusterStatement::Redistribute { vgroup: id, .. }
                | ClusterStatement::Split { vgroup: id } => self.add([id]),
                ClusterStatement::Restore { vgroups } => self.add(vgroups),
                ClusterStatement::KillTransaction(id) => self.add([id]),
                ClusterStatement::Kill(target) => self.add([format!("{}:{}", target.dnode.0, target.backend)]),
                ClusterStatement::BalanceLeaders { database } => self.add(database),
                ClusterStatement::Balance => {}
            },
            _ => {}
        }
    }
}

/// Returns and forgets the objects that the last statement has dropped or was denied, although it does not name them.
#[must_use]
pub fn take_implied_objects(session: &Session) -> BTreeSet<String> {
    std::mem::take(&mut session.context.implied_objects.lock())
}
