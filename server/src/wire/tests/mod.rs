//! Tests the protocol against a mock session, by checking every message that the server sends in response.

mod messages;
mod mock;

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::watch;

use self::messages::{bind, describe, execute, packet, parse, query, startup, strings, sync};
use self::mock::MockBackend;
use super::encryption::PendingClient;
use super::frame::{Input, SMALL_MESSAGE_BYTES_MAX};
use super::{ServerPhase, WireState, serve_connection};

async fn caller(shared: &WireState<MockBackend>, address: &str) -> PendingClient {
    let guest = shared.pre_auth.acquire(&std::io::stdin()).await;
    // A login without a password looks up the account that owns a real connection.
    static CONNECTION: std::sync::LazyLock<(std::net::TcpListener, std::net::TcpStream)> =
        std::sync::LazyLock::new(|| {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            (listener, client)
        });
    let (_, client) = &*CONNECTION;
    PendingClient {
        keep_alive: Default::default(),
        address: format!("{address}:{}", client.local_addr().unwrap().port()).parse().unwrap(),
        server_chain: None,
        server_address: client.peer_addr().ok(),
        pending: guest,
    }
}

/// A client that writes bytes and reads messages.
struct Client {
    stream: DuplexStream,
    shared: Arc<WireState<MockBackend>>,
    phase: watch::Sender<ServerPhase>,
    pid: i32,
    secret: i32,
}

impl Client {
    async fn open(timeout: Option<Duration>, hello: &[u8], address: &str) -> (Self, Vec<String>) {
        let shared = WireState::new(MockBackend { timeout }, Arc::new(super::SessionRegistry::new(3, 0, 0)), None);
        Self::join(shared, hello, address).await
    }

    async fn join(shared: Arc<WireState<MockBackend>>, hello: &[u8], address: &str) -> (Self, Vec<String>) {
        let (stream, server) = tokio::io::duplex(1 << 20);
        let (phase, watching) = watch::channel(ServerPhase::Serving);
        let caller = caller(&shared, address).await;
        let server_shared = Arc::clone(&shared);
        tokio::spawn(async move {
            let (reader, writer) = tokio::io::split(server);
            serve_connection(&server_shared, caller, Input::new(Box::new(reader)), Box::new(writer), watching).await;
        });
        let mut client = Self { stream, shared, phase, pid: 0, secret: 0 };
        let answer = client.ask(hello).await;
        (client, answer)
    }

    async fn root() -> Self {
        Self::open(None, &startup(&["user", "root"]), "127.0.0.1").await.0
    }

    /// Sends `bytes`, and reads messages until ReadyForQuery, a password request or the end of the stream.
    async fn ask(&mut self, bytes: &[u8]) -> Vec<String> {
        let _ = self.stream.write_all(bytes).await;
        let mut replies = Vec::new();
        while let Some(message) = self.message().await {
            let last = message.starts_with("Ready") || message.starts_with("Auth SASL");
            replies.push(message);
            if last {
                break;
            }
        }
        replies
    }

