//! Atomic replacement of a small file.

use crate::traits::{Disk, OpenMode};
use std::io;
use std::path::Path;

/// Replaces the file at `path` with `bytes`, atomically and durably.
///
/// `temporary` is a name in the same directory that no other writer uses. What a crash left there is overwritten.
/// # Errors
/// Any I/O error. The file then has either its old or its new contents.
pub fn replace_file(disk: &dyn Disk, path: &Path, temporary: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = disk.open(temporary, OpenMode::Create)?;
    file.set_length(0)?;
    file.write_at(bytes, 0)?;
    file.sync_all()?;
    disk.rename(temporary, path)?;
    path.parent().map_or(Ok(()), |directory| disk.sync_directory(directory))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::SimDisk;
    use crate::traits::create_directory_durably;

    const PATH: &str = "/data/file";

    fn replace(disk: &SimDisk, bytes: &[u8]) -> io::Result<()> {
        replace_file(disk, Path::new(PATH), Path::new("/data/file.new"), bytes)
    }

    fn read(disk: &SimDisk) -> Vec<u8> {
        let mut bytes = vec![0; 64];
        let length = disk.open(Path::new(PATH), OpenMode::Read).unwrap().read_at(&mut bytes, 0).unwrap();
        bytes.truncate(length);
        bytes
    }

    #[test]
    fn power_loss_leaves_old_or_new_contents() {
        for seed in 0..20 {
            for operations in 0.. {
                let disk = SimDisk::new(seed);
                create_directory_durably(&disk, Path::new("/data")).unwrap();
                replace(&disk, b"old").unwrap();
                disk.stop_at(disk.operations() + operations);
                let replaced = replace(&disk, b"new and longer").is_ok();
                disk.power_loss();
                disk.clear_faults();
                let found = read(&disk);
                assert!(found == b"new and longer" || (!replaced && found == b"old"), "seed {seed}: {found:?}");
                replace(&disk, b"short").unwrap();
                assert_eq!(read(&disk), b"short", "seed {seed}: a leftover temporary file must not show");
                if replaced {
                    break;
                }
            }
        }
    }
}
