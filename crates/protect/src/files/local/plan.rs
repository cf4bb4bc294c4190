//! Decides what a start does with each path. It does no I/O.
//!
//! Invariant 13: no decision destroys a local file, and none lets an older one replace what was confirmed.

use crate::files::catalog::{Catalog, WriterId};

/// How the directory relates to the catalog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The catalog is new.
    First,
    /// This directory wrote last.
    Own,
    /// The same, but a power loss or a copy may have torn the files that changed up to this time.
    Torn { until_ms: u64 },
    /// Another machine, or a later state of this directory, has written since.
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
    pub is_same_boot: bool,
    pub is_same_folder: bool,
    pub closed_ms: Option<u64>,
}

pub(crate) fn origin(catalog: &Catalog, last: Option<&LastRun>) -> Origin {
    match last {
        _ if catalog.cuts == 0 => Origin::First,
        None => Origin::Unknown,
        Some(last) if !last.writers.contains(&catalog.claim.writer) => Origin::Outdated,
        // Only a power loss during a run can have lost the number.
        Some(last) if last.cuts < catalog.cuts && (last.is_same_boot || last.closed_ms.is_some()) => Origin::Outdated,
        Some(LastRun { is_same_folder: false, .. }) => Origin::Torn { until_ms: u64::MAX },
        Some(LastRun { is_same_boot: true, .. }) => Origin::Own,
        Some(last) => Origin::Torn { until_ms: last.closed_ms.unwrap_or(u64::MAX) },
    }
}

/// A path, compared with the catalog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Finding {
    Same,
    OtherAttributes,
    OtherContents,
    Missing,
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

/// `changed_ms` is when the local path last changed.
pub(crate) fn decide(origin: Origin, finding: Finding, changed_ms: u64) -> Action {
    match (finding, origin) {
        (Finding::Same, _) => Action::Keep,
        (Finding::Missing, Origin::Adopted) => Action::RecordDeletion,
        (Finding::Missing, _) => Action::Restore,
        (Finding::Extra, Origin::Outdated) => Action::SetAside,
        (Finding::Extra, _) | (_, Origin::First | Origin::Own | Origin::Adopted) => Action::Upload,
        (_, Origin::Torn { until_ms }) if changed_ms > until_ms => Action::Upload,
        (Finding::OtherAttributes, _) => Action::RestoreAttributes,
        (Finding::OtherContents, Origin::Unknown) => Action::Refuse,
        (Finding::OtherContents, _) => Action::SetAside,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::catalog::Claim;

    #[test]
    fn only_the_last_writers_intact_file_replaces_a_stored_one() {
        let catalog = Catalog { cuts: 5, claim: Claim { epoch: 2, writer: 7 }, ..Catalog::default() };
        let own = LastRun { writers: vec![7], cuts: 5, is_same_boot: true, is_same_folder: true, closed_ms: None };
        let rebooted = LastRun { is_same_boot: false, ..own.clone() };
        let table = [
            (Some(own.clone()), Action::Upload, Action::Upload),
            (Some(LastRun { cuts: 6, ..own.clone() }), Action::Upload, Action::Upload),
            (Some(LastRun { cuts: 4, ..own.clone() }), Action::SetAside, Action::SetAside),
            (Some(LastRun { writers: vec![6], ..own.clone() }), Action::SetAside, Action::SetAside),
            (Some(LastRun { is_same_folder: false, ..own }), Action::SetAside, Action::Upload),
            (Some(LastRun { cuts: 4, ..rebooted.clone() }), Action::SetAside, Action::Upload),
            (Some(LastRun { closed_ms: Some(100), ..rebooted.clone() }), Action::SetAside, Action::Upload),
            (Some(LastRun { closed_ms: Some(99), ..rebooted }), Action::Upload, Action::Upload),
            (None, Action::Refuse, Action::Upload),
        ];
        for (last, if_different, if_extra) in table {
            let decided = [Finding::OtherContents, Finding::Extra, Finding::Missing]
                .map(|finding| decide(origin(&catalog, last.as_ref()), finding, 100));
            assert_eq!(decided, [if_different, if_extra, Action::Restore], "{last:?}");
        }
    }
}
