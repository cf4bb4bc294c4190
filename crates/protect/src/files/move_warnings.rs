//! Warns of a rename that changes whether `--exclude` leaves a path out.

use super::local::disk::Disk;
use super::name::Name;
use crate::tree::glob::WILDCARDS;
use std::path::Path;
use std::sync::Once;

/// Each is given once, because a program may fill its cache that way.
pub(super) struct MoveWarnings {
    left_out: Once,
    exposed: Once,
}

impl MoveWarnings {
    pub fn new() -> Self {
        Self { left_out: Once::new(), exposed: Once::new() }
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
