//! The password file, in the format of `.pgpass`: lines of `host:port:database:user:password`.
//!
//! It is read at every login, so that a changed password needs no restart.

use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::Address;

/// The password file, if there is one.
#[derive(Clone)]
pub(crate) struct Passfile(Option<PathBuf>);

/// The parsed lines of a password file.
#[derive(Clone, Default)]
pub(crate) struct Passwords(Vec<Entry>);

/// One line of a password file.
#[derive(Clone)]
struct Entry {
    /// Host, port, database and user. None is `*`, which matches anything.
    keys: [Option<String>; 4],
    password: String,
}

impl Passfile {
    /// Creates the handle, and checks that the file can be read and parsed.
    pub(crate) fn open(path: Option<PathBuf>) -> Result<Self, String> {
        let file = Self(path);
        file.read().map(|_| file)
    }

    /// Reads the file. Having no file is equivalent to the line `*:*:*:*:`, which gives every user an empty password.
    pub(crate) fn read(&self) -> Result<Passwords, String> {
        let Some(path) = &self.0 else { return Passwords::parse("*:*:*:*:") };
        let passwords = read_private(path).and_then(|text| Passwords::parse(&text));
        passwords.map_err(|reason| format!("cannot use the password file {}: {reason}", path.display()))
    }
}

fn read_private(path: &Path) -> Result<String, String> {
    if !path.metadata().map_err(|fault| fault.to_string())?.is_file() {
        return Err("it is not a regular file".to_owned());
    }
    let mut file = std::fs::File::open(path).map_err(|fault| fault.to_string())?;
    let metadata = file.metadata().map_err(|fault| fault.to_string())?;
    // Kubernetes mounts a secret as a read-only file that the pod reads through its group.
    let is_mounted_secret = metadata.permissions().mode() & 0o777 == 0o440;
    if metadata.permissions().mode() & 0o077 != 0 && !is_mounted_secret {
        return Err("its group or other users have access to it; run chmod 600 on it".to_owned());
    }
    let mut text = String::new();
    file.read_to_string(&mut text).map_err(|fault| fault.to_string())?;
    Ok(text)
}

impl Passwords {
    fn parse(text: &str) -> Result<Self, String> {
        let lines = text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty() && !line.starts_with('#'));
        let entry = |(at, line): (usize, &str)| {
            Entry::parse(line)
                .ok_or_else(|| format!("line {} does not have the format host:port:database:user:password", at + 1))
        };
        lines.map(entry).collect::<Result<_, _>>().map(Self)
    }

    /// Returns the password of the first line that matches.
    pub(crate) fn find(&self, server: &Address, database: &str, user: &str) -> Option<&str> {
        let port = server.port.to_string();
        let login_keys = [server.host.as_str(), &port, database, user];
        let matches = |entry: &&Entry| {
            entry.keys.iter().zip(login_keys).all(|(key, login_key)| key.as_deref().is_none_or(|key| key == login_key))
        };
        self.0.iter().find(matches).map(|entry| entry.password.as_str())
    }
}

impl Entry {
    fn parse(line: &str) -> Option<Self> {
        // Each field, and whether it contains an escape: `\*` is a name and not a wildcard.
        let mut fields = vec![(String::new(), false)];
        let mut characters = line.chars();
        while let Some(character) = characters.next() {
            let (field, escaped) = fields.last_mut()?;
            match character {
                ':' => fields.push(Default::default()),
                '\\' => {
                    field.push(characters.next().unwrap_or('\\'));
                    *escaped = true;
                }
                other => field.push(other),
            }
        }
        // As in libpq, an unescaped colon ends the password.
        fields.truncate(5);
        let [keys @ .., (password, _)] = <[(String, bool); 5]>::try_from(fields).ok()?;
        Some(Self { keys: keys.map(|(key, escaped)| (escaped || key != "*").then_some(key)), password })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::ClientConfig;

    #[test]
    fn only_private_files_and_mounted_secrets_are_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (mode, is_read) in [(0o600, true), (0o440, true), (0o640, false), (0o444, false)] {
            std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(read_private(file.path()).is_ok(), is_read, "{mode:o}");
        }
    }

    #[test]
    fn the_first_matching_line_wins() {
        let text = "# sites\r\na:1:d:ann:first\r\n\n*:*:\\*:ann:star\n\\:\\:1:*:*:ann:v6\n*:*:*:ann:a\\:b\\\\c\n";
        let passwords = Passwords::parse(text).unwrap();
        let find =
            |server, database, user| passwords.find(&ClientConfig::parse(server).unwrap().addresses[0], database, user);
        assert_eq!(find("a:1", "d", "ann"), Some("first"));
        assert_eq!(find("a:2", "d", "ann"), Some(r"a:b\c"));
        assert_eq!(find("a:2", "*", "ann"), Some("star"));
        assert_eq!(find("[::1]:2", "d", "ann"), Some("v6"));
        assert_eq!(find("a:1", "d", "bob"), None);
        let complaint = Passwords::parse("a:1:d:ann:x\nann:secret").err().unwrap();
        assert_eq!(complaint, "line 2 does not have the format host:port:database:user:password");
    }
}
