//! `highwater status` and `highwater restore` also stand for the `db` commands of those names.
//!
//! Such a command line is parsed again with `db` in front, so that the two forms cannot differ.

use crate::addresses::{has_port, is_server};
use crate::exit;
use crate::restore::source::Source;
use anyhow::Result;
use clap::{Arg, ArgMatches, Command};
use std::path::{Path, PathBuf};

/// Each verb, the argument that can make it a `db` command, and the heading of the flags that this adds.
const VERBS: [(&str, &str, &str); 2] =
    [("status", "server", "For a path, or the URL of a database or directory"), ("restore", "path", "With PATH")];

/// Lets each verb take the flags of its `db` command.
pub(crate) fn add_flags(command: Command) -> Command {
    let db = command.find_subcommand("db").expect("there is a db command");
    let flags_of = |verb| db.find_subcommand(verb).into_iter().chain([db]).flat_map(Command::get_arguments);
    let all = VERBS.map(|(verb, ..)| Vec::from_iter(flags_of(verb).filter(|it| !it.is_positional()).cloned()));
    command.mut_subcommands(|tool| {
        let mut verbs = VERBS.iter().zip(&all);
        let Some(((_, operand, heading), flags)) = verbs.find(|((verb, ..), _)| *verb == tool.get_name()) else {
            return tool;
        };
        let is_new = |flag: &&Arg| tool.get_arguments().all(|own| own.get_long() != flag.get_long());
        let new = Vec::from_iter(flags.iter().filter(is_new).cloned());
        let own = Vec::from_iter(tool.get_arguments().filter(|it| !it.is_positional()).map(|it| it.get_id().clone()));
        let tool = tool.args(new.into_iter().map(|flag| flag.global(false).requires(operand).help_heading(heading)));
        // This moves the server's flags to the end of the help.
        own.iter().fold(tool, |tool, id| tool.mut_arg(id, |flag| flag))
    })
}

pub(crate) fn is_for_db(matches: &ArgMatches) -> Result<bool> {
    match matches.subcommand() {
        Some(("status", status)) => {
            let is_address = |text: &str| is_server(text) || text.is_empty() || (has_port(text) && !text.contains('/'));
            Ok(status.get_one::<String>("server").is_some_and(|text| !is_address(text)))
        }
        Some(("restore", restore)) if restore.contains_id("path") => {
            restore.get_one::<PathBuf>("backup").map_or(Ok(()), |source| refuse_backup(source))?;
            Ok(true)
        }
        _ => Ok(false),
    }
}

/// It would otherwise be taken for the path of a stream.
fn refuse_backup(source: &Path) -> Result<()> {
    if !source.is_dir() || Source::directory(source).is_err() {
        return Ok(());
    }
    let text = format!("{} is a server's backup, so put --data before the directory to restore into", source.display());
    Err(exit::with(exit::Status::Wrong, text))
}
