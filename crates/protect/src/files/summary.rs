//! Describes the files after a cut, for the verdict and the status.

use crate::files::catalog::{Catalog, HandoverId};
use crate::files::cut::Pending;
use crate::files::local::mappings;
use crate::files::losses;
use crate::files::name::Name;
use crate::files::system::now_ms;
use crate::words::counted;
use highwater_client::code::Code;
use highwater_sqlite::capture::Condition;
use std::collections::BTreeMap;

const NAMES_MAX: usize = 1_000;

#[derive(Debug, Clone, Default)]
pub(super) struct Summary {
    pub paths: u64,
    pub pending: Vec<String>,
    pub pending_count: u64,
    /// Set if a new machine would wait for pending files.
    pub handover_id: Option<HandoverId>,
    pub incomplete: BTreeMap<String, String>,
    pub whole_time_ms: Option<u64>,
    pub way_back: Option<String>,
    /// Why the disk has changes that are not stored.
    pub condition: Option<Condition>,
    /// Why the disk itself may be no state that the program has had.
    pub loss: Option<Condition>,
    pub retention_ms: Option<u64>,
}

impl Summary {
    pub fn of(url: &str, catalog: &Catalog, pending: &Pending, may_pause: bool) -> Self {
        // A deleted file keeps its mark until its deletion is stored.
        let deleted = catalog.pending.first().map(|name| uploading(catalog.pending.len(), name));
        Self {
            paths: catalog.entries.len() as u64,
            pending: pending.names().take(NAMES_MAX).map(Name::to_string).collect(),
            pending_count: pending.names().count() as u64,
            handover_id: pending.first_awaited().map(|_| catalog.handover_id()),
            incomplete: losses::describe_all(catalog).take(NAMES_MAX).collect(),
            whole_time_ms: catalog.whole_time_ms(now_ms()),
            way_back: losses::way_back(url, catalog),
            condition: condition(pending, may_pause).or(deleted),
            loss: losses::condition(catalog),
            retention_ms: catalog.retention_ms,
        }
    }
}

fn condition(pending: &Pending, may_pause: bool) -> Option<Condition> {
    if let Some((name, why)) = pending.troubles.first_key_value() {
        let count = counted(pending.troubles.len(), "path");
        let text = format!("{count} cannot be stored, such as {name}: {why}. Correct that, or use --exclude");
        return Some(Condition::coded(Code::FilesUnreadable, text));
    }
    if let Some(name) = pending.busy().next() {
        let remedy = if may_pause {
            "Check that the disk has room for a copy of its changes, and that only the command writes it"
        } else {
            "For a busy store, run the program under `protect` with --files-pause"
        };
        let text = format!(
            "{name} changes during every read. {remedy}. For a file that only grows use --files-log, and for a cache --exclude"
        );
        return Some(Condition::coded(Code::FilesBusy, text));
    }
    if let Some(name) = pending.mapped.first() {
        return Some(mappings::condition(name));
    }
    if let Some(name) = pending.first_changing() {
        let text =
            format!("{name} has changed again during its upload. If that goes on, raise --files-wait above its size");
        return Some(Condition::coded(Code::FilesPending, text));
    }
    pending.uploads().next().map(|(name, _)| uploading(pending.uploads().len(), name))
}

fn uploading(count: usize, name: &Name) -> Condition {
    Condition::coded(Code::FilesPending, format!("still uploading {}, such as {name}", counted(count, "file")))
}
