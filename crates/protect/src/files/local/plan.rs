//! Decides once what the disk is to the stored state, and from that what a start does with each path and each database.
//! It does no I/O, and the table in `docs/reference/databases.md` is its test.
//!
//! Invariant 13: no decision destroys a local file, and none lets an older one replace what was confirmed.

use crate::files::catalog::{Catalog, WriterId};
use crate::files::entry::{Entry, Kind, Stat};
use crate::files::name::Name;
use serde::{Deserialize, Serialize};

/// A file system loses unsynced data in blocks of this size.
pub(crate) const BLOCK_BYTES: u64 = 4_096;
/// A power loss can keep a file's times and lose its contents, if it was written this recently.
pub(crate) const WRITEBACK_MS: u64 = 600_000;

/// How the directory relates to the catalog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The catalog is new.
    First,
    /// This directory wrote last.
    Own,
    /// The same, but a crash of the machine may have torn the files that changed up to this time.
    Crashed { until_ms: u64 },
    /// The same, and one of those files may be torn. The others may depend on it, so they go back with it.
    Torn { until_ms: u64 },
    /// A copy of the directory that wrote last. Its files may have been copied at different moments.
    Copied,
    /// Another machine, a rollback, or a later state of this directory has written since.
    Outdated,
    /// It has no record of this catalog.
    Unknown,
    /// `--adopt`.
    Adopted,
}

/// What the directory has recorded of its last run with this catalog.
#[derive(Debug, Clone)]
pub(crate) struct LastRun {
    pub writers: Vec<WriterId>,
    /// The number of the last cut that it began.
    pub cuts: u64,
    /// Where the stream ends with that cut. `None` if the run did not sync these two.
    pub end: Option<u64>,
    pub is_same_boot: bool,
    pub is_same_folder: bool,
    pub closed_ms: Option<u64>,
    /// `None` if an earlier release has run.
    pub claimed: Option<Claimed>,
}

/// When a run has claimed its catalog.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claimed {
    pub epoch: u64,
    pub time_ms: u64,
}

impl LastRun {
    /// Whether the catalog has lost all of that run, and has had no writer since. Its older claim must then not pass
    /// for a later machine's.
    pub fn is_ahead_of(&self, catalog: &Catalog) -> bool {
        // A catalog that has gone back further can have been claimed again under a lower epoch.
        let is_later = |own: Claimed| own.epoch > catalog.claim.epoch && own.time_ms >= catalog.time_ms;
        self.claimed.is_some_and(is_later) && self.cuts >= catalog.cuts
    }

    /// Whether the directory has everything that a damaged catalog may have lost before this offset. Nothing could
    /// show there that a file is torn.
    pub fn is_intact_up_to(&self, offset: u64) -> bool {
        self.end >= Some(offset) && self.is_same_folder && (self.is_same_boot || self.closed_ms.is_some())
    }
}

pub(crate) fn origin(catalog: &Catalog, last: Option<&LastRun>) -> Origin {
    if catalog.cuts == 0 {
        return Origin::First;
    }
    let Some(last) = last else { return Origin::Unknown };
    // Only a crash during a run can have lost a number that was not synced.
    let is_number_sure = last.end.is_some() || last.is_same_boot || last.closed_ms.is_some();
    let has_claimed_last = last.writers.contains(&catalog.claim.writer) || last.is_ahead_of(catalog);
    if !has_claimed_last || (last.cuts < catalog.cuts && is_number_sure) {
        Origin::Outdated
    } else if !last.is_same_folder || !is_number_sure {
        Origin::Copied
    } else if last.is_same_boot {
        Origin::Own
    } else {
        Origin::Crashed { until_ms: last.closed_ms.unwrap_or(u64::MAX) }
    }
}

impl Origin {
    pub fn wrote_last(self) -> bool {
        matches!(self, Self::Own | Self::Crashed { .. } | Self::Torn { .. } | Self::Copied)
    }

    /// Whether a database may keep changes that its stream lacks. Their rows may name the files beside it.
    pub fn keeps_unsent_commits(self) -> bool {
        self != Self::Outdated
    }

