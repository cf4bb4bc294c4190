//! Adds an example to each command's help, and the server's defaults to that of `queue create`. Corrects the parser's
//! guesses for common mistakes.

mod layout;

use crate::values;
use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use highwater_queue::Settings;
use std::sync::LazyLock;

/// One command line for each command. The first that starts with a command's name is its example.
static EXAMPLES: LazyLock<Vec<&str>> = LazyLock::new(|| include_str!("examples.txt").lines().collect());

/// The first examples, which open the top-level help.
const MAIN_EXAMPLES: usize = 4;

pub fn extend(command: Command) -> Command {
    let lines = String::from_iter(EXAMPLES[..MAIN_EXAMPLES].iter().map(|line| format!("\n  highwater {line}")));
    let command = layout::by_service(command, &format!("To protect an application on port 3000 in a bucket:{lines}"));
    let command =
        command.mut_subcommands(|tool| if tool.get_name() == "db" { layout::share_flags(tool) } else { tool });
    values::map_commands(command, &|name, command| {
        let command = command.mut_args(|flag| layout::place_flag(name, flag));
        let command = if name == "queue create" { with_queue_defaults(command) } else { command };
        let Some(example) = example(name, &command) else { return command };
        command.after_help(format!("Example:\n  highwater {example}"))
    })
}

/// Replaces a suggestion by spelling, such as `delete` for `replicate`, with what the user is looking for.
pub fn advise(mut error: clap::Error) -> clap::Error {
    let command = std::env::args_os().nth(1).unwrap_or_default();
    let word = [ContextKind::InvalidSubcommand, ContextKind::InvalidArg].into_iter().find_map(|kind| error.get(kind));
    let word = word.map(ToString::to_string).unwrap_or_default();
    let tip = match (error.kind(), word.as_str()) {
        (ErrorKind::InvalidSubcommand, "replicate" | "capture" | "protect") => {
            "to replicate a program's database, run `highwater protect URL PATH -- COMMAND`"
        }
        (ErrorKind::UnknownArgument, "--port" | "--host" | "--bind") if command == "serve" => {
            "the server's address is --listen HOST:PORT"
        }
        (ErrorKind::MissingRequiredArgument, word) if command == "restore" && word.contains("<PATH>") => {
            "for a server's backup, give --data, --database, --stream or --queue in place of PATH"
        }
        (ErrorKind::UnknownArgument, word) if command == "protect" && !word.starts_with('-') => {
            let is_given = |flag: &str| std::env::args_os().any(|argument| argument == flag);
            if is_given("--exclude") && (is_given("--") || std::path::Path::new(word).exists()) {
                "quote each pattern, so that the shell does not expand it: `highwater protect URL PATH --exclude '*.pem' -- COMMAND`"
            } else {
                "put `--` before the program: `highwater protect URL PATH -- COMMAND`"
            }
        }
        _ => return error,
    };
    error.remove(ContextKind::SuggestedSubcommand);
    error.remove(ContextKind::SuggestedArg);
    // The usage line repeats a suggested flag.
    error.remove(ContextKind::Usage);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}

/// A line that runs this command, and none of its subcommands.
fn example(name: &str, command: &Command) -> Option<&'static str> {
    EXAMPLES.iter().copied().find(|line| {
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
            "retake_seconds" => "0".to_owned(),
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
        assert_eq!(examples.get(), super::EXAMPLES.len(), "an example belongs to no command");
    }

    #[test]
    fn command_line_of_one_tool_responds_as_the_whole_one_does() {
        let whole = arguments::command();
        let tools = whole.get_subcommands().flat_map(|tool| tool.get_all_aliases().chain([tool.get_name()]));
        for first in tools.chain(["help", "--help", "protetc"]) {
            for second in ["--help", "help", "--no-such-flag", "status"] {
                let respond = |command: clap::Command| {
                    let parsed = command.try_get_matches_from(["highwater", first, second]);
                    parsed.map(|matches| format!("{:?}", matches.subcommand())).map_err(|error| error.to_string())
                };
                assert_eq!(respond(arguments::command_for(first.as_ref())), respond(whole.clone()), "{first} {second}");
            }
        }
    }
}
