//! The old names of a directory's renamed databases. A command that wrote to their streams would bring them back.

use super::failure::failure;
use super::subject::Subject;
use anyhow::Result;
use highwater_base::Millis;
use highwater_client::Nodes;
use highwater_protect::ownership::record_at;
use highwater_protect::{Error, still_vacated, vacated_at};
use highwater_sqlite::capture::{Options, StreamEnd};
use std::collections::{BTreeMap, BTreeSet};

/// Those that were vacant at the time `at`, or else now.
pub(super) fn old_names(url: &str, at: Option<Millis>, nodes: Option<&Nodes>) -> Result<BTreeSet<String>> {
    match at {
        Some(time) => unless_denied(vacated_at(url, time, &options(nodes))),
        None => Ok(vacant_now(url, nodes)?.into_keys().collect()),
    }
}

/// With the ends of their streams.
pub(super) fn vacant_now(url: &str, nodes: Option<&Nodes>) -> Result<BTreeMap<String, StreamEnd>> {
    let options = options(nodes);
    let read = || still_vacated(url, &record_at(url, &options)?.read()?.renamed, |_| true, &options);
    unless_denied(read())
}

fn options(nodes: Option<&Nodes>) -> Options {
    Options { nodes: nodes.cloned(), ..Options::default() }
}

fn unless_denied<T: Default>(names: Result<T, Error>) -> Result<T> {
    match names {
        Err(error) if error.is_outage() => Err(failure(error)),
        // A key may allow only the databases' own streams. Nothing is left out then.
        names => Ok(names.unwrap_or_default()),
    }
}

/// Removes them from the members of a directory's URL.
pub(super) fn without_old_names(mut subject: Subject, nodes: Option<&Nodes>) -> Result<Subject> {
    if subject.is_directory {
        let old_names = old_names(&subject.url, None, nodes)?;
        subject.members.retain(|member| !old_names.contains(&member.name));
    }
    Ok(subject)
}
