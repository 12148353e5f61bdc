//! `marigraph replica`: sends replication statements to the sink cluster, and prints the results as tables. A command
//! that is sent to the source is forwarded to its sink.

use std::collections::BTreeSet;

use clap::{Args, Subcommand, ValueEnum};
use model::Result;
use model::quote::{double_quote, quote_literal};

use super::CommandOutput;
use super::remote::ServerArgs;
use crate::client;

/// The subcommands of `marigraph replica`.
#[derive(Debug, Subcommand)]
pub(crate) enum ReplicaSubcommand {
    /// Start replication from a source cluster to a sink (target) cluster, beginning with an initial copy. With --both,
    /// replicate in both directions (active-active).
    Start(StartArgs),
    /// Show the status of replication to and from a cluster.
    Status {
        /// Show only these replicas.
        id: Vec<String>,
        #[command(flatten)]
        sink: SinkArgs,
    },
    /// Pause replication. The source retains what is needed to resume it later.
    Stop {
        #[command(flatten)]
        tasks: LinkSelection,
        /// Stop only the current databases, and keep checking the source for new ones.
        #[arg(long)]
        no_new_databases: bool,
    },
    /// Resume replication after a stop.
    Restart(LinkSelection),
    /// Change the source or the options of a replica.
    Update {
        /// The name of the replica.
        id: String,
        /// The new address of the source, or its URL with a new password.
        #[arg(short, long, value_name = "SERVER")]
        from: Option<String>,
        #[command(flatten)]
        options: LinkOptions,
        /// Stop replicating users.
        #[arg(long, conflicts_with = "users")]
        no_users: bool,
        #[command(flatten)]
        sink: SinkArgs,
    },
    /// Show the replication lag of each vgroup, in entries of the source's log and in seconds.
    Diff(LinkSelection),
    /// Compare the data of the sink and the source, and list the differences. Writes are not blocked.
    #[command(after_help = super::verify::EXIT_CODES)]
    Verify {
        #[command(flatten)]
        verify: super::verify::VerifyOptions,
        #[command(flatten)]
        sink: SinkArgs,
    },
    /// Remove replication that has been stopped. No rows are deleted.
    Remove {
        /// The replica to remove. Defaults to all replicas.
        id: Option<String>,
        /// Also remove replication that has not been stopped.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        sink: SinkArgs,
    },
    /// Switch over or fail over to this cluster, which becomes the writer of the plain tables. Without --force the
    /// other cluster transfers them, and no row is lost.
    Takeover {
        /// The databases to take over. Defaults to all replicated databases.
        database: Vec<String>,
        /// Fail over because the other cluster is lost: do not contact it, and do not make writes wait for it until it
        /// returns.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        sink: SinkArgs,
    },
}

/// The sink cluster that a `marigraph replica` command connects to.
#[derive(Debug, Args)]
pub(crate) struct SinkArgs {
    /// The sink (target) cluster: host:port, or a URL with a superuser. The password may come from PGPASSWORD.
    #[arg(short, long, alias = "server", value_name = "SERVER", env = crate::config::URL_VARIABLE)]
    #[arg(hide_env_values = true, default_value = "127.0.0.1:5433")]
    to: String,
}

/// The replicas and databases that a `marigraph replica` command applies to.
#[derive(Debug, Args)]
pub(crate) struct LinkSelection {
    /// The name of the replica. Defaults to all replicas.
    id: Option<String>,
    /// The databases of the replica. Defaults to all of them.
    database: Vec<String>,
    #[command(flatten)]
    sink: SinkArgs,
}

