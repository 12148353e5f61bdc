//! Tests compatibility with released versions. Every later version must open their data directories and return the same
//! results.
//!
//! `tests/data/released/VERSION` holds a directory after a clean shutdown, one after a kill, and `answers.txt` with
//! queries (`-- database: statement`) and psql's output for each. `store.tar.zst`, where present, holds a backup of the
//! databases `a` and `b` (`full`) and the WAL archive of database `b` (`log`). From 5b4dbc1 on, each directory has its
//! cold runs in `…-cold.tar.zst`.

use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use tests::fixtures::statements::run_each;
use tests::{Options, Server, root};

/// Runs a query with the psql options that the recorded results were made with.
fn run_psql(server: &Server, database: &str, question: &str) -> String {
    let output = Command::new("psql")
        .args(["-X", "-A", "-t", "-h", "127.0.0.1", "-U", "root", "-p", &server.port.to_string(), "-d", database])
        .args(["-c", "SET TIME ZONE 'UTC'", "-c", question])
        .output()
        .expect("psql can be run");
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{question}: {said}{}", String::from_utf8_lossy(&output.stderr));
    said
}

/// Runs the queries of the selected databases, and returns every result that differs from the recorded one.
fn find_differences(server: &Server, answers: &str, is_selected: impl Fn(&str) -> bool) -> Vec<String> {
    let questions = answers.split("-- ").filter(|part| !part.is_empty());
    questions
        .filter_map(|part| {
            let (asked, wanted) = part.split_once('\n').expect("an answer follows its question");
            let (database, question) = asked.split_once(": ").expect("a question names its database");
            // The recorded averages of integers are doubles.
            let question = question.replace("avg(voltage)", "avg(voltage::float8)");
            let said = is_selected(database).then(|| run_psql(server, database, &question))?;
            (said != wanted).then(|| format!("{database}: {question}\n{said}instead of\n{wanted}"))
        })
        .collect()
}

/// The folder in which the released directories expect their cold runs.
const COLD_STORE: &str = "/tmp/mg-released-store";

/// Checks the results of a released directory after two starts, because what the first start rewrites must be readable
/// too. `state` is `clean` or `killed`.
async fn check_directory(version: &str, state: &str) {
    let released = root().join("tests/data/released").join(version);
    let archive = &format!("{state}.tar.zst");
    let cold_runs = released.join(format!("{state}-cold.tar.zst"));
    let _lock = cold_runs.exists().then(|| unpack_cold_runs(&cold_runs));
    let options = if cold_runs.exists() {
        Options::default().set(&format!("backup_dir={COLD_STORE}"))
    } else {
        Options::default()
    };

    let answers = std::fs::read_to_string(released.join("answers.txt")).expect("the answers are there");
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    unpack(&released.join(archive), folder.path());
    std::fs::set_permissions(folder.path(), Permissions::from_mode(0o755)).expect("the folder is ours");
    for start in ["first", "second"] {
        let mut server = Server::start(folder.path(), &options).await;
        let differences = find_differences(&server, &answers, |_| true);
        assert!(differences.is_empty(), "{start} start of {version}/{archive}\n{}", differences.join("\n"));
        assert_eq!(list_exposed_files(folder.path()), "", "{start} start of {version}/{archive}");
        assert_eq!(run_psql(&server, "postgres", "SHOW data_directory_mode"), "SET\n0700\n");
        assert!(server.stop().await.success(), "{}", server.log());
    }
}

/// Replaces the contents of [`COLD_STORE`], and keeps other tests away from it until the returned file is closed.
fn unpack_cold_runs(archive: &Path) -> File {
    let lock = File::create(format!("{COLD_STORE}.lock")).expect("the lock file can be made");
    lock.lock().expect("the file can be locked");
    std::fs::remove_dir_all(COLD_STORE).ok();
    std::fs::create_dir(COLD_STORE).expect("the folder can be made");
    unpack(archive, Path::new(COLD_STORE));
    lock
}

pub(crate) fn unpack(archive: &Path, folder: &Path) {
    let status = Command::new("tar").arg("--zstd").arg("-xf").arg(archive).arg("-C").arg(folder).status();
    assert!(status.expect("tar can be run").success(), "{} cannot be unpacked", archive.display());
}

