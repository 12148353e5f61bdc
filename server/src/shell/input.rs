//! The sources of statements, and of the data for their COPY FROM STDIN.

use std::fs::File;
use std::io::{self, Cursor, IsTerminal};

use model::{Result, error};
use syntax::charset::Charset;

use super::args::Source;
use super::report::{Failure, print_message};
use super::script::ScriptReader;
use super::terminal::Terminal;
use crate::import::file_error;

/// An open source of statements.
pub(super) enum Input {
    /// The value of `-c`. Its COPY data is all of standard input.
    Argument {
        reader: ScriptReader,
        data: Option<ScriptReader>,
    },
    /// A file or standard input. Its COPY data follows the statement.
    Script {
        reader: ScriptReader,
        name: String,
    },
    Terminal(Box<Terminal>),
}

/// A part of the data of a COPY FROM STDIN.
#[derive(Default)]
pub(super) struct CopyChunk {
    pub(super) data: Vec<u8>,
    pub(super) is_last: bool,
}

impl CopyChunk {
    /// Adds a line. The line `\.` and the end of the input end the data.
    fn push_line(&mut self, line: Option<Vec<u8>>) {
        match line.as_deref() {
            None | Some(b"\\." | b"\\.\n" | b"\\.\r\n" | b"\\.\r") => self.is_last = true,
            Some(line) => self.data.extend_from_slice(line),
        }
    }
}

impl Input {
    pub(super) fn open(source: &Source) -> Result<Self> {
        Ok(match source {
            Source::Argument(text) => {
                Self::Argument { reader: ScriptReader::spawn(Box::new(Cursor::new(text.clone()))), data: None }
            }
            Source::StandardInput => {
                Self::Script { reader: ScriptReader::open_standard_input()?, name: "<stdin>".to_owned() }
            }
            Source::File(path) => {
                let file = File::open(path).map_err(|fault| file_error("open", path, &fault))?;
                Self::Script { reader: ScriptReader::spawn(Box::new(file)), name: path.display().to_string() }
            }
        })
    }

    /// Returns the file name for messages.
    pub(super) fn name(&self) -> Option<&str> {
        if let Self::Script { name, .. } = self { Some(name) } else { None }
    }

    /// Returns the next line and its number. As in psql, a script is in the session's `client_encoding`.
    pub(super) async fn read_line(&mut self, prompt: &str, charset: Charset) -> Result<Option<(String, u64)>, Failure> {
        let (reader, charset) = match self {
            Self::Terminal(terminal) => return Ok(terminal.read_line(prompt)?.map(|line| (line, 1))),
            Self::Argument { reader, .. } => (reader, Charset::Utf8),
            Self::Script { reader, .. } => (reader, charset),
        };
        let number = reader.line_number + 1;
        match reader.read_line().await.and_then(|line| line.map(|line| decode_line(&line, charset)).transpose()) {
            Ok(line) => Ok(line.map(|line| (line, number))),
            Err(error) => Err(Failure::from(error).at_line(self.name(), number)),
        }
    }

    /// Prepares for [`Input::read_copy_data`].
    pub(super) fn begin_copy(&mut self, is_binary: bool) -> Result<()> {
        match self {
            Self::Argument { data, .. } => {
                *data = Some(ScriptReader::open_standard_input()?);
                if io::stdin().is_terminal() {
                    print_message("Enter the rows, and end with Ctrl-D.");
                }
            }
            _ if is_binary => {
                return Err(error!(FeatureNotSupported, "binary COPY data cannot be mixed with statements")
                    .with_hint("Pass the statement with -c, and the data on standard input."));
            }
            Self::Terminal(_) => print_message("Enter the rows, and end with \\. on a line of its own."),
            Self::Script { .. } => {}
        }
        Ok(())
    }

    /// Returns the next part of the COPY data. It is cancel-safe.
    pub(super) async fn read_copy_data(&mut self) -> Result<CopyChunk, Failure> {
        let mut chunk = CopyChunk::default();
        match self {
            Self::Argument { data, .. } => match data.as_mut().expect("the COPY has begun").read_block().await? {
                Some(block) => chunk.data = block,
                None => chunk.is_last = true,
            },
            Self::Script { reader, .. } => {
                chunk.push_line(reader.read_line().await?);
                while !chunk.is_last
                    && let Some(line) = reader.take_line()
                {
                    chunk.push_line(Some(line));
                }
            }
            // All rows are read first, so that those after an invalid one are not taken for statements.
            Self::Terminal(terminal) => {
                while !chunk.is_last {
                    chunk.push_line(terminal.read_line(">> ")?.map(String::into_bytes));
                }
            }
        }
        Ok(chunk)
    }
}

fn decode_line(line: &[u8], charset: Charset) -> Result<String> {
    if line.contains(&0) {
        return Err(error!(CharacterNotInRepertoire, "the line contains a zero byte")
            .with_hint("Save the script as UTF-8, or as UTF-16 with a byte order mark. Unpack a compressed one."));
    }
    String::from_utf8(charset.decode(line)?.into_owned()).map_err(|_| {
        error!(CharacterNotInRepertoire, "the line is not valid UTF-8")
            .with_hint("Save the script as UTF-8, or first SET client_encoding to LATIN1 or WIN1252.")
    })
}