    /// A path that has changed after an orderly stop was edited, and not torn.
    pub fn for_change_at(self, changed_ms: u64) -> Self {
        if matches!(self, Self::Crashed { until_ms } | Self::Torn { until_ms } if changed_ms > until_ms) {
            Self::Own
        } else {
            self
        }
    }
}

/// Which changes a crash of the machine may have torn.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Crash {
    /// See [`super::position::Position::synced_ms`].
    pub synced_ms: Option<u64>,
    pub until_ms: u64,
    /// A larger file would have become pending at the next cut.
    pub wait_bytes: u64,
}

impl Crash {
    pub fn was_synced(self, local: &Stat) -> bool {
        Some(local.stamp.changed_ms()) <= self.synced_ms
    }

    /// Whether the stored version had reached the disk. A file with a later time can otherwise have blocks from before
    /// a confirmed write, and nothing in it shows that.
    pub fn has_spared(self, stored: &Entry, local: &Stat) -> bool {
        let age_ms = local.attributes.modified_ns.saturating_sub(stored.attributes.modified_ns) / 1_000_000;
        self.synced_ms.is_some() || age_ms > WRITEBACK_MS.cast_signed()
    }
}

/// A path, compared with the catalog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Finding {
    Same,
    OtherAttributes,
    OtherContents,
    /// It differs, and a crash has not visibly torn it or taken a confirmed write from it.
    Later,
    /// It is a pending upload, and begins with the part that is stored.
    Continued,
    Missing,
    /// It is missing, and the last run has seen it go.
    Deleted,
    Extra,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Keep,
    Upload,
    Restore,
    RestoreAttributes,
    /// Move it to `lost/`, and restore the catalog's version if there is one.
    SetAside,
    RecordDeletion,
    Refuse,
}

pub(crate) fn decide(origin: Origin, finding: Finding) -> Action {
    match (finding, origin) {
        (Finding::Same, _) => Action::Keep,
        (Finding::Missing | Finding::Deleted, Origin::Adopted) => Action::RecordDeletion,
        (Finding::Deleted, Origin::Own | Origin::Crashed { .. }) => Action::RecordDeletion,
        (Finding::Missing | Finding::Deleted, _) => Action::Restore,
        (Finding::Extra, Origin::Outdated) => Action::SetAside,
        (Finding::Extra, _) | (_, Origin::First | Origin::Own | Origin::Adopted) => Action::Upload,
        (Finding::Later, Origin::Crashed { .. }) | (Finding::Continued, _) => Action::Upload,
        (Finding::OtherAttributes, _) => Action::RestoreAttributes,
        (Finding::OtherContents | Finding::Later, Origin::Unknown) => Action::Refuse,
        (Finding::OtherContents | Finding::Later, _) => Action::SetAside,
    }
}

/// Whether a local path is newer than the stored one, and a crash cannot have cut it short.
pub(crate) fn may_follow(local: &Stat, stored: &Entry) -> bool {
    local.attributes.modified_ns > stored.attributes.modified_ns
        && (local.kind != Kind::File || local.stamp.bytes >= stored.content.bytes())
}

/// Whether a local file that was created at this time has replaced the stored one, as by a rename. It then has no block
/// of an earlier version.
pub(crate) fn is_other_file(created_ns: i64, local: &Stat, stored: &Entry) -> bool {
    let (stored_ns, written_ns) = (stored.attributes.modified_ns, local.attributes.modified_ns);
    local.kind == Kind::File && stored_ns < created_ns && created_ns <= written_ns
}

/// Whether it [is another file](is_other_file), and a crash cannot have cut it short.
pub(crate) fn may_replace(created_ns: i64, local: &Stat, name: &Name, catalog: &Catalog) -> bool {
    let stored = &catalog.entries[name];
    // An earlier file may be the stored one itself, if the program has given that an old time.
    let was_never_stored = created_ns / 1_000_000 > catalog.time_ms.cast_signed();
    let has_final_length =
        local.stamp.bytes >= stored.content.bytes() || (was_never_stored && !may_be_cut_short(local.stamp.bytes));
    is_other_file(created_ns, local, stored) && has_final_length
}

/// Whether a new file has a length at which a crash leaves one, which is most often zero.
pub(crate) fn may_be_cut_short(bytes: u64) -> bool {
    bytes.is_multiple_of(BLOCK_BYTES)
}

