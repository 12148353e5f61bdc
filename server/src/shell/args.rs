//! The arguments of `marigraph sql`.

use std::path::PathBuf;

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, value_parser};

use crate::client::transfer::TransferServer;

/// The arguments of `marigraph sql`.
#[derive(Args, Debug)]
pub(crate) struct ShellArgs {
    #[command(flatten)]
    pub(super) connection: TransferServer,
    /// The database, instead of the one in the URL.
    #[arg(short, long, value_name = "NAME")]
    pub(super) database: Option<String>,
    #[command(flatten)]
    pub(super) sources: Sources,
    #[command(flatten)]
    pub(super) output: OutputOptions,
    /// Print the duration of each statement to stderr.
    #[arg(long)]
    pub(super) timing: bool,
    /// Neither read nor write ~/.marigraph_history.
    #[arg(long)]
    pub(super) no_history: bool,
}

/// The format of results.
#[derive(Args, Clone, Debug, Default)]
pub(super) struct OutputOptions {
    /// Print rows as CSV, in which NULL is an empty field and empty text is "". Implies --quiet.
    #[arg(long)]
    pub(super) csv: bool,
    /// Print each value on a line of its own.
    #[arg(short = 'x', long, conflicts_with = "csv")]
    pub(super) expanded: bool,
    /// Omit column names and row counts.
    #[arg(short, long)]
    pub(super) tuples_only: bool,
    /// Omit command tags, such as INSERT 0 1.
    #[arg(short, long)]
    pub(super) quiet: bool,
    /// The text for NULL in aligned output.
    #[arg(long, value_name = "TEXT", conflicts_with = "csv")]
    pub(super) null: Option<String>,
}

/// The origin of a script.
#[derive(Debug)]
pub(super) enum Source {
    Argument(String),
    File(PathBuf),
    StandardInput,
}

/// The values of `-c` and `-f` in the order of the command line, which clap's derive macro does not keep.
#[derive(Debug)]
pub(super) struct Sources(pub(super) Vec<Source>);

impl Args for Sources {
    fn augment_args(command: Command) -> Command {
        let option = |name: &'static str, short| Arg::new(name).long(name).short(short).action(ArgAction::Append);
        let text = option("command", 'c').value_name("SQL").allow_hyphen_values(true);
        let file = option("file", 'f').value_name("FILE").value_parser(value_parser!(PathBuf));
        command
            .arg(text.help("Run these statements. -c and -f can be repeated, and run in order in one session"))
            .arg(file.help("Run the statements in this file, or in standard input for -"))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Sources {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let indices = |name| matches.indices_of(name).into_iter().flatten();
        let texts = matches.get_many("command").into_iter().flatten().cloned().map(Source::Argument);
        let files = matches.get_many::<PathBuf>("file").into_iter().flatten();
        let files =
            files.map(|path| if path.as_os_str() == "-" { Source::StandardInput } else { Source::File(path.clone()) });
        let mut sources: Vec<_> = indices("command").zip(texts).chain(indices("file").zip(files)).collect();
        sources.sort_by_key(|(index, _)| *index);
        Ok(Self(sources.into_iter().map(|(_, source)| source).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|sources| *self = sources)
    }
}
