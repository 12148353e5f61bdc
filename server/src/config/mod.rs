//! The server's settings. Each is declared once, in [`settings`], with its default, its description and its type.
//!
//! Values are applied in layers: defaults, then a file (TOML, or TDengine's [`taos`] format), then `MARIGRAPH_*`
//! variables, then flags. Unknown settings are never silently ignored, and all problems are reported together, each
//! with its origin. Start reading at [`load`].

mod root_password;
mod taos;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster::Settings;
use model::removed_settings;

use crate::size::Size;

/// The prefix of environment variables that are settings.
const ENV_PREFIX: &str = "MARIGRAPH_";
/// The environment variable with the path of the configuration file. Unlike most `MARIGRAPH_*` variables, it does not
/// override a setting.
const CONFIG_VARIABLE: &str = "MARIGRAPH_CONFIG";
/// The environment variable with the URL of the server that commands such as `marigraph backup` connect to. Unlike most
/// `MARIGRAPH_*` variables, it does not override a setting.
pub(crate) const URL_VARIABLE: &str = "MARIGRAPH_URL";

/// The settings that are 0 or 1. They also take words such as `off` and `true`.
const SWITCHES: [&str; 8] = [
    "audit_required",
    "balance",
    "console",
    "http_plain_logins",
    "may_found",
    "metrics_login",
    "promotion_fences",
    "recover_without_kafka",
];

/// A type that a setting can have.
trait Kind: Sized {
    /// Parses a value as it is written on the command line.
    fn parse(text: &str) -> Result<Self, String>;
    /// Formats the value as TOML.
    fn to_toml(&self) -> String;
}

macro_rules! numbers {
    ($($number:ty)+) => { $(
        impl Kind for $number {
            fn parse(text: &str) -> Result<Self, String> {
                let digits = text.trim().replace('_', "");
                digits.parse().map_err(|_| format!("{text:?} is not a number from {} to {}", Self::MIN, Self::MAX))
            }

            fn to_toml(&self) -> String {
                self.to_string()
            }
        }
    )+ };
}
numbers!(u32 u64 usize);

impl Kind for String {
    fn parse(text: &str) -> Result<Self, String> {
        Ok(text.to_owned())
    }

    fn to_toml(&self) -> String {
        toml::Value::String(self.clone()).to_string()
    }
}

impl Kind for PathBuf {
    fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() { Err("a path must not be empty".to_owned()) } else { Ok(Self::from(text)) }
    }

    fn to_toml(&self) -> String {
        toml::Value::String(self.display().to_string()).to_string()
    }
}

impl Kind for Size {
    fn parse(text: &str) -> Result<Self, String> {
        Self::parse(text)
    }

    fn to_toml(&self) -> String {
        Self::to_toml(*self)
    }
}

impl Kind for SocketAddr {
    fn parse(text: &str) -> Result<Self, String> {
        text.parse().map_err(|_| format!("{text:?} is not an address with a port, such as 127.0.0.1:5433"))
    }

    fn to_toml(&self) -> String {
        format!("\"{self}\"")
    }
}

/// The name, the description and the accessors of one setting, for [`load`] and [`Config::to_toml`].
struct Definition {
    key: &'static str,
    comment: &'static [&'static str],
    set: fn(&mut Config, &str) -> Result<(), String>,
    show: fn(&Config) -> String,
}