    async fn message(&mut self) -> Option<String> {
        let kind = self.stream.read_u8().await.ok()?;
        let length = self.stream.read_u32().await.ok()?;
        let mut body = vec![0; length as usize - 4];
        self.stream.read_exact(&mut body).await.ok()?;
        let text = |body: &[u8]| String::from_utf8_lossy(body).replace('\0', "|");
        Some(match kind {
            b'K' => {
                let mut body = &body[..];
                (self.pid, self.secret) = (body.get_i32(), body.get_i32());
                "Key".to_owned()
            }
            b'Z' => format!("Ready {}", text(&body)),
            b'R' if body[..4] == [0, 0, 0, 0] => "Auth Ok".to_owned(),
            b'R' => format!("Auth SASL {} {}", body[3], text(&body[4..])),
            b'E' | b'N' => {
                let name = if kind == b'E' { "Error" } else { "Notice" };
                let fields = body.split(|byte| *byte == 0).filter(|field| !field.is_empty());
                let fields: Vec<_> = fields.filter(|field| !b"V".contains(&field[0])).map(text).collect();
                format!("{name} {}", fields.join(" "))
            }
            b'T' => {
                let mut body = &body[2..];
                let mut names = Vec::new();
                while let Some(end) = body.iter().position(|byte| *byte == 0) {
                    names.push(format!("{}:{}", text(&body[..end]), body[end + 18]));
                    body = &body[end + 19..];
                }
                format!("Columns {}", names.join(" "))
            }
            b'D' => {
                let mut body = &body[2..];
                let mut values = Vec::new();
                while !body.is_empty() {
                    let length = body.get_i32() as usize;
                    values.push(String::from_utf8_lossy(&body[..length]).replace('\0', "."));
                    body.advance(length);
                }
                format!("Row {}", values.join(" "))
            }
            b'C' => format!("Complete {}", text(&body)),
            b'S' => format!("Status {}", text(&body)),
            b'I' => "Empty".to_owned(),
            b'1' => "Parsed".to_owned(),
            b'2' => "Bound".to_owned(),
            b'3' => "Closed".to_owned(),
            b'n' => "NoData".to_owned(),
            b's' => "Suspended".to_owned(),
            b't' => format!("Parameters {}", body[1]),
            b'H' => format!("CopyOut {}", body[0]),
            b'd' => format!("Copy {}", text(&body)),
            b'c' => "CopyDone".to_owned(),
            b'v' => format!("Negotiate {:?} {}", &body[..4], text(&body[8..])),
            other => format!("? {}", char::from(other)),
        })
    }
}

#[tokio::test]
async fn startup_and_rejections() {
    let (_, replies) = Client::open(None, &startup(&["user", "root", "database", "d"]), "127.0.0.1").await;
    assert_eq!(replies, ["Auth Ok", "Status server_version|15.0|", "Key", "Ready I"]);
    let (_, replies) = Client::open(None, &startup(&["user", "root", "_pq_.x", "1"]), "127.0.0.1").await;
    assert_eq!(replies[..2], ["Negotiate [0, 3, 0, 0] _pq_.x|", "Auth Ok"]);
    for (hello, address, state) in [
        (startup(&["user", "root"]), "10.1.2.3", "C28000"),
        (startup(&["user", "root", "database", "absent"]), "127.0.0.1", "C3D000"),
        (startup(&[]), "127.0.0.1", "C28000"),
        (startup(&["user"]), "127.0.0.1", "C08P01"),
        (startup(&["user", "root", "replication", "database"]), "127.0.0.1", "C0A000"),
        (packet(None, &[0, 2, 0, 0, 0]), "127.0.0.1", "C0A000"),
        (vec![0x7f, 0xff, 0xff, 0xff, 0, 3, 0, 0], "127.0.0.1", "C08P01"),
    ] {
        let (_, replies) = Client::open(None, &hello, address).await;
        assert!(replies.len() == 1 && replies[0].starts_with(&format!("Error SFATAL {state}")), "{replies:?}");
    }
}

#[tokio::test]
async fn session_starts_after_declined_encryption() {
    let shared = WireState::new(MockBackend { timeout: None }, Arc::new(super::SessionRegistry::new(3, 0, 0)), None);
    let (mut client, _) = Client::join(Arc::clone(&shared), &startup(&["user", "root"]), "127.0.0.1").await;
    let (mut stream, server) = tokio::io::duplex(1 << 10);
    let (phase, watching) = watch::channel(ServerPhase::Serving);
    tokio::spawn(async move {
        let (reader, writer) = tokio::io::split(server);
        serve_connection(
            &shared,
            caller(&shared, "127.0.0.1").await,
            Input::new(Box::new(reader)),
            Box::new(writer),
            watching,
        )
        .await;
    });
    for code in [80_877_103u32, 80_877_104] {
        stream.write_all(&packet(None, &code.to_be_bytes())).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), b'N');
    }
    std::mem::swap(&mut client.stream, &mut stream);
    assert_eq!(client.ask(&startup(&["user", "root"])).await.last().unwrap(), "Ready I");
    drop(phase);
}

