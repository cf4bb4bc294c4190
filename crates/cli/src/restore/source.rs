//! Opens a backup directory or a restore point for the commands that read either.

use crate::exit::{self, Status};
use crate::offsite::arguments::PointArguments;
use crate::offsite::{self, Selected};
use crate::output;
use anyhow::Result;
use highwater_disk::{Disk, OsDisk};
use highwater_node::backup::{Directory, Loss, Reader, RestoreError};
use highwater_node::data_dir::rehearsal;
use highwater_node::offsite::{Error, Point};
use std::path::Path;
use std::sync::Arc;

pub enum Source {
    Directory(Directory),
    Bucket(Box<Selected>),
}

impl Source {
    pub fn open(backup: &Path, point: &PointArguments, except_damaged: bool) -> Result<Self> {
        match offsite::select(backup, point, except_damaged)? {
            Some(selected) => Ok(Self::Bucket(Box::new(selected))),
            None => Self::directory(backup),
        }
    }

    pub fn directory(backup: &Path) -> Result<Self> {
        let disk: Arc<dyn Disk> = Arc::new(OsDisk::new());
        Ok(Self::Directory(Directory::open(&disk, backup)?))
    }

    pub fn reader(&self) -> &dyn Reader {
        match self {
            Self::Directory(directory) => directory,
            Self::Bucket(selected) => &selected.backup,
        }
    }

    pub fn selected(&self) -> Option<&Selected> {
        if let Self::Bucket(selected) = self { Some(selected) } else { None }
    }

    pub fn point(&self) -> Option<Point> {
        self.selected().map(|selected| selected.point)
    }

    /// The IDs of [`Selected::other_writers`].
    pub(crate) fn other_writers(&self) -> Vec<String> {
        self.selected().into_iter().flat_map(|selected| &selected.other_writers).map(Point::id).collect()
    }

    pub fn warn_of_rehearsal(&self) {
        if rehearsal::is_backup_id(&self.reader().describe().cluster_id) {
            eprintln!("highwater: this backup was taken from a rehearsal, and may hold its test writes");
        }
    }

    /// Says what the backup itself admits to lack.
    pub fn incompleteness(&self, location: &Path) -> Option<String> {
        match self {
            Self::Directory(directory) => describe_absent(location, &directory.manifest.absent),
            Self::Bucket(selected) => selected.incompleteness(),
        }
    }
}

/// A list of the groups that a backup omits, if there are any.
pub fn describe_absent(backup: &Path, absent: &[highwater_node::backup::AbsentGroup]) -> Option<String> {
    let list: String = absent.iter().map(|absent| format!("\n  {}: {}", absent.group, absent.why)).collect();
    let advice = "Keep the data directory: it has the only copy of these groups' streams";
    (!absent.is_empty())
        .then(|| format!("{} omits {} corrupt or unavailable groups:{list}\n{advice}", backup.display(), absent.len()))
}

/// Gives an error its exit status.
pub fn failure(error: RestoreError) -> anyhow::Error {
    match error {
        RestoreError::NoItem => exit::with(Status::NotFound, error.to_string()),
        RestoreError::ObjectStore(_) => exit::with(Status::Later, error.to_string()),
        other => offsite::failure(Error::of_restore(other)),
    }
}

/// One line for each, after a line break.
pub fn list_losses<'a>(losses: impl IntoIterator<Item = &'a Loss>) -> String {
    losses.into_iter().map(|Loss { kind, name, what }| format!("\n  {kind} {}: {what}", output::escape(name))).collect()
}
