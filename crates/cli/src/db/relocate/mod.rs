//! `highwater db move`: copies a database or a directory to another URL, and closes the old one.
//!
//! Everything is read and copied while the old URL still works. Only what was written meanwhile follows its close.

mod records;
mod stream;

use super::failure::failure;
use super::list;
use super::names::stream_url;
use super::{files, holder, whole};
use crate::exit::{self, Status};
use crate::{confirm, nodes, output, scratch};
use anyhow::{Context as _, Result};
use highwater_client::Nodes;
use highwater_client::code::Code;
use highwater_protect::record;
use highwater_sqlite::capture::{self, DirectoryStream};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use stream::{Move, TIMEOUT, delete_copy};

const STILL_OPEN: &str = "this run has closed nothing at the old URL, although an earlier one may have";
const UNFINISHED: &str = "the old stream may be closed already, and keeps its data; run the command again, with another \
    new URL if this one takes no writes";

#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Arguments {
    /// The database's URL, or that of a protected directory. It is closed to writes, and keeps its history
    #[arg(value_name = "OLD_URL")]
    source: String,
    /// Its new URL, which must hold no database
    #[arg(value_name = "NEW_URL")]
    destination: String,
    /// Encrypt the new URL with this key, while --key-file opens the old one
    #[arg(long, value_name = "FILE")]
    new_key_file: Option<std::path::PathBuf>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

pub fn run(arguments: &Arguments, nodes: Option<&Nodes>) -> Result<()> {
    let (from, to) = (arguments.source.trim_end_matches('/'), arguments.destination.trim_end_matches('/'));
    let nodes = nodes::or_from_environment(nodes.cloned())?;
    let (old, new) = (holder::of(from, None), holder::of(to, None));
    old.refuse_unused_key().or_else(|_| new.refuse_unused_key())?;
    if let Some(file) = &arguments.new_key_file {
        if from.starts_with(&format!("{to}/")) {
            return Err(exit::with(Status::Wrong, "with --new-key-file, the old URL must not lie below the new one"));
        }
        new.use_new_key(file)?;
    }
    old.check_target()?;
    new.check_target()?;
    let mut moves = plan(from, to, &nodes)?;
    let scratch = scratch::directory("highwater-move-", UNFINISHED)?;
    let options = capture::Options { nodes: Some(nodes.clone()), timeout: TIMEOUT, ..Default::default() };
    let earlier_copies = records::earlier_copies(from, to, &options)?;
    // No stream is closed unless all can move.
    let mut may_be_in_use = false;
    for one in &moves {
        may_be_in_use |= one.check_destination(scratch.path(), earlier_copies.is_some())?;
    }
    let catalogs = plan_files(from, to, &nodes)?;
    for one in &catalogs {
        may_be_in_use |= one.check_catalog()?;
    }
    let is_directory = moves.iter().all(|one| one.from != from);
    if is_directory && !may_be_in_use {
        require_no_other_application(to, moves.iter().chain(&catalogs), &options)?;
    }
    let mut lost = BTreeSet::new();
    let old_record = record::read(from, &options).map_err(failure)?;
    // A closed URL could never finish it.
    if let Some(condition) = record::unfinished_rollback(from, &old_record) {
        return Err(exit::with(Status::Failed, format!("{}. Nothing was moved", condition.message)));
    }
    if is_directory {
        lost = whole::check(from, &list::below(from, Some(nodes.clone()))?.members(), Some(&nodes))?;
    }
    if earlier_copies.is_none() && !may_be_in_use {
        warn_of_earlier_move(from, catalogs.iter().chain(&moves).next())?;
    }
    if !arguments.yes {
        eprintln!(
            "This closes {from} for good. Its application confirms no write until you start it with the new URL."
        );
        let name = from.rsplit('/').next().unwrap_or(from);
        confirm::by_typing(&format!("Type {name} to move it:"), name, "nothing was moved")?;
    }
    // Only a URL that refuses starts may hold copies that can become outdated.
    let is_reserved = records::begin(from, to, earlier_copies.is_some() || !may_be_in_use, &options)?;
    let claim = |url| DirectoryStream::new(url, &options).and_then(|it| it.claim()).map_err(exit::of);
    if is_directory && list::below(to, Some(nodes.clone()))?.databases.is_empty() && !may_be_in_use {
        claim(to)?;
    }
    let mut copyings = Vec::new();
    for one in &catalogs {
        copyings.push(
            one.begin_files().with_context(|| format!("the files of {} were not moved; {STILL_OPEN}", one.from))?,
        );
    }
    let mut copied = BTreeMap::from_iter(earlier_copies.into_iter().flatten().map(|url| (url, None)));
    for one in &moves {
        let end = one.copy_ahead(scratch.path(), is_reserved);
        copied.insert(one.to.clone(), end.with_context(|| format!("{} was not moved; {STILL_OPEN}", one.from))?);
    }
    let unmoved_files = |one: &Move<'_>| format!("the files of {} were not moved; {UNFINISHED}", one.from);
    if is_directory {
        // Closing the streams would not keep the old machine from creating further databases.
        claim(from)?;
        // First, so that the old machine sends no further commit that names a new file.
        for one in &catalogs {
            one.close_files().with_context(|| unmoved_files(one))?;
        }
        moves = plan(from, to, &nodes)?;
    }
    let mut moved = Vec::new();
    for one in &moves {
        let finished = one.finish(scratch.path(), copied.remove(&one.to).flatten(), is_reserved);
        finished.with_context(|| format!("{} was not moved; {UNFINISHED}", one.from))?;
        moved.push(json!({ "from": one.from, "to": one.to }));
        if !arguments.json {
            println!("{} has moved to {}", one.from, one.to);
        }
    }
    for (one, copying) in catalogs.iter().zip(copyings).filter(|_| is_directory) {
        if let Some(copying) = copying {
            one.finish_files(copying, &moves).with_context(|| unmoved_files(one))?;
        }
    }
    if is_reserved {
        for url in copied.keys() {
            delete_copy(url, &nodes).with_context(|| format!("cannot delete the outdated copy {url}; {UNFINISHED}"))?;
        }
    }
    records::end(to, (is_directory && is_reserved).then_some(&lost), &options)?;
    if old_record.rollback.is_some_and(|rollback| !rollback.restarted) {
        eprintln!(
            "highwater: warning: no machine has started since the last rollback, so --adopt would bring back what that \
             has undone. Start with an empty directory"
        );
    }
    if !lost.is_empty() {
        eprintln!(
            "highwater: warning: the new URL lacks what the old one has lost. To keep that, start first on the machine that \
             wrote last, with all its files and --adopt"
        );
    }
    if arguments.json {
        return output::json(&json!({ "databases": moved }));
    }
    println!(
        "Start the application with the new URL, after moving its files aside. If the machine that wrote last is the first to \
         start, and nothing was rolled back since its stop, it can keep them and add --adopt once, which replaces the \
         moved database with its file. Each old stream keeps its history until `highwater db delete`"
    );
    Ok(())
}