#[tokio::test]
async fn wrong_passwords_and_unknown_users_fail_alike() {
    let mut answers = Vec::new();
    for name in ["secret", "nobody"] {
        let (mut client, replies) = Client::open(None, &startup(&["user", name]), "127.0.0.1").await;
        assert_eq!(replies, ["Auth SASL 10 SCRAM-SHA-256||"]);
        let first = b"n,,n=,r=abcdefghijklmnop";
        let mut body = strings(&["SCRAM-SHA-256"]);
        body.put_u32(first.len() as u32);
        body.extend_from_slice(first);
        let replies = client.ask(&packet(Some(b'p'), &body)).await;
        assert!(
            replies[0].starts_with("Auth SASL 11 r=abcdefghijklmnop") && replies[0].ends_with(",i=4096"),
            "{replies:?}"
        );
        let nonce = replies[0]["Auth SASL 11 ".len()..].split(',').next().unwrap().to_owned();
        let proof = "A".repeat(43) + "=";
        let replies = client.ask(&packet(Some(b'p'), format!("c=biws,{nonce},p={proof}").as_bytes())).await;
        answers.push(replies[0].replace(name, "X"));
    }
    assert_eq!(answers[0], "Error SFATAL C28P01 Mpassword authentication failed for user \"X\"");
    assert_eq!(answers[0], answers[1]);
}

#[tokio::test]
async fn large_messages_are_rejected_before_login() {
    let (mut client, _) = Client::open(None, &startup(&["user", "secret"]), "127.0.0.1").await;
    let replies = client.ask(&query(&"x".repeat(SMALL_MESSAGE_BYTES_MAX))[..100]).await;
    assert!(replies[0].starts_with("Error SFATAL C08P01 Minvalid message length"), "{replies:?}");
}

#[tokio::test]
async fn simple_protocol() {
    let mut client = Client::root().await;
    let columns = "Columns n:0 t:0";
    assert_eq!(
        client.ask(&query("rows 3")).await,
        [columns, "Row 0 t0", "Row 1 t1", "Row 2 t2", "Complete SELECT 3|", "Ready I"]
    );
    assert_eq!(client.ask(&query("")).await, ["Empty", "Ready I"]);
    assert_eq!(client.ask(&query("-- ping")).await, ["Empty", "Ready I"]);
    assert_eq!(
        client.ask(&query("rows 1; fail; rows 2")).await,
        [
            columns,
            "Row 0 t0",
            "Complete SELECT 1|",
            "Error SERROR C42P01 Mno such table",
            "Status implicit|begin rollback|",
            "Ready I"
        ]
    );
    assert_eq!(
        client.ask(&query("a; b")).await,
        ["Complete A|", "Complete B|", "Status implicit|begin rollback begin commit|", "Ready I"]
    );
    assert_eq!(
        client.ask(&query("syntax error")).await,
        ["Error SERROR C42601 Msyntax error at or near \"error\" HWrite it well. P8", "Ready I"]
    );
    assert_eq!(
        client.ask(&query("notice")).await,
        ["Notice SNOTICE C00000 Mhear", "Complete SET|", "Status TimeZone|UTC|", "Ready I"]
    );
    let replies = client.ask(&query("panic")).await;
    assert!(replies[0].starts_with("Error SERROR CXX000 Minternal error: a defect"), "{replies:?}");
    assert_eq!(client.ask(&query("begin")).await, ["Complete BEGIN|", "Ready T"]);
    assert_eq!(client.ask(&query("fail")).await, ["Error SERROR C42P01 Mno such table", "Ready E"]);
    assert_eq!(client.ask(&query("x")).await, ["Error SERROR C25P02 Mcurrent transaction is aborted", "Ready E"]);
    assert_eq!(client.ask(&query("commit")).await, ["Complete COMMIT|", "Ready I"]);
}

