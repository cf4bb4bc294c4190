//! Notices that the disk of a `file://` bucket is unmounted, or that its directory is moved away.
//!
//! The empty mount point would otherwise pass for a bucket that has lost its objects, and take new ones that the next
//! mount hides.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Identity {
    mount: Mount,
    inode: u64,
}

/// Source: statx(2). Since Linux 6.8, a mount has such an ID, which is higher than that of every earlier one.
#[cfg(target_os = "linux")]
const STATX_MNT_ID_UNIQUE: u32 = 0x4000;

/// What tells two mounts apart, as far as the system says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Mount {
    number: u64,
    is_ordered: bool,
}

impl Mount {
    /// Unlike a device number, an ID also tells a bind mount from the directory beneath it.
    #[cfg(target_os = "linux")]
    fn id_of(directory: &Path) -> Option<Self> {
        use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
        let wanted = StatxFlags::MNT_ID | StatxFlags::from_bits_retain(STATX_MNT_ID_UNIQUE);
        let found = statx(CWD, directory, AtFlags::empty(), wanted).ok()?;
        let is_ordered = found.stx_mask & STATX_MNT_ID_UNIQUE != 0;
        (found.stx_mask & wanted.bits() != 0).then_some(Self { number: found.stx_mnt_id, is_ordered })
    }

    #[cfg(not(target_os = "linux"))]
    fn id_of(_directory: &Path) -> Option<Self> {
        None
    }
}

/// The directories on the way to every object that was requested.
pub(crate) struct SeenDirectories {
    present: BTreeMap<PathBuf, Identity>,
    /// The directories that the user's URLs name, and whether each has existed.
    anchors: BTreeMap<PathBuf, bool>,
}

impl SeenDirectories {
    pub(crate) const fn new() -> Self {
        Self { present: BTreeMap::new(), anchors: BTreeMap::new() }
    }

    pub(crate) fn add_anchor(&mut self, directory: PathBuf) {
        self.anchors.entry(directory).or_default();
    }

    /// Fails if a missing directory is or holds an anchor. What a new one took would be lost when the original returns.
    pub(crate) fn allow_missing(&self, directory: &Path) -> io::Result<()> {
        let is_needed = self.anchors.iter().any(|(anchor, has_existed)| *has_existed && anchor.starts_with(directory));
        if is_needed { Err(unmounted(directory)) } else { Ok(()) }
    }

    /// Notes the directories of `path`, and fails if one of them has lost its mount.
    pub(crate) fn check(&mut self, path: &Path) -> io::Result<()> {
        let mut parent_mount = None;
        for directory in Vec::from_iter(path.ancestors()).into_iter().rev() {
            // A link hides the mount points on the way to its target.
            if directory.is_symlink()
                && let Ok(target) = directory.canonicalize()
            {
                self.check(&target)?;
            }
            let before = self.present.get(directory).copied();
            let was_mount_point = before.is_some_and(|before| Some(before.mount) != parent_mount);
            let now = match directory.metadata() {
                Ok(found) if found.is_dir() => Identity {
                    mount: Mount::id_of(directory).unwrap_or(Mount { number: found.dev(), is_ordered: false }),
                    inode: found.ino(),
                },
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    // An automounter removes the mount point too.
                    if was_mount_point {
                        return Err(unmounted(directory));
                    }
                    self.allow_missing(directory)?;
                    self.forget(directory);
                    return Ok(());
                }
                // The request itself reports any other error.
                _ => return Ok(()),
            };
            // The mount may have hidden an older copy of the bucket, which has the same directories.
            let is_earlier = now.mount.is_ordered && before.is_some_and(|it| now.mount.number < it.mount.number);
            if was_mount_point && (is_earlier || Some(now.mount) == parent_mount) {
                return Err(unmounted(directory));
            }
            if before != Some(now) {
                // A disk that is mounted again may get another number, but keeps its directories.
                let below = self.below(directory);
                let mut leaves = below.iter().filter(|it| self.below(it).is_empty());
                if !below.is_empty() && !leaves.any(|leaf| leaf.is_dir()) {
                    return Err(unmounted(directory));
                }
                self.forget(directory);
                self.present.insert(directory.to_owned(), now);
            }
            if let Some(has_existed) = self.anchors.get_mut(directory) {
                *has_existed = true;
            }
            parent_mount = Some(now.mount);
        }
        Ok(())
    }

    fn below(&self, directory: &Path) -> Vec<PathBuf> {
        let later = self.present.range(directory.to_owned()..).map(|(path, _)| path);
        later.take_while(|path| path.starts_with(directory)).filter(|path| *path != directory).cloned().collect()
    }

    /// What was below a deleted or remounted directory says nothing about what is there next.
    fn forget(&mut self, directory: &Path) {
        for path in self.below(directory) {
            self.present.remove(&path);
        }
        self.present.remove(directory);
    }
}

fn unmounted(directory: &Path) -> io::Error {
    io::Error::other(format!(
        "{} is no longer the directory that holds the bucket. Mount it or move it back, or restart if it is lost",
        directory.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn seen_bucket(root: &Path) -> (SeenDirectories, PathBuf) {
        let chunks = root.join("mount/app/chunk");
        fs::create_dir_all(&chunks).unwrap();
        let mut seen = SeenDirectories::new();
        seen.check(&chunks).unwrap();
        (seen, chunks)
    }

    #[test]
    fn bare_mount_point_is_refused_until_the_disk_returns() {
        let root = tempfile::tempdir().unwrap();
        let (mut seen, chunks) = seen_bucket(root.path());
        let (mount, disk) = (root.path().join("mount"), root.path().join("disk"));
        fs::rename(&mount, &disk).unwrap();
        fs::create_dir_all(mount.join("app")).unwrap();
        for path in [&chunks, &mount.join("new.db/root"), &mount] {
            assert!(seen.check(path).is_err(), "{}", path.display());
        }
        // The mount point keeps its new identity, as after a mount with another number.
        fs::rename(disk.join("app"), mount.join("app")).unwrap();
        assert!(seen.check(&chunks).is_ok());
    }

    #[test]
    fn missing_directory_is_refused_only_if_it_was_a_mount_point() {
        for was_mount_point in [false, true] {
            let root = tempfile::tempdir().unwrap();
            let (mut seen, chunks) = seen_bucket(root.path());
            let mount = root.path().join("mount");
            seen.present.get_mut(&mount).unwrap().mount.number += u64::from(was_mount_point);
            fs::rename(&mount, root.path().join("disk")).unwrap();
            assert_eq!(seen.check(&chunks).is_err(), was_mount_point);
            // An older copy lies beneath the mount.
            fs::create_dir_all(&chunks).unwrap();
            assert_eq!(seen.check(&chunks).is_err(), was_mount_point);
        }
    }
}
