//! The old names of a directory's renamed databases. A command that wrote to their streams would bring them back.

use super::failure::failure;
use super::subject::Subject;
use anyhow::Result;
use highwater_base::Millis;
use highwater_client::Nodes;
use highwater_protect::ownership::record_at;
use highwater_protect::{Error, still_vacated, vacated_at};
use highwater_sqlite::capture::Options;
use std::collections::BTreeSet;

/// Those that were vacant at the time `at`, or else now.
pub(super) fn old_names(url: &str, at: Option<Millis>, nodes: Option<&Nodes>) -> Result<BTreeSet<String>> {
    let options = Options { nodes: nodes.cloned(), ..Options::default() };
    let vacated_now = || -> Result<_, Error> {
        let renamed = record_at(url, &options)?.read()?.renamed;
        Ok(still_vacated(url, &renamed, |_| true, &options)?.into_keys().collect())
    };
    match at.map_or_else(vacated_now, |time| vacated_at(url, time, &options)) {
        Ok(names) => Ok(names),
        Err(error) if error.is_outage() => Err(failure(error)),
        // A key may allow only the databases' own streams. Nothing is left out then.
        Err(_) => Ok(BTreeSet::new()),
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
