//! Notices when a file system is mounted or unmounted within the directory.

use super::disk::Disk;
use crate::files::name::Name;
use crate::platform::MountTable;
use std::collections::BTreeSet;
use std::path::PathBuf;

pub(crate) struct Mounts {
    table: MountTable,
    /// The relative paths of the mount points at the start.
    pub points: BTreeSet<String>,
    changed: Option<PathBuf>,
}

fn points(table: &MountTable, disk: &Disk) -> BTreeSet<String> {
    let names = table.points().filter_map(|path| Name::within(&disk.root, path));
    names.filter(|name| !disk.ignores(name)).map(|name| name.to_string()).collect()
}

impl Mounts {
    pub fn new(disk: &Disk) -> Self {
        let table = MountTable::open();
        Self { points: points(&table, disk), table, changed: None }
    }

    /// A mount point that has come or gone since the start.
    pub fn find_change(&mut self, disk: &Disk) -> Option<&PathBuf> {
        if self.changed.is_none() && !self.table.changes().is_empty() {
            let now = points(&self.table, disk);
            self.changed = now.symmetric_difference(&self.points).next().map(|name| disk.root.join(name));
        }
        self.changed.as_ref()
    }
}
