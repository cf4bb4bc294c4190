//! Confirmation prompts for commands that cannot be undone.

use crate::exit::{self, Status};
use crate::{input, values};
use anyhow::Result;
use clap::{Arg, ArgAction, ArgMatches, Command};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::io::{IsTerminal as _, stderr, stdin};

/// Commands that ask only at a terminal, each with its question. `{}` stands for the first argument.
const QUESTIONS: [(&str, &str); 9] = [
    ("queue delete", "Delete the queue {} and its messages?"),
    ("queue purge", "Delete every message of the queue {}?"),
    ("queue delete-message", "Delete this message of the queue {}?"),
    ("queue unschedule", "Delete this schedule of the queue {}?"),
    ("spool delete", "Delete the spool {}?"),
    ("subscription delete", "Delete the subscription {} and its cursors?"),
    ("key revoke", "Revoke this key for good?"),
    ("account delete", "Delete the account {}?"),
    ("plan delete", "Delete the plan {}?"),
];

const YES: &str = "yes";

/// Adds `--yes` to the commands that ask.
pub fn add_flag(command: Command) -> Command {
    values::map_commands(command, &|name, command| {
        if !QUESTIONS.iter().any(|(command_name, _)| *command_name == name) {
            return command;
        }
        command
            .arg(Arg::new(YES).long(YES).action(ArgAction::SetTrue).help("Do not ask for confirmation at a terminal"))
    })
}

/// Asks the command's question, if it has one and a person is there to answer.
pub fn at_terminal(matches: &ArgMatches) -> Result<()> {
    let Some((group, matches)) = matches.subcommand() else { return Ok(()) };
    let Some((command, matches)) = matches.subcommand() else { return Ok(()) };
    let name = format!("{group} {command}");
    let Some((_, question)) = QUESTIONS.iter().find(|(command_name, _)| *command_name == name) else { return Ok(()) };
    if matches.get_flag(YES) || !stdin().is_terminal() || !stderr().is_terminal() {
        return Ok(());
    }
    let subject = ["name", "id"].into_iter().find_map(|id| matches.try_get_one::<String>(id).ok().flatten());
    eprintln!("{} [y/N]", question.replace("{}", subject.map_or("", String::as_str)));
    let is_yes = ["y", YES].contains(&input::line()?.to_lowercase().as_str());
    if is_yes { Ok(()) } else { Err(exit::with(Status::Failed, "nothing was changed")) }
}

/// Requires `word` on standard input, also from a script. Otherwise it fails with `nothing_done`.
pub fn by_typing(prompt: &str, word: &str, nothing_done: &str) -> Result<()> {
    // A person can also be behind a pipe, as with `ssh HOST COMMAND`.
    let is_person = stdin().is_terminal() || !has_input();
    if is_person {
        eprintln!("{prompt}");
    }
    if input::line()? == word {
        return Ok(());
    }
    let advice = if is_person { String::new() } else { format!(". Type {word} on standard input, or pass --yes") };
    Err(exit::with(Status::Failed, format!("{nothing_done}{advice}")))
}

/// Whether standard input has data, or ends, within a second.
fn has_input() -> bool {
    let input = stdin();
    let mut polled = [PollFd::new(&input, PollFlags::IN)];
    poll(&mut polled, Some(&Timespec { tv_sec: 1, tv_nsec: 0 })).is_ok_and(|ready| ready > 0)
}

/// Waits for `word` on standard input.
pub fn by_word(word: &str, nothing: &str) -> Result<()> {
    by_typing(&format!("Type {word} to continue:"), word, nothing)
}
