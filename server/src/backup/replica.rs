//! `marigraph replica`: statements for the sink, and its answers as tables. A command that is said to the source is passed on.

use std::collections::BTreeSet;

use clap::{Args, Subcommand, ValueEnum};
use model::Result;

use super::remote::Server;
use super::{Answer, literal, name};
use crate::client;

#[derive(Debug, Subcommand)]
pub(crate) enum Replica {
    /// Have the sink take the changes of the source, after a copy of what that has. With --both the source takes those of the sink too.
    Start(Start),
    /// List what the sink takes, and who takes from it.
    Status {
        /// Only these replicas.
        id: Vec<String>,
        #[command(flatten)]
        sink: Sink,
    },
    /// Stop taking changes. The source keeps what it needs to go on later.
    Stop {
        #[command(flatten)]
        tasks: Tasks,
        /// Go on looking for new databases.
        #[arg(long)]
        no_new_databases: bool,
    },
    /// Go on after a stop.
    Restart(Tasks),
    /// Change a replica.
    Update {
        /// Which.
        id: String,
        /// Where its source is now, or another password.
        #[arg(short, long, value_name = "SERVER")]
        from: Option<String>,
        #[command(flatten)]
        options: Options,
        /// Take no users any more.
        #[arg(long, conflicts_with = "users")]
        no_users: bool,
        #[command(flatten)]
        sink: Sink,
    },
    /// Show how far each vgroup is behind, in entries of the source's log and in seconds.
    Diff(Tasks),
    /// Compare the contents of the sink and the source, and name the differences. Writers go on.
    #[command(after_help = super::verify::EXIT_CODES)]
    Verify {
        #[command(flatten)]
        verify: super::verify::VerifyOptions,
        #[command(flatten)]
        sink: Sink,
    },
    /// End what is stopped. All rows stay.
    Remove {
        /// Of this replica. Left out: of all.
        id: Option<String>,
        /// Also what is not stopped.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        sink: Sink,
    },
    /// Make this cluster the one that writes the plain tables. The other one hands them over, and no row is lost.
    Takeover {
        /// Of these databases. Left out: of all.
        database: Vec<String>,
        /// The other cluster is lost: do not ask it, and do not have writers wait for it until it is back.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        sink: Sink,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Sink {
    /// The sink: host:port, or a URL with a superuser of it. A password may come from PGPASSWORD.
    #[arg(short, long, alias = "server", value_name = "SERVER", env = crate::config::URL_VARIABLE, hide_env_values = true)]
    #[arg(default_value = "127.0.0.1:5433")]
    to: String,
}

#[derive(Debug, Args)]
pub(crate) struct Tasks {
    /// This replica. Left out: all.
    id: Option<String>,
    /// These of its databases. Left out: all.
    database: Vec<String>,
    #[command(flatten)]
    sink: Sink,
}

#[derive(Debug, Args)]
pub(crate) struct Start {
    /// The source, as the dnodes of the sink reach it: host:port, or a URL with a superuser and its password. May list several hosts.
    #[arg(short, long, value_name = "SERVER", required_unless_present = "id")]
    from: Option<String>,
    /// With --from the name of the new replica; without, the one that gets these databases too.
    #[arg(short, long)]
    id: Option<String>,
    /// Start the opposite direction too. The dnodes of the source must reach the sink by --to.
    #[arg(long, requires = "from")]
    both: bool,
    /// These databases. Left out: all but log and audit, and new ones every 30 minutes.
    #[arg(required_unless_present = "from")]
    database: Vec<String>,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    sink: Sink,
}

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// What writers of the source wait for.
    #[arg(long)]
    mode: Option<Mode>,
    /// If the sink does not answer in time, writers go on without it until it has caught up. Else their outcome is unknown (40003).
    #[arg(long, requires = "mode")]
    or_async: bool,
    /// Take users too, with their passwords; not root.
    #[arg(long)]
    users: bool,
    /// Look for new databases of the source so often.
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..))]
    new_database_checking_interval: Option<u32>,
    /// Do not look for them.
    #[arg(long, conflicts_with = "new_database_checking_interval")]
    no_new_databases: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Mode {
    /// Nothing.
    Async,
    /// Until the sink has their rows on its disk.
    Sync,
}

