//! Carries a URL's deployment name to the new one, and shows there that a move has not finished.

use crate::db::failure::failure;
use crate::db::{list, renamed};
use anyhow::Result;
use highwater_protect::names::stream_url;
use highwater_protect::ownership::{owners_below, record_at};
use highwater_protect::{Error, Listing};
use highwater_sqlite::capture::{DirectoryStream, Options, WriterRecord};
use std::collections::BTreeSet;
use std::path::Path;

/// What a move of `url` covers, and the other protected directories below it that stay. If there is nothing else, the
/// URL is only their common prefix, and they all move.
pub(super) fn covered(url: &str, options: &Options) -> Result<(Listing, Vec<String>)> {
    let mut listing = list::below(url, options.nodes.clone())?.into_listing();
    for directory in &listing.catalogs {
        let stored = crate::db::files::open(&stream_url(url, directory), options.nodes.as_ref())?;
        let is_deleted =
            |name: &Path| name.strip_prefix(directory).is_ok_and(|it| stored.is_deleted(&it.to_string_lossy()));
        listing.databases.retain(|name| !is_deleted(name.as_ref()));
    }
    if !listing.is_database {
        let old_names = renamed::old_names(url, None, options.nodes.as_ref())?;
        listing.databases.retain(|name| !old_names.contains(name));
    }
    let owners = owners_below(url, &listing, options).map_err(failure)?;
    let others = Vec::from_iter(owners.into_iter().filter(|owner| owner.is_directory).map(|owner| owner.name));
    let mut own = listing.clone();
    own.databases.retain(|name| !others.iter().any(|other| Path::new(name).starts_with(other)));
    own.catalogs.retain(String::is_empty);
    Ok(if own.databases.is_empty() && own.catalogs.is_empty() { (listing, Vec::new()) } else { (own, others) })
}

/// The URLs to which an interrupted run of this move may have copied. `None` unless it has kept every start away since.
pub(super) fn earlier_copies(from: &str, to: &str, options: &Options) -> Result<Option<Vec<String>>> {
    let record = highwater_protect::record::read(to, options).map_err(failure)?;
    let urls = record.transfers.iter().map(|name| stream_url(to, name).trim_end_matches('/').to_owned());
    Ok((record.moving_from.as_deref() == Some(from)).then(|| urls.collect()))
}

/// Must precede any copy. A start at the new URL is then refused, instead of running on nothing. With `is_unused`, it
/// tries to reserve that URL, which refuses a start also on a copy, and returns whether it has.
pub(super) fn begin(from: &str, to: &str, is_unused: bool, options: &Options) -> Result<bool> {
    let (mut listing, others) = covered(from, options)?;
    for other in others {
        eprintln!("highwater: warning: {} is another protected directory, and is not moved", stream_url(from, &other));
    }
    for name in renamed::old_names(from, None, options.nodes.as_ref())? {
        eprintln!("highwater: the history of {name} stays at {from}, because the program has renamed that database");
    }
    let mut carry = || {
        let mut reserves = is_unused;
        if listing.is_database {
            listing.databases = [String::new()].into();
        } else {
            for owner in owners_below(from, &listing, options)? {
                let url = stream_url(to, &owner.name);
                // Such a directory's starts read only its own record.
                reserves &= !owner.is_directory;
                if owner.is_directory && !DirectoryStream::exists(&url, options)? {
                    DirectoryStream::new(&url, options)?.claim()?;
                }
                keep_name(&url, owner.deployment, options)?;
            }
        }
        let old = unless_forbidden(record_at(from, options)?.read().map_err(Error::from))?;
        keep_name(to, old.deployment, options)?;
        let recorded = change(to, options, |record| {
            if record.moving_from.as_deref() != Some(from) {
                record.transfers.clear();
            }
            record.transfers.extend(listing.databases.iter().cloned());
            record.moving_from = reserves.then(|| from.to_owned());
        });
        unless_forbidden(recorded.map(|()| reserves))
    };
    carry().map_err(failure)
}

/// With `lost`, which the old directory has reported, it also records the members of the new one.
pub(super) fn end(to: &str, lost: Option<&BTreeSet<String>>, options: &Options) -> Result<()> {
    let members = if lost.is_some() { list::below(to, options.nodes.clone())?.members() } else { BTreeSet::new() };
    let ended = change(to, options, |record| {
        record.transfers.clear();
        record.moving_from = None;
        record.members.extend(members.iter().cloned());
        record.lost.extend(lost.into_iter().flatten().cloned());
    });
    unless_forbidden(ended).map_err(failure)
}

/// A name that the new URL has already is the later choice.
fn keep_name(url: &str, name: Option<String>, options: &Options) -> Result<(), Error> {
    let Some(name) = name else { return Ok(()) };
    change(url, options, |record| _ = record.deployment.get_or_insert(name.clone()))
}

fn change(url: &str, options: &Options, edit: impl FnMut(&mut WriterRecord)) -> Result<(), Error> {
    Ok(record_at(url, options)?.update(edit).map(drop)?)
}

/// A key or a plan may allow only the database's own stream.
fn unless_forbidden<T: Default>(result: Result<T, Error>) -> Result<T, Error> {
    result.or_else(|error| if error.is_outage() { Err(error) } else { Ok(T::default()) })
}
