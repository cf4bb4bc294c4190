//! Test helper that deletes, truncates and rolls back each file and folder of a data directory in turn. Shared by the
//! node's and the PDS's tests.

use highwater_disk::{Disk, OpenMode, SimDisk};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

pub type Files = Vec<(PathBuf, Vec<u8>)>;

/// Calls `check` with a description and a disk for each change to something below `/data`.
pub fn each(current: &Files, older: &[Files], mut check: impl FnMut(&str, SimDisk)) {
    let paths = current.iter().flat_map(|(path, _)| path.ancestors().take_while(|path| *path != Path::new("/data")));
    for target in paths.collect::<BTreeSet<_>>() {
        let below =
            |files: &Files| -> Files { files.iter().filter(|(path, _)| path.starts_with(target)).cloned().collect() };
        let cut = |keep: fn(usize) -> usize| -> Files {
            below(current).into_iter().map(|(path, bytes)| (path, bytes[..keep(bytes.len())].to_vec())).collect()
        };
        let mut changes = vec![("deleted", Vec::new()), ("emptied", cut(|_| 0)), ("halved", cut(|length| length / 2))];
        changes.extend(older.iter().map(|older| ("rolled back", below(older))));
        for (change, replacement) in changes.into_iter().filter(|(_, files)| *files != below(current)) {
            let disk = SimDisk::new(1);
            for (path, bytes) in current.iter().filter(|(path, _)| !path.starts_with(target)).chain(&replacement) {
                disk.create_directory(path.parent().expect("a folder")).expect("created");
                disk.open(path, OpenMode::CreateNew).and_then(|file| file.write_at(bytes, 0)).expect("written");
            }
            check(&format!("{} {change}", target.display()), disk);
        }
    }
}
