//! Counts the instructions of a server by running it under callgrind. They do not depend on the machine.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

/// A folder with a script that starts the server under callgrind, and with a profile for each count.
pub(super) struct InstructionCounter {
    folder: PathBuf,
}

impl InstructionCounter {
    pub(super) fn new() -> Self {
        let folder = tests::root().join("target/callgrind");
        std::fs::create_dir_all(&folder).expect("the folder can be made");
        let counter = Self { folder };
        let script = format!(
            "#!/bin/sh\nexec valgrind -q --tool=callgrind --instr-atstart=no --callgrind-out-file='{}' '{}' \"$@\"\n",
            counter.folder.join("dump").display(),
            tests::binary().display()
        );
        std::fs::write(counter.binary(), script).expect("the script can be written");
        std::fs::set_permissions(counter.binary(), PermissionsExt::from_mode(0o755)).expect("the script is ours");
        counter
    }

    /// Returns the program to start in place of the server.
    pub(super) fn binary(&self) -> PathBuf {
        self.folder.join("marigraph")
    }

    /// Returns the instructions that process `pid` runs during `work`, and keeps their profile as `name`.
    pub(super) fn count(&self, pid: u32, name: &str, work: impl FnOnce()) -> f64 {
        let control = |command: &str| {
            let output = Command::new("callgrind_control").args([command, &pid.to_string()]).output();
            assert!(output.expect("valgrind is installed").status.success(), "callgrind_control {command} failed");
        };
        control("--instr=on");
        control("--zero");
        work();
        control("--dump");
        control("--instr=off");

        let files = std::fs::read_dir(&self.folder).expect("the folder exists").flatten();
        let mut dumps = files.filter(|file| file.file_name().to_string_lossy().starts_with("dump."));
        let profile = self.folder.join(name.replace([' ', ','], "-"));
        std::fs::rename(dumps.next().expect("callgrind has written a dump").path(), &profile).expect("it can be moved");
        let text = std::fs::read_to_string(profile).expect("the profile can be read");
        text.lines().find_map(|line| line.strip_prefix("totals: ")?.parse().ok()).expect("the profile has a total")
    }
}