/// The arguments of `marigraph replica start`.
#[derive(Debug, Args)]
pub(crate) struct StartArgs {
    /// The source cluster, as the sink's dnodes reach it: host:port, or a URL with a superuser and its password. List
    /// several hosts for failover.
    #[arg(short, long, value_name = "SERVER", required_unless_present = "id")]
    from: Option<String>,
    /// With --from, the name of the new replica. Without --from, the existing replica to add the databases to.
    #[arg(short, long)]
    id: Option<String>,
    /// Also replicate in the opposite direction (active-active). The source's dnodes must be able to reach the sink at
    /// the address in --to.
    #[arg(long, requires = "from")]
    both: bool,
    /// The databases to replicate. Defaults to all except log and audit, with a check for new databases every 30
    /// minutes.
    #[arg(required_unless_present = "from")]
    database: Vec<String>,
    #[command(flatten)]
    options: LinkOptions,
    #[command(flatten)]
    sink: SinkArgs,
}

/// The replica options that `start` and `update` share.
#[derive(Debug, Args)]
pub(crate) struct LinkOptions {
    /// The replication mode, which determines whether writes at the source wait for the sink.
    #[arg(long)]
    mode: Option<ModeArg>,
    /// If the sink does not respond in time, fall back to asynchronous replication until it has caught up. Without this
    /// option, such writes fail with 40003 (outcome unknown).
    #[arg(long, requires = "mode")]
    or_async: bool,
    /// Also replicate users and their passwords, except root.
    #[arg(long)]
    users: bool,
    /// The interval at which the source is checked for new databases.
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..))]
    new_database_checking_interval: Option<u32>,
    /// Do not check the source for new databases.
    #[arg(long, conflicts_with = "new_database_checking_interval")]
    no_new_databases: bool,
}

/// The values of `--mode`.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum ModeArg {
    /// Writes do not wait for the sink.
    Async,
    /// Writes wait until the sink has their rows on disk.
    Sync,
}

impl LinkOptions {
    /// Returns the options in SQL syntax.
    fn to_sql(&self) -> Vec<String> {
        let mode = self.mode.map(|mode| match (mode, self.or_async) {
            (ModeArg::Async, _) => "MODE = 'async'".to_owned(),
            (ModeArg::Sync, false) => "MODE = 'sync'".to_owned(),
            (ModeArg::Sync, true) => "MODE = 'sync-or-async'".to_owned(),
        });
        let seconds = self.new_database_checking_interval.or(self.no_new_databases.then_some(0));
        let users = self.users.then(|| "USERS".to_owned());
        mode.into_iter().chain(users).chain(seconds.map(|seconds| format!("NEW_DATABASES = {seconds}"))).collect()
    }
}

impl SinkArgs {
    fn server(&self) -> ServerArgs {
        ServerArgs::new(&self.to)
    }

    async fn run(&self, statement: &str) -> Result<CommandOutput> {
        self.server().execute(statement).await
    }

    /// Returns the outgoing replication links whose sinks a command must be forwarded to, as (link name, sink's hosts).
    /// `ids` selects links by name, and an empty `ids` selects all.
    ///
    /// A command for an incoming link runs on this server instead. So a name is left out if an incoming link has it
    /// too. If `ids` is empty and there is any incoming link, the result is empty.
    async fn remote_sinks(&self, ids: &[String]) -> Result<BTreeSet<(String, String)>> {
        let columns = "replica::text, sink::text, status = 'subscribed'";
        let query =
            format!("SELECT {columns} FROM information_schema.ins_replicas WHERE {}", in_condition("replica", ids));
        let rows = self.server().query_rows(&query).await?;
        let (subscribers, local_replicas): (Vec<_>, Vec<_>) = rows.iter().partition(|row| row.get::<_, bool>(2));
        let is_own = |name: &str| local_replicas.iter().any(|row| ids.is_empty() || row.get::<_, &str>(0) == name);
        Ok(subscribers.iter().filter(|row| !is_own(row.get(0))).map(|row| (row.get(0), row.get(1))).collect())
    }

