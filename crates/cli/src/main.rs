//! The `highwater` binary: the server, and the tools around it.

mod arguments;
mod backup;
mod check_config;
mod cluster;
mod config;
mod db;
mod exit;
mod health;
mod lab;
mod manage;
mod mark_restored;
mod nodes;
mod object_store;
mod output;
mod pds;
mod queue;
mod serve;
mod stream;

use arguments::{Arguments, Tool};
use clap::Parser as _;
use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let result = match arguments.tool {
        Tool::Serve(settings) => serve::run(&settings),
        Tool::Health { url, json } => health::run(&url, json),
        Tool::CheckConfig { settings, json } => check_config::run(&settings, json),
        Tool::Stream(command) => command.run(stream::run),
        Tool::Queue(command) => command.run(queue::run),
        Tool::Spool(command) => command.run(queue::spool::run),
        Tool::Db(db) => db::run(db.command, db.nodes),
        Tool::Cluster(command) => command.run(cluster::run),
        Tool::Lab(arguments) => lab::run(arguments),
        Tool::Backup(arguments) => backup::run(arguments),
        Tool::Restore { backup, data, except_damaged, json } => backup::restore(&backup, &data, except_damaged, json),
        Tool::Key(command) => command.run(manage::key),
        Tool::Account(command) => command.run(manage::account),
        Tool::Plan(command) => command.run(manage::plan),
        Tool::Pds(command) => pds::run(command),
        Tool::MarkRestored(arguments) => mark_restored::run(&arguments),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => exit::report(&error),
    }
}
