//! Something else can have the name of a stored database, or of its folder. One of the two must give way before the
//! database is restored.

use super::Opening;
use crate::error::{Error, Result};
use crate::files::catalog::Change;
use crate::files::entry::Kind;
use crate::files::local::plan::{Action, Finding, Origin, decide};
use crate::files::name::Name;
use crate::files::reconcile::list;
use crate::files::system::now_ms;
use crate::tree::classify::{has_stream, is_database};
use crate::tree::files::OsFiles;
use highwater_base::Lock as _;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

impl Opening {
    /// Sets aside whatever is outdated, and has the name of one of these stored `databases` or of its folder.
    pub fn make_way_for(&self, databases: &BTreeSet<PathBuf>) -> Result<()> {
        let (disk, databases) = (&self.barrier.disk, self.names(databases));
        let is_in_the_way = |name: &&Name| {
            let Ok(Some(stat)) = disk.stat(name) else { return false };
            let origin = self.origin_of(name).for_change_at(stat.stamp.changed_ms());
            if !databases.contains(name) {
                let is_stored_folder = self.stored_kind(name) == Some(Kind::Directory);
                return stat.kind != Kind::Directory
                    && is_stored_folder
                    && decide(origin, Finding::OtherContents) == Action::SetAside;
            }
            let is_other_kind = match stat.kind {
                Kind::Link => true,
                Kind::Directory => !databases.iter().any(|other| other.is_below(name)),
                // A database's own start decides about a file that it has captured.
                Kind::File => {
                    let (files, path) = (OsFiles::default(), disk.path(name));
                    stat.stamp.bytes > 0 && !is_database(&files, &path) && !has_stream(&files, &path)
                }
            };
            is_other_kind && origin == Origin::Outdated && !self.options.adopt
        };
        let names = BTreeSet::from_iter(databases.iter().flat_map(Name::ancestors));
        let mut moved = Vec::new();
        let mut lost = None;
        // A folder comes first, so that no link to another is followed after its removal.
        for name in names.iter().filter(is_in_the_way) {
            let folder = self.folder.locked();
            let lost = match &lost {
                Some(lost) => lost,
                None => lost.insert(folder.create_lost(now_ms())?),
            };
            folder.set_aside(name, lost).map_err(Error::io(format!("cannot move {name} to {}", lost.display())))?;
            moved.push(name);
        }
        if let Some((lost, moved)) = lost.zip(list(moved)) {
            log!("warning: these paths are in the way of stored databases, and are now in {}: {moved}", lost.display());
        }
        Ok(())
    }

    fn stored_kind(&self, name: &Name) -> Option<Kind> {
        Some(self.replay.as_ref()?.catalog.entries.get(name)?.content.kind())
    }

    /// Whether the catalog has a file or a link there. A damaged one may lack the folder that came later.
    pub fn has_file(&self, path: &Path) -> bool {
        let kind = Name::within(&self.barrier.disk.root, path).and_then(|name| self.stored_kind(&name));
        !self.is_damaged && kind.is_some_and(|kind| kind != Kind::Directory)
    }

    /// Has the first cut record the deletion of these databases. The history keeps them.
    pub fn record_deletions(&mut self, databases: &BTreeSet<PathBuf>) {
        let deletions = self.names(databases).into_iter().map(|name| Change::DeleteDatabase(name, now_ms()));
        self.reconciled.changes.extend(deletions);
    }
}
