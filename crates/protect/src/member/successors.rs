//! Records on this disk which files have taken the names of members.
//!
//! A start sets aside a file that has replaced a database unseen, and brings the old rows back. Members leave one at a
//! time, so the record covers all of them before the first does.

use super::{Database, Registry};
use crate::inventory::DirectoryRecord;
use crate::tree::classify::{CAPTURE_SUFFIX, with_suffix};
use crate::tree::files::{Files as _, OsFiles};
use highwater_base::Lock as _;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The members whose files have been renamed, by their new paths.
type Moved = BTreeMap<PathBuf, Arc<Database>>;

/// The directory that was protected when the run began.
pub(crate) struct Root {
    path: PathBuf,
    identity: Option<(u64, u64)>,
}

impl Root {
    pub fn at(path: &Path) -> Self {
        Self { path: path.to_owned(), identity: OsFiles::default().identity(path) }
    }

    fn is_in_place(&self) -> bool {
        OsFiles::default().identity(&self.path) == self.identity
    }
}

/// Records the successor of each member that has left its name.
pub(crate) fn record_all(registry: &Registry) {
    // A directory that has taken the root's place ends the run, and its files displace nothing without `--adopt`.
    if !registry.root.get().is_some_and(Root::is_in_place) {
        return;
    }
    let _recording = registry.recording.locked();
    let moved = moved_members(registry);
    let mut departing = registry.databases.locked().clone();
    // A program that is deleting a capture folder fails if a file appears there.
    departing.retain(|database| database.is_departing() && has_state(&database.name.file));
    let moves = BTreeMap::from_iter(moved.iter().map(|(new, member)| (&*member.name.file, &**new)));
    // A rotated file is recorded under its new name first. After a kill in between, a start would otherwise keep the
    // database that has its old name and set the file aside, so that no name had its rows.
    let mut ordered = Vec::from_iter(&departing);
    ordered.sort_by_cached_key(|database| count_moves(&moves, &database.name.file));
    for database in ordered {
        record_old_names(registry, database, &moved);
        database.capture.record_successor();
    }
}

fn has_state(file: &Path) -> bool {
    with_suffix(file, CAPTURE_SUFFIX).join("state.json").exists()
}

/// Records where the file has come from that has replaced this member, if that was another member's.
pub(super) fn record_origin(registry: &Registry, replaced: &Database) {
    record_old_names(registry, replaced, &moved_members(registry));
}

fn moved_members(registry: &Registry) -> Moved {
    let mut members = registry.databases.locked().clone();
    members.retain(|member| member.name.is_in_directory());
    let paths = members.into_iter().filter_map(|member| Some((member.capture.current_path()?, member)));
    paths.filter(|(path, member)| *path != member.name.file).collect()
}

/// How many renames lead on from `name`. Files that were swapped have no safe order.
fn count_moves(moves: &BTreeMap<&Path, &Path>, name: &Path) -> usize {
    std::iter::successors(moves.get(name), |name| moves.get(**name)).take(moves.len()).count()
}

/// Records where the file that has replaced a member has come from. A start must find both halves of that rename, or
/// neither.
fn record_old_names(registry: &Registry, replaced: &Database, moved: &Moved) {
    let file = &replaced.name.file;
    if !file.exists() || registry.files.get().is_some() {
        return;
    }
    let mut old_names = registry.renames.old_names_of(file);
    old_names.remove(&replaced.name.relative);
    if let Some(member) = moved.get(file)
        && let Some(departure) = member.capture.departure()
        && departure.may_be_rename()
    {
        old_names.insert(member.name.relative.clone(), departure.end);
    }
    DirectoryRecord::add_old_names(file, old_names);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn end_of_a_rotation_comes_first_and_a_swap_ends() {
        let moves = [("log", "log.1"), ("log.1", "log.2"), ("x", "y"), ("y", "x")];
        let moves = BTreeMap::from(moves.map(|(old, new)| (Path::new(old), Path::new(new))));
        let counts = ["log.2", "log.1", "log", "x"].map(|name| count_moves(&moves, Path::new(name)));
        assert_eq!(counts, [0, 1, 2, moves.len()]);
    }
}
