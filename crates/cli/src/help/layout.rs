//! Groups the commands by service and the flags by topic, and hides a flag where it has no effect.

use clap::{Arg, Command};

const SERVICES: [(&str, &[&str]); 6] = [
    ("Database and file commands", &["protect", "status", "ls", "restore", "db", "extension"]),
    ("Queue and stream commands", &["queue", "spool", "stream", "subscription"]),
    ("PDS commands", &["pds"]),
    ("Server commands", &["serve", "check-config", "health", "backup", "mark-restored", "cluster", "clock", "lab"]),
    ("Access commands", &["key", "account", "plan"]),
    ("Other commands", &["completions", "man"]),
];

/// The `db` commands that open no bucket.
const WITHOUT_BUCKET: [&str; 6] = ["db", "db bind", "db branch", "db promote", "db rejoin", "db export-lost"];

/// The top-level help, which begins with `main_job`.
pub(super) fn by_service(command: Command, main_job: &str) -> Command {
    let (header, literal) = (*command.get_styles().get_header(), *command.get_styles().get_literal());
    let width = command.get_subcommands().map(|tool| tool.get_name().len()).max().unwrap_or(0);
    let mut text = format!("{{about}}\n\n{main_job}\n\n{{usage-heading}} {{usage}}\n");
    for (service, names) in SERVICES {
        text += &format!("\n{header}{service}:{header:#}\n");
        for name in names {
            let about = command.find_subcommand(name).and_then(Command::get_about).cloned().unwrap_or_default();
            text += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
    }
    command.help_template(format!("{text}\n{header}Options:{header:#}\n{{options}}"))
}

/// Gives each `db` command its own copy of the shared flags, so that each can hide them.
pub(super) fn share_flags(group: Command) -> Command {
    let shared = Vec::from_iter(group.get_arguments().filter(|flag| flag.is_global_set()).cloned());
    group.mut_subcommands(|command| command.args(&shared))
}

/// A hidden flag is still accepted.
pub(super) fn place_flag(command: &str, flag: Arg) -> Arg {
    let Some(name) = flag.get_long() else { return flag };
    let heading = match (command, name) {
        (_, "bucket-interval") if !["protect", "db exec"].contains(&command) => return flag.hide(true),
        (_, "key-file") if WITHOUT_BUCKET.contains(&command) => return flag.hide(true),
        ("db promote" | "db export-lost", "nodes") => return flag.hide(true),
        ("protect", _) if name.starts_with("files") || name == "exclude" => "For a directory",
        ("protect", _) if name.starts_with("gate") => "The gate",
        ("protect", "key-file" | "bucket-interval") => "With a bucket",
        ("protect", "url" | "nodes") | ("status", "url" | "key") => "With a server",
        ("restore", "at" | "json") => return flag,
        ("restore", _) if flag.get_help_heading().is_none() => "For a server's backup",
        _ => return flag,
    };
    flag.help_heading(heading)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    #[test]
    fn every_command_belongs_to_a_service() {
        let listed = BTreeSet::from_iter(super::SERVICES.iter().flat_map(|(_, names)| names.iter().copied()));
        assert_eq!(listed, crate::arguments::command().get_subcommands().map(clap::Command::get_name).collect());
    }
}