#[tokio::test]
async fn copy_out_framing_matches_postgresql() {
    let mut client = Client::root().await;
    assert_eq!(
        client.ask(&query("copy 2")).await,
        ["CopyOut 0", "Copy 0\tt0\n", "Copy 1\tt1\n", "CopyDone", "Complete COPY 2|", "Ready I"]
    );
    let replies = client.ask(&query("binary 1")).await;
    assert_eq!(replies.len(), 6, "{replies:?}");
    assert!(replies[1].starts_with("Copy PGCOPY\n") && replies[1].ends_with("t0"));
    // The signature comes even without rows.
    let replies = client.ask(&query("binary 0")).await;
    assert!(replies.len() == 5 && replies[1].starts_with("Copy PGCOPY\n"), "{replies:?}");
}

#[tokio::test]
async fn extended_protocol() {
    let mut client = Client::root().await;
    let messages = [
        parse("", "rows 2"),
        describe(b'S', ""),
        bind("", "", &[], &[1, 0]),
        describe(b'P', ""),
        execute("", 0),
        sync(),
    ];
    assert_eq!(
        client.ask(&messages.concat()).await,
        [
            "Parsed",
            "Parameters 0",
            "Columns n:0 t:0",
            "Bound",
            "Columns n:1 t:0",
            "Row .... t0",
            "Row ...\u{1} t1",
            "Complete SELECT 2|",
            "Ready I"
        ]
    );
    let echo = [parse("e", "echo"), bind("", "e", &["hi"], &[]), execute("", -5), sync()];
    assert_eq!(client.ask(&echo.concat()).await, ["Parsed", "Bound", "Complete hi|", "Ready I"]);
    let empty = [parse("", ""), bind("", "", &[], &[]), describe(b'P', ""), execute("", i32::MAX), sync()];
    assert_eq!(client.ask(&empty.concat()).await, ["Parsed", "Bound", "NoData", "Empty", "Ready I"]);
    assert_eq!(client.ask(&[describe(b'P', "sqlcursor"), sync()].concat()).await, ["Columns n:0 t:0", "Ready I"]);
    for (wrong, state) in [
        (bind("", "nosuch", &[], &[]), "C26000"),
        (bind("", "e", &[], &[]), "C08P01"),
        (parse("e", "echo"), "C42P05"),
        (parse("", "a; b"), "C42601"),
        (execute("nosuch", 0), "C34000"),
        (describe(b'S', "nosuch"), "C26000"),
        (packet(Some(b'B'), &[0, 0, 0xff, 0xff]), "C08P01"),
        (packet(Some(b'P'), b"\0\xff\0\0\0"), "C22021"),
    ] {
        // The messages after the error are skipped until Sync.
        let replies = client.ask(&[wrong, execute("also-nosuch", 0), sync()].concat()).await;
        assert!(replies.len() == 2 && replies[0].starts_with(&format!("Error SERROR {state}")), "{state} {replies:?}");
    }
}

#[tokio::test]
async fn a_pipeline_is_one_transaction() {
    let mut client = Client::root().await;
    let run = |word: &str| [parse("", word), bind("", "", &[], &[]), execute("", 0)].concat();
    let replies = client.ask(&[run("a"), run("b"), sync()].concat()).await;
    assert_eq!(
        replies[2..],
        ["Complete A|", "Parsed", "Bound", "Complete B|", "Status implicit|begin commit|", "Ready I"]
    );
    let replies = client.ask(&[run("a"), run("fail"), run("b"), sync()].concat()).await;
    assert_eq!(
        replies[2..],
        [
            "Complete A|",
            "Parsed",
            "Bound",
            "Error SERROR C42P01 Mno such table",
            "Status implicit|begin commit begin rollback|",
            "Ready I"
        ]
    );
}

#[tokio::test]
async fn suspended_portals_survive_sync_in_transaction() {
    let mut client = Client::root().await;
    client.ask(&query("begin")).await;
    let first = [parse("", "rows 5"), bind("c", "", &[], &[]), execute("c", 3), sync()];
    assert_eq!(
        client.ask(&first.concat()).await,
        ["Parsed", "Bound", "Row 0 t0", "Row 1 t1", "Row 2 t2", "Suspended", "Ready T"]
    );
    assert_eq!(client.ask(&[execute("c", 2), sync()].concat()).await, ["Row 3 t3", "Row 4 t4", "Suspended", "Ready T"]);
    assert_eq!(client.ask(&[execute("c", 2), sync()].concat()).await, ["Complete SELECT 0|", "Ready T"]);
    client.ask(&query("commit")).await;
    let replies = client.ask(&[execute("c", 2), sync()].concat()).await;
    assert!(replies[0].starts_with("Error SERROR C34000"), "{replies:?}");
}

