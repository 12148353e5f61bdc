//! Runs a command of `marigraph` with a pipe or a terminal, and watches its output.

use std::ffi::{c_int, c_void};
use std::fs::File;
use std::io::Write;
use std::os::fd::{FromRawFd, OwnedFd};
use std::process::{Child, Command, Stdio};
use std::ptr::null_mut;

use tempfile::NamedTempFile;
use tests::{ensure, eventually};

/// A process that is killed on drop.
pub(crate) struct RunningCommand {
    child: Child,
    input: Option<File>,
    /// Both stdout and stderr.
    output: NamedTempFile,
    /// The length of the output that [`RunningCommand::expect`] has passed.
    seen: usize,
}

impl RunningCommand {
    pub(crate) fn spawn(command: &mut Command) -> Self {
        let output = NamedTempFile::new().unwrap();
        let share = || output.as_file().try_clone().unwrap();
        let mut child = command.stdin(Stdio::piped()).stdout(share()).stderr(share()).spawn().unwrap();
        let input = child.stdin.take().map(|pipe| OwnedFd::from(pipe).into());
        Self { child, input, output, seen: 0 }
    }

    pub(crate) fn spawn_on_terminal(command: &mut Command) -> Self {
        let output = NamedTempFile::new().unwrap();
        let [mut screen, device] = open_terminal();
        let share = || device.try_clone().unwrap();
        let child = command.env("TERM", "xterm").stdin(share()).stdout(share()).stderr(share()).spawn().unwrap();
        let input = screen.try_clone().ok();
        let mut copy = output.reopen().unwrap();
        std::thread::spawn(move || std::io::copy(&mut screen, &mut copy));
        Self { child, input, output, seen: 0 }
    }

    /// Writes to standard input. A process that has failed may already have closed it.
    pub(crate) fn send(&mut self, data: impl AsRef<[u8]>) {
        let _ = self.input.as_mut().unwrap().write_all(data.as_ref());
    }

    pub(crate) fn signal(&self, name: &str) {
        assert!(
            Command::new("sh").args(["-c", &format!("kill -{name} {}", self.child.id())]).status().unwrap().success()
        );
    }

    pub(crate) fn output(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.output).unwrap()).into_owned()
    }

    /// Waits for `text` after the previous expected text.
    pub(crate) async fn expect(&mut self, text: &str) {
        let find = async || {
            let rest = self.output().split_off(self.seen);
            rest.find(text).ok_or_else(|| format!("expected {text:?} in:\n{rest}"))
        };
        self.seen += eventually(find).await + text.len();
    }

    /// Waits until the process exits with `code`, and returns its output.
    pub(crate) async fn expect_exit(mut self, code: i32) -> String {
        eventually(async || ensure(self.child.try_wait().unwrap().is_some(), || self.output())).await;
        assert_eq!(self.child.wait().unwrap().code(), Some(code), "{}", self.output());
        self.output()
    }

    /// Sends the rest of the input, and then acts like [`RunningCommand::expect_exit`].
    pub(crate) async fn finish(mut self, input: impl AsRef<[u8]>, code: i32) -> String {
        self.send(input);
        self.input = None;
        self.expect_exit(code).await
    }
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// Returns the user's side and the program's side of a new pseudoterminal.
#[expect(unsafe_code, reason = "the standard library has no pseudoterminals")]
fn open_terminal() -> [File; 2] {
    unsafe extern "C" {
        fn openpty(user: *mut c_int, program: *mut c_int, _: *mut c_void, _: *mut c_void, _: *mut c_void) -> c_int;
    }
    let mut user = 0;
    let mut program = 0;
    // SAFETY: The first two pointers are valid, and the others may be null.
    assert_eq!(unsafe { openpty(&mut user, &mut program, null_mut(), null_mut(), null_mut()) }, 0);
    // SAFETY: Both descriptors are new and have no other owner. Unlike them, their clones are closed on exec.
    [user, program].map(|descriptor| unsafe { File::from_raw_fd(descriptor) }.try_clone().unwrap())
}
