//! `highwater db …`: commands for a SQLite database and the stream that it replicates to.

pub mod arguments;
mod bind;
mod branch;
pub mod bucket;
mod bypass;
mod capture;
mod captured;
mod delete;
mod deployment;
mod described;
mod directory;
mod dismiss;
mod each;
mod everyday;
mod exec;
mod failure;
pub(crate) mod files;
mod follow;
pub(crate) mod held_push;
mod history;
mod holder;
mod last_commits;
pub(crate) mod list;
mod local;
pub(crate) mod ls;
mod oldest;
mod privacy;
mod promote;
pub mod protect;
mod push;
mod relocate;
mod remote;
mod renamed;
mod repair;
mod restore;
mod rollback;
mod selection;
mod status;
mod subject;
pub mod times;
mod verify;
mod versions;
mod whole;

use anyhow::Result;
use arguments::DbCommand;
use highwater_client::Nodes;
use highwater_protect::names;
use highwater_sqlite::branch::{BranchOptions, BranchPoint};
use local::{absolute, connect_options};

/// Runs one command.
pub fn run(command: DbCommand, nodes: Option<Nodes>) -> Result<()> {
    match command {
        // These change nothing at the URL or have no end, so they stop once their output is closed.
        DbCommand::Status { .. }
        | DbCommand::List { .. }
        | DbCommand::History { .. }
        | DbCommand::Verify { .. }
        | DbCommand::Follow { .. }
        | DbCommand::Exec(_) => dispatch(command, nodes),
        _ => crate::output::finish_regardless(|| dispatch(command, nodes)),
    }
}

fn dispatch(command: DbCommand, nodes: Option<Nodes>) -> Result<()> {
    let client = connect_options(nodes.as_ref());
    let nodes = nodes.as_ref();
    check_bucket(&command)?;
    match command {
        DbCommand::Bind { file, url, page_size, auto_vacuum, json } => {
            bind::run(&absolute(&file)?, &url, page_size, auto_vacuum.as_deref(), client, json)
        }
        DbCommand::Exec(arguments) => exec::run(&arguments, client.nodes.as_ref()),
        DbCommand::Status { file, check, json } => everyday::status(&file, check, nodes, json),
        DbCommand::Deployment(arguments) => deployment::run(&arguments, client.nodes),
        DbCommand::Dismiss { url } => dismiss::run(&url, client.nodes),
        DbCommand::Push { file, timeout_s, json } if file.is_dir() => {
            directory::push(&file, timeout_s, client.nodes.as_ref(), json)
        }
        DbCommand::Push { file, timeout_s, json } => push::run(&absolute(&file)?, timeout_s, client, json),
        DbCommand::Promote { file, json } if file.is_dir() => promote::run_all(&file, json),
        DbCommand::Promote { file, json } => promote::run(&absolute(&file)?, json),
        DbCommand::Restore(arguments) => restore::run(&arguments, nodes),
        DbCommand::Branch { source, url, commit, at, replace, expires, json } => {
            let point = commit.map(BranchPoint::Commit).or(at.map(BranchPoint::At)).unwrap_or(BranchPoint::Latest);
            let mut options = BranchOptions::default();
            options.replace = replace;
            options.expires_seconds = expires;
            branch::run(&source, &url, point, options, client, json)
                .map_err(|error| oldest::explain(error, &source, at, nodes))
        }
        DbCommand::Rollback(arguments) => rollback::run(&arguments, client.nodes)
            .map_err(|error| oldest::explain(error, &arguments.url.url, arguments.at, nodes)),
        DbCommand::Move(arguments) => relocate::run(&arguments, client.nodes.as_ref()),
        DbCommand::Delete { url, recursive, yes, json } => delete::run(&url, recursive, yes, nodes, json),
        DbCommand::List { url, json } => list::run(&url, client.nodes, json),
        DbCommand::History { url, limit, until, only: Some(only), json } => {
            versions::run(&url, &only, limit, until, nodes, json)
        }
        DbCommand::History { url, limit, until, only: None, json } => {
            everyday::history(&url, limit, until, nodes, json)
        }
        DbCommand::Retention { file, window, yes, json } => everyday::retention(&file, window, yes, nodes, json),
        DbCommand::Snapshot { file, yes, json } => everyday::snapshot(&file, yes, nodes, json),
        DbCommand::Follow { url, file, json } => follow::run(&url, &absolute(&file)?, client, json),
        DbCommand::Adopt { file, force, timeout_s, json } => {
            repair::adopt(&absolute(&file)?, force, timeout_s, client, json)
        }
        DbCommand::Rejoin { file, server, timeout_s, json } => {
            let file = if file.is_dir() { file } else { absolute(&file)? };
            repair::rejoin(&file, server.as_deref(), timeout_s, client, json)
        }
        DbCommand::ExportLost { file, output, from, json } => repair::export_lost(
            &absolute(&file)?,
            from.as_deref(),
            &absolute(&output.unwrap_or_else(|| file.with_extension("lost.db")))?,
            json,
        ),
        DbCommand::SetUrl { file, url, json } => repair::set_url(&absolute(&file)?, &url, client, json),
        DbCommand::Verify { file, url, json } => everyday::verify(&file, url.as_deref(), nodes, json),
    }
}

/// Refuses what a bucket cannot do, and finds wrong settings before the command's first request.
fn check_bucket(command: &DbCommand) -> Result<()> {
    const COPY: &str = "Restore the database to a file with `highwater db restore`, and protect that under a new URL";
    match command {
        DbCommand::Bind { url, .. } => holder::of(url, None).require_extension(),
        DbCommand::Branch { source, url, .. } => {
            [source, url].into_iter().try_for_each(|url| holder::of(url, None).require_server("a branch", COPY))
        }
        DbCommand::Verify { url: Some(url), .. } | DbCommand::Follow { url, .. } | DbCommand::SetUrl { url, .. } => {
            holder::of(url, None).contact().map(drop)
        }
        _ => Ok(()),
    }
}