#[tokio::test]
async fn cancel_timeout_and_shutdown() {
    let (mut client, _) = Client::open(None, &startup(&["user", "root"]), "127.0.0.1").await;
    let pid = client.pid;
    let secret = client.secret;
    let shared = Arc::clone(&client.shared);
    // Nothing is running, so the cancel request is discarded.
    shared.registry.cancel(pid, secret);
    assert_eq!(client.ask(&query("rows 0")).await.last().unwrap(), "Ready I");
    client.stream.write_all(&query("forever")).await.unwrap();
    let replies = tokio::join!(client.ask(&[]), async {
        shared.registry.cancel(pid, secret.wrapping_add(1));
        tokio::task::yield_now().await;
        let mut body = 80_877_102u32.to_be_bytes().to_vec();
        body.put_i32(pid);
        body.put_i32(secret);
        for _ in 0..20 {
            tokio::task::yield_now().await;
        }
        Client::join(Arc::clone(&shared), &packet(None, &body), "127.0.0.1").await
    });
    assert_eq!(replies.0, ["Error SERROR C57014 Mcanceling statement due to user request", "Ready I"]);
    assert!(replies.1.1.is_empty());
    client.phase.send_replace(ServerPhase::Draining);
    let replies = client.ask(&[]).await;
    assert_eq!(replies, ["Error SFATAL C57P01 Mterminating connection due to administrator command"]);

    let (mut client, _) = Client::open(Some(Duration::from_millis(5)), &startup(&["user", "root"]), "127.0.0.1").await;
    let replies = client.ask(&query("forever")).await;
    assert_eq!(replies, ["Error SERROR C57014 Mcanceling statement due to statement timeout", "Ready I"]);

    let mut client = Client::root().await;
    client.stream.write_all(&query("forever")).await.unwrap();
    client.phase.send_replace(ServerPhase::Draining);
    client.phase.send_replace(ServerPhase::Stopping);
    let replies = client.ask(&[]).await;
    assert_eq!(replies, ["Error SFATAL C57P01 Mterminating connection due to administrator command"]);
}

#[tokio::test]
async fn disconnect_frees_connection_slot() {
    let mut client = Client::root().await;
    client.stream.write_all(&query("forever")).await.unwrap();
    let shared = Arc::clone(&client.shared);
    assert_eq!(shared.registry.len(), 1);
    drop(client);
    while shared.registry.len() > 0 {
        tokio::task::yield_now().await;
    }
    let mut clients = Vec::new();
    for _ in 0..3 {
        clients.push(Client::join(Arc::clone(&shared), &startup(&["user", "root"]), "127.0.0.1").await);
    }
    let (_, replies) = Client::join(shared, &startup(&["user", "root"]), "127.0.0.1").await;
    assert!(replies[0].starts_with("Error SFATAL C53300 Msorry, too many clients already"), "{replies:?}");
}

#[tokio::test]
async fn invalid_lengths_close_connection() {
    for (kind, length) in [(b'Q', 0x7fff_ffffu32), (b'Q', 3), (b'S', 100_000), (b'!', 4)] {
        let mut client = Client::root().await;
        let mut bytes = BytesMut::new();
        bytes.put_u8(kind);
        bytes.put_u32(length);
        let replies = client.ask(&bytes).await;
        assert!(replies.len() == 1 && replies[0].starts_with("Error SFATAL C08P01"), "{kind} {length} {replies:?}");
    }
}

#[tokio::test]
async fn large_result_is_complete_under_backpressure() {
    let mut client = Client::root().await;
    let replies = client.ask(&query("rows 100000")).await;
    assert_eq!(replies.len(), 100_003);
    assert_eq!(replies[100_000], "Row 99999 t99999");
}
