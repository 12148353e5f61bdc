//! Runs every script under `cases/` against one server. Those under `cases/tdengine/` also run against three dnodes
//! (`…@3`). `BLESS=1` writes the server's results into the scripts. `SETTINGS="a=1 b=2"` configures the one server.
//! `STAGES=1` divides the plan of every query into stages, which are encoded and decoded even on one server. Some
//! scripts always run that way too (`…@stages`), or with chunks of four rows in all plain tables (`…@chunks`).

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use libtest_mimic::{Arguments, Failed, Trial};
use sqllogictest::{Runner, default_column_validator, default_normalizer, default_validator};
use sqllogictests::Connection;
use tests::fixtures::cluster::start_three_dnodes;
use tests::{Options, Server};

const STAGED_SCRIPTS: [&str; 5] = ["query/grouping", "query/join", "query/over", "query/sets", "window/interval"];

const CHUNKED_SCRIPTS: [&str; 5] =
    ["insert/plain", "insert/plain_update", "insert/returning", "ddl/alter_plain_table", "ddl/transactional_ddl"];

fn main() {
    let arguments = Arguments::from_args();
    let runtime = Arc::new(tokio::runtime::Runtime::new().expect("a runtime can be made"));
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let cases = Path::new(env!("CARGO_MANIFEST_DIR")).join("cases");
    // Servers start on first use, because nextest runs this program once to list the scripts and once for each.
    let (server, cluster) = (Arc::new(OnceLock::new()), Arc::new(OnceLock::new()));
    let mut trials = Vec::new();
    for script in find_scripts(&cases) {
        let name = script.strip_prefix(&cases).expect("it lies there").with_extension("").display().to_string();
        if name.starts_with("tdengine/") && std::env::var_os("BLESS").is_none() {
            let (cluster, runtime, folder) = (cluster.clone(), runtime.clone(), folder.path().to_owned());
            let (script, name) = (script.clone(), name.clone());
            trials.push(Trial::test(format!("{name}@3"), move || {
                let dnodes: &Vec<_> = cluster
                    .get_or_init(|| runtime.block_on(start_three_dnodes(&folder)).into_iter().map(Arc::new).collect());
                runtime.block_on(run_script(&dnodes[2], &script, &name, 3))
            }));
        }
        if CHUNKED_SCRIPTS.contains(&name.as_str()) && std::env::var_os("BLESS").is_none() {
            let (name, script, runtime) = (name.clone(), script.clone(), runtime.clone());
            let (data, options) =
                (folder.path().join(&name), read_options().env("FAILPOINTS", "chunks.small=return(2)"));
            trials.push(Trial::test(format!("{name}@chunks"), move || {
                runtime.block_on(async {
                    run_script(&Arc::new(Server::start(&data, &options).await), &script, &name, 1).await
                })
            }));
        }
        let staged = STAGED_SCRIPTS.contains(&name.as_str()) && std::env::var_os("BLESS").is_none();
        for name in staged.then(|| format!("{name}@stages")).into_iter().chain([name]) {
            let script = script.clone();
            let (server, runtime, data) = (server.clone(), runtime.clone(), folder.path().join("data"));
            trials.push(Trial::test(name.clone(), move || {
                let server = server.get_or_init(|| Arc::new(runtime.block_on(Server::start(&data, &read_options()))));
                runtime.block_on(run_script(server, &script, &name, 1))
            }));
        }
    }
    let conclusion = libtest_mimic::run(&arguments, trials);
    // The exit below runs no destructors: the server must be stopped first.
    drop((server, cluster));
    drop(folder);
    conclusion.exit();
}

fn read_options() -> Options {
    std::env::var("SETTINGS").unwrap_or_default().split_whitespace().fold(Options::default(), Options::set)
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

async fn run_script(server: &Arc<Server>, script: &Path, name: &str, replicas: u8) -> Result<(), Failed> {
    let database = format!("slt_{}", name.replace(['/', '-', '.', '@'], "_"));
    let admin = server.connect("postgres").await;
    // The scripts use old dates, so KEEP must be long.
    let create = format!(
        "DROP DATABASE IF EXISTS {database}; CREATE DATABASE {database} KEEP 36500 VGROUPS 2 REPLICA {replicas}"
    );
    admin.batch_execute(&create).await.map_err(|error| format!("{error:?}\n{}", server.log()))?;
    let (kept, of) = (server.clone(), database.clone());
    let has_stages = name.ends_with("@stages") || std::env::var_os("STAGES").is_some();
    let mut runner = Runner::new(move || {
        let (server, database) = (kept.clone(), of.clone());
        async move {
            let client = server.connect(&database).await;
            if has_stages {
                client.batch_execute("SET distributed_rows_min = 0").await?;
            }
            Ok(Connection::new(client))
        }
    });
    runner.set_var("DATABASE".to_owned(), database.clone());
    let result = if std::env::var_os("BLESS").is_some() {
        let done =
            runner.update_test_file(script, " ", default_validator, default_normalizer, default_column_validator).await;
        done.map_err(|error| Failed::from(error.to_string()))
    } else {
        runner.run_file_async(script).await.map_err(|error| Failed::from(error.display(false).to_string()))
    };
    runner.shutdown_async().await;
    if let Some(fallback) = server.log().lines().find(|line| line.contains("a query runs again without stages")) {
        return Err(fallback.into());
    }
    let dropped = admin.batch_execute(&format!("DROP DATABASE IF EXISTS {database}")).await;
    result.and(dropped.map_err(|error| Failed::from(format!("{error:?}"))))
}