macro_rules! settings {
    ($($(#[doc = $comment:literal])+ $key:ident: $kind:ty = $default:expr;)+) => {
        /// The values of all settings of a server.
        #[derive(Clone, Debug, PartialEq)]
        pub(crate) struct Config {
            $($(#[doc = $comment])+ pub(crate) $key: $kind,)+
        }

        impl Default for Config {
            fn default() -> Self {
                Self { $($key: $default,)+ }
            }
        }

        const DEFINITIONS: &[Definition] = &[$(Definition {
            key: stringify!($key),
            comment: &[$($comment),+],
            set: |config, text| {
                config.$key = <$kind as Kind>::parse(text)?;
                Ok(())
            },
            show: |config| config.$key.to_toml(),
        },)+];
    };
}

fn loopback_address(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

settings! {
    /// The directory in which the server stores all its data. Only one process can use it at a time.
    data_dir: PathBuf = Settings::default().data_dir;
    /// The address to listen on for PostgreSQL clients. Users without a password can connect only from loopback.
    pg_listen: SocketAddr = loopback_address(5433);
    /// The address to listen on for other dnodes. It must be a loopback address unless rpc_tls_dir and join_token are
    /// set.
    rpc_listen: SocketAddr = loopback_address(6030);
    /// The directory with ca.crt, tls.crt and tls.key for mutual TLS between dnodes, as `marigraph cert` creates it. A
    /// peer without a certificate from a CA in ca.crt is refused. Set it on all dnodes of a cluster or on none.
    /// Replaced files are reloaded without a restart.
    rpc_tls_dir: String = String::new();
    /// The TLS certificate file for PostgreSQL clients (PEM, including intermediate certificates). If it is empty, a
    /// server whose pg_listen is not a loopback address uses a self-signed certificate.
    pg_tls_cert: String = String::new();
    /// The private key file for pg_tls_cert.
    pg_tls_key: String = String::new();
    /// Whether clients must use TLS. "offered" also accepts unencrypted connections, and "required" refuses them.
    pg_tls: String = "offered".to_owned();
    /// The file whose first line becomes the password of root in a new cluster. An existing cluster ignores it.
    root_password_file: String = String::new();
    /// The minimum number of characters in a password that a user other than a superuser chooses.
    password_length_min: usize = 8;
    /// The file with the passwords for replication sources, in the format of .pgpass and with mode 0600 or 0440. It is
    /// read for each connection. If it is set, PGPASSWORD is ignored.
    replica_passfile: String = String::new();
    /// The address to listen on for HTTP: the console, REST, line protocol, Prometheus, OTLP, /health and /metrics.
    http_listen: SocketAddr = loopback_address(6041);
    /// The TLS certificate file for HTTP (PEM). With it, http_listen accepts both HTTPS and HTTP.
    http_tls_cert: String = String::new();
    /// The private key file for http_tls_cert.
    http_tls_key: String = String::new();
    /// With 1, other machines may log in over HTTP without TLS, which exposes their passwords to the network.
    http_plain_logins: u32 = 0;
    /// The maximum number of HTTP requests with a login that are in progress. Further ones get the status 503.
    http_requests_max: usize = 256;
    /// With 1, /metrics requires the login of a member of pg_monitor. With 0, other machines need it only to see the
    /// names of databases.
    metrics_login: u32 = 0;
    /// With 1, http_listen serves the web console. With 0, it does not.
    console: u32 = 1;
    /// The number of milliseconds from which a statement goes to the log and to perf_slow_queries. 0 disables both.
    slow_ms: u64 = 1000;
    /// The filter for log messages on stderr: a level, or a list of target=level as in RUST_LOG. The default limits
    /// openraft to errors, because it logs every message to an unreachable peer. The server reports such a peer once.
    log: String = "warn,openraft=error,h2=error".to_owned();
    /// The format of log messages: "text", or "json" for one object on each line.
    log_format: String = "text".to_owned();
    /// The contents of the audit log in data_dir/audit. "ddl" records logins, denied statements, DDL and
    /// administration. "write" adds changes of rows, "all" adds all other statements, and "off" records nothing.
    audit: String = "ddl".to_owned();
    /// With 1, a statement that the audit log records runs only after its record is on disk, and fails with 58030 if
    /// the record cannot be written. With 0, the statement runs and the loss is counted.
    audit_required: u32 = 0;
    /// The maximum number of client connections. Further clients are refused with 53300. Superusers get three extra
    /// connections, unless all connections belong to superusers.
    pg_connections_max: usize = 1000;
    /// The number of connections beyond pg_connections_max that are kept for small users, so that one pool cannot lock
    /// the others out. For example, 200 admits up to 200 more connections from users who have fewer than 50.
    pg_connections_reserve: usize = 0;
    /// The graceful shutdown timeout: how many milliseconds running statements and open transactions get to finish.
    drain_ms: u64 = 3_000;
    /// The number of milliseconds, at most 4000, for which a server still accepts clients after a stop signal. Its
    /// /health already fails, so that a load balancer can take it out first.
    stop_delay_ms: u64 = 0;
    /// The memory budget of the process, as a size (4GiB, 512MiB) or a percentage of the machine's or container's
    /// memory (50%). After 64 MiB are set aside, memtables, caches, queries and uncommitted writes each get a share.
    memory: Size = Size::Percent(50);
    /// The memory limit for all running queries together. Above it, sorts and aggregates spill to disk, and other
    /// operations fail with 53200 (out of memory). "auto" is 30% of the memory beyond 64 MiB.
    query_memory_bytes: Size = Size::Auto;
    /// The disk space limit for temporary files in data_dir/temp, as a size or a percentage of the space that is free
    /// at startup. "auto" is 50%.
    temp_bytes: Size = Size::Auto;
    /// The number of parallel tasks of one query. Beyond 2, a query gets at most one for each 32 MiB that it may use.
    query_partitions: usize = std::thread::available_parallelism().map_or(2, usize::from);
    /// The number of rows that a query processes at a time, up to 8192. 0 derives it from query_memory_bytes.
    query_batch_rows: usize = 0;
    /// A folder with compiled time zone rules and their tzdata.zi, such as /usr/share/zoneinfo. It is read at startup.
    /// Empty means the built-in rules.
    tzdata_dir: String = String::new();
    /// The host:port at which other dnodes reach this one (its advertised address). Empty means rpc_listen. It is
    /// stored in the catalog when the dnode creates or joins its cluster.
    endpoint: String = String::new();
    /// The host:port of any dnode of the cluster to join. It is used only with an empty data directory. Empty creates a
    /// new cluster.
    first_ep: String = Settings::default().first_ep;
    /// With 0, a dnode with an empty data directory refuses to create a new cluster, for example after losing its volume.
    may_found: u32 = 1;
    /// The host:port of an arbitrator (`marigraph arbitrator`), which provides the tie-breaking quorum vote for vgroups
    /// with an even number of replicas. If empty, a dnode that does not host the vgroup votes instead.
    arbitrator: String = Settings::default().arbitrator;
    /// The availability zone (failure domain) of this dnode, such as a rack, a room or a site. The replicas of a vgroup
    /// are placed in different zones if there are enough. Empty means no zone.
    zone: String = Settings::default().zone;
    /// A shared secret that a dnode needs to join the cluster. Without it or rpc_tls_dir, only processes of the same
    /// operating-system user can connect to rpc_listen.
    join_token: String = Settings::default().join_token;
    /// The number of metadata replicas (mnodes) that the cluster grows to as dnodes join: 1 or 3. The value 2 is
    /// treated as 3. The second mnode does not vote in the quorum until there is a third.
    num_of_mnodes: u32 = Settings::default().num_of_mnodes;
    /// Automatic rebalancing. With 1, vgroups move when a dnode joins or stores much more than another. With 0, only
    /// BALANCE VGROUP rebalances.
    balance: u32 = 1;
    /// The difference in stored bytes between two dnodes above which a vgroup is automatically moved from one to the
    /// other.
    balance_bytes: u64 = Settings::default().balance_bytes;
    /// The number of seconds after which an unreachable dnode is dropped automatically, provided that other dnodes have
    /// all its data. The value on the mnode leader applies.
    offline_threshold: u64 = Settings::default().offline_threshold_s;
    /// The number of seconds for which the system clock must run without a jump, after startup or a clock change,
    /// before retention (KEEP) deletes rows based on it.
    clock_proven: u64 = Settings::default().clock_proven_s;
    /// The rate limit for sending one snapshot to another dnode, in bytes per second. 0 means no limit.
    move_bytes_per_second: u64 = Settings::default().move_bytes_per_second;
    /// The directory that must contain all backups with `file://` URLs. All dnodes must share the same directory. Empty
    /// disables such URLs.
    backup_dir: String = String::new();
    /// The object stores, separated by commas, at or below which members of the role `marigraph_backup` may make and
    /// list backups.
    backup_urls: String = String::new();
    /// The rate limit at which a dnode reads data for a backup, in bytes per second. 0 means no limit.
    backup_bytes_per_second: u64 = Settings::default().backup_bytes_per_second;
    /// The file with the encryption key for backups and WAL archives: 32 bytes, or 64 hexadecimal digits. It must be
    /// the same on all dnodes.
    backup_key_file: String = String::new();
    /// The age in seconds of a database's newest backup above which an alert is raised. 0 disables the alert.
    backup_age_max: u64 = Settings::default().backup_age_max_s;
    /// The disk space for cached pages of cold storage, at least 4 MiB. "auto" is 10% of the disk.
    cold_cache_bytes: Size = Size::Auto;
    /// The seconds for which objects in cold storage are kept after the last replica has stopped using them.
    cold_delete_delay: u32 = Settings::default().cold_delete_delay_s;
    /// Set this to any new text before you start a server on a disk snapshot of another. The server then knows that it
    /// is a copy, and keeps the original from deleting the objects in cold storage that it still needs.
    cold_copy_label: String = String::new();
    /// 1 lets `recover_from` proceed without the remote WAL's Kafka topic, and gives up the writes that only it had.
    recover_without_kafka: u32 = 0;
    /// The maximum bytes of WAL that a dnode retains for an unreachable WAL archive, or for an absent replica. Above
    /// the limit the archive gets a gap, which point-in-time recovery cannot cover, and the replica a full copy.
    archive_log_bytes: u64 = Settings::default().archive_log_bytes;
    /// The maximum number of deletes and drops that a vgroup keeps for replication to another cluster. Above the
    /// limit, a replication link that makes no progress for a minute is abandoned.
    replica_deletes_max: u64 = Settings::default().replica_deletes_max;
    /// The number of seconds of writes after which a remote WAL gets a new base backup. `recover_from` replays the log
    /// written since the last one, so this affects the recovery time.
    remote_base_interval: u64 = Settings::default().remote_base_s;
    /// 1 if PROMOTE STANDBY on this server makes the old primary stop serving. Use 0 to rehearse a promotion.
    promotion_fences: u32 = 1;
    /// The URL of the object storage from whose remote WAL this server recovers, taking over from the previous owner.
    /// It is used only with an empty data directory.
    recover_from: String = String::new();
    /// The maximum number of vnodes that this dnode may host. It is lowered to a sixteenth of the open file limit. With
    /// 0 it only votes, like an arbitrator.
    support_vnodes: u32 = Settings::default().support_vnodes;
    /// The interval between the Raft heartbeats of a leader, in milliseconds. A leader whose process has crashed is
    /// replaced after two intervals.
    heartbeat_ms: u64 = Settings::default().heartbeat_ms;
    /// The minimum election timeout in milliseconds: how long a replica waits to start an election after the lease of
    /// an unreachable leader has expired. It affects the failover time.
    election_min_ms: u64 = Settings::default().election_min_ms;
    /// The maximum election timeout in milliseconds, which is also the length of the leader's lease. It affects the
    /// failover time.
    election_max_ms: u64 = Settings::default().election_max_ms;
    /// The number of rows in a vnode's memtable that triggers a flush to disk.
    flush_rows: u64 = Settings::default().flush_rows;
    /// The number of milliseconds after which a non-empty memtable is flushed to disk.
    flush_interval_ms: u64 = Settings::default().flush_interval_ms;
    /// The memory limit for all memtables together. When it is reached, the largest memtable is flushed and writes
    /// stall (backpressure). "auto" is 25% of the memory beyond 64 MiB.
    memtable_bytes: Size = Size::Auto;
    /// The size of the block cache that all vnodes share. "auto" is 15% of the memory beyond 64 MiB.
    cache_bytes: Size = Size::Auto;
    /// The memory for child tables, which is taken from memtable_bytes and cache_bytes as they grow. If it is set, new
    /// tables are refused when they need three quarters of it, at about 56 bytes each. "auto" is 20% of the memory
    /// beyond 64 MiB, but refuses new tables only when they need a quarter of the machine's memory.
    series_bytes: Size = Size::Auto;
    /// The number of threads that flush memtables.
    worker_threads: usize = Settings::default().worker_threads;
    /// The number of low-priority compaction threads. It limits the concurrent compactions, including those of COMPACT
    /// DATABASE.
    merge_threads: usize = Settings::default().merge_threads;
    /// The rate limit for compaction reads during ingestion, in bytes per second. The effective limit is lower during
    /// flushes, and higher when the server is idle or compaction falls behind. 0 means no limit.
    merge_bytes_per_second: u64 = Settings::default().merge_bytes_per_second;
    /// The number of milliseconds that a statement waits for a leader, for example during a failover, before it fails
    /// with 57P03. The client can then retry.
    leader_wait_ms: u64 = Settings::default().leader_wait_ms;
    /// The number of milliseconds that one write or sync of the WAL may take. After that, the dnode fails /health, and
    /// leaves its leaders and clients to the other dnodes until the disk responds. 0 turns this check off.
    disk_stall_ms: u64 = Settings::default().disk_stall_ms;
    /// The interval between two rounds of background maintenance, in milliseconds.
    background_ms: u64 = Settings::default().background_ms;
}

/// Returns the name, the default and the description of each setting, for the manual.
#[cfg(test)]
pub(crate) fn setting_descriptions() -> impl Iterator<Item = (&'static str, String, String)> {
    let defaults = Config::default();
    DEFINITIONS.iter().map(move |definition| {
        let of_the_machine = ["query_partitions", "worker_threads", "merge_threads"].contains(&definition.key);
        let default = if of_the_machine {
            "depends on the CPU count".to_owned()
        } else {
            format!("`{}`", (definition.show)(&defaults))
        };
        (definition.key, default, definition.comment.concat())
    })
}

impl Config {
    /// Returns the settings that TDengine also has, under TDengine's names. None of them is secret.
    pub(crate) fn variables(&self) -> sql_context::catalogs::Variables {
        Arc::new([
            ("arbitrator", self.arbitrator.clone()),
            ("balance", self.balance.to_string()),
            ("firstEp", self.first_ep.clone()),
            ("maxShellConns", self.pg_connections_max.to_string()),
            ("numOfMnodes", self.num_of_mnodes.to_string()),
            ("offlineThreshold", self.offline_threshold.to_string()),
            ("supportVnodes", self.support_vnodes.to_string()),
        ])
    }

    /// Returns the URLs in `backup_urls`. If they cover `backup_dir`, adds the empty URL, which stands for it.
    pub(crate) fn backup_role_urls(&self) -> Vec<String> {
        let urls = self.backup_urls.split(',').map(|url| url.trim().trim_end_matches('/'));
        let urls = urls.filter(|url| !url.is_empty());
        let mut folders = urls.clone().filter_map(|url| url.strip_prefix("file://"));
        let covers_default = folders.any(|folder| Path::new(&self.backup_dir).starts_with(folder));
        urls.chain(covers_default.then_some("")).map(str::to_owned).collect()
    }

    /// Formats the configuration as a commented TOML file that [`load`] can read back.
    pub(crate) fn to_toml(&self) -> String {
        let mut text = String::from(
            "# The effective configuration. Precedence: defaults < file < MARIGRAPH_* variables < flags.\n",
        );
        for definition in DEFINITIONS {
            text.push('\n');
            for line in definition.comment {
                let _ = writeln!(text, "#{line}");
            }
            let _ = writeln!(text, "{} = {}", definition.key, (definition.show)(self));
        }
        text
    }

    /// Validates the ranges of settings and their consistency with each other, and appends each violation to
    /// `problems`.
    fn validate(&self, problems: &mut Vec<String>) {
        let mut require = |holds: bool, text: &str| {
            if !holds {
                problems.push(text.to_owned());
            }
        };

        let is_rpc_secured = !self.rpc_tls_dir.is_empty() && !self.join_token.is_empty();
        require(
            self.rpc_listen.ip().is_loopback() || is_rpc_secured,
            "rpc_listen must be a loopback address unless rpc_tls_dir (`marigraph cert --help`) and join_token are set",
        );
        require(
            !self.rpc_listen.ip().is_unspecified() || !self.endpoint.is_empty(),
            "endpoint must be set to the address at which other dnodes reach this one, because rpc_listen is \
                 a wildcard address",
        );
        require(
            self.pg_tls_cert.is_empty() == self.pg_tls_key.is_empty(),
            "pg_tls_cert and pg_tls_key must be set together",
        );
        require(matches!(self.pg_tls.as_str(), "offered" | "required"), "pg_tls must be offered or required");
        require(
            self.pg_tls != "required" || !self.pg_tls_cert.is_empty(),
            "pg_tls_cert must be set when pg_tls = \"required\"",
        );

        require(matches!(self.num_of_mnodes, 1..=3), "num_of_mnodes must be 1, 2 or 3");
        require(crate::audit::AuditLevel::parse(&self.audit).is_some(), "audit must be off, ddl, write or all");
        require(self.audit_required == 0 || self.audit != "off", "audit must not be off when audit_required = 1");
        for switch in DEFINITIONS.iter().filter(|definition| SWITCHES.contains(&definition.key)) {
            require(!matches!((switch.show)(self).parse(), Ok(2_u32..)), &format!("{} must be 0 or 1", switch.key));
        }

        require(
            self.http_tls_cert.is_empty() == self.http_tls_key.is_empty(),
            "http_tls_cert and http_tls_key must be set together",
        );
        require(self.http_requests_max > 0, "http_requests_max must be at least 1");

        require(self.offline_threshold >= 5, "offline_threshold must be at least 5 seconds");
        require(self.stop_delay_ms <= 4_000, "stop_delay_ms must be at most 4000");
        require(crate::logging::FORMATS.contains(&self.log_format.as_str()), "log_format must be text or json");
        require(self.heartbeat_ms > 0, "heartbeat_ms must be at least 1");
        require(self.election_min_ms > self.heartbeat_ms, "election_min_ms must be greater than heartbeat_ms");
        require(self.election_max_ms > self.election_min_ms, "election_max_ms must be greater than election_min_ms");
        require(self.pg_connections_max > 0, "pg_connections_max must be at least 1");
        let backups = Path::new(&self.backup_dir);
        require(self.backup_dir.is_empty() || backups.is_absolute(), "backup_dir must be an absolute path");
        require(self.worker_threads > 0, "worker_threads must be at least 1");
        require(self.merge_threads > 0, "merge_threads must be at least 1");
        require(self.query_partitions > 0, "query_partitions must be at least 1");
        require(self.query_batch_rows <= 8192, "query_batch_rows must be at most 8192");
        require(self.flush_rows > 0, "flush_rows must be at least 1");

        self.check_budget(problems);
        if let Err(fault) = self.log.parse::<tracing_subscriber::EnvFilter>() {
            problems.push(format!("log: {fault}"));
        }
    }
}

/// The sources of configuration values that override the defaults.
#[derive(Debug, Default)]
pub(crate) struct ConfigLayers {
    /// The configuration file, if one was specified.
    pub(crate) file: Option<PathBuf>,
    /// All environment variables of the process.
    pub(crate) environment: BTreeMap<String, String>,
    /// The settings from the command line, as (flag, setting name, value). The flag, such as `--data-dir`, is quoted in
    /// error messages.
    pub(crate) flags: Vec<(String, String, String)>,
}

impl ConfigLayers {
    /// Returns the configuration file that a flag or the environment names.
    pub(crate) fn find_file(&self) -> Option<PathBuf> {
        self.file.clone().or_else(|| self.environment.get(CONFIG_VARIABLE).map(PathBuf::from))
    }
}

/// Returns the effective configuration, and warnings about ignored input.
///
/// # Errors
///
/// All problems of all layers, each with its origin.
pub(crate) fn load(layers: &ConfigLayers) -> Result<(Config, Vec<String>), Vec<String>> {
    let mut config = Config::default();
    let mut problems = Vec::new();
    let mut warnings = Vec::new();

    let mut set = |origin: &str, key: &str, text: &str, problems: &mut Vec<String>| {
        let key = canonical_key(key);
        let switch =
            SWITCHES.contains(&&*key).then(|| syntax::scalar::InputRules::CAST.parse_bool(text).ok()).flatten();
        let text = switch.map_or(text, |is_on| if is_on { "1" } else { "0" });
        match find_definition(&key) {
            Some(definition) => {
                if let Err(fault) = (definition.set)(&mut config, text) {
                    problems.push(format!("{origin}: {key}: {fault}"));
                }
            }
            None => match removed_settings::accept(&key, text) {
                Ok(true) => {}
                Ok(false) => problems.push(format!("{origin}: unknown setting {key:?}{}", suggest_setting(&key))),
                Err(error) => problems.push(format!("{origin}: {}", error.fields().message)),
            },
        }
    };

    // Each layer overrides the earlier ones: the file, the environment, and then the flags.
    if let Some(path) = layers.find_file() {
        for (key, text) in read_file(&path, &mut problems, &mut warnings) {
            set(&path.display().to_string(), &key, &text, &mut problems);
        }
    }

    let mut links = Vec::new();
    for (name, text) in &layers.environment {
        let Some(key) = name.strip_prefix(ENV_PREFIX).filter(|_| name != CONFIG_VARIABLE && name != URL_VARIABLE)
        else {
            continue;
        };
        if is_service_link(key, text) {
            links.push(name.as_str());
        } else {
            set(&format!("environment variable {name}"), &key.to_ascii_lowercase(), text, &mut problems);
        }
    }
    if !links.is_empty() {
        warnings.push(format!(
            "ignoring environment variables that Kubernetes sets for a service (disable them with \
                 enableServiceLinks: false): {}",
            links.join(", ")
        ));
    }

    for (origin, key, text) in &layers.flags {
        set(origin, key, text, &mut problems);
    }

    config.validate(&mut problems);
    if problems.is_empty() { Ok((config, warnings)) } else { Err(problems) }
}

fn find_definition(key: &str) -> Option<&'static Definition> {
    DEFINITIONS.iter().find(|definition| definition.key == key)
}

/// Returns whether the environment variable `MARIGRAPH_<key>` comes from Kubernetes and is not a setting.
///
/// Kubernetes gives every pod such variables if a service is named `marigraph` or `marigraph-…`. Examples of their keys
/// are `SERVICE_HOST`, `SERVICE_PORT_PG`, `PORT_5433_TCP_ADDR`, and `PORT` with a value of `tcp://…`.
fn is_service_link(key: &str, text: &str) -> bool {
    let is_address = ["tcp://", "udp://", "sctp://"].iter().any(|scheme| text.starts_with(scheme));
    let is_port = |rest: &str| {
        let mut words = rest.split('_');
        let number = words.next().is_some_and(|word| word.parse::<u16>().is_ok());
        number && words.next().is_some_and(|word| matches!(word, "TCP" | "UDP" | "SCTP"))
    };
    let names_service = |word: &str| key == word || key.ends_with(&format!("_{word}"));
    (is_address && names_service("PORT"))
        || names_service("SERVICE_HOST")
        || names_service("SERVICE_PORT")
        || key.contains("SERVICE_PORT_")
        || key.match_indices("PORT_").any(|(at, word)| is_port(&key[at + word.len()..]))
}

/// Returns the canonical name of a setting, which may be given with hyphens or in TDengine's spelling.
fn canonical_key(key: &str) -> String {
    match key {
        "supportVnodes" => "support_vnodes".to_owned(),
        "dataDir" => "data_dir".to_owned(),
        "firstEp" => "first_ep".to_owned(),
        "numOfMnodes" => "num_of_mnodes".to_owned(),
        "offlineThreshold" => "offline_threshold".to_owned(),
        "fqdn" => "endpoint".to_owned(),
        other => other.replace('-', "_"),
    }
}

/// Reads the keys and values of a configuration file. Errors are appended to `problems`, and ignored entries to
/// `warnings`.
fn read_file(path: &Path, problems: &mut Vec<String>, warnings: &mut Vec<String>) -> Vec<(String, String)> {
    let name = path.display();
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(fault) => {
            problems.push(format!("could not read configuration file {name}: {fault}"));
            return Vec::new();
        }
    };
    let table = match text.parse::<toml::Table>() {
        Ok(table) => table,
        Err(_) if path.extension().is_some_and(|extension| extension == "cfg") => {
            let (settings, file_warnings) = taos::read(&text, |key| {
                let key = canonical_key(key);
                find_definition(&key).is_some() || removed_settings::find_value(&key).is_some()
            });
            warnings.extend(file_warnings.into_iter().map(|what| format!("{name}: {what}")));
            return settings;
        }
        Err(fault) => {
            problems.push(format!("{name}: {}", fault.to_string().trim_end()));
            return Vec::new();
        }
    };
    let mut values = Vec::new();
    for (key, value) in table {
        match value {
            toml::Value::String(text) => values.push((key, text)),
            toml::Value::Integer(number) => values.push((key, number.to_string())),
            toml::Value::Boolean(truth) => values.push((key, truth.to_string())),
            _ => problems.push(format!("{name}: {key} must be a string or an integer")),
        }
    }
    values
}

/// Returns the end of an "unknown setting" message, which suggests the most similar setting if one is close.
fn suggest_setting(key: &str) -> String {
    let near = DEFINITIONS.iter().map(|definition| (strsim::levenshtein(key, definition.key), definition.key)).min();
    match near {
        Some((distance, name)) if distance <= 3 => format!(", did you mean {name}?"),
        _ => "; `marigraph config` lists all settings".to_owned(),
    }
}

#[cfg(test)]
mod tests;
