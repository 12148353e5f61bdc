//! Runs the scripts under `cases/`, each on a single server. Some also run in another [`Variant`].
//!
//! `BLESS=1` writes the server's results into the scripts. `SETTINGS="a=1 b=2"` configures the single servers, and
//! `STAGES=1` divides the plans of all scripts into stages.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use libtest_mimic::{Arguments, Failed, Trial};
use sqllogictest::{Runner, default_column_validator, default_normalizer, default_validator};
use sqllogictests::Connection;
use tests::fixtures::cluster::Cluster;
use tests::{Options, Server};
use tokio::runtime::Runtime;

const STAGED_SCRIPTS: [&str; 5] = ["query/grouping", "query/join", "query/over", "query/sets", "window/interval"];

const CHUNKED_SCRIPTS: [&str; 5] =
    ["insert/plain", "insert/plain_update", "insert/returning", "ddl/alter_plain_table", "ddl/transactional_ddl"];

/// Scripts on times and windows, whose time series would give the same answers as plain tables.
const PLAIN_SCRIPTS: [&str; 5] = ["function/series", "function/units", "query/join", "window/fill", "window/interval"];

const SERIES_OPTION: &str = " WITH (kind = 'series')";

/// A way to run a script.
#[derive(Clone, Copy, PartialEq)]
enum Variant {
    /// One server.
    Single,
    /// One server that divides every plan into stages, which it encodes and decodes (`…@stages`).
    Stages,
    /// One server with chunks of four rows in all plain tables (`…@chunks`).
    Chunks,
    /// One server, with plain tables and their `timestamp` without a zone instead of time series (`…@plain`).
    Plain,
    /// Three dnodes (`…@3`).
    ThreeDnodes,
}

/// One run of a script.
struct Case {
    name: String,
    /// The database that is created for this run. Scripts mention it, so all servers have the same name for it.
    database: String,
    script: PathBuf,
    variant: Variant,
}

/// The servers that cases share. They start on first use, because nextest runs this program once to list the cases and
/// once for each.
#[derive(Default)]
struct SharedServers {
    single: OnceLock<Server>,
    cluster: OnceLock<Cluster>,
}

fn main() {
    let arguments = Arguments::from_args();
    let runtime = Arc::new(Runtime::new().expect("a runtime can be made"));
    let servers = Arc::new(SharedServers::default());

    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("cases");
    let cases = find_scripts(&folder).into_iter().flat_map(|script| list_cases(&folder, &script));
    let trials = cases.map(|case| {
        let runtime = Arc::clone(&runtime);
        let servers = Arc::clone(&servers);
        Trial::test(case.name.clone(), move || run_case(&runtime, &servers, &case))
    });
    let conclusion = libtest_mimic::run(&arguments, trials.collect());

    // The exit runs no destructors, so the servers must be stopped first.
    drop(servers);
    conclusion.exit();
}

fn is_blessing() -> bool {
    std::env::var_os("BLESS").is_some()
}

fn find_scripts(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).expect("cases are there") {
        let path = entry.expect("an entry can be read").path();
        if path.is_dir() {
            found.extend(find_scripts(&path));
        } else if path.extension().is_some_and(|extension| extension == "slt") {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Returns the runs of a script that lies under `folder`.
fn list_cases(folder: &Path, script: &Path) -> Vec<Case> {
    let name = script.strip_prefix(folder).expect("it lies there").with_extension("").display().to_string();

    let mut variants = vec![("", Variant::Single)];
    if STAGED_SCRIPTS.contains(&name.as_str()) {
        variants.push(("@stages", Variant::Stages));
    }
    if CHUNKED_SCRIPTS.contains(&name.as_str()) {
        variants.push(("@chunks", Variant::Chunks));
    }
    if PLAIN_SCRIPTS.contains(&name.as_str()) {
        variants.push(("@plain", Variant::Plain));
    }
    if name.starts_with("tdengine/") {
        variants.push(("@3", Variant::ThreeDnodes));
    }
    // Two runs must not rewrite one file at the same time.
    if is_blessing() {
        variants.truncate(1);
    }

    let database = format!("slt_{}", name.replace(['/', '-', '.'], "_"));
    let build_case = |(suffix, variant)| Case {
        name: format!("{name}{suffix}"),
        database: match variant {
            // These share their server with the ordinary run.
            Variant::Stages | Variant::Plain => format!("{database}{}", str::replace(suffix, '@', "_")),
            _ => database.clone(),
        },
        script: script.to_owned(),
        variant,
    };
    variants.into_iter().map(build_case).collect()
}

fn run_case(runtime: &Runtime, servers: &SharedServers, case: &Case) -> Result<(), Failed> {
    let options = Options::default();
    let settings = std::env::var("SETTINGS").unwrap_or_default();
    let start_single = |options: Options| {
        runtime.block_on(Server::start_temporary(&settings.split_whitespace().fold(options, Options::set)))
    };

    let server = match case.variant {
        Variant::Single | Variant::Stages | Variant::Plain => servers.single.get_or_init(|| start_single(options)),
        Variant::Chunks => &start_single(options.env("FAILPOINTS", "chunks.small=return(2)")),
        Variant::ThreeDnodes => {
            let start_cluster = || runtime.block_on(Cluster::start_with(3, |_| options.clone()));
            &servers.cluster.get_or_init(start_cluster).servers[2]
        }
    };
    runtime.block_on(run_in_new_database(server, case))
}

async fn run_in_new_database(server: &Server, case: &Case) -> Result<(), Failed> {
    let database = &case.database;
    let replicas = if case.variant == Variant::ThreeDnodes { 3 } else { 1 };
    let admin = server.connect("postgres").await;

    // The scripts use old dates, so KEEP must be long.
    let create = format!("CREATE DATABASE {database} KEEP 36500 VGROUPS 2 REPLICA {replicas}");
    admin.batch_execute(&create).await.map_err(|error| format!("{error:?}\n{}", server.log()))?;
    let result = run_script(server, case).await;
    if let Some(fallback) = server.log().lines().find(|line| line.contains("a query runs again without stages")) {
        return Err(fallback.into());
    }

    let dropped = admin.batch_execute(&format!("DROP DATABASE IF EXISTS {database}")).await;
    result.and(dropped.map_err(|error| Failed::from(format!("{error:?}"))))
}

async fn run_script(server: &Server, case: &Case) -> Result<(), Failed> {
    let has_stages = case.variant == Variant::Stages || std::env::var_os("STAGES").is_some();
    let mut runner = Runner::new(|| async {
        let client = server.connect(&case.database).await;
        if has_stages {
            client.batch_execute("SET distributed_rows_min = 0").await?;
        }
        Ok(Connection::new(client))
    });
    runner.set_var("DATABASE".to_owned(), case.database.clone());

    let result = if is_blessing() {
        let updating =
            runner.update_test_file(&case.script, " ", default_validator, default_normalizer, default_column_validator);
        updating.await.map_err(|error| error.to_string())
    } else {
        let mut text = std::fs::read_to_string(&case.script).expect("a script can be read");
        if case.variant == Variant::Plain {
            assert!(text.contains(SERIES_OPTION), "the script has no time series");
            text = text.replace(SERIES_OPTION, "");
            runner.with_normalizer(|line| default_normalizer(line).replace("+00", ""));
        }
        let running = runner.run_script_with_name_async(&text, case.script.display().to_string());
        running.await.map_err(|error| error.display(false).to_string())
    };
    runner.shutdown_async().await;
    result.map_err(Failed::from)
}
