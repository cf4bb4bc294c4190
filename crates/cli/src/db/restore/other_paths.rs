//! Names what a restore's target has besides the restored state, as after a restore of another time.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const NAMES_MAX: usize = 8;

/// The entries of the `restored` folders that were not restored themselves. All paths are relative to `root`.
pub(super) fn find<'a>(root: &Path, restored: impl Iterator<Item = &'a Path>) -> Vec<PathBuf> {
    let restored = BTreeSet::from_iter(restored.flat_map(Path::ancestors));
    let mut others = Vec::new();
    for folder in restored.iter().filter(|path| root.join(path).symlink_metadata().is_ok_and(|it| it.is_dir())) {
        // The restore reports a folder that it cannot use.
        let entries = root.join(folder).read_dir().into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name()).filter(|name| name != "lost+found");
        others.extend(names.map(|name| folder.join(name)).filter(|path| !restored.contains(&**path)));
    }
    others.sort();
    others
}

pub(super) fn warn(root: &Path, others: &[PathBuf]) {
    if others.is_empty() {
        return;
    }
    let names = Vec::from_iter(others.iter().take(NAMES_MAX).map(|path| path.display().to_string())).join(", ");
    let rest = if others.len() > NAMES_MAX { format!(" and {} more", others.len() - NAMES_MAX) } else { String::new() };
    eprintln!(
        "highwater: warning: {} also has paths that are no part of the restored state, and they stay: {names}{rest}",
        root.display()
    );
}
