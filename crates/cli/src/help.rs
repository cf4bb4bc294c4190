//! Adds an example to each command's help, and the server's defaults to that of `queue create`.

use crate::values;
use clap::Command;
use highwater_queue::Settings;

/// One command line for each command. The first that starts with a command's name is its example.
const EXAMPLES: &str = include_str!("examples.txt");

pub fn extend(command: Command) -> Command {
    let main_job = EXAMPLES.lines().next().unwrap_or_default();
    let command = command.after_help(format!("To protect an application on port 3000:\n  highwater {main_job}"));
    values::map_commands(command, &|name, command| {
        let command = if name == "queue create" { with_queue_defaults(command) } else { command };
        let Some(example) = example(name, &command) else { return command };
        command.after_help(format!("Example:\n  highwater {example}"))
    })
}

/// A line that runs this command, and none of its subcommands.
fn example(name: &str, command: &Command) -> Option<&'static str> {
    EXAMPLES.lines().find(|line| {
        let Some(rest) = line.strip_prefix(name).filter(|rest| rest.is_empty() || rest.starts_with(' ')) else {
            return false;
        };
        rest.split_whitespace().next().is_none_or(|word| command.find_subcommand(word).is_none())
    })
}

/// Adds the server's defaults to the help text. The flags have no clap defaults, because `queue set` shares them.
fn with_queue_defaults(command: Command) -> Command {
    let defaults = Settings::default();
    command.mut_args(|arg| {
        let default = match arg.get_id().as_str() {
            "lease_seconds" => defaults.lease_seconds.to_string(),
            "retention_seconds" => defaults.retention_seconds.to_string(),
            "delay_seconds" => defaults.delay_seconds.to_string(),
            "max_attempts" => defaults.max_attempts.to_string(),
            "dedup_window_seconds" => defaults.dedup_window_seconds.to_string(),
            "dead_letter_expired" => defaults.dead_letter_expired.to_string(),
            "receive_without_majority" => defaults.receive_without_majority.to_string(),
            "dead_letter" | "retry_delay" | "max_messages" | "max_bytes" => "none".to_owned(),
            _ => return arg,
        };
        let help = format!("{} [default: {default}]", arg.get_help().cloned().unwrap_or_default());
        arg.help(help)
    })
}

#[cfg(test)]
mod tests {
    use crate::{arguments, values};
    use std::cell::Cell;

    #[test]
    fn every_command_has_an_example_that_parses() {
        let examples = Cell::new(0);
        values::map_commands(arguments::command(), &|name, command| {
            match super::example(name, &command) {
                Some(example) => {
                    let words = shlex::split(&format!("highwater {example}")).expect("shell words");
                    arguments::command()
                        .try_get_matches_from(words)
                        .unwrap_or_else(|error| panic!("{example}: {error}"));
                    examples.set(examples.get() + 1);
                }
                None => assert!(command.has_subcommands(), "{name} has no example"),
            }
            command
        });
        assert_eq!(examples.get(), super::EXAMPLES.lines().count(), "an example belongs to no command");
    }
}
