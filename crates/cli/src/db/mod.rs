//! `highwater db …`: commands for a SQLite database and the stream that it replicates to.

pub mod arguments;
mod bind;
mod branch;
pub mod bucket;
mod bucket_catalog;
mod bypass;
mod capture;
mod captured;
mod delete;
mod deployment;
mod directory;
mod dismiss;
mod each;
mod everyday;
mod exec;
mod follow;
mod history;
mod list;
mod local;
mod privacy;
mod promote;
pub mod protect;
mod push;
mod relocate;
mod remote;
mod repair;
mod restore;
mod rollback;
mod status;
mod subject;
pub mod times;
mod verify;

use anyhow::{Context as _, Result};
use arguments::DbCommand;
use highwater_client::{Nodes, Options};
use highwater_protect::names;
use highwater_sqlite::branch::{BranchOptions, BranchPoint};
use highwater_sqlite::engine::Layout;
use highwater_sqlite::replicator::ConnectOptions;
use highwater_sqlite::restore::RestoreMode;
use std::path::{Path, PathBuf};

/// Runs one command.
pub fn run(command: DbCommand, nodes: Option<Nodes>) -> Result<()> {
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
        DbCommand::Restore { url, file, detached, commit, at, json } => {
            if protect::is_directory(&file) && commit.is_none() {
                match list::below(&url, client.nodes.clone()) {
                    Ok(mut below) if !below.is_database && !below.databases.is_empty() => {
                        if bucket::holding(&url).is_some() {
                            bucket_catalog::describe(&url, below.databases.iter_mut().map(|(_, database)| database));
                        }
                        return restore::directory(&url, below, &file, at, client.nodes.as_ref(), json);
                    }
                    Err(error) if file.is_dir() => return Err(error),
                    // One database may be restored to a name that ends with a slash.
                    _ => {}
                }
            }
            // A bound file is for the extension, which cannot use a bucket.
            let latest =
                if detached || bucket::holding(&url).is_some() { RestoreMode::Detached } else { RestoreMode::Bound };
            restore::run(
                &url,
                &absolute(&file)?,
                commit.map_or(at.map_or(latest, RestoreMode::At), RestoreMode::Commit),
                client,
                json,
            )
        }
        DbCommand::Branch { source, url, commit, at, replace, expires, json } => {
            let point = commit.map(BranchPoint::Commit).or(at.map(BranchPoint::At)).unwrap_or(BranchPoint::Latest);
            let mut options = BranchOptions::default();
            options.replace = replace;
            options.expires_seconds = expires;
            branch::run(&source, &url, point, options, client, json)
        }
        DbCommand::Rollback(arguments) => rollback::run(&arguments, client.nodes),
        DbCommand::Move(arguments) => relocate::run(&arguments, client.nodes.as_ref()),
        DbCommand::Delete { url, recursive, yes, json } => delete::run(&url, recursive, yes, nodes, json),
        DbCommand::List { url, json } => list::run(&url, client.nodes, json),
        DbCommand::History { url, limit, until, json } => everyday::history(&url, limit, until, nodes, json),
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

fn connect_options(nodes: Option<&Nodes>) -> ConnectOptions {
    ConnectOptions { client: Options::from_environment(), nodes: nodes.cloned() }
}

/// Refuses what a bucket cannot do, and finds wrong settings before the command's first request.
fn check_bucket(command: &DbCommand) -> Result<()> {
    const COPY: &str = "Restore the database to a file with `highwater db restore`, and protect that under a new URL";
    match command {
        DbCommand::Bind { url, .. } => bucket::refuse_extension(url),
        DbCommand::Branch { source, url, .. } => {
            [source, url].into_iter().try_for_each(|url| bucket::require_server(url, "a branch", COPY))
        }
        DbCommand::Dismiss { url } => {
            bucket::require_server(url, "dismissing a vanished writer", "A bucket does not watch its writers")
        }
        DbCommand::Restore { url, .. }
        | DbCommand::Verify { url: Some(url), .. }
        | DbCommand::Follow { url, .. }
        | DbCommand::SetUrl { url, .. } => bucket::check(url),
        _ => Ok(()),
    }
}

/// The file's canonical path. Its directory must exist, but the file need not.
fn absolute(file: &Path) -> Result<PathBuf> {
    let file = Layout::of(file).database;
    let name = file.file_name().with_context(|| format!("{} is not a file path", file.display()))?;
    let folder = match file.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    };
    let folder = folder.canonicalize().with_context(|| {
        let may_be_stream = file.is_relative() && file.extension().is_none();
        let advice = if may_be_stream { " (this argument is read as the database's file, not its stream)" } else { "" };
        format!("the directory {} does not exist{advice}", folder.display())
    })?;
    Ok(folder.join(name))
}
