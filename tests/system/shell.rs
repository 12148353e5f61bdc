//! Tests `marigraph sql` with arguments, files, pipes and a terminal.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use tempfile::{TempDir, tempdir};
use tests::fixtures::import::{assert_contains, generate_lines};
use tests::{Options, Server, binary, wait_for_statement};

use crate::command_fixture::RunningCommand;

const SLEEP: &str = "SELECT pg_sleep(3600)";
const ENDLESS: &str = "SELECT repeat('x', 500) FROM generate_series(1, 1000000000000)";

/// A server with the table `t`, and a directory that is the shell's home and working directory.
struct ShellFixture {
    server: Server,
    folder: TempDir,
}

impl ShellFixture {
    async fn start() -> Self {
        Self::start_in(tempdir().unwrap(), &Options::default()).await
    }

    async fn start_in(folder: TempDir, options: &Options) -> Self {
        let fixture = Self { server: Server::start(&folder.path().join("data"), options).await, folder };
        fixture.run(&[], "CREATE TABLE t (n int, s text)", 0).await;
        fixture
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(binary());
        command.arg("sql").args(args).current_dir(&self.folder).env_clear().env("HOME", self.folder.path());
        command.env("MARIGRAPH_URL", format!("127.0.0.1:{}", self.server.port));
        command
    }

    fn spawn(&self, args: &[&str]) -> RunningCommand {
        RunningCommand::spawn(&mut self.command(args))
    }

    async fn run(&self, args: &[&str], input: impl AsRef<[u8]>, code: i32) -> String {
        self.spawn(args).finish(input, code).await
    }

    async fn rows(&self, script: impl AsRef<[u8]>) -> String {
        self.run(&["--csv", "-t"], script, 0).await
    }

    async fn wait_until_running(&self, statement: &str) {
        wait_for_statement(&self.server.connect("postgres").await, statement, 1).await;
    }

    async fn open_terminal(&self, args: &[&str]) -> RunningCommand {
        let mut terminal = RunningCommand::spawn_on_terminal(&mut self.command(args));
        terminal.expect("postgres=> ").await;
        terminal
    }
}

/// Types keys that end a line, and waits for some output and then for the prompt.
async fn type_keys(terminal: &mut RunningCommand, keys: &str, output: &str, prompt: &str) {
    terminal.send(keys);
    // The editor may redraw its prompt until it turns bracketed paste off.
    for text in ["\x1b[?2004l", output, prompt] {
        terminal.expect(text).await;
    }
}

#[tokio::test]
async fn results_are_aligned_or_csv() {
    let shell = ShellFixture::start().await;
    let insert = r#"INSERT INTO t VALUES (1, NULL), (2, ''), (3, E'日本\n"a",'), (400, E'\x1b\t\r')"#;
    assert_eq!(shell.run(&["-c", insert], "", 0).await, "INSERT 0 4\n");
    let query = "SELECT s, n FROM t ORDER BY n";
    let expected = [
        "     s      |  n  ",
        "------------+-----",
        " ?          |   1",
        "            |   2",
        " 日本      +|   3",
        " \"a\",       | ",
        " \\x1B    \\r | 400",
        "(4 rows)\n\n",
    ];
    assert_eq!(shell.run(&["--null", "?"], query, 0).await, expected.join("\n"));
    assert_eq!(shell.run(&["--csv"], query, 0).await, "s,n\n,1\n\"\",2\n\"日本\n\"\"a\"\",\",3\n\"\x1b\t\r\",400\n");
    assert_eq!(shell.run(&["-t"], "DELETE FROM t WHERE n = 1 RETURNING n", 0).await, " 1\nDELETE 1\n");
    assert_eq!(shell.run(&["-q"], "DELETE FROM t; SELECT n FROM t", 0).await, " n \n---\n(0 rows)\n\n");
    assert_eq!(shell.rows("BEGIN; DECLARE c BINARY CURSOR FOR SELECT 1::int; FETCH c; END").await, "\\x00000001\n");
    assert_contains(&shell.run(&["--timing"], query, 0).await, "Time: ");
}