/// `first` is the stream that a move closes first. A repeated command is the usual cause.
fn warn_of_earlier_move(from: &str, first: Option<&Move<'_>>) -> Result<()> {
    if first.map(Move::is_closed).transpose()? == Some(true) {
        eprintln!(
            "highwater: warning: an earlier move has closed {from}, so it LACKS whatever was written at the new URL since. \
             If the application has run there, move that URL instead"
        );
    }
    Ok(())
}

/// The two directories would become one, whose next start restores or deletes the other's data.
fn require_no_other_application<'a>(
    to: &str,
    moves: impl Iterator<Item = &'a Move<'a>>,
    options: &capture::Options,
) -> Result<()> {
    let own = BTreeSet::from_iter(moves.map(|one| one.to.as_str()));
    let members = record::read(to, options).map_err(failure)?.members;
    let is_other = |member: &String| !own.contains(stream_url(to, member).trim_end_matches('/'));
    if !members.iter().any(is_other) || list::below(to, options.nodes.clone())?.members().is_disjoint(&members) {
        return Ok(());
    }
    let text = format!("not_empty: {to} already holds another protected directory; nothing was moved");
    Err(exit::with(Status::Failed, text))
}

fn plan<'a>(from: &str, to: &str, nodes: &'a Nodes) -> Result<Vec<Move<'a>>> {
    if format!("{to}/").starts_with(&format!("{from}/")) {
        return Err(exit::with(Status::Wrong, "the new URL must not be the old one, or lie below it"));
    }
    let (below, _) = records::covered(from, &capture::Options { nodes: Some(nodes.clone()), ..Default::default() })?;
    if below.is_database {
        return Ok(vec![Move { from: from.to_owned(), to: to.to_owned(), nodes }]);
    }
    if below.databases.is_empty() && below.catalogs.is_empty() {
        return Err(exit::coded(Code::NotFound, format!("there is no database at {from}")));
    }
    let names = below.databases.iter();
    Ok(names.map(|name| Move { from: stream_url(from, name), to: stream_url(to, name), nodes }).collect())
}

fn plan_files<'a>(from: &str, to: &str, nodes: &'a Nodes) -> Result<Vec<Move<'a>>> {
    let (below, _) = records::covered(from, &files::options(Some(nodes)))?;
    let url = |base, name| stream_url(base, name).trim_end_matches('/').to_owned();
    Ok(below.catalogs.iter().map(|name| Move { from: url(from, name), to: url(to, name), nodes }).collect())
}
