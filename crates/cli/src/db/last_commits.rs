//! Reads where the databases of a directory end, which decides whether its last files count.

use super::names::stream_url;
use super::{connect_options, holder, list};
use crate::exit;
use anyhow::Result;
use highwater_api::databases::Point;
use highwater_client::Nodes;
use highwater_protect::files::LastCommits;
use highwater_sqlite::batch::Until;
use highwater_sqlite::restore;

/// The caller has fenced their writer, so that they get no further commit.
pub(super) fn read(url: &str, nodes: Option<&Nodes>) -> Result<LastCommits> {
    let mut databases = list::below(url, nodes.cloned())?.databases;
    holder::of(url, nodes).describe(&mut databases);
    let mut commits = LastCommits::default();
    for (name, database) in &databases {
        match database.contents.as_ref().map(|contents| &contents.last) {
            None => commits.leave_out(name),
            Some(None) => {}
            Some(Some(Point { commit, time_ms: Some(time_ms) })) => commits.add(name, *commit, Some(*time_ms)),
            // A description does not reach the start of a large commit.
            Some(Some(_)) => {
                let history =
                    restore::history(&stream_url(url, name), connect_options(nodes), Until::END, 0, &mut |_| ());
                let last = history.map_err(exit::of)?.last;
                commits.add(name, last.lsn, last.time.map(|time| time.0));
            }
        }
    }
    Ok(commits)
}
