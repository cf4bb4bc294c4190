//! Warns of a rename that changes whether `--exclude` leaves a path out.

use super::local::disk::Disk;
use super::name::Name;
use crate::tree::glob::WILDCARDS;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Once, OnceLock};
use std::time::SystemTime;

/// Each costs a system call at the start.
const REMEMBERED_MAX: usize = 10_000;

/// Each is given once, because a program may fill its cache that way.
pub(super) struct MoveWarnings {
    left_out: Once,
    exposed: Once,
    /// The paths that were excluded at the start, by their inodes. No event shows a move into a folder that is not
    /// watched yet, or whether an excluded name was only a temporary one.
    excluded: OnceLock<BTreeMap<u64, (Name, SystemTime)>>,
}

/// The inode, and the time of birth that tells it from a later file with that number.
fn identity(disk: &Disk, name: &Name) -> Option<(u64, SystemTime)> {
    let found = disk.path(name).symlink_metadata().ok()?;
    Some((found.ino(), found.created().or_else(|_| found.modified()).ok()?))
}

impl MoveWarnings {
    pub fn new() -> Self {
        Self { left_out: Once::new(), exposed: Once::new(), excluded: OnceLock::new() }
    }

    pub fn remember(&self, disk: &Disk, excluded: &[Name]) {
        let entry = |name: &Name| identity(disk, name).map(|(inode, born)| (inode, (name.clone(), born)));
        self.excluded.get_or_init(|| excluded.iter().take(REMEMBERED_MAX).filter_map(entry).collect());
    }

    /// For a path that a cut is about to store.
    pub fn check_stored(&self, disk: &Disk, name: &Name, inode: u64) {
        if let Some((old, born)) = self.excluded.get().and_then(|excluded| excluded.get(&inode))
            && identity(disk, name) == Some((inode, *born))
        {
            self.exposed.call_once(|| {
                log!(
                    "warning: --exclude leaves out {old}, but that is now at {name}, and is uploaded. Exclude that name \
                     too. The history keeps what was uploaded for the retention window"
                );
            });
        }
    }

    pub fn check(&self, disk: &Disk, old: &Path, new: &Path) {
        let (Some(old), Some(new)) = (Name::within(&disk.root, old), Name::within(&disk.root, new)) else { return };
        // Programs write a file under an excluded name, and then move it into place.
        if disk.excluded.plain.is_empty() || disk.ignores(&old) {
            return;
        }
        if !self.left_out.is_completed() {
            self.check_left_out(disk, old.path(), new.path());
        }
        if !self.exposed.is_completed() {
            self.check_exposed(disk, &old, &new);
        }
    }

    fn check_left_out(&self, Disk { root, excluded, .. }: &Disk, old: &Path, new: &Path) {
        // A reading spares a stored file only at its path, which a move of its folder changes too.
        let spared = excluded.spared_below(old).map(|rest| (old.join(rest), new.join(rest)));
        let mut moves = std::iter::once((old.to_owned(), new.to_owned())).chain(spared);
        let Some((old, new)) = moves.find(|(_, new)| excluded.matches(root, new)) else { return };
        self.left_out.call_once(|| {
            log!(
                "warning: {} was moved to {}, which --exclude leaves out. Each such move counts as a deletion, and what \
                 was stored under the old name stays in the history. If that is a secret's temporary copy, exclude its \
                 name too",
                old.display(),
                new.display()
            );
        });
    }

    fn check_exposed(&self, Disk { root, excluded, .. }: &Disk, old: &Name, new: &Name) {
        let is_exposed = |rest: &String| {
            let path = new.path().join(rest);
            let may_exist = || root.join(if rest.contains(WILDCARDS) { new.path() } else { &path }).exists();
            excluded.matches(root, &old.path().join(rest)) && !excluded.matches(root, &path) && may_exist()
        };
        let Some(rest) = excluded.named_below(old.path()).find(is_exposed) else { return };
        if root.join(new.path()).is_dir() {
            self.exposed.call_once(|| {
                log!(
                    "warning: {old} was moved to {new}, so --exclude no longer leaves out {new}/{rest}, and that is \
                     uploaded. A pattern without a slash matches a name in every folder"
                );
            });
        }
    }
}
