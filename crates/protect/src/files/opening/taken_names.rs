//! A file or a link can have the name of a stored database's folder. One of the two must give way before the restore.

use super::Opening;
use crate::error::Result;
use crate::files::catalog::Change;
use crate::files::entry::Kind;
use crate::files::local::plan::{Action, Finding, Origin, decide};
use crate::files::name::Name;
use crate::files::reconcile::Plan;
use crate::files::survey::Survey;
use crate::files::system::now_ms;
use highwater_base::Lock as _;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

impl Opening {
    /// Sets aside each outdated file or link that has the name of a stored folder with one of these `databases`.
    pub fn make_way_for(&self, databases: &BTreeSet<PathBuf>) -> Result<()> {
        let Some(replay) = &self.replay else { return Ok(()) };
        let (disk, databases) = (&self.barrier.disk, self.names(databases));
        let mut survey = Survey::default();
        for folder in BTreeSet::from_iter(databases.iter().flat_map(|name| name.ancestors().skip(1))) {
            let Some(stat) = disk.stat(&folder).ok().flatten().filter(|it| it.kind != Kind::Directory) else {
                continue;
            };
            let origin = self.origin_of(&folder).for_change_at(stat.stamp.changed_ms());
            if self.stored_kind(&folder) == Some(Kind::Directory)
                && !databases.contains(&folder)
                && decide(origin, Finding::OtherContents) == Action::SetAside
            {
                survey.findings.insert(folder.clone(), Finding::OtherContents);
                survey.scan.paths.insert(folder, stat);
            }
        }
        let mut plan = Plan::new(survey, Origin::Outdated, &BTreeSet::new());
        plan.set_aside(disk, &self.folder.locked(), &replay.catalog, &databases)
    }

    fn stored_kind(&self, name: &Name) -> Option<Kind> {
        Some(self.replay.as_ref()?.catalog.entries.get(name)?.content.kind())
    }

    /// Whether the catalog has a file or a link there. A damaged one may lack the folder that came later.
    pub fn has_file(&self, path: &Path) -> bool {
        let kind = Name::within(&self.barrier.disk.root, path).and_then(|name| self.stored_kind(&name));
        !self.is_damaged && kind.is_some_and(|kind| kind != Kind::Directory)
    }

    /// Has the first cut record the deletion of the databases whose folder was replaced. The history keeps them.
    pub fn record_deletions(&mut self, databases: &BTreeSet<PathBuf>) {
        let deletions = self.names(databases).into_iter().map(|name| Change::DeleteDatabase(name, now_ms()));
        self.reconciled.changes.extend(deletions);
    }
}
