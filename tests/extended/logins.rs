//! Tests which operating-system users may use the port for dnodes.

use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use tests::{Options, Server, free_port};

/// Returns whether the port for dnodes responds to a process of the operating-system user `uid`.
fn is_served(port: u16, uid: u32) -> bool {
    let script = format!("exec 3<>/dev/tcp/127.0.0.1/{port} && head -c 1 <&3");
    let output = Command::new("bash").args(["-c", &script]).current_dir("/").uid(uid).output();
    !output.expect("bash runs").stdout.is_empty()
}

#[tokio::test]
async fn rpc_port_without_token_serves_only_same_os_user() {
    const NOBODY: u32 = 65534;
    for token in ["", "secret"] {
        let folder = tempfile::tempdir().expect("a folder");
        let port = free_port();
        let options = Options::default().dnode(port, None).set(&format!("join_token={token}"));
        let mut server = Server::start(folder.path(), &options).await;
        let our_uid = folder.path().metadata().expect("the folder exists").uid();
        assert!(is_served(port, our_uid));
        assert_eq!(our_uid, 0, "this test needs root, to start a process of another user");
        assert_eq!(is_served(port, NOBODY), !token.is_empty(), "join_token={token}");
        assert!(server.stop().await.success());
        assert_eq!(server.log().contains("operating-system user 65534"), token.is_empty(), "{}", server.log());
    }
}
