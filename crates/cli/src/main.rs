//! The `highwater` binary: the server, and the tools around it.

// First, so that its printing macros apply in every other module.
#[macro_use]
mod output;

mod addresses;
mod arguments;
mod backup;
mod check_config;
mod clock;
mod cluster;
mod confirm;
mod db;
mod exit;
mod guard;
mod health;
mod help;
mod hints;
mod input;
mod install;
mod lab;
mod manage;
mod mark_restored;
mod nodes;
mod offsite;
mod pds;
#[cfg(test)]
mod printed_commands;
mod queue;
mod response;
mod restore;
mod scratch;
mod secrets;
mod setup;
mod status;
mod stream;
mod stream_requests;
mod subscription;
mod values;
mod verbs;

use arguments::{Arguments, ServeArguments, Tool};
use clap::{ArgMatches, FromArgMatches as _};
use highwater_protect::platform;
use highwater_server::{config, object_store, serve, stderr};
use std::ffi::OsString;
use std::process::ExitCode;

fn main() -> ExitCode {
    if guard::is_guard() {
        return guard::run().map_or_else(|error| exit::report(&error), |()| ExitCode::SUCCESS);
    }
    exit::quiet_on_closed_output();
    secrets::remember_misplaced();
    highwater_client::observe_failovers(nodes::report_failover);
    let mut words = Vec::from_iter(std::env::args_os());
    let mut matches = parse(&words);
    match verbs::is_for_db(&matches) {
        Ok(true) => {
            words.insert(1, "db".into());
            matches = parse(&words);
        }
        Ok(false) => {}
        Err(error) => return exit::report(&error),
    }
    let server = addresses::server(&matches);
    hints::before_waiting(&matches);
    if let Err(error) = confirm::at_terminal(&matches) {
        return exit::report(&error);
    }
    let arguments = Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let result = match arguments.tool {
        Tool::Protect(arguments) => {
            // Each snapshot runs on new threads, whose arenas would each keep the memory of one.
            highwater_allocator::share_large_blocks();
            arguments.run(|arguments| db::protect::run(&arguments))
        }
        Tool::Serve { settings, rehearsal } => run_server(&settings, rehearsal),
        Tool::Health { url, wait, json } => health::run(&url, wait, json),
        Tool::Status { server, target } => status::run(server.as_deref(), target),
        Tool::Ls(arguments) => arguments.run(|arguments| db::ls::run(&arguments)),
        Tool::Extension(command) => install::extension(&command),
        Tool::Completions { shell } => install::completions(shell),
        Tool::Man { directory } => install::man(&directory),
        Tool::CheckConfig { settings, json } => check_config::run(&settings, json),
        Tool::Stream(command) => command.run(stream::run),
        Tool::Subscription(command) => command.run(subscription::run),
        Tool::Queue(command) => command.run(queue::run),
        Tool::Spool(command) => command.run(queue::spool::run),
        Tool::Db(db) => db.run(|db| db::run(db.command, db.nodes)),
        Tool::Cluster(command) => command.run(cluster::run),
        Tool::Clock(command) => clock::run(command),
        Tool::Lab(arguments) => lab::run(arguments),
        Tool::Backup(arguments) => backup::run(arguments, &server.unwrap_or_default()),
        Tool::Restore(arguments) => restore::run(&arguments),
        Tool::Key(command) => command.run(manage::key),
        Tool::Account(command) => command.run(manage::account),
        Tool::Plan(command) => command.run(manage::plan),
        Tool::Pds(command) => pds::run(command),
        Tool::MarkRestored(arguments) => mark_restored::run(&arguments),
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    let status = exit::report(&error);
    hints::after_failure(&matches);
    status
}

fn parse(words: &[OsString]) -> ArgMatches {
    let command = arguments::command_for(words.get(1).map(OsString::as_os_str).unwrap_or_default());
    let matches =
        command.clone().try_get_matches_from(words).unwrap_or_else(|error| secrets::exit_with(&help::advise(error)));
    let Some(server) = addresses::server(&matches) else { return matches };
    addresses::resolve(command, server.leak())
        .try_get_matches_from(words)
        .unwrap_or_else(|error| secrets::exit_with(&error))
}

fn run_server(arguments: &ServeArguments, is_rehearsal: bool) -> anyhow::Result<()> {
    highwater_allocator::disable_huge_pages();
    highwater_allocator::share_large_blocks();
    let settings = arguments.settings()?;
    if arguments.print_config {
        print!("{}", secrets::hide_in_urls(&settings.print()));
        return Ok(());
    }
    if settings.is_memory_short() {
        highwater_allocator::release_large_blocks();
    }
    if is_rehearsal {
        mark_restored::rehearsal(&settings.data())?;
    }
    serve::run(&settings)
}