impl Options {
    /// As SQL has them.
    fn list(&self) -> Vec<String> {
        let mode = self.mode.map(|mode| match (mode, self.or_async) {
            (Mode::Async, _) => "MODE = 'async'".to_owned(),
            (Mode::Sync, false) => "MODE = 'sync'".to_owned(),
            (Mode::Sync, true) => "MODE = 'sync-or-async'".to_owned(),
        });
        let seconds = self.new_database_checking_interval.or(self.no_new_databases.then_some(0));
        let users = self.users.then(|| "USERS".to_owned());
        mode.into_iter().chain(users).chain(seconds.map(|seconds| format!("NEW_DATABASES = {seconds}"))).collect()
    }
}

impl Sink {
    fn server(&self) -> Server {
        Server::at(&self.to)
    }

    async fn run(&self, statement: &str) -> Result<Answer> {
        self.server().tell(statement).await
    }

    /// Returns the subscribers to which a command about some replicas, or all, is passed on: each with its sink. Names of
    /// the server's own replicas go first, and so does "all" if it has any.
    async fn remote_sinks(&self, ids: &[String]) -> Result<BTreeSet<(String, String)>> {
        let columns = "replica::text, sink::text, status = 'subscribed'";
        let query = format!("SELECT {columns} FROM information_schema.ins_replicas WHERE {}", among("replica", ids));
        let rows = self.server().rows(&query).await?;
        let (subscribers, own): (Vec<_>, Vec<_>) = rows.iter().partition(|row| row.get::<_, bool>(2));
        let is_own = |name: &str| own.iter().any(|row| ids.is_empty() || row.get::<_, &str>(0) == name);
        Ok(subscribers.iter().filter(|row| !is_own(row.get(0))).map(|row| (row.get(0), row.get(1))).collect())
    }

    /// Runs a statement at a sink of this server, as the same user.
    async fn pass_on(&self, hosts: &str, statement: &str) -> Result<Answer> {
        Server::at(&with_hosts(&self.to, hosts)).tell(statement).await.map_err(|error| match error.fields().detail {
            Some(_) => error,
            None => error.with_detail(format!(
                "The replica belongs to the sink {hosts}, which was asked. -t names it otherwise."
            )),
        })
    }

    /// Runs a statement about a replica, or all, in the cluster that has it.
    async fn route(&self, id: Option<&String>, statement: impl Fn(Option<&String>) -> String) -> Result<Answer> {
        let sinks = self.remote_sinks(id.map(std::slice::from_ref).unwrap_or_default()).await?;
        if sinks.is_empty() {
            return self.run(&statement(id)).await;
        }
        let mut lines = Vec::new();
        for (id, hosts) in sinks {
            // By name: the sink may have replicas of other sources too.
            lines.extend(self.pass_on(&hosts, &statement(Some(&id))).await?.lines);
        }
        Ok(Answer { lines, damaged: false })
    }

    /// Has the sink of each replica compare the two sides.
    async fn verify(&self, mut options: super::verify::VerifyOptions) -> Result<Answer> {
        let sinks = self.remote_sinks(options.id.as_slice()).await?;
        if sinks.is_empty() {
            return options.answer(&self.server()).await;
        }
        let mut all = Answer { lines: Vec::new(), damaged: false };
        for (id, hosts) in sinks {
            options.id = Some(id);
            let answer = options.answer(&Server::at(&with_hosts(&self.to, &hosts))).await?;
            all.lines.extend(answer.lines);
            all.damaged |= answer.damaged;
        }
        Ok(all)
    }

    /// Lists replicas. Only a sink knows whether one is running, so its list follows that of its source.
    async fn status(&self, ids: &[String]) -> Result<Answer> {
        let columns = "replica, task, source, sink, db_name AS database, status, note, mode";
        let query = |ids: &[String]| {
            format!("SELECT {columns} FROM information_schema.ins_replicas WHERE {}", among("replica", ids))
        };
        let mut answer = self.run(&query(ids)).await?;
        for (id, hosts) in self.remote_sinks(ids).await? {
            match self.pass_on(&hosts, &query(&[id])).await {
                Ok(theirs) => answer.lines.extend([format!("At the sink {hosts}:")].into_iter().chain(theirs.lines)),
                Err(error) => answer.lines.push(format!("The sink {hosts} cannot be asked: {error}")),
            }
        }
        Ok(answer)
    }
}

