//! Parses the shell's backslash commands.

use model::{Result, error, fail};

/// The output of `\?`.
pub(super) const HELP: &str = r"End a statement with a semicolon. Ctrl-C cancels it, and Ctrl-R searches the history.
  \c [DATABASE]      open a new session in a database
  \d                 list tables, views and sequences (SHOW TABLES lists child tables)
  \d NAME            show the columns and tags of a table or view
  \dt                list only tables
  \l                 list databases
  \x [on|off]        show each value on a line of its own
  \timing [on|off]   show the duration of each statement
  \q                 quit";

/// The query of `\d` up to the end of WHERE, which is valid in every dialect.
pub(super) const LIST_RELATIONS: &str = "\
SELECT n.nspname AS schema, c.relname AS name,
    CASE WHEN c.relkind = 'v' THEN 'view' WHEN c.relkind = 'S' THEN 'sequence'
        WHEN s.stable_name IS NULL THEN 'table' ELSE 'super table' END AS type
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
LEFT JOIN information_schema.ins_stables s
    ON s.db_name = current_database() AND s.stable_name = c.relname AND n.nspname = 'public'
WHERE c.relkind IN ('r', 'p', 'v', 'S') AND (c.relpersistence <> 't' OR pg_catalog.pg_table_is_visible(c.oid))
    AND n.nspname NOT IN ('pg_catalog', 'information_schema', 'performance_schema')";

/// A backslash command.
pub(super) enum ShellCommand {
    Quit,
    Help,
    /// Opens a new session in this database, or in the current one.
    Connect(Option<String>),
    /// Lists the tables, views and sequences.
    List {
        only_tables: bool,
    },
    ListDatabases,
    /// Sets or toggles the expanded output.
    Expanded(Option<bool>),
    /// Shows the columns of this table.
    Describe(String),
    /// Sets or toggles the timing.
    Timing(Option<bool>),
}

impl ShellCommand {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let text = text.trim_end_matches(';');
        let (name, argument) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
        Ok(match (name, argument.trim()) {
            (r"\q" | r"\quit", _) => Self::Quit,
            (r"\?", _) => Self::Help,
            (r"\c" | r"\connect", "") => Self::Connect(None),
            (r"\c" | r"\connect", database) => Self::Connect(Some(parse_database(database)?)),
            (r"\d" | r"\dt", "") => Self::List { only_tables: name == r"\dt" },
            (r"\l" | r"\list", "") => Self::ListDatabases,
            (r"\dt" | r"\l" | r"\list", _) => fail!(SyntaxError, "{name} takes no pattern"),
            (r"\d", table) => Self::Describe(table.to_owned()),
            (r"\timing", value) => Self::Timing(parse_switch(name, value)?),
            (r"\x", value) => Self::Expanded(parse_switch(name, value)?),
            _ => return Err(error!(SyntaxError, "unknown command {name}").with_hint(suggest_alternative(name))),
        })
    }
}

/// Returns the command for a word that newcomers type at the prompt.
pub(super) fn translate_word(line: &str) -> Option<&'static str> {
    match line.trim().trim_end_matches(';').to_lowercase().as_str() {
        "quit" | "exit" => Some(r"\q"),
        "help" => Some(r"\?"),
        _ => None,
    }
}

fn parse_switch(command: &str, value: &str) -> Result<Option<bool>> {
    match value.to_lowercase().as_str() {
        "" => Ok(None),
        "on" => Ok(Some(true)),
        "off" => Ok(Some(false)),
        _ => fail!(SyntaxError, "{command} takes on or off, not \"{value}\""),
    }
}

fn parse_database(argument: &str) -> Result<String> {
    for quote in ["\"", "'", "`"] {
        if let Some(name) = argument.strip_prefix(quote).and_then(|rest| rest.strip_suffix(quote)) {
            return Ok(name.replace(&quote.repeat(2), quote));
        }
    }
    if argument.contains([' ', '\t', '=', ':']) {
        return Err(error!(SyntaxError, "\\c takes only the name of a database")
            .with_hint("To change the user or the server, start the shell with --server."));
    }
    Ok(argument.to_owned())
}

fn suggest_alternative(command: &str) -> &'static str {
    match command {
        r"\copy" => "Use marigraph import, marigraph export, or marigraph sql -c 'COPY t FROM STDIN' < file.",
        r"\du" => "Use SHOW USERS.",
        r"\i" => "Use marigraph sql -f FILE.",
        _ => r"This shell has \c, \d, \dt, \l, \x, \timing, \q and \?. Use psql for its other commands.",
    }
}