    /// Runs a statement on the cluster at `hosts`, which replicates from this server, with the same credentials.
    async fn forward(&self, hosts: &str, statement: &str) -> Result<CommandOutput> {
        ServerArgs::new(&with_hosts(&self.to, hosts)).execute(statement).await.map_err(|error| {
            match error.fields().detail {
                Some(_) => error,
                None => error.with_detail(format!(
                    "The command was forwarded to the replica's sink {hosts}. Use -t to specify a different \
                     address for it."
                )),
            }
        })
    }

    /// Runs a statement for the replication link `id`, or for all links if `id` is `None`. A link is managed by its
    /// sink, the receiving cluster. If the user connected to the source, the statement is forwarded to the sink.
    async fn run_at_owner(
        &self,
        id: Option<&String>,
        statement: impl Fn(Option<&String>) -> String,
    ) -> Result<CommandOutput> {
        let sinks = self.remote_sinks(id.map(std::slice::from_ref).unwrap_or_default()).await?;
        if sinks.is_empty() {
            return self.run(&statement(id)).await;
        }
        let mut lines = Vec::new();
        for (id, hosts) in sinks {
            // Specify the replica by name, because the sink may also have replicas of other sources.
            lines.extend(self.forward(&hosts, &statement(Some(&id))).await?.lines);
        }
        Ok(CommandOutput { lines, damaged: false })
    }

    /// Runs VERIFY REPLICA on the receiving cluster (the sink) of each selected replication link.
    async fn verify(&self, mut options: super::verify::VerifyOptions) -> Result<CommandOutput> {
        let sinks = self.remote_sinks(options.id.as_slice()).await?;
        if sinks.is_empty() {
            return options.execute(&self.server()).await;
        }
        let mut combined = CommandOutput { lines: Vec::new(), damaged: false };
        for (id, hosts) in sinks {
            options.id = Some(id);
            let answer = options.execute(&ServerArgs::new(&with_hosts(&self.to, &hosts))).await?;
            combined.lines.extend(answer.lines);
            combined.damaged |= answer.damaged;
        }
        Ok(combined)
    }

    /// Lists the replication links that the server knows. For an outgoing link, it also queries the receiving cluster,
    /// because only that one knows whether replication is running.
    async fn status(&self, ids: &[String]) -> Result<CommandOutput> {
        let columns = "replica, task, source, sink, db_name AS database, status, note, mode";
        let query = |ids: &[String]| {
            format!("SELECT {columns} FROM information_schema.ins_replicas WHERE {}", in_condition("replica", ids))
        };
        let mut answer = self.run(&query(ids)).await?;
        for (id, hosts) in self.remote_sinks(ids).await? {
            match self.forward(&hosts, &query(&[id])).await {
                Ok(sink_answer) => {
                    answer.lines.extend([format!("At the sink {hosts}:")].into_iter().chain(sink_answer.lines))
                }
                Err(error) => answer.lines.push(format!("Could not query the sink {hosts}: {error}")),
            }
        }
        Ok(answer)
    }
}

/// Replaces the hosts in a server address. A URL keeps its user, password and options.
fn with_hosts(server: &str, hosts: &str) -> String {
    let Some((scheme, rest)) = server.split_once("://") else { return hosts.to_owned() };
    let (login, rest) = rest.split_at(rest.find('@').map_or(0, |at| at + 1));
    format!("{scheme}://{login}{hosts}{}", &rest[rest.find(['/', '?']).unwrap_or(rest.len())..])
}

/// Returns the quoted name of a replica, or `ALL`.
fn name_or_all(id: Option<&String>) -> String {
    id.map_or_else(|| "ALL".to_owned(), |id| double_quote(id))
}

/// Returns the clause ` DATABASE a, b`, or an empty string if there are no names.
fn database_clause(names: &[String]) -> String {
    if names.is_empty() { String::new() } else { format!(" {}", super::scope_clause(names)) }
}

/// Returns the SQL condition that `column` is one of `values`, or `true` if there are none.
fn in_condition(column: &str, values: &[String]) -> String {
    let values: Vec<String> = values.iter().map(|value| quote_literal(value)).collect();
    if values.is_empty() { "true".to_owned() } else { format!("{column} IN ({})", values.join(", ")) }
}