#[tokio::test]
async fn scripts_run_in_order_and_stop_at_the_line_of_an_error() {
    let shell = ShellFixture::start().await;
    let script = "DROP TABLE IF EXISTS u;\nSELECT 2; /* a\n*/ SELECT\n'日本', nothing;\nSELECT 3;";
    std::fs::write(shell.folder.path().join("a.sql"), script).unwrap();
    let output = shell.run(&["-qt", "-c", "SELECT 1", "-f", "a.sql", "-c", "SELECT 4"], "", 2).await;
    assert!(output.starts_with(" 1\na.sql:1: NOTICE:  "), "{output}");
    assert_contains(&output, "\n 2\na.sql:4: ERROR:  ");
    assert!(output.ends_with("LINE 4: '日本', nothing\n                ^\n"), "{output}");
    assert_contains(&shell.run(&["-c", "DROP TABLE t", "-f", "no.sql"], "", 2).await, "could not open no.sql");
    for (script, expected) in [
        ("CREATE TABLE k (n int PRIMARY KEY); INSERT INTO k VALUES (1), (1)", "(23505)\nDETAIL:  "),
        ("BEGIN; INSERT INTO t VALUES (1);", "open transaction, which is rolled back"),
        ("BEGIN;\n\\c", "<stdin>:2: ERROR:  \\c cannot"),
        ("\\copy t from x", "HINT:  Use marigraph import"),
        ("\\c postgres root", "only the name"),
        ("\\timing maybe", "on or off"),
        ("SELECT 'a;", "unterminated"),
        ("/* a", "unterminated"),
    ] {
        assert_contains(&shell.run(&[], script, 2).await, expected);
    }
    assert_eq!(shell.rows("SELECT count(*) FROM t;\n\\q\nnot run").await, "0\n");
}

#[tokio::test]
async fn scripts_follow_their_encoding_and_the_dialect() {
    let shell = ShellFixture::start().await;
    let script = "-- é\nCOPY t FROM STDIN;\n1\té😀\n\\.\n\\timing off\nDELETE FROM t RETURNING s";
    for script in [script.to_owned(), format!("\u{feff}{}", script.replace('\n', "\r\n"))] {
        let marked = format!("\u{feff}{}", script.trim_start_matches('\u{feff}'));
        let utf16 = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect();
        for bytes in [script.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(shell.rows(bytes).await, "é😀\n");
        }
    }
    assert_eq!(shell.rows("\\timing off\r-- a\rSELECT 1\r").await, "1\n");
    assert_eq!(shell.rows(b"SET client_encoding = 'LATIN1';\nSELECT '\xe9', ascii('\xe9')").await, "é,233\n");
    assert_contains(&shell.run(&[], b"\nSELECT '\xe9'", 2).await, "<stdin>:2: ERROR:  the line is not valid UTF-8");
    assert_contains(&shell.run(&[], "DELETE FROM t\0 WHERE false", 2).await, "zero byte");
    assert_contains(&shell.run(&[], b"S\0E\0", 2).await, "UTF-16 with a byte order mark");
    assert_contains(&shell.run(&[], b"\xff\xfeS\0E", 2).await, "not valid UTF-16");
    let dialects = r#"SELECT '\'; SET dialect = 'tdengine'; SELECT '\';', length("\";");
        SET double_quotes = 'identifier'; SELECT 3 AS "\"; SELECT 4"#;
    assert_eq!(shell.rows(dialects).await, "\\\n';,2\n3\n4\n");
}

#[tokio::test]
async fn commands_describe_and_change_the_database() {
    let shell = ShellFixture::start().await;
    let other = shell.server.connect("postgres").await;
    other.batch_execute("CREATE TEMP TABLE hidden (n int)").await.unwrap();
    assert_contains(&shell.rows("CREATE TEMP TABLE own (n int); \\d").await, "own,table");
    let script = "CREATE DATABASE d VGROUPS 1;\n\\c \"d\"\nCREATE STABLE m (ts TIMESTAMP, v INT) TAGS (site INT);
        CREATE VIEW v AS SELECT 1;\n\\d\nUSE postgres;\n\\c\nSET dialect = 'tdengine3';\n\\d";
    assert_eq!(shell.rows(script).await, "public,m,super table\npublic,v,view\npublic,t,table\n");
    assert_contains(&shell.run(&["-d", "d"], "\\d m;", 0).await, "site");
    assert_contains(&shell.rows("LISTEN c; NOTIFY c, 'hello'").await, "\"c\" with payload \"hello\"");
}