/// Returns the address of a server with other hosts. A URL keeps its user, password and options.
fn with_hosts(server: &str, hosts: &str) -> String {
    let Some((scheme, rest)) = server.split_once("://") else { return hosts.to_owned() };
    let (login, rest) = rest.split_at(rest.find('@').map_or(0, |at| at + 1));
    format!("{scheme}://{login}{hosts}{}", &rest[rest.find(['/', '?']).unwrap_or(rest.len())..])
}

/// A replica, or all.
fn which(id: Option<&String>) -> String {
    id.map_or_else(|| "ALL".to_owned(), |id| name(id))
}

/// ` DATABASE a, b`, if there are any.
fn databases(names: &[String]) -> String {
    if names.is_empty() { String::new() } else { format!(" {}", super::subject(names)) }
}

/// That a column is one of some values, if there are any.
fn among(column: &str, values: &[String]) -> String {
    let values: Vec<String> = values.iter().map(|value| literal(value)).collect();
    if values.is_empty() { "true".to_owned() } else { format!("{column} IN ({})", values.join(", ")) }
}

impl Start {
    fn statement(&self) -> Result<String> {
        let (id, databases, mut options) =
            (self.id.as_deref().map(name), databases(&self.database), self.options.list());
        let id = id.unwrap_or_default();
        Ok(match &self.from {
            Some(from) => {
                options.push(format!("SINK = {}", literal(&client::hosts(&client::config(&self.sink.to)?))));
                options.extend(self.both.then(|| format!("REVERSE = {}", literal(&self.sink.to))));
                format!("CREATE REPLICA {id} FROM {}{databases} WITH ({})", literal(from), options.join(", "))
            }
            None if options.is_empty() => format!("ALTER REPLICA {id} ADD{databases}"),
            None => format!("ALTER REPLICA {id} SET ({}); ALTER REPLICA {id} ADD{databases}", options.join(", ")),
        })
    }
}

impl Tasks {
    async fn alter(&self, action: &str) -> Result<Answer> {
        let databases = databases(&self.database);
        self.sink.route(self.id.as_ref(), |id| format!("ALTER REPLICA {} {action}{databases}", which(id))).await
    }
}

impl Replica {
    pub(crate) async fn answer(self) -> Result<Answer> {
        match self {
            Self::Start(start) if start.from.is_some() => start.sink.run(&start.statement()?).await,
            Self::Start(start) => {
                let statement = start.statement()?;
                start.sink.route(start.id.as_ref(), |_| statement.clone()).await
            }
            Self::Status { id, sink } => sink.status(&id).await,
            Self::Stop { tasks, no_new_databases } => {
                tasks
                    .alter(if no_new_databases && tasks.database.is_empty() { "STOP ALL DATABASES" } else { "STOP" })
                    .await
            }
            Self::Restart(tasks) => tasks.alter("RESTART").await,
            Self::Update { id, from, options, no_users, sink } => {
                let source = from.map(|from| format!("SOURCE = {}", literal(&from)));
                let options: Vec<String> = source
                    .into_iter()
                    .chain(options.list())
                    .chain(no_users.then(|| "USERS = false".to_owned()))
                    .collect();
                if options.is_empty() {
                    return Err(model::error!(InvalidParameterValue, "nothing is to be changed")
                        .with_hint("--help lists what can be"));
                }
                sink.route(Some(&id), |_| format!("ALTER REPLICA {} SET ({})", name(&id), options.join(", "))).await
            }
            Self::Diff(Tasks { id, database, sink }) => {
                let columns =
                    "replica, db_name AS database, source, sink, vgroup_id, \"current\", latest, diff, lag_seconds";
                let database = among("db_name", &database);
                let query = |id: Option<&String>| {
                    let id = among("replica", id.map(std::slice::from_ref).unwrap_or_default());
                    format!("SELECT {columns} FROM information_schema.ins_replica_vgroups WHERE {id} AND {database}")
                };
                sink.route(id.as_ref(), query).await
            }
            Self::Verify { verify, sink } => sink.verify(verify).await,
            Self::Remove { id, force, sink } => {
                sink.route(id.as_ref(), |id| format!("DROP REPLICA {}{}", which(id), if force { " FORCE" } else { "" }))
                    .await
            }
            Self::Takeover { database, force, sink } => {
                sink.run(&format!("TAKE OVER{}{}", databases(&database), if force { " FORCE" } else { "" })).await
            }
        }
    }
}
