//! Finds and runs the command that a command line names, and prints the help.

mod table;

use crate::tools;
use anyhow::{Result, bail, ensure};
use table::{COMMANDS, GROUPS};

/// Commands that are typed, and listed, under one name.
struct Group {
    name: &'static str,
    summary: &'static str,
    commands: &'static [Command],
}

struct Command {
    /// Unique among all groups, because it also works without its group's name.
    name: &'static str,
    /// Empty if it takes none.
    arguments: &'static str,
    summary: &'static str,
    /// What [`tools`] checks first, and installs with `--install`. Without any, `run` gets that flag.
    tools: &'static [&'static str],
    run: fn(&[&str]) -> Result<()>,
}

impl Command {
    fn usage(&self) -> String {
        let install = if self.tools.is_empty() { "" } else { "[--install]" };
        let words = [self.name, install, self.arguments];
        Vec::from_iter(words.into_iter().filter(|word| !word.is_empty())).join(" ")
    }

    fn execute(&self, words: &[&str]) -> Result<()> {
        let installs = !self.tools.is_empty() && words.contains(&"--install");
        let arguments = Vec::from_iter(words.iter().copied().filter(|word| !installs || *word != "--install"));
        ensure!(arguments.is_empty() || !self.arguments.is_empty(), "usage: cargo xtask {}", self.usage());
        if installs {
            tools::install(self.tools)?;
        }
        tools::check(self.tools)?;
        (self.run)(&arguments)
    }
}

pub fn run(words: &[&str]) -> Result<()> {
    if let ["help" | "--help" | "-h"] = words {
        println!("{}", help());
        return Ok(());
    }
    let (command, arguments) = find(words)?;
    command.execute(arguments)
}

/// The command and its arguments. The error is the help that fits.
fn find<'a>(words: &'a [&'a str]) -> Result<(&'static Command, &'a [&'a str])> {
    let Some((first, rest)) = words.split_first() else { bail!(help()) };
    if let Some(group) = GROUPS.iter().find(|group| group.name == *first) {
        let Some(command) = group.commands.iter().find(|command| rest.first() == Some(&command.name)) else {
            bail!("usage: cargo xtask {} NAME\n\n{}", group.name, describe(group.commands));
        };
        return Ok((command, &rest[1..]));
    }
    let Some(command) = all().find(|command| command.name == *first) else { bail!(help()) };
    Ok((command, rest))
}

fn all() -> impl Iterator<Item = &'static Command> {
    COMMANDS.iter().chain(GROUPS.iter().flat_map(|group| group.commands))
}

fn help() -> String {
    let groups = String::from_iter(GROUPS.iter().map(|group| format!("\n  {:<9}{}", group.name, group.summary)));
    let commands = describe(COMMANDS);
    format!("usage: cargo xtask COMMAND\n\n{commands}\n\nEach of these groups lists its commands:\n{groups}")
}

fn describe(commands: &[Command]) -> String {
    let entry = |command: &Command| format!("  {}\n      {}", command.usage(), command.summary);
    Vec::from_iter(commands.iter().map(entry)).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::{files_below, root};
    use std::collections::BTreeSet;
    use std::fs::read_to_string;

    /// Commands that no workflow names: CI runs the first two as steps, and the others check nothing.
    const UNSCHEDULED: [&str; 4] = ["clients", "packages", "console-picture", "sizes"];

    #[test]
    fn command_works_with_and_without_its_group() {
        for group in GROUPS {
            for command in group.commands {
                let words = [group.name, command.name, "argument"];
                for words in [&words[..], &words[1..]] {
                    let (found, arguments) = find(words).expect("a known command");
                    assert_eq!((found.name, arguments), (command.name, &["argument"][..]));
                }
            }
        }
        let names = Vec::from_iter(all().map(|command| command.name).chain(GROUPS.iter().map(|group| group.name)));
        assert_eq!(BTreeSet::from_iter(&names).len(), names.len(), "a name is used twice");
    }

    #[test]
    fn wrong_command_line_gets_the_help_that_fits() {
        let error = |words| run(words).expect_err("a usage error").to_string();
        assert_eq!(error(&[]), help());
        assert_eq!(error(&["typo"]), help());
        assert!(error(&["interop"]).contains("pds-takeover"));
        assert!(error(&["interop", "fuzz"]).starts_with("usage: cargo xtask interop NAME"));
        assert_eq!(error(&["interop", "sqs", "typo"]), "usage: cargo xtask sqs [--install]");
        assert_eq!(error(&["sizes", "--install"]), "usage: cargo xtask sizes");
    }

    #[test]
    fn every_check_is_in_a_workflow_and_every_command_in_the_guide() {
        let files = files_below(&root().join(".github/workflows")).expect("the workflows exist");
        let workflows = String::from_iter(files.iter().map(|file| read_to_string(file).expect("a readable file")));
        let guide = read_to_string(root().join("CONTRIBUTING.md")).expect("a readable file");
        let mentions =
            |text: &str, line: &str| [" ", "\n", "`"].iter().any(|end| text.contains(&format!("{line}{end}")));
        for group in GROUPS {
            for command in group.commands {
                let line = format!("{} {}", group.name, command.name);
                assert!(mentions(&guide, &line), "CONTRIBUTING.md lacks `{line}`");
                assert!(
                    mentions(&workflows, &line) || UNSCHEDULED.contains(&command.name),
                    "no workflow runs `{line}`"
                );
            }
        }
    }
}
