//! Carries a URL's deployment name to the new one, and shows there that a move has not finished.

use crate::db::{capture, list};
use anyhow::Result;
use highwater_protect::Error;
use highwater_protect::names::stream_url;
use highwater_protect::ownership::{owners_below, record_at};
use highwater_sqlite::capture::{DirectoryStream, Options, WriterRecord};

/// Must precede the close of any stream. A start at the new URL is then refused, instead of running on nothing.
pub(super) fn begin(from: &str, to: &str, options: &Options) -> Result<()> {
    let mut listing = capture::listing(list::below(from, options.nodes.clone())?);
    let mut carry = || {
        if listing.is_database {
            listing.databases = [String::new()].into();
        } else {
            for owner in owners_below(from, &listing, options)? {
                let url = stream_url(to, &owner.name);
                if owner.is_directory && !DirectoryStream::exists(&url, options)? {
                    DirectoryStream::new(&url, options)?.claim()?;
                }
                keep_name(&url, owner.deployment, options)?;
            }
        }
        let old = unless_forbidden(record_at(from, options)?.read().map_err(Error::from))?;
        keep_name(to, old.deployment, options)?;
        unless_forbidden(change(to, options, |record| record.transfers.clone_from(&listing.databases)))
    };
    carry().map_err(capture::failure)
}

pub(super) fn end(to: &str, options: &Options) -> Result<()> {
    unless_forbidden(change(to, options, |record| record.transfers.clear())).map_err(capture::failure)
}

/// A name that the new URL has already is the later choice.
fn keep_name(url: &str, name: Option<String>, options: &Options) -> Result<(), Error> {
    let Some(name) = name else { return Ok(()) };
    change(url, options, |record| _ = record.deployment.get_or_insert(name))
}

fn change(url: &str, options: &Options, edit: impl FnOnce(&mut WriterRecord)) -> Result<(), Error> {
    let stream = record_at(url, options)?;
    let before = stream.read()?;
    let mut record = before.clone();
    edit(&mut record);
    if record == before { Ok(()) } else { Ok(stream.write(&record)?) }
}

/// A key or a plan may allow only the database's own stream.
fn unless_forbidden<T: Default>(result: Result<T, Error>) -> Result<T, Error> {
    result.or_else(|error| if error.is_outage() { Err(error) } else { Ok(T::default()) })
}