/// Whether a part of a file, which begins at `offset`, has zeros in a whole block where its stored version has none.
pub(crate) fn has_new_zeros(offset: u64, local: &[u8], stored: &[u8]) -> bool {
    let (first, rest) = local.split_at(local.len().min((BLOCK_BYTES - offset % BLOCK_BYTES) as usize));
    let mut end = 0;
    std::iter::once(first).chain(rest.chunks(BLOCK_BYTES as usize)).any(|block| {
        end += block.len();
        block.iter().all(|byte| *byte == 0) && stored.get(end - block.len()..end) != Some(block)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::catalog::Claim;

    const MANUAL: &str = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/databases.md"));

    /// Each way in which a disk can be what a row of the manual calls it.
    fn origins(words: &str) -> Vec<Origin> {
        let catalog = Catalog { cuts: 5, claim: Claim { epoch: 2, writer: 7 }, ..Catalog::default() };
        let own = LastRun {
            claimed: None,
            writers: vec![7],
            cuts: 5,
            end: Some(2),
            is_same_boot: true,
            is_same_folder: true,
            closed_ms: None,
        };
        let rebooted = LastRun { is_same_boot: false, ..own.clone() };
        let runs = match words {
            "Wrote last" => vec![own.clone(), LastRun { cuts: 6, ..own }, LastRun { closed_ms: Some(99), ..rebooted }],
            "Wrote last, before a crash of the machine" => {
                vec![rebooted.clone(), LastRun { closed_ms: Some(100), ..rebooted }]
            }
            "The same, and any file may be torn" => return vec![Origin::Torn { until_ms: 100 }],
            "Is a copy of the one that wrote last, or has other mounts" => {
                vec![LastRun { is_same_folder: false, ..own }, LastRun { cuts: 4, end: None, ..rebooted }]
            }
            "Is older: a snapshot, or another machine or a rollback has followed it" => {
                vec![
                    LastRun { cuts: 4, ..own.clone() },
                    LastRun { cuts: 4, ..rebooted },
                    LastRun { writers: vec![6], ..own },
                ]
            }
            "Has never run with this URL" => return vec![origin(&catalog, None)],
            "Is adopted with `--adopt`" => return vec![Origin::Adopted],
            other => panic!("the manual has an unknown row: {other}"),
        };
        runs.iter().map(|last| origin(&catalog, Some(last)).for_change_at(100)).collect()
    }

    fn word(action: Action) -> &'static str {
        match action {
            Action::Upload => "Kept",
            Action::Restore => "Restored",
            Action::SetAside => "Set aside",
            Action::RecordDeletion => "Deleted",
            Action::Refuse => "Refuses the start",
            Action::Keep | Action::RestoreAttributes => "Unchanged",
        }
    }

    #[test]
    fn start_decides_as_the_manual_says() {
        let table = MANUAL.lines().skip_while(|line| !line.starts_with("| The disk |")).skip(2);
        let rows = Vec::from_iter(table.take_while(|line| line.starts_with('|')));
        assert_eq!(rows.len(), 7);
        for row in rows {
            let cells = Vec::from_iter(row.trim_matches('|').split('|').map(str::trim));
            for origin in origins(cells[0]) {
                let findings =
                    [Finding::Extra, Finding::Later, Finding::OtherContents, Finding::Deleted, Finding::Missing];
                assert_eq!(findings.map(|finding| word(decide(origin, finding))), cells[2..], "{origin:?}");
                assert_eq!(cells[1], if origin.keeps_unsent_commits() { "Kept" } else { "Set aside" }, "{origin:?}");
            }
        }
    }

    #[test]
    fn only_zeros_that_the_stored_version_lacks_show_a_torn_file() {
        let sparse = [vec![1; 4_096], vec![0; 4_096], vec![1]].concat();
        assert!(has_new_zeros(0, &sparse, &[1; 8_193]) && has_new_zeros(0, &sparse, &[]));
        assert!(!has_new_zeros(0, &sparse, &sparse) && !has_new_zeros(1, &sparse, &[]));
        assert!(has_new_zeros(4_090, &[0, 0, 0, 0, 0, 0, 1], &[]));
    }
}
