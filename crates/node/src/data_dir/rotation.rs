//! The further secrets that a member accepts while the cluster secret is being rotated (`docs/formats/cluster.md`).

use crate::data_dir::small_file::{read, with_digest, write};
use highwater_base::codec::Writer;
use highwater_disk::Disk;
use std::io;
use std::path::Path;

const NAME: &str = "member.rotation";
const MAGIC: &[u8; 8] = b"HWROTATE";
const VERSION: u16 = 1;

/// The accepted secrets, the newest last. Empty outside a rotation.
pub(crate) fn load(disk: &dyn Disk, data: &Path) -> io::Result<Vec<[u8; 32]>> {
    let body = read(disk, &data.join(NAME), MAGIC, VERSION)?.unwrap_or_default();
    Ok(body.as_chunks().0.to_vec())
}

/// Replaces them, durably.
pub(crate) fn store(disk: &dyn Disk, data: &Path, secrets: &[[u8; 32]]) -> io::Result<()> {
    if secrets.is_empty() {
        if disk.exists(&data.join(NAME))? {
            disk.remove(&data.join(NAME))?;
        }
        return disk.sync_directory(data);
    }
    let mut writer = Writer::new();
    writer.raw(MAGIC).u16(VERSION).raw(secrets.as_flattened());
    write(disk, data, "member.tmp", NAME, &with_digest(writer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_keeps_its_bytes() {
        let (disk, data, secrets) = (highwater_disk::SimDisk::new(1), Path::new("/"), [[7; 32], [8; 32]]);
        store(&disk, data, &secrets).expect("written");
        assert_eq!(disk.files()[0].1, include_bytes!("../../golden/rotation-1.bin"));
        assert_eq!(load(&disk, data).expect("readable"), secrets);
    }
}