#[tokio::test]
async fn copy_uses_standard_input_and_output() {
    let shell = ShellFixture::start().await;
    let copy = "COPY t FROM STDIN (FORMAT csv)";
    let data = generate_lines(2000, |n| format!("{n},{n:0100}"));
    assert_eq!(shell.run(&["-c", copy], &data, 0).await, "COPY 2000\n");
    assert!(shell.run(&[], "COPY (SELECT * FROM t ORDER BY n) TO STDOUT (FORMAT csv)", 0).await == data);
    assert_contains(&shell.run(&[], format!("{copy};\n{data}\\.\nwrong"), 2).await, "COPY 2000\n<stdin>:2003: ERROR");
    let binary = shell.command(&["-c", "COPY t TO STDOUT (FORMAT binary)"]).output().unwrap().stdout;
    assert_eq!(shell.run(&["-c", "COPY t FROM STDIN (FORMAT binary)"], binary, 0).await, "COPY 4000\n");
    assert_contains(&shell.run(&[], "COPY t FROM STDIN (FORMAT binary);", 2).await, "with -c");
    assert_contains(&shell.run(&["-c", copy, "-f", "-"], "", 2).await, "already used");

    // Neither an invalid row nor Ctrl-C waits for the end of the input.
    let mut invalid = shell.spawn(&["-c", copy]);
    invalid.send(format!("x,y\n{data}"));
    assert_contains(&invalid.expect_exit(2).await, "CONTEXT:  COPY t, line 1");
    let mut interrupted = shell.spawn(&["-c", copy]);
    interrupted.send(&data);
    shell.wait_until_running(copy).await;
    interrupted.signal("INT");
    interrupted.expect_exit(130).await;
    assert_eq!(shell.rows("SELECT count(*) FROM t").await, "8000\n");
}

#[tokio::test]
async fn endless_input_and_output_are_streamed_until_they_are_stopped() {
    let shell = ShellFixture::start().await;
    for (args, statement) in [(&["--csv"][..], ENDLESS), (&[], ENDLESS), (&[], "SELECT 'xxx'")] {
        let mut running = shell.spawn(args);
        running.send(format!("{statement};\n"));
        running.expect("xxx").await;
        running.signal("INT");
        running.expect_exit(130).await;
    }
    let closed = shell.command(&["-c", ENDLESS]).stdout(tests::broken_pipe()).output().unwrap();
    assert_eq!((closed.status.code(), closed.stderr), (Some(141), vec![]));
}

#[tokio::test]
async fn lost_connection_leaves_only_a_running_statement_unknown() {
    let mut shell = ShellFixture::start().await;
    let mut idle = shell.spawn(&[]);
    let running = shell.spawn(&["-c", SLEEP]);
    let mut impatient = shell.spawn(&["-c", SLEEP]);
    idle.send("\\timing\nSELECT 1;\n");
    idle.expect("Time: ").await;
    wait_for_statement(&shell.server.connect("postgres").await, SLEEP, 2).await;
    shell.server.signal("STOP");
    impatient.signal("INT");
    impatient.expect("Canceling").await;
    impatient.signal("INT");
    assert_contains(&impatient.expect_exit(3).await, "second Ctrl-C");
    shell.server.kill();
    assert_contains(&running.expect_exit(3).await, "The outcome is unknown");
    assert_contains(&idle.finish("SELECT 2;", 2).await, "The statement was not sent");
    assert_contains(&shell.run(&[], "", 2).await, "--server host:port");
}

#[tokio::test]
async fn logins_use_tls_passwords_and_host_lists() {
    let folder = tempdir().unwrap();
    for args in ["cert ca --out ca", "cert ca --out other", "cert dnode --ca ca --host 127.0.0.1 --out tls"] {
        RunningCommand::spawn(Command::new(binary()).args(args.split(' ')).current_dir(&folder)).expect_exit(0).await;
    }
    let files = folder.path().join("tls/tls").display().to_string();
    let options = Options::default().set(&format!("pg_tls_cert={files}.crt")).set(&format!("pg_tls_key={files}.key"));
    let shell = ShellFixture::start_in(folder, &options).await;
    shell.rows("CREATE USER ann PASSWORD 'Long-secret1'").await;
    let hosts = format!("host=127.0.0.1,127.0.0.1 port={},{}", shell.server.http_port, shell.server.port);
    for (parameters, code, expected) in [
        ("user=ann password=Long-secret1 sslmode=verify-full sslrootcert=ca/ca.crt channel_binding=require", 0, "ann"),
        ("user=ann password=Long-secret1 sslmode=disable channel_binding=require", 2, "channel binding"),
        ("user=ann password=wrong", 2, "28P01"),
        ("user=ann", 2, "Set PGPASSWORD"),
        ("sslmode=verify-full sslrootcert=other/ca.crt", 2, "certificate"),
        ("target_session_attrs=read-only", 2, "not read-only"),
    ] {
        assert_contains(
            &shell.run(&["--server", &format!("{hosts} {parameters}")], "SELECT current_user", code).await,
            expected,
        );
    }
}

