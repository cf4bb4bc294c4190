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
mod held_push;
mod history;
mod holder;
mod list;
mod local;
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
mod status;
mod subject;
pub mod times;
mod verify;
mod whole;

use anyhow::Result;
use arguments::DbCommand;
use highwater_client::Nodes;
use highwater_client::code::Code;
use highwater_protect::names;
use highwater_sqlite::branch::{BranchOptions, BranchPoint};
use highwater_sqlite::restore::RestoreMode;
use local::{absolute, connect_options};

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
        DbCommand::Restore { url, file, detached, commit, at, only, json } => {
            let holder = holder::of(&url, nodes);
            if (protect::is_directory(&file) || only.is_some()) && commit.is_none() {
                match list::below(&url, client.nodes.clone()) {
                    Ok(below) if below.is_directory() => {
                        return restore::directory(
                            &url,
                            below,
                            (&file, &only.unwrap_or_default()),
                            at,
                            client.nodes.as_ref(),
                            json,
                        );
                    }
                    Err(error) if file.is_dir() || only.is_some() => return Err(error),
                    Ok(_) if only.is_some() => {
                        let text = format!("--only needs a protected directory, and there is none at {url}");
                        return Err(crate::exit::coded(Code::NotFound, text));
                    }
                    // Without the listing, a stored directory would be reported as missing.
                    Err(error) if crate::exit::is(&error, crate::exit::Status::Later) => return Err(error),
                    // One database may be restored to a name that ends with a slash, also with a key for it alone.
                    Err(error) => list::warn_of_failure(&url, &error),
                    Ok(below) if below.is_database => {}
                    Ok(below) => drop(whole::check(&url, &below.members(), nodes)?),
                }
            }
            // A bound file is for the extension, which cannot use a bucket.
            let latest = if detached || !holder.has_server() { RestoreMode::Detached } else { RestoreMode::Bound };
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

/// Refuses what a bucket cannot do, and finds wrong settings before the command's first request.
fn check_bucket(command: &DbCommand) -> Result<()> {
    const COPY: &str = "Restore the database to a file with `highwater db restore`, and protect that under a new URL";
    match command {
        DbCommand::Bind { url, .. } => holder::of(url, None).require_extension(),
        DbCommand::Branch { source, url, .. } => {
            [source, url].into_iter().try_for_each(|url| holder::of(url, None).require_server("a branch", COPY))
        }
        DbCommand::Restore { url, .. }
        | DbCommand::Verify { url: Some(url), .. }
        | DbCommand::Follow { url, .. }
        | DbCommand::SetUrl { url, .. } => holder::of(url, None).contact().map(drop),
        _ => Ok(()),
    }
}
