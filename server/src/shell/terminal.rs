//! Line editing and the history of an interactive shell.

use std::collections::VecDeque;
use std::fs::{File, Permissions};
use std::io::IsTerminal;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use model::error;
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{Behavior, CompletionType, Config, Context, Editor};

use super::report::{Failure, print_message};
use super::splitter::Entry;
use crate::wire::registry::truncate_at_password;

/// The name of the history file in the home directory.
const HISTORY_FILE: &str = ".marigraph_history";
const HISTORY_ENTRIES_MAX: usize = 1000;
const OWNER_ONLY: u32 = 0o600;

type LineEditor = Editor<TabInserter, FileHistory>;

/// Makes the Tab key insert a tab. The editor would ignore it, and so join two words or two fields of COPY data.
struct TabInserter;

impl rustyline::completion::Completer for TabInserter {
    type Candidate = String;

    fn complete(&self, _: &str, cursor: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<String>)> {
        Ok((cursor, vec!["\t".to_owned()]))
    }
}

impl rustyline::hint::Hinter for TabInserter {
    type Hint = String;
}

impl rustyline::highlight::Highlighter for TabInserter {}
impl rustyline::validate::Validator for TabInserter {}
impl rustyline::Helper for TabInserter {}

/// The terminal at which the user types.
pub(super) struct Terminal {
    editor: LineEditor,
    history_path: Option<PathBuf>,
    /// The remaining lines of a text that was pasted or recalled.
    queued: VecDeque<String>,
    /// The statement that ran last, if it ended on the current line.
    last_statement: String,
}

impl From<ReadlineError> for Failure {
    fn from(fault: ReadlineError) -> Self {
        match fault {
            ReadlineError::Interrupted => Self::Interrupted,
            ReadlineError::Io(fault) if fault.kind() == std::io::ErrorKind::InvalidData => {
                error!(CharacterNotInRepertoire, "the terminal sent text that is not UTF-8").into()
            }
            fault => Self::Stream(std::io::Error::other(format!("could not use the terminal: {fault}"))),
        }
    }
}

impl Terminal {
    pub(super) fn open(has_history_file: bool) -> Result<Self, Failure> {
        // Prompts stay on the terminal when results are redirected.
        let behavior = if std::io::stdout().is_terminal() { Behavior::Stdio } else { Behavior::PreferTerm };
        let config = Config::builder().max_history_size(HISTORY_ENTRIES_MAX)?.behavior(behavior);
        let mut editor = LineEditor::with_config(config.completion_type(CompletionType::List).build())?;
        editor.set_helper(Some(TabInserter));
        let history_path = std::env::home_dir().filter(|_| has_history_file).map(|home| home.join(HISTORY_FILE));
        let mut terminal = Self { editor, history_path, queued: VecDeque::new(), last_statement: String::new() };
        terminal.use_history_file(|editor, path| {
            let file = File::options().append(true).create(true).mode(OWNER_ONLY).open(path)?;
            // A link to /dev/null is a common way to turn a history off, and its mode must not change.
            if !file.metadata()?.is_file() {
                return Err(std::io::Error::other("it is not a regular file").into());
            }
            file.set_permissions(Permissions::from_mode(OWNER_ONLY))?;
            editor.load_history(path)
        });
        Ok(terminal)
    }

    /// Returns the next line with a line break, or `None` after Ctrl-D.
    pub(super) fn read_line(&mut self, prompt: &str) -> Result<Option<String>, Failure> {
        self.last_statement.clear();
        if self.queued.is_empty() {
            match self.editor.readline(prompt) {
                Err(ReadlineError::Eof) => return Ok(None),
                text => {
                    let text = text?;
                    let lines = text.strip_suffix('\n').unwrap_or(&text).split('\n');
                    self.queued.extend(lines.map(|line| format!("{line}\n")));
                }
            }
        }
        Ok(self.queued.pop_front())
    }

    /// Discards the input after a failure: `rest`, and the remaining lines of a pasted text. It joins the failed
    /// statement in the history, so that the user can correct it. Returns whether there was any such input.
    pub(super) fn discard_rest(&mut self, mut rest: String) -> bool {
        rest.extend(self.queued.drain(..));
        let has_rest = !rest.trim().is_empty();
        if has_rest {
            self.add_to_history(format!("{}{}", self.last_statement, rest.trim_end()));
        }
        has_rest
    }

    /// Records an entry that is about to run.
    pub(super) fn remember(&mut self, entry: &Entry) {
        let text = format!("{}{}", entry.text, if entry.is_command() { "" } else { ";" });
        self.last_statement = if entry.is_command() { String::new() } else { text.clone() };
        self.add_to_history(text);
    }

    /// Adds a text to the history and saves it at once, unless it may contain a password.
    fn add_to_history(&mut self, text: String) {
        if !may_contain_password(&text) && self.editor.add_history_entry(text).is_ok() {
            self.use_history_file(|editor, path| editor.append_history(path));
        }
    }

    /// Reads or writes the history file. After a failure, the shell continues without it.
    fn use_history_file(&mut self, action: fn(&mut LineEditor, &Path) -> rustyline::Result<()>) {
        if let Some(path) = &self.history_path
            && let Err(fault) = action(&mut self.editor, path)
        {
            print_message(&format!("WARNING:  the history is not saved in {}: {fault}", path.display()));
            self.history_path = None;
        }
    }
}

/// Is stricter than the server's check, because a mistyped statement has a real password too.
fn may_contain_password(text: &str) -> bool {
    let lower = text.to_lowercase();
    let mut words = lower.split(|letter: char| !letter.is_alphanumeric());
    words.any(|word| matches!(word, "pass" | "identified") || word.contains("passw"))
        || lower.split_whitespace().any(|word| word.split_once(':').is_some_and(|(_, rest)| rest.contains('@')))
        || truncate_at_password(text).len() < text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_recognized_in_invalid_statements_too() {
        for text in [
            "create user u pass\n'x'",
            "ALTER USER u PASSWORD x",
            "\\c postgresql://u:x@h",
            "CREATE USER u IDENTIFIED BY x",
        ] {
            assert!(may_contain_password(text), "{text}");
        }
        assert!(!may_contain_password("SELECT passengers::int, 'a@b' FROM bypass"));
    }
}