#[tokio::test]
async fn terminal_shows_its_state_and_survives_errors() {
    let shell = ShellFixture::start().await;
    let mut terminal = shell.open_terminal(&["--no-history"]).await;
    for (keys, output, prompt) in [
        ("help\r", "\\timing", "postgres=> "),
        ("SELECT\r", "", "postgres-> "),
        ("'a;\r", "", "postgres'> "),
        ("\x03", "", "postgres=> "),
        ("\\c missing\r", "does not exist", "postgres=> "),
        ("BEGIN;\r", "BEGIN", "postgres=*> "),
        ("\x1b[200~wrong;\nROLLBACK;\x1b[201~\r", "was not run", "postgres=!> "),
        ("ROLLBACK; COPY t FROM STDIN;\r", "Enter the rows", ">> "),
        ("1\ta\r", "", ">> "),
        ("\\.\r", "COPY 1", "postgres=> "),
        ("SELECT pg_terminate_backend(pg_backend_pid()); SELECT pg_sleep(3600);\r", "lost the", "postgres=?> "),
        ("\\c\r", "Connected", "postgres=> "),
    ] {
        type_keys(&mut terminal, keys, output, prompt).await;
    }
    terminal.send("SELECT pg_sleep(3601);\r");
    shell.wait_until_running("SELECT pg_sleep(3601)").await;
    terminal.signal("INT");
    type_keys(&mut terminal, "", "57014", "postgres=> ").await;
    type_keys(&mut terminal, "BEGIN;\r", "", "postgres=*> ").await;
    type_keys(&mut terminal, "\x04", "rolled back", "").await;
    terminal.expect_exit(0).await;
    assert!(!shell.folder.path().join(".marigraph_history").exists());
}

#[tokio::test]
async fn lines_that_arrive_together_all_run() {
    let shell = ShellFixture::start().await;
    let mut terminal = shell.open_terminal(&["--no-history"]).await;
    terminal.send("INSERT INTO t VALUES (1, 'a');\rINSERT INTO t VALUES (2, 'b');\r\\q\r");
    terminal.expect_exit(0).await;
    assert_eq!(shell.rows("SELECT count(*) FROM t").await, "2\n");
}

#[tokio::test]
async fn history_is_private_and_has_whole_statements_without_passwords() {
    let shell = ShellFixture::start().await;
    let path = shell.folder.path().join(".marigraph_history");
    std::fs::write(&path, "").unwrap();
    let mut first = shell.open_terminal(&[]).await;
    for keys in ["SELECT 600\r", "* 7; CREATE USER ann PASSWORD\r", "'Long-secret1';\r"] {
        type_keys(&mut first, keys, "", "> ").await;
    }
    drop(first);
    assert!(!std::fs::read_to_string(&path).unwrap().contains("secret"));
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let mut second = shell.open_terminal(&[]).await;
    type_keys(&mut second, "\x1b[A\r", "4200", "postgres=> ").await;
    second.finish("exit\r", 0).await;
}

#[tokio::test]
async fn input_that_an_error_discards_can_be_recalled() {
    let shell = ShellFixture::start().await;
    let mut terminal = shell.open_terminal(&["--no-history"]).await;
    let line = "INSERT INTO t VALUES (1, 'a'); DROP TABLE u; INSERT INTO t VALUES (2, 'b');\r";
    type_keys(&mut terminal, line, "was not run", "postgres=> ").await;
    shell.rows("CREATE TABLE u (n int)").await;
    type_keys(&mut terminal, "\x1b[A\r", "DROP TABLE", "postgres=> ").await;
    assert_eq!(shell.rows("SELECT n FROM t ORDER BY n").await, "1\n2\n");
    type_keys(&mut terminal, "SELECT 600 * 7 \\e\r", "was not run", "postgres=> ").await;
    type_keys(&mut terminal, "\x1b[A;\r", "4200", "postgres=> ").await;
}

#[tokio::test]
async fn commands_notice_a_lost_transaction_and_a_dropped_database() {
    let shell = ShellFixture::start().await;
    shell.rows("CREATE DATABASE d VGROUPS 1").await;
    let mut terminal = shell.open_terminal(&["--no-history"]).await;
    type_keys(&mut terminal, "BEGIN;\r", "BEGIN", "postgres=*> ").await;
    let terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid()";
    tests::wait_until("the session has ended", async || shell.rows(terminate).await.is_empty()).await;
    type_keys(&mut terminal, "\\c d\r", "Connected", "d=> ").await;
    shell.rows("DROP DATABASE d").await;
    type_keys(&mut terminal, "\\d\r", "3D000", "d=> ").await;
}