/// Lists the files that other users of the machine may read, write or enter.
fn list_exposed_files(folder: &Path) -> String {
    let output = Command::new("find").arg(folder).args(["-perm", "/077"]).output().expect("find can be run");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[tokio::test]
async fn first_release_directory_opens_after_clean_shutdown() {
    check_directory("c9b4cb0", "clean").await;
}

#[tokio::test]
async fn first_release_directory_opens_after_kill() {
    check_directory("c9b4cb0", "killed").await;
}

#[tokio::test]
async fn second_release_directory_opens_after_clean_shutdown() {
    check_directory("7503629", "clean").await;
}

#[tokio::test]
async fn second_release_directory_opens_after_kill() {
    check_directory("7503629", "killed").await;
}

const ANSWERS: &str = include_str!("../data/released/7503629/answers.txt");

/// Runs `restore` on a new cluster, with `URL` replaced by the URL of the released object store, and compares the
/// results of `databases`.
async fn check_restore(version: &str, restore: &str, answers: &str, databases: &[&str]) {
    let released = root().join("tests/data/released").join(version);
    let store = tempfile::tempdir().expect("a folder");
    let data = tempfile::tempdir().expect("a folder");
    unpack(&released.join("store.tar.zst"), store.path());
    let options = Options::default().set(&format!("backup_dir={}", store.path().display()));
    let server = Server::start(data.path(), &options).await;
    run_psql(&server, "postgres", &restore.replace("URL", &format!("file://{}", store.path().display())));
    let differences = find_differences(&server, answers, |database| databases.contains(&database));
    assert!(differences.is_empty(), "{restore}\n{}", differences.join("\n"));
    if databases.contains(&"f") {
        // The char(n) of an old table has no padding, except through a view.
        assert_eq!(
            run_psql(&server, "f", "UPDATE jobs SET note = note WHERE id = 7 RETURNING code"),
            "SET\nab\nUPDATE 1\n"
        );
        assert_eq!(run_psql(&server, "f", "SELECT code FROM all_jobs WHERE id = 7"), "SET\nab  \n");
    }
    if databases.contains(&"d") {
        // The rows of a hypertable from before chunks stay the same when they move into one.
        let changes = "ALTER TABLE trips SET (tsdb.segmentby = 'car');
            INSERT INTO trips (time, car) SELECT time + i * interval '1 us', car
            FROM (SELECT * FROM trips LIMIT 1) t, generate_series(1, 5000) i";
        let client = server.connect("d").await;
        run_each(&client, changes).await;
        let rows = run_psql(&server, "d", "SELECT * FROM trips ORDER BY 1, 2, 3");
        run_psql(&server, "d", "CLUSTER trips");
        assert!(run_psql(&server, "d", "SELECT * FROM trips ORDER BY 1, 2, 3") == rows);
        assert_eq!(tests::column(&client, "SELECT count(*) FROM trips WHERE _rowid <= 12000").await, ["0"]);
    }
}

#[tokio::test]
async fn second_release_backup_is_restored() {
    // The backup is older than the last writes to `b.r`. This is what the release itself restores from it.
    let answers = ANSWERS.replace("2000500.0000000002\nr2|9|1666|-4165833|\n", "3125625.0000000005\n");
    check_restore("7503629", "RESTORE CLUSTER FROM 'URL/full'", &answers, &["a", "b"]).await;
}

#[tokio::test]
async fn second_release_wal_archive_is_restored() {
    check_restore("7503629", "RESTORE DATABASE b FROM 'URL/log'", ANSWERS, &["b"]).await;
}

#[tokio::test]
async fn released_serial_column_has_a_sequence() {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    unpack(&root().join("tests/data/released/7503629/clean.tar.zst"), folder.path());
    let server = Server::start(folder.path(), &Options::default()).await;
    let client = server.connect("b").await;
    assert_eq!(tests::column(&client, "SELECT nextval('sites_id_seq') > max(id) FROM sites").await, ["t"]);
    let changes = "CREATE SCHEMA s; ALTER TABLE sites SET SCHEMA s; SELECT setval('s.sites_id_seq', 900000)";
    run_each(&client, changes).await;
    assert_eq!(tests::column(&client, "INSERT INTO s.sites DEFAULT VALUES RETURNING id").await, ["900001"]);
}

#[tokio::test]
async fn third_release_directories_open() {
    check_directory("73df31a", "clean").await;
    check_directory("73df31a", "killed").await;
}

#[tokio::test]
async fn third_release_store_is_restored() {
    let answers = include_str!("../data/released/73df31a/answers.txt");
    check_restore("73df31a", "RESTORE DATABASE b FROM 'URL/log'", answers, &["b"]).await;
    let answers = answers.replace("2000500\nr2|9|1666|-4165833|\n", "3125625\n");
    check_restore("73df31a", "RESTORE CLUSTER FROM 'URL/full'", &answers, &["a", "b"]).await;
}

#[tokio::test]
async fn fourth_release_store_is_restored() {
    let answers = include_str!("../data/released/5b4dbc1/answers.txt");
    let restore =
        "RESTORE DATABASE a FROM 'URL/full'; RESTORE DATABASE b FROM 'URL/log'; RESTORE DATABASE d FROM 'URL/cold'";
    check_restore("5b4dbc1", restore, answers, &["a", "b", "d"]).await;
}

#[tokio::test]
async fn fifth_release_store_is_restored() {
    let answers = include_str!("../data/released/16a5fed/answers.txt");
    let restore = "RESTORE DATABASE a FROM 'URL/full'; RESTORE DATABASE b FROM 'URL/log';
        RESTORE DATABASE e FROM 'URL/cold'";
    check_restore("16a5fed", restore, answers, &["a", "b", "e"]).await;
}

#[tokio::test]
async fn sixth_release_store_is_restored() {
    let answers = include_str!("../data/released/a13666be/answers.txt");
    let restore = "RESTORE DATABASE a FROM 'URL/full'; RESTORE DATABASE b FROM 'URL/log';
        RESTORE DATABASE e FROM 'URL/cold'; RESTORE DATABASE f FROM 'URL/full'; RESTORE DATABASE g FROM 'URL/full'";
    check_restore("a13666be", restore, answers, &["a", "b", "e", "f", "g"]).await;
}

#[tokio::test]
async fn directories_with_cold_runs_open() {
    for version in ["5b4dbc1", "16a5fed", "a13666be"] {
        check_directory(version, "clean").await;
        check_directory(version, "killed").await;
    }
}