impl StartArgs {
    fn statement(&self) -> Result<String> {
        let id = self.id.as_deref().map(double_quote);
        let databases = database_clause(&self.database);
        let mut options = self.options.to_sql();
        let id = id.unwrap_or_default();
        Ok(match &self.from {
            Some(from) => {
                options.push(format!(
                    "SINK = {}",
                    quote_literal(&client::format_hosts(&client::parse_config(&self.sink.to)?))
                ));
                options.extend(self.both.then(|| format!("REVERSE = {}", quote_literal(&self.sink.to))));
                format!("CREATE REPLICA {id} FROM {}{databases} WITH ({})", quote_literal(from), options.join(", "))
            }
            None if options.is_empty() => format!("ALTER REPLICA {id} ADD{databases}"),
            None => format!("ALTER REPLICA {id} SET ({}); ALTER REPLICA {id} ADD{databases}", options.join(", ")),
        })
    }
}

impl LinkSelection {
    async fn alter(&self, action: &str) -> Result<CommandOutput> {
        let databases = database_clause(&self.database);
        self.sink
            .run_at_owner(self.id.as_ref(), |id| format!("ALTER REPLICA {} {action}{databases}", name_or_all(id)))
            .await
    }
}

impl ReplicaSubcommand {
    /// Runs a `marigraph replica` subcommand, and returns its output.
    pub(crate) async fn execute(self) -> Result<CommandOutput> {
        match self {
            Self::Start(start) if start.from.is_some() => start.sink.run(&start.statement()?).await,
            Self::Start(start) => {
                let statement = start.statement()?;
                start.sink.run_at_owner(start.id.as_ref(), |_| statement.clone()).await
            }
            Self::Status { id, sink } => sink.status(&id).await,
            Self::Stop { tasks, no_new_databases } => {
                tasks
                    .alter(if no_new_databases && tasks.database.is_empty() { "STOP ALL DATABASES" } else { "STOP" })
                    .await
            }
            Self::Restart(tasks) => tasks.alter("RESTART").await,
            Self::Update { id, from, options, no_users, sink } => {
                let source = from.map(|from| format!("SOURCE = {}", quote_literal(&from)));
                let options: Vec<String> = source
                    .into_iter()
                    .chain(options.to_sql())
                    .chain(no_users.then(|| "USERS = false".to_owned()))
                    .collect();
                if options.is_empty() {
                    return Err(model::error!(InvalidParameterValue, "no replica option to update was specified")
                        .with_hint("Run marigraph replica update --help to list the options"));
                }
                sink.run_at_owner(Some(&id), |_| {
                    format!("ALTER REPLICA {} SET ({})", double_quote(&id), options.join(", "))
                })
                .await
            }
            Self::Diff(LinkSelection { id, database, sink }) => {
                let columns =
                    "replica, db_name AS database, source, sink, vgroup_id, \"current\", latest, diff, lag_seconds";
                let database = in_condition("db_name", &database);
                let query = |id: Option<&String>| {
                    let id = in_condition("replica", id.map(std::slice::from_ref).unwrap_or_default());
                    format!("SELECT {columns} FROM information_schema.ins_replica_vgroups WHERE {id} AND {database}")
                };
                sink.run_at_owner(id.as_ref(), query).await
            }
            Self::Verify { verify, sink } => sink.verify(verify).await,
            Self::Remove { id, force, sink } => {
                sink.run_at_owner(id.as_ref(), |id| {
                    format!("DROP REPLICA {}{}", name_or_all(id), if force { " FORCE" } else { "" })
                })
                .await
            }
            Self::Takeover { database, force, sink } => {
                sink.run(&format!("TAKE OVER{}{}", database_clause(&database), if force { " FORCE" } else { "" })).await
            }
        }
    }
}
