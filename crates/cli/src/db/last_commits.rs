//! Reads where the databases of a directory end, which decides whether its last files count.

use super::names::stream_url;
use super::{connect_options, holder, list};
use anyhow::Result;
use highwater_api::databases::Point;
use highwater_client::Nodes;
use highwater_protect::files::LastCommits;
use highwater_sqlite::batch::Until;
use highwater_sqlite::restore;

/// The caller has fenced their writer, so that they get no further commit.
pub(super) fn read(url: &str, nodes: Option<&Nodes>) -> Result<LastCommits> {
    read_wanted(url, nodes, |_| true)
}

/// Where the wanted databases end at this moment.
pub(super) fn read_wanted(url: &str, nodes: Option<&Nodes>, is_wanted: impl Fn(&str) -> bool) -> Result<LastCommits> {
    let mut databases = list::below(url, nodes.cloned())?.databases;
    databases.retain(|(name, _)| is_wanted(name));
    holder::of(url, nodes).describe(&mut databases);
    let mut commits = LastCommits::default();
    for (name, database) in &databases {
        match database.contents.as_ref().map(|contents| &contents.last) {
            None => commits.leave_out(name),
            Some(None) => {}
            // Without its time, the files stay as they are, with a warning.
            Some(Some(last)) => {
                commits.add(name, last.commit, time_ms(&stream_url(url, name), last, nodes).ok().flatten())
            }
        }
    }
    Ok(commits)
}

/// The time of the `last` commit of the database at `url`.
pub(super) fn time_ms(url: &str, last: &Point, nodes: Option<&Nodes>) -> Result<Option<u64>> {
    if last.time_ms.is_some() {
        return Ok(last.time_ms);
    }
    // A description does not reach the start of a large commit.
    replayed_time_ms(url, nodes)
}

/// The time of the last commit of the database at `url`, as a restore would find it.
pub(super) fn replayed_time_ms(url: &str, nodes: Option<&Nodes>) -> Result<Option<u64>> {
    let history = restore::history(url, connect_options(nodes), Until::END, 0, &mut |_| ())?;
    Ok(history.last.time.map(|time| time.0))
}
